"""A node that hangs exits with its stacks, and its next start names the entry."""

import os
import re
import signal
import time

import pytest

from tests.support.cluster.processes import Cluster, run_raftkv
from tests.support.cluster.wire import Wire, encode
from tests.support.deploy.systemd import NotifySocket

pytestmark = pytest.mark.slow


@pytest.fixture
def node(tmp_path):
    settings = ("timing.hang_timeout_ms=2000", "timing.command_timeout_ms=500")
    with Cluster(tmp_path, size=1, overrides=settings) as cluster:
        (node,) = cluster.nodes
        node.module = "tests.support.cluster.node_with_long_commands"
        cluster.start()
        cluster.wait_until_upgraded()
        yield node


def hang_in(node, key):
    """Log an entry that is not tried, and return the node's exit code."""
    assert node.call("MSET", key, 1, "other", 1) == b"OK"
    with Wire(node.client) as wire:
        wire.send(encode("GETDEL", key))
        code = node.wait_for_exit()
    assert "node_with_long_commands.py" in node.log_text()
    return code


def test_a_slow_entry_may_finish_at_the_next_start(node):
    assert hang_in(node, "spin:7000") == 1
    with NotifySocket(f"@raftkv-test-{os.urandom(8).hex()}") as manager:
        node.environment = {"NOTIFY_SOCKET": manager.name}
        node.spawn()
        node.cluster.wait_until(lambda: "hung" in node.log_since_start(), "the limit has passed")
        manager.take()
        assert node.http("/livez")[0] == 200
        assert "busy" in node.http("/readyz")[1]
        assert manager.take()
    assert "entry_interrupted" in node.log_since_start()
    node.cluster.wait_until_converged()
    assert node.call("EXISTS", "spin:7000", "other") == 1
    assert hang_in(node, "spin:60000") == 1


def test_an_entry_that_holds_the_gil_is_named_and_can_be_skipped(node):
    assert hang_in(node, "hang") in (1, -signal.SIGALRM)
    node.spawn()
    advice = r"raftkv (wal skip \S+ --index \d+ --term \d+)"
    found = node.cluster.wait_until(
        lambda: re.search(advice, node.log_since_start()), "it is named"
    )
    node.kill()
    done = run_raftkv(*found[1].split(), "--yes", directory=node.directory)
    assert done.returncode == 0, done.stderr
    node.start()
    assert node.cluster.wait_for_leader().call("EXISTS", "hang", "other") == 2


def test_a_paused_node_keeps_running_when_it_resumes(node):
    node.pause()
    time.sleep(4.3)
    node.resume()
    time.sleep(1.5)
    assert node.call("SET", "k", "v") == b"OK"
    assert node.stop() == 0
    node.start()
    assert "entry_interrupted" not in node.log_text()
