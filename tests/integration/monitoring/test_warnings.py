"""A real node tells of maxmemory, lost peers and its memory limit in every place at once."""

from __future__ import annotations

import json
import re
import resource
import sys
from pathlib import Path

import pytest

from tests.support.cluster.processes import WAIT_S, RealCluster, run_raftkv
from tests.support.cluster.stalls import STEADY, set_all, wait_for_log
from tests.support.cluster.tls import address_of, client_context, encrypt, make_certificates
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow


def expect_warning(node, kind, words):
    """Wait until the status, /readyz and the metrics all have the warning."""

    def is_shown():
        return (
            words in (node.status(WAIT_S) or {}).get(f"{kind}_warning", "")
            and any(words in text for text in json.loads(node.http("/readyz")[1])["warnings"])
            and f'raftkv_warning{{kind="{kind}"}} 1' in node.http("/metrics")[1]
        )

    node.cluster.wait_until(is_shown, f"{node.id} warns: {words}")


def test_lost_peers_are_reported_with_their_causes_and_again_when_they_return(tmp_path) -> None:
    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        # This node dials n1, and is dialed by n3.
        dead, node, frozen = cluster.nodes
        cluster.start()
        cluster.wait_until_converged()
        dead.kill()
        frozen.pause()
        expect_warning(node, "majority", "reaches 1 of 3 voters")
        expect_warning(node, "peer", f"n1 at {dead.peer} (Connection refused)")
        expect_warning(node, "peer", f"n3 at {frozen.peer} (connected, but the peer is silent")
        wait_for_log(node, f'peer_unreachable node=n1 address={dead.peer} cause="Connection ref')
        wait_for_log(node, "WARNING majority_lost")
        frozen.resume()
        dead.start()
        for words in ("majority_restored", "peer_reachable node=n1", "peer_reachable node=n3"):
            wait_for_log(node, words)
        lines = re.findall(r"(peer_\w*reachable) node=n1", node.log_text())
        assert lines == ["peer_unreachable", "peer_reachable"]
        cluster.wait_until(lambda: '"warnings": []' in node.http("/readyz")[1], "no warning")


@pytest.mark.skipif(sys.platform != "linux", reason="uses /proc and prlimit")
def test_a_memory_warning_appears_before_writes_are_refused(tmp_path) -> None:
    with RealCluster(tmp_path, size=1, overrides=["limits.maxmemory=100000"]) as cluster:
        node = cluster["n1"]
        node.module = "tests.support.cluster.node_with_limits"
        node.environment = {"DATA_BYTES": str(1 << 30)}
        cluster.start()
        assert int(node.call("CONFIG", "GET", "maxmemory-clients")[1]) == (1 << 30) // 4
        set_all(cluster, {"a": b"v" * 92_000})
        expect_warning(node, "maxmemory", "maxmemory is near")
        wait_for_log(node, "WARNING maxmemory_near")
        assert node.call("SET", "b", b"v" * 10_000) == b"OK"
        assert str(node.call("SET", "c", "1")).startswith("OOM")
        expect_warning(node, "maxmemory", "maxmemory reached")
        assert node.status(WAIT_S)["dataset_full"] == 1
        wait_for_log(node, "WARNING maxmemory_reached")
        pages = int(Path(f"/proc/{node.pid}/statm").read_text().split()[0])
        near = int(pages * resource.getpagesize() / 0.92)
        resource.prlimit(node.pid, resource.RLIMIT_AS, (near, resource.RLIM_INFINITY))
        expect_warning(node, "memory", "(ulimit -v)")
        wait_for_log(node, "WARNING memory_near_limit")
        resource.prlimit(node.pid, resource.RLIMIT_AS, (resource.RLIM_INFINITY,) * 2)
        assert node.call("CONFIG", "SET", "maxmemory", "1mb") == b"OK"
        for words in ("maxmemory_left", "maxmemory_cleared", " memory_cleared"):
            wait_for_log(node, words)
        assert json.loads(node.http("/readyz")[1])["warnings"] == []


def test_a_changed_setting_that_config_set_overrides_warns_until_it_is_reset(tmp_path) -> None:
    with RealCluster(tmp_path, size=1, overrides=["limits.maxmemory=1000000"]) as cluster:
        node = cluster["n1"]
        cluster.start_upgraded()
        cluster.wait_until(lambda: node.info("memory")["maxmemory"] == "1000000", "the limit")
        cluster.wait_until(
            lambda: b"yes" in node.call("CONFIG", "GET", "durable-pubsub"), "Pub/Sub"
        )
        index = node.status(WAIT_S)["last_index"]
        assert node.call("CONFIG", "SET", "maxmemory", "2000000") == b"OK"
        cluster.wait_until(lambda: node.status(WAIT_S)["applied_index"] > index + 1, "a baseline")
        assert json.loads(node.http("/readyz")[1])["warnings"] == []
        node.kill()
        cluster.overrides = ("limits.maxmemory=3000000",)
        cluster.start()
        expect_warning(node, "settings", "limits.maxmemory = 3000000 is ignored")
        wait_for_log(node, "WARNING settings_ignored")
        assert node.call("RAFT", "CONFIG", "RESET", "maxmemory") == b"OK"
        assert node.call("CONFIG", "GET", "maxmemory")[1] == b"3000000"
        assert json.loads(node.http("/readyz")[1])["warnings"] == []


def test_backup_ages_are_reported_and_survive_the_loss_of_the_leaders_disk(tmp_path) -> None:
    limits = ("backup.age_seconds_max=1d", "backup.archive_lag_seconds_max=1h")
    with RealCluster(tmp_path, overrides=(*STEADY, *limits)) as cluster:
        certificates = make_certificates(tmp_path / "certificates")
        encrypt(cluster, certificates)
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        follower = cluster.others(leader)[0]
        assert leader.call("ACL", "SETUSER", "job", "on", ">secret", "+raft|backup") == b"OK"
        now_ms = cluster.wait_until_converged()["log_time_ms"]

        def report(kind, hours_ago):
            with Wire(address_of(follower), client_context(certificates)) as wire:
                assert wire.call("AUTH", "job", "secret") == b"OK"
                time_ms = now_ms - int(hours_ago * 3_600_000)
                assert wire.call("RAFT", "BACKUP", "DONE", kind, time_ms) == b"OK"
            cluster.wait_until_converged()

        def run(*arguments):
            return run_raftkv(*arguments, "--nodes", follower.client, directory=tmp_path)

        expect_warning(follower, "backup", "no backup of this cluster is recorded")
        assert "raftkv_archive_lag_seconds +Inf" in follower.http("/metrics")[1]
        report("BACKUP", 50.5)
        report("ARCHIVE", 2.5)
        leader.kill()
        leader.wipe()
        cluster.wait_for_leader(other_than=leader)
        leader.start()
        expect_warning(leader, "backup", "older than 1 d")
        expect_warning(leader, "archive", "more than 1 h behind")
        wait_for_log(follower, "WARNING backup_overdue")
        assert cluster.wait_until_converged()["revision"] == 0
        assert "last backup: 2 d 2 h ago; archive: 2 h" in run("status").stdout
        strict = run("health", "--strict")
        assert strict.returncode == 1
        assert "n1, n2, n3: the last backup is older" in strict.stdout + strict.stderr
        report("BACKUP", 0)
        report("ARCHIVE", 0)
        cluster.wait_until(lambda: run("health", "--strict").returncode == 0, "no warning")
