"""Measures the CPU time of replicating a batch, without sockets, syncs or clients.

    python -m tests.tools.bench.turns [--commands 25] [--reads] [--rounds 7] [--profile]
    python -m tests.tools.bench.turns --against CHECKOUT

Three replicas with real engines, WALs and stores exchange messages in one process, and syncs
complete at once. The result is free of scheduling noise, so it suits profiling and small
optimizations.

The second form alternates between this tree and another at 1, 25 and 100 commands per batch, and
prints the ratio.
"""

from __future__ import annotations

import argparse
import contextlib
import cProfile
import os
import pstats
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from raftkv.config.loader import load_config
from raftkv.deploy.cluster_files import write_cluster
from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.event_loop import SystemClock
from raftkv.replica.recovery import recover
from raftkv.replica.replica import Replica
from raftkv.seams import Failure
from raftkv.storage.disk import RealDisk
from raftkv.types import NodeId
from tests.support.repo import ROOT

BATCHES = 400
KEYS = 10_000
VALUE = b"v" * 100
DEADLINE_S = 20.0
ATTEMPTS = 5
# Identical processes differ in speed by a few per cent, so many pairs are needed.
PAIRS = 31


class InstantWorker:
    """A worker whose syncs take no time and whose other jobs run immediately."""

    def __init__(self, *, syncs: bool) -> None:
        self._syncs = syncs

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        done(None if self._syncs else job())  # type: ignore[arg-type]


class Quiet:
    """An observer that ignores all events."""

    def event(self, name: str, /, **fields: object) -> None:
        pass


class Answers:
    """The completion for every run; counts the results."""

    def __init__(self) -> None:
        self.count = 0

    def resolve(self, results: Sequence[object]) -> None:
        self.count += len(results)

    def fail(self, failure: Failure) -> None:
        raise AssertionError(failure)


class Wires:
    """One node's links; frames reach the other replica at the next flush."""

    def __init__(self, group: Group, node: NodeId) -> None:
        self._group = group
        self._node = node
        self._queued: list[tuple[NodeId, int, bytes]] = []

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        self._queued.append((node, kind, body))

    def flush(self) -> None:
        queued, self._queued = self._queued, []
        for node, kind, body in queued:
            self._group.replicas[node].peers.receive(self._node, kind, body)

    def announce(self, kind: int, body: bytes) -> None:
        for node in self._group.replicas.keys() - {self._node}:
            self.send(node, kind, body)

    def drop(self, node: NodeId, reason: str) -> None:
        raise AssertionError(f"the link to {node} was dropped: {reason}")


class Group:
    """Three replicas, each of which takes a turn when it is woken."""

    def __init__(self, directory: Path) -> None:
        self.replicas: dict[NodeId, Replica] = {}
        self._awake: dict[NodeId, None] = {}
        files = write_cluster(directory, nodes=3, base_port=7001)
        clock = SystemClock()
        for number, path in enumerate(files.configs):
            place = f"node.data_dir={directory / str(number)}"
            config = load_config(path, overrides=[place]).config
            node = config.node.id
            source = random.Random(number)
            disk = RealDisk(config.node.data_dir)
            recovered = recover(config, disk, clock=clock, observer=Quiet(), random=source)
            self.replicas[node] = Replica(
                config=config,
                recovered=recovered,
                clock=clock,
                network=Wires(self, node),
                syncer=InstantWorker(syncs=True),
                background=InstantWorker(syncs=False),
                checker=InstantWorker(syncs=False),
                observer=Quiet(),
                random=source,
                wake=lambda node=node: self._awake.update({node: None}),
                on_stop=lambda stopped: sys.exit(stopped.reason),
                on_configuration=lambda _: None,
            )
        for node, replica in self.replicas.items():
            for peer, other in self.replicas.items():
                if peer != node:
                    replica.peers.peer_up(peer, other.cluster.hello())

    def run(self, done: Callable[[], bool]) -> None:
        """Take turns until `done`."""
        deadline_s = time.monotonic() + DEADLINE_S
        while not done():
            awake, self._awake = self._awake, {}
            if not awake:
                if time.monotonic() > deadline_s:
                    raise AssertionError("nothing moves")
                time.sleep(0.001)
                awake = dict.fromkeys(self.replicas)
            for node in awake:
                self.replicas[node].turn()

    def leader(self) -> Replica:
        """Wait for a leader that is ready to serve, and return it."""
        replicas = self.replicas.values()
        self.run(
            lambda: any(one.is_leader and one.store.cluster_version == NEWEST for one in replicas)
        )
        return next(replica for replica in replicas if replica.is_leader)


def load(group: Group, leader: Replica, commands: int, *, reads: bool) -> float:
    """Execute batches sequentially; return microseconds per batch."""
    answers = Answers()
    keys = [b"key:%012d" % random.randrange(KEYS) for _ in range(BATCHES * commands)]
    begin_s = time.process_time()
    for batch in range(BATCHES):
        for key in keys[batch * commands : (batch + 1) * commands]:
            if reads:
                leader.reads.read([(Opcode.GET, key)], answers)
            else:
                leader.writes.propose([(Opcode.SET, key, VALUE)], answers)
        wanted = (batch + 1) * commands
        group.run(lambda wanted=wanted: answers.count >= wanted)
    return (time.process_time() - begin_s) / BATCHES * 1e6


@contextlib.contextmanager
def measuring(tree: Path, commands: int) -> Iterator[Callable[[], float]]:
    """Start a process for a tree; yield a function that runs one round and returns its cost."""
    script = Path(__file__).with_name("turns_of_tree.py")
    with subprocess.Popen(
        [sys.executable, "-P", str(script), str(commands)],
        cwd=tree, env={**os.environ, "PYTHONPATH": str(tree)},
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
    ) as process:  # fmt: skip

        def answer() -> str:
            if not (line := process.stdout.readline()):
                raise ChildProcessError(f"the replicas of {tree} have stopped")
            return line

        def one_round() -> float:
            print(file=process.stdin, flush=True)
            return float(answer())

        answer()
        yield one_round


def ratio_of_pair(other: Path, commands: int) -> float:
    """Alternate between one process per tree; retry if the machine stalled one for too long."""
    for _ in range(ATTEMPTS):
        with (
            contextlib.suppress(ChildProcessError),
            measuring(ROOT, commands) as here,
            measuring(other, commands) as there,
        ):
            # The order ABBA cancels a steady drift in the machine's speed.
            first, theirs, last = here(), there() + there(), here()
            return (first + last) / theirs
    sys.exit("no pair of processes got through its rounds")


def compare(other: Path, pairs: int) -> None:
    """Print the cost of a batch in this tree relative to the other."""
    if hasattr(os, "sched_setaffinity"):
        # Shared processors differ in speed, so both trees get the same one.
        os.sched_setaffinity(0, [max(os.sched_getaffinity(0))])
    for commands in (1, 25, 100):
        ratios = [ratio_of_pair(other, commands) for _ in range(pairs)]
        low, median, high = statistics.quantiles(ratios)
        print(
            f"{commands} commands a batch: {median:.3f} of the other tree "
            f"(middle half {low:.2f} to {high:.2f} of {pairs} pairs)",
            flush=True,
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--commands", type=int, default=25, help="of a batch")
    parser.add_argument("--reads", action="store_true", help="GET rather than SET")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--profile", action="store_true", help="functions by their own time")
    parser.add_argument("--against", metavar="CHECKOUT", type=Path, help="another tree")
    parser.add_argument("--pairs", type=int, default=PAIRS, help="of processes, with --against")
    options = parser.parse_args()
    if options.against is not None:
        compare(options.against.resolve(), options.pairs)
        return 0
    with tempfile.TemporaryDirectory() as name:
        group = Group(Path(name))
        leader = group.leader()
        load(group, leader, options.commands, reads=False)
        if options.profile:
            with cProfile.Profile() as profile:
                load(group, leader, options.commands, reads=options.reads)
            pstats.Stats(profile).sort_stats("tottime").print_stats(45)
            return 0
        found = [
            load(group, leader, options.commands, reads=options.reads)
            for _ in range(options.rounds)
        ]
    command = "GET" if options.reads else "SET"
    print(
        f"{options.commands} {command} a batch: {min(found):.0f} us a batch on three nodes, "
        f"median {statistics.median(found):.0f}"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
