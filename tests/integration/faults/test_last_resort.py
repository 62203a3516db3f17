"""A node that hangs exits with its stacks, and its next start names the entry."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time

import pytest

from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.cluster.wire import Wire, encode
from tests.support.deploy.systemd import NotifySocket

pytestmark = pytest.mark.slow

STACKS = "most recent call first"
WATCHED = """
import asyncio, ctypes, os, sys, types
from raftkv.supervision.last_resort import LastResort

async def main():
    observer = types.SimpleNamespace(event=lambda *_, **__: None)
    watcher = LastResort(lambda: 1, observer, is_excused=lambda: {is_excused}, vouch=lambda: None)
    with watcher.watching(asyncio.get_running_loop()):
        print(flush=True)
        {statement}

asyncio.run(main())
"""
BLOCK_WITH_THE_GIL = "ctypes.PyDLL(None).sleep(60)"


@contextlib.contextmanager
def watched(statement, *, is_excused=False, prefix=()):
    """Execute a statement in a process that may hang for one second."""
    code = WATCHED.format(statement=statement, is_excused=is_excused)
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([*prefix, sys.executable, "-c", code], text=True, **pipes) as process:
        try:
            assert process.stdout.readline(), process.stderr.read()
            yield process
        finally:
            process.kill()


@pytest.fixture
def node(tmp_path):
    settings = ("timing.hang_timeout_ms=2000", "timing.command_timeout_ms=500")
    with RealCluster(tmp_path, size=1, overrides=settings) as cluster:
        (node,) = cluster.nodes
        node.module = "tests.support.cluster.node_with_long_commands"
        cluster.start_upgraded()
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
        node.cluster.wait_until(manager.take, "systemd is notified")
        assert node.http("/livez")[0] == 200
        assert "busy" in node.http("/readyz")[1]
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
    time.sleep(2.5)
    assert STACKS not in node.log_text()
    assert node.call("SET", "k", "v") == b"OK"
    assert node.stop() == 0
    node.start()
    assert "entry_interrupted" not in node.log_text()


def test_a_pause_of_any_length_leaves_a_second_to_continue():
    # The process stops with the GIL, and keeps it for a second after it resumes.
    calls = f"[partial(c['raise'], {signal.SIGSTOP:d}), *[partial(c.usleep, 10_000)] * 100]"
    statement = (
        "from functools import partial; from operator import call; c = ctypes.PyDLL(None); "
        f"list(map(call, {calls})); await asyncio.sleep(2.5)"
    )
    with contextlib.ExitStack() as stack:
        processes = [stack.enter_context(watched(statement)) for _ in range(3)]
        for process in processes:
            os.waitpid(process.pid, os.WUNTRACED)
            time.sleep(1.3)
            process.send_signal(signal.SIGCONT)
        assert [(one.wait(30), one.stderr.read()) for one in processes] == [(0, "")] * 3


def test_a_process_that_blocks_with_the_gil_ends_with_its_stacks():
    with watched(BLOCK_WITH_THE_GIL) as process:
        assert process.wait(30) == -signal.SIGALRM
        assert " in main" in process.stderr.read()


def test_an_excused_process_prints_its_stacks_and_continues():
    with watched(BLOCK_WITH_THE_GIL, is_excused=True) as process:
        # The signal interrupts the sleep.
        assert process.wait(30) == 0
        assert " in main" in process.stderr.read()


def test_a_hung_process_ends_although_nobody_reads_its_stacks():
    with watched("os.write(2, bytes(10_000_000))") as process:
        assert process.wait(30) == -signal.SIGALRM


@pytest.mark.skipif(sys.platform != "linux" or os.getuid(), reason="a PID namespace needs root")
def test_process_1_of_a_container_ends_with_its_stacks():
    with watched(BLOCK_WITH_THE_GIL, prefix=("unshare", "--pid", "--kill-child")) as process:
        assert process.wait(30) == 14
        assert " in main" in process.stderr.read()
