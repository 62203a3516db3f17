"""A node that lost its disk, with and without a pin, and two clusters at the same addresses."""

import json
import shlex
import shutil
import signal

import pytest

from raftkv import Client, ConnectFailedError
from raftkv.config.join_record import read_record, record_path
from raftkv.config.pins import read_pin_file, write_pin
from tests.support.cli.runner import run_command
from tests.support.cluster.members import EXIT_REFUSED, join
from tests.support.cluster.processes import RealCluster
from tests.support.releases import RELEASES, check_out

pytestmark = pytest.mark.slow
OTHER = "0123456789abcdef" * 2


def run(cluster, *words):
    return run_command([*map(str, words), "--nodes", ",".join(cluster.addresses)])


def id_of(node):
    return node.call("HELLO", "CLUSTERID").decode()


def wipe(node):
    node.kill()
    shutil.rmtree(node.data_dir)


@pytest.fixture
def alone(tmp_path):
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start_upgraded()
        cluster["n1"].call("SET", "real", "1")
        yield cluster


@pytest.fixture
def grown(alone):
    """Three voters, of which n1 has a file that lists only itself."""
    for number in (2, 3):
        join(alone, number, "voter", client_port=alone.base_port + number - 1)
    alone.wait_until_converged()
    return alone


def test_a_founder_that_lost_its_disk_and_starts_first_waits_and_joins(grown):
    n1, real = grown["n1"], id_of(grown["n1"])
    for node in grown.nodes:
        node.kill()
    wipe(n1)
    n1.start("timing.leader_wait_ms=1500")
    assert "CLUSTERDOWN" in str(n1.call("SET", "lost", "1"))
    code, body = n1.http("/readyz")
    assert (code, f"waiting to join cluster {real}" in body) == (503, True)
    assert "Remove it" not in run(grown, "status").stdout
    grown.heal()
    grown.wait_until(lambda: run(grown, "health", "--strict").exit_code == 0, "all is well")
    grown.make_leader(n1)
    assert (id_of(n1), n1.call("GET", "real")) == (real, b"1")


def test_a_pinned_founder_with_an_empty_disk_waits_and_joins(grown):
    n1, real = grown["n1"], id_of(grown["n1"])
    assert run(grown, "pin", n1.config).exit_code == 0
    assert not record_path(n1.config).exists()
    for node in grown.nodes:
        node.kill()
    wipe(n1)
    n1.start("timing.leader_wait_ms=700")
    assert "CLUSTERDOWN" in str(n1.call("SET", "lost", "1"))
    code, body = n1.http("/readyz")
    assert (code, f"waiting to join cluster {real}" in body) == (503, True)
    assert "Remove it" not in run(grown, "status").stdout
    grown.heal()
    grown.wait_until(lambda: run(grown, "health", "--strict").exit_code == 0, "all is well")
    assert (id_of(n1), n1.status()["cluster_id"]) == (real, real)
    n1.kill()
    code, said = n1.run_to_exit(f"node.cluster_id={OTHER}")
    assert (code, real in said, OTHER in said) == (EXIT_REFUSED, True, True)


def test_a_founder_that_lost_its_record_too_stops_for_good_when_its_members_claim_it(grown):
    n1, real = grown["n1"], id_of(grown["n1"])
    for node in grown.nodes:
        node.kill()
    wipe(n1)
    record_path(n1.config).unlink()
    n1.start()
    grown.wait_until(lambda: n1.call("SET", "stray", "1") in ("OK", b"OK"), "a second cluster")
    stray = id_of(n1)
    assert run(grown, "pin", n1.config).exit_code == 1
    assert "founded a second cluster" in run(grown, "health").stdout
    grown["n2"].start()
    assert n1.wait_for_exit(15) == EXIT_REFUSED
    grown["n2"].kill()
    code, said = n1.run_to_exit()
    assert (code, real in said, stray in said) == (EXIT_REFUSED, True, True)

    n1.start(f"node.cluster_id={stray}")
    for node in grown.others(n1):
        node.start()
    grown.wait_until(lambda: "other cluster" in n1.log_since_start(), "another claim")
    assert n1.call("GET", "stray") == b"1"

    # This time the others are running, and connect while it founds.
    wipe(n1)
    code, said = n1.run_to_exit(limit_s=15)
    assert (code, f"--cluster-id {real}" in said) == (EXIT_REFUSED, True), said


def test_after_a_deliberate_wipe_the_node_names_the_command_that_lets_it_begin_again(alone):
    n1, old = alone["n1"], id_of(alone["n1"])
    assert not record_path(n1.config).parent.exists()
    addresses = (f"127.0.0.1:{alone.base_port + step}" for step in (1, 101))
    assert run(alone, "member", "add", "n2", *addresses, "--deadline", 60).exit_code == 0
    assert run(alone, "member", "remove", "n2", "--deadline", 60).exit_code == 0
    wipe(n1)
    n1.start()
    command = f"`rm {shlex.quote(str(record_path(n1.config)))}`"
    assert command in n1.log_since_start()
    assert command in run(alone, "status").stdout
    record_path(n1.config).unlink()
    n1.kill()
    alone.start()
    assert (id_of(n1) != old, n1.call("DBSIZE")) == (True, 0)


def test_a_founder_that_cannot_write_its_record_keeps_the_majority_until_it_is_pinned(alone):
    n1, real = alone["n1"], id_of(alone["n1"])
    # Permissions would not stop root.
    record_path(n1.config).parent.touch()
    join(alone, 2, "learner", client_port=alone.base_port + 1)
    refused = run(alone, "member", "promote", "n2")
    assert (refused.exit_code, "let n1 found a second cluster" in refused.stderr) == (1, True)
    assert f"raftkv pin --cluster-id {real} CONFIG_FILE" in refused.stderr
    unpinned = n1.config.read_text()
    assert run(alone, "pin", n1.config).exit_code == 0
    assert run(alone, "member", "promote", "n2", "--deadline", 60).exit_code == 0

    n1.config.write_text(unpinned)
    n1.signal(signal.SIGHUP)
    alone.wait_until(lambda: "it cannot write" in run(alone, "health").stdout, "the warning")
    # A cluster that is exposed already may still change.
    addresses = (f"127.0.0.1:{alone.base_port + step}" for step in (2, 102))
    assert run(alone, "member", "add", "n3", *addresses).exit_code == 0


@pytest.mark.long
def test_a_founder_with_an_empty_disk_joins_the_cluster_that_a_recovery_made(grown):
    n1, n2 = grown["n1"], grown["n2"]
    for node in grown.nodes:
        node.kill()
    wipe(n1)
    del grown.nodes[2]
    plan = json.loads(run_command(["recover", str(n2.data_dir), "--json"]).stdout)["plan"]
    assert run_command(["recover", str(n2.data_dir), "--token", plan["token"]]).exit_code == 0
    n1.start()
    n2.start()
    add = ["member", "add", "n1", n1.client, n1.peer, "--promote", "--timeout", "60"]
    assert run_command([*add, "--nodes", n2.client, "--deadline", "60"]).exit_code == 0
    assert read_record(record_path(n1.config)) == id_of(n2)


@pytest.mark.long
def test_a_founder_starts_on_a_restore_and_its_record_names_the_new_cluster(grown, tmp_path):
    n1, old, backup = grown["n1"], id_of(grown["n1"]), tmp_path / "saved.backup"
    assert run(grown, "backup", "create", backup).exit_code == 0
    for node in grown.nodes:
        node.kill()
    wipe(n1)
    del grown.nodes[1:]
    words = ["--config", str(n1.config), "--set", f"node.data_dir={n1.data_dir}"]
    assert run_command(["restore", str(backup), *words]).exit_code == 0
    grown.start()
    assert n1.call("GET", "real") == b"1"
    assert read_record(record_path(n1.config)) == id_of(n1) != old


@pytest.mark.long
def test_a_cluster_that_grew_under_the_previous_release_is_protected_by_an_upgrade(tmp_path):
    released = {"PYTHONPATH": str(check_out(RELEASES["0.7.0"].commit, tmp_path / "released"))}
    with RealCluster(tmp_path, size=1) as cluster:
        n1 = cluster["n1"]
        n1.environment = released
        cluster.start_upgraded()
        real = id_of(n1)
        for number in (2, 3):
            join(cluster, number, "voter", client_port=cluster.base_port + number - 1)
        assert not record_path(n1.config).exists()
        # n3 stays away, so that the version is not raised and n1 can go back.
        cluster["n3"].kill()
        for environment in ({}, released):
            n1.kill()
            n1.environment = environment
            n1.start()
            cluster.wait_for_leader()
            assert read_record(record_path(n1.config)) == real
        for node in cluster.nodes:
            node.kill()
        wipe(n1)
        n1.environment = {}
        n1.start("timing.leader_wait_ms=1500")
        assert "CLUSTERDOWN" in str(n1.call("SET", "lost", "1"))
        cluster.heal()
        assert id_of(n1) == real


@pytest.mark.parametrize("pinned", [["n1", "n2"], ["n2"]])
def test_empty_nodes_found_nothing_if_one_is_pinned(tmp_path, pinned):
    with RealCluster(tmp_path, size=2, overrides=["timing.leader_wait_ms=900"]) as cluster:
        for node in cluster.nodes:
            node.start(*[f"node.cluster_id={OTHER}"] * (node.id in pinned))
        assert "CLUSTERDOWN" in str(cluster["n1"].call("SET", "lost", "1"))
        assert [node.status()["admitted"] for node in cluster.nodes] == [0, 0]
        assert f"waiting to join cluster {OTHER}" in run(cluster, "status").stdout
        assert OTHER in cluster["n2"].log_text()


def test_a_pinned_client_and_its_watch_check_again_when_they_reconnect(alone):
    n1 = alone["n1"]
    with Client(n1.client, cluster_id=id_of(n1), reach_s_max=0.5) as client:
        watch = client.watch("real")
        wipe(n1)
        alone.start()
        with pytest.raises(ConnectFailedError, match="not to the pinned"):
            client.set("lost", 1)

        def is_refused():
            with pytest.raises(ConnectFailedError) as failure:
                watch.next_change(timeout_s=30)
            return "not to the pinned" in str(failure.value)

        alone.wait_until(is_refused, "the watch names the cause")
    assert n1.call("DBSIZE") == 0


def test_a_mistyped_pin_joins_nothing_and_stops_nobody(alone):
    n1, n2 = alone["n1"], join(alone, 2, "voter", client_port=alone.base_port + 1)
    wipe(n2)
    n2.start(f"node.cluster_id={OTHER}")
    alone.wait_until(lambda: "node.cluster_id" in n1.log_text(), "the refusal", 15)
    assert (n1.status()["node_id"], n2.status()["last_index"]) == ("n1", 0)


def test_old_machines_do_not_stop_a_recovered_cluster_and_health_names_both(grown):
    n1, old = grown["n1"], id_of(grown["n1"])
    n1.stop()
    plan = json.loads(run_command(["recover", str(n1.data_dir), "--json"]).stdout)["plan"]
    said = run_command(["recover", str(n1.data_dir), "--token", plan["token"]]).stdout
    n1.start()
    new = id_of(n1)
    grown.wait_until(lambda: "other cluster" in n1.log_since_start(), "the claim")
    health = run(grown, "health")
    assert (health.exit_code, old in health.stdout, new in health.stdout) == (1, True, True)
    assert n1.call("GET", "real") == b"1"
    assert read_record(record_path(n1.config)) == new
    assert f"raftkv pin --replace --cluster-id {new} FILE" in said
    write_pin(n1.config, old)
    assert run(grown, "pin", "--cluster-id", new, n1.config).exit_code == 1
    assert run(grown, "pin", "--replace", "--cluster-id", new, n1.config).exit_code == 0
    assert read_pin_file(n1.config).pin == new


def test_new_members_are_pinned_and_have_addresses_that_can_be_dialed(alone):
    n1 = alone["n1"]
    client, peer = (f"127.0.0.1:{alone.base_port + step}" for step in (1, 101))
    for host in ("0.0.0.0", "[::]", "0", "0x0", "[::ffff:0.0.0.0]"):
        for change in (("ADD", "n2"), ("MOVE", "n1")):
            reply = n1.call("RAFT", "MEMBER", *change, f"{host}:{alone.base_port + 1}", peer)
            assert "cannot be dialed" in str(reply)
    pin = f'cluster_id = "{id_of(n1)}"'
    assert pin in run(alone, "member", "add", "n2", client, peer, "--write-config", "-").stdout
    assert pin in run(alone, "member", "config", "n2").stdout
    assert pin not in run(alone, "member", "config", "n2", "--set", "node.cluster_id=").stdout


def test_learners_beside_one_voter_are_not_healthy(alone):
    assert run(alone, "health", "--strict").exit_code == 0
    for number in (2, 3):
        node = join(alone, number, "voter", client_port=alone.base_port + number - 1)
        assert run(alone, "member", "demote", node.id).exit_code == 0
    result = run(alone, "health", "--strict")
    assert (result.exit_code, "raftkv member promote" in result.stdout) == (1, True)
