"""Archives, restores and exports of real nodes whose clocks are corrected by an hour."""

import json
import re
import time

import pytest

from raftkv.backup.moments import format_time
from tests.support.cases import rest_long
from tests.support.cli.process import raftkv
from tests.support.cli.runner import run_command
from tests.support.cluster.fake_clocks import WallClocks
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster
from tests.support.free_ports import claim_ports

pytestmark = pytest.mark.slow

HOUR_S = 3600
TTL_S = 1800
# Between a moment and the writes around it. The cluster's clock may be a little off the machines'.
MARGIN_S = 1.5


def run(*arguments, code=0):
    result = run_command([str(one) for one in arguments], catch_exceptions=False)
    assert result.exit_code == code, result.stdout + result.stderr
    return result.stdout if code == 0 else result.stderr


def real_s():
    return time.time_ns() / 1e9


def exported(*source):
    lines = map(json.loads, run("export", *source).splitlines())
    return {line["key"]: line for line in lines if "key" in line}


class Scene:
    """A cluster with wrong clocks, and its archive."""

    def __init__(self, cluster, archive, error_s):
        self.cluster, self.archive, self.clocks = cluster, archive, WallClocks(cluster, error_s)
        self.nodes = ("--nodes", ",".join(cluster.addresses), "--deadline", WAIT_S)
        cluster.start_upgraded()
        self.leader = cluster.wait_for_leader()
        self.follow()

    def follow(self):
        run("backup", "follow", self.archive, "--once", *self.nodes)

    def _pause(self):
        end_s = time.monotonic() + MARGIN_S
        self.cluster.wait_until(lambda: time.monotonic() > end_s, "the clocks have advanced")

    def moment_with(self, value):
        """Return a time by the machines' clocks, at which the key `n` had this value."""
        self.leader.call("SET", "n", value)
        self._pause()
        time_s = self.clocks[self.leader].now_s()
        self._pause()
        self.leader.call("SET", "n", "in between")
        return format_time(int(time_s * 1000))

    def value_at(self, moment):
        return exported("--backup", self.archive, "--at", moment)["n"]["value"]


@pytest.mark.parametrize("error_s", rest_long([HOUR_S, -HOUR_S]))
def test_an_archive_across_a_correction_restores_the_moment_that_was_asked_for(tmp_path, error_s):
    with RealCluster(tmp_path / "old", overrides=PATIENT) as cluster:
        scene = Scene(cluster, tmp_path / "archive", error_s)
        leader = scene.leader
        leader.call("SET", "timed", "v", "EX", TTL_S)
        moments = {"before": scene.moment_with("before")}
        run("backup", "create", tmp_path / "early", *scene.nodes)
        for node in cluster.nodes:
            scene.clocks[node].set(0)
        moments["until the step"] = scene.moment_with("until the step")
        scene.clocks.correct(0)
        moments["after"] = scene.moment_with("after")
        scene.follow()
        assert [scene.value_at(one) for one in moments.values()] == list(moments)

        deadline_ms = leader.call("PEXPIRETIME", "timed")
        assert deadline_ms / 1000 == pytest.approx(real_s() + TTL_S, abs=WAIT_S)
        assert exported(*scene.nodes)["timed"]["expires_at_ms"] == deadline_ms
        created = json.loads(run("backup", "create", tmp_path / "file", "--json", *scene.nodes))
        recorded = format_time(int(leader.info("raft")["raft_backup_time_ms"]))
        assert moments["after"] < recorded <= created["time"] < format_time(deadline_ms)
        source = (scene.archive, "--at", moments["before"])
        for options in (("--keys", "*"), ("--in-place", "--yes", "--undo-dir", tmp_path)):
            # The early file knows nothing of the step.
            for past, value in ((source, b"before"), ([tmp_path / "early"], b"in between")):
                leader.call("FLUSHALL")
                run("restore", *past, *options, *scene.nodes)
                assert leader.call("GET", "n") == value
                assert leader.call("PEXPIRETIME", "timed") == deadline_ms

    new, (port, claim) = str(tmp_path / "new"), claim_ports()
    with claim:
        assert moments["before"] in run("restore", *source, "--dir", new, "--base-port", port)
        try:
            code, _, errors = raftkv("up", "--detach", "--no-gateway", "--dir", new)
            assert code == 0, errors
            ttl_ms = int(run("exec", "--port", port, "PTTL", "timed"))
            assert real_s() + ttl_ms / 1000 == pytest.approx(deadline_ms / 1000, abs=5)
        finally:
            raftkv("down", "--dir", new)


@pytest.mark.long
def test_a_moment_that_real_clocks_showed_twice_is_refused(tmp_path):
    with RealCluster(tmp_path / "old", overrides=PATIENT) as cluster:
        scene = Scene(cluster, tmp_path / "archive", 0)
        moment, shown_s = scene.moment_with("first"), real_s()
        scene.clocks.correct(HOUR_S)
        scene.leader.call("SET", "n", "second")
        scene.clocks.correct(int(shown_s - real_s()) - 3)
        scene.cluster.wait_until(lambda: scene.clocks[scene.leader].now_s() > shown_s + 1, "later")
        scene.leader.call("SET", "n", "last")
        scene.follow()
    error = run("restore", scene.archive, "--at", moment, "--dir", tmp_path / "new", code=1)
    assert "occurs twice" in error
    assert [scene.value_at(one) for one in re.findall(r"--at (\d+)", error)] == ["first", "second"]
