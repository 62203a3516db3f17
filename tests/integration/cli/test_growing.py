"""What the commands say about a cluster that has grown from one voter to two."""

import signal

import pytest

from raftkv.config.join_record import record_path
from tests.support.cli.runner import run_command
from tests.support.cluster.members import join, remove
from tests.support.cluster.processes import WAIT_S, RealCluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with RealCluster(tmp_path_factory.mktemp("pair"), size=1) as cluster:
        cluster.start_upgraded()
        join(cluster, 2, "voter", client_port=cluster.base_port + 1)
        yield cluster


def run(cluster, *words):
    nodes = ",".join(cluster.addresses)
    return run_command([*map(str, words), "--nodes", nodes, "--deadline", str(WAIT_S)])


def test_two_voters_fail_strict_health_until_a_witness_votes(pair):
    result = run(pair, "health", "--strict")
    assert "n1, n2: only two members vote" in result.stdout
    assert result.exit_code == 1
    witness = join(pair, 3, "witness", client_port=pair.base_port + 2)
    pair.wait_until_converged()
    assert "only two" not in run(pair, "health").stdout
    remove(pair, witness)
    assert "only two" in run(pair, "health").stdout


def test_the_founder_asks_for_no_pin_and_restores_a_deleted_record(pair):
    node = pair["n1"]
    assert not node.status(WAIT_S)["pin_warning"]
    record_path(node.config).unlink()
    node.signal(signal.SIGHUP)
    pair.wait_until(record_path(node.config).exists, "a new record")


def test_force_replaces_only_the_config_of_the_same_member(pair, tmp_path):
    path, old = tmp_path / "node.toml", '[node]\nid = "n1"\n[limits]\nmaxmemory = 7\n'
    path.write_text(old)
    path.chmod(0o640)
    write = ("member", "config", "--write-config", path)
    assert "--force replaces it" in run(pair, *write, "n1").stderr
    assert "is not the config of n2" in run(pair, *write, "n2", "--force").stderr
    assert path.read_text() == old
    assert "limits.maxmemory was 7" in run(pair, *write, "n1", "--force").stderr
    assert pair["n2"].peer in path.read_text()
    assert path.stat().st_mode & 0o777 == 0o640
