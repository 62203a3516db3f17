"""`raftkv start` without a config file, as a real process."""

import contextlib

import pytest

from raftkv import Client, CommandError
from raftkv.config.join_record import record_path
from tests.support.cli.process import WAIT_S
from tests.support.cluster.processes import running_raftkv
from tests.support.free_ports import free_base_port

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def started(directory, *settings):
    """Run a node until the block ends, then kill it; yield the file with its output."""
    log = directory / "output"
    words = ["start", *(f"--set={one}" for one in settings)]
    with log.open("wb") as output, running_raftkv(*words, cwd=directory, stderr=output):
        yield log


def test_a_single_node_says_so_and_keeps_its_data(tmp_path):
    port = free_base_port(1)
    address = f"127.0.0.1:{port}"
    for expected in (1, 2):
        with (
            started(tmp_path, f"listen.client={address}") as log,
            Client(address, deadline_s=WAIT_S) as client,
        ):
            assert client.incr("starts") == expected
            assert f"a single node on {address}" in log.read_text()
    assert (tmp_path / "raftkv-data" / f"single-{port}" / "identity").exists()


def test_a_single_node_that_grows_keeps_its_join_record_beside_its_data(tmp_path):
    port, other = free_base_port(1), free_base_port(1)
    with (
        started(tmp_path, f"listen.client=127.0.0.1:{port}"),
        Client(f"127.0.0.1:{port}", deadline_s=WAIT_S) as client,
    ):
        client.member_add("b", f"127.0.0.1:{other}", f"127.0.0.1:{other + 100}")
    assert record_path(tmp_path / "raftkv-data" / f"single-{port}").exists()


def test_flags_alone_can_describe_a_member(tmp_path):
    port = free_base_port(1)
    address, peer, admin = (f"127.0.0.1:{port + step}" for step in (0, 100, 200))
    settings = [
        *("node.id=a", "node.data_dir=own"),
        *(f"listen.client={address}", f"listen.peer={peer}", f"listen.admin={admin}"),
        f'members=[{{id="a", client="{address}", peer="{peer}"}}]',
    ]
    with started(tmp_path, *settings) as log, Client(address, deadline_s=WAIT_S) as client:
        assert client.incr("starts") == 1
        assert "single node" not in log.read_text()
        other = free_base_port(1)
        client.member_add("b", f"127.0.0.1:{other}", f"127.0.0.1:{other + 100}")
        with pytest.raises(CommandError, match="restart the node with RAFTKV_NODE_CLUSTER_ID="):
            client.member_promote("b")
    assert (tmp_path / "own" / "identity").exists()
    assert not (tmp_path / "raftkv-data").exists()
