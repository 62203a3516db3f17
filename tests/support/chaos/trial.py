"""Runs nemeses against a cluster under recorded load, checks the result and writes a report.

Nemeses run one after another, sometimes two at once, each followed by a bounded wait for writes to
resume. Then all faults are removed, the nodes converge, every key is read once more, and the state
hashes and the history are checked.

A run fails if the history is not linearizable or could not be decided, state hashes differ, a node
exited unexpectedly, or a recovered cluster acknowledges nothing for 30 seconds.
"""

from __future__ import annotations

import contextlib
import gc
import json
import random
import shutil
import statistics
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from typing import NoReturn

from tests.support.builds import pure_tree
from tests.support.chaos import network, timeline_page
from tests.support.chaos.context import EXIT_REFUSED, Field
from tests.support.chaos.faulty_cluster import FaultyCluster, FaultyProductionCluster
from tests.support.chaos.load import PLANTS, Load, is_read, now_us
from tests.support.chaos.nemeses import NEMESES
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import Script
from tests.support.chaos.verdict import (
    add_report_option,
    judge,
    read_everything,
    report_directory,
    require_ok,
    write_course,
)
from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, ClusterNode
from tests.support.cluster.wire import Wire
from tests.support.linearizability.checker import CheckResult
from tests.support.linearizability.history import Outcome

# A recovered cluster elects a leader within two seconds, but the machine may be busy.
FLOW_LIMIT_S = 30.0
# Instant syncs would hide bugs that occur while a sync is in flight.
SYNC_DELAY_US = 500
WRITERS_A_KEY_MIN = 5
# Small chunks make a snapshot transfer long enough to interrupt.
SMALL_CHUNKS = ("limits.snapshot_chunk_bytes=16384",)
_BULK_VALUE_BYTES = 1000


@dataclass
class Figures:
    """Statistics of a run.

    Attributes:
        gap_s: Longest time without an acknowledged write.
        progress: Share of the seconds of load with an acknowledged write.
        writers_a_key: Median number of distinct clients that wrote to a fully used key.
    """

    seconds: float = 0.0
    operations: int = 0
    acknowledged: int = 0
    acknowledged_writes: int = 0
    unknown: int = 0
    refused: int = 0
    keys: int = 0
    writers_a_key: float = 0.0
    progress: float = 0.0
    gap_s: float = 0.0
    strikes: dict[str, int] = field(default_factory=dict)
    strikes_in_flight: dict[str, int] = field(default_factory=dict)
    facts: dict[str, int] = field(default_factory=dict)
    refusals: dict[str, int] = field(default_factory=dict)
    planted: int = 0
    state_hash: str = ""
    index: int = 0
    verdict: str = ""

    def measure(self, load: Load) -> None:
        """Compute the statistics from the recorded history."""
        recorder = load.recorder
        counts = Counter(one.outcome for one in recorder.operations)
        self.operations = len(recorder.operations)
        self.acknowledged = counts[Outcome.OK]
        self.unknown = counts[Outcome.UNKNOWN]
        self.refused = counts[Outcome.REFUSED]
        self.refusals = dict(recorder.refusals.most_common())
        self.planted = load.planted
        self._measure_time(load)
        writers: dict[str, set[str]] = {}
        operations: Counter[str] = Counter()
        for one in recorder.operations:
            operations[one.keys[0]] += 1
            if not is_read(one) and one.outcome is Outcome.OK:
                writers.setdefault(one.keys[0], set()).add(one.client)
        self.keys = len(operations)
        full = [len(writers.get(key, ())) for key, count in operations.items() if count >= 100]
        self.writers_a_key = statistics.median(full) if full else 0.0

    def _measure_time(self, load: Load) -> None:
        times_us = load.recorder.acknowledged_us
        self.acknowledged_writes = len(times_us)
        self.seconds = (load.ended_us - load.started_us) / 1e6
        whole = max(1, int(self.seconds))
        live = {(one - load.started_us) // 1_000_000 for one in times_us}
        self.progress = len([second for second in live if second < whole]) / whole
        moments = [load.started_us, *times_us, load.ended_us]
        self.gap_s = max(b - a for a, b in pairwise(moments)) / 1e6

    def __str__(self) -> str:
        strikes = ", ".join(
            f"{count} x {name} ({self.strikes_in_flight.get(name, 0)} in flight)"
            for name, count in sorted(self.strikes.items())
        )
        facts = "".join(f", {count} {name}" for name, count in sorted(self.facts.items()))
        return (
            f"{self.seconds:.0f} s of load, {self.operations} operations, {self.acknowledged} "
            f"acknowledged ({self.acknowledged_writes} writes), {self.unknown} unknown, "
            f"{self.refused} refused; progress in {100 * self.progress:.0f} % of the seconds, "
            f"longest gap {self.gap_s:.2f} s; {self.keys} keys, {self.writers_a_key:g} writers per "
            f"key; {strikes}{facts}; state hash {self.state_hash or '?'} at index {self.index} on "
            f"all nodes; {self.verdict}"
        )


def add_options(script: Script, *, clients: int = 10, think_ms: float = 10.0) -> None:
    """Add the options of every trial."""
    parser = script.parser
    parser.add_argument("--clients", type=int, default=clients, metavar="N",
                        help=f"concurrent clients ({clients})")  # fmt: skip
    parser.add_argument("--think-ms", type=float, default=think_ms, metavar="MS",
                        help=f"pause after each operation ({think_ms:g})")  # fmt: skip
    parser.add_argument("--bulk", type=int, default=100_000, metavar="BYTES",
                        help="extra data, to make snapshots larger (100000)")  # fmt: skip
    parser.add_argument("--overlap", type=float, default=0.2, metavar="SHARE",
                        help="share of rounds with two faults at once (0.2)")  # fmt: skip
    parser.add_argument("--hold", type=float, nargs=2, default=(0.7, 2.0), metavar="S",
                        help="range of a fault's duration, in seconds (0.7 2.0)")  # fmt: skip
    parser.add_argument(
        "--plant",
        choices=PLANTS,
        default=None,
        help="make the clients record this wrong result; the run must fail",
    )
    parser.add_argument(
        "--both-builds",
        action="store_true",
        help="in a compiled tree: every second node is pure, and the builds lead in turn",
    )
    add_report_option(parser)
    parser.add_argument("--set", dest="overrides", action="append", default=[],
                        metavar="SECTION.KEY=VALUE", help="setting for all nodes")  # fmt: skip


class Trial:
    """One run of nemeses against a cluster.

    Args:
        script: The script, with its options parsed.
        names: Nemeses to choose from; all are used before any is repeated.
    """

    def __init__(self, script: Script, names: Sequence[str]) -> None:
        self._script = script
        self._names = list(names)
        self._bag: list[str] = []
        self._facts: Counter[str] = Counter()
        self._fault_spans: list[timeline_page.FaultSpan] = []
        self.figures = Figures()
        self.result: CheckResult | None = None

    def run(self) -> str:
        """Run the trial, check it, write the report, and return the summary.

        Raises:
            AssertionError: The run failed; see the module docstring.
        """
        # The history only grows, so keep the garbage collector from rescanning it.
        gc.freeze()
        gc.set_threshold(200_000, 50, 1000)
        script = self._script
        arguments = script.arguments
        directory = script.directory
        overrides = (*SMALL_LOG, *SMALL_SEGMENTS, *SMALL_CHUNKS, *arguments.overrides)
        create = (
            partial(FaultyProductionCluster, profile=script.profile)
            if script.profile
            else FaultyCluster
        )
        with create(directory, size=arguments.nodes, overrides=overrides) as cluster:
            self._set_sync_delay(cluster)
            if arguments.both_builds:
                tree = pure_tree(directory / "pure")
                for node in cluster.nodes[1::2]:
                    node.use_tree(tree)
            cluster.start()
            self._write_bulk(cluster)
            load = Load(
                cluster.entries, clients=arguments.clients, dice=script.random,
                think_s=arguments.think_ms / 1000, plant=arguments.plant,
            )  # fmt: skip
            field = Field(cluster, load, script.random, script.say)
            try:
                self._hurt(cluster, load, field)
                self._agree(cluster, load)
            except BaseException:
                cluster.keep_data(directory / "kept")
                raise
            finally:
                load.stop()
                self._measure(load, field)
                self._report(load)
        self._judge(load)
        return str(self.figures)

    def _set_sync_delay(self, cluster: FaultyCluster) -> None:
        for node in cluster.nodes:
            node.fault_flags.sync_delay_us = SYNC_DELAY_US

    def _write_bulk(self, cluster: FaultyCluster) -> None:
        """Write permanent, incompressible values to make snapshots larger."""
        count = self._script.arguments.bulk // _BULK_VALUE_BYTES
        draw = self._script.random.randbytes
        writes = [("SET", f"bulk:{number}", draw(_BULK_VALUE_BYTES)) for number in range(count)]
        assert ask_leader(cluster, writes, at_once=1) == [b"OK"] * count

    # ------------------------------------------------------------- fault injection

    def _hurt(self, cluster: FaultyCluster, load: Load, field: Field) -> None:
        started_s = time.monotonic()
        end_s = started_s + self._script.arguments.duration
        with load:
            self._wait_for_flow(cluster, load)
            rounds = 0
            while time.monotonic() < end_s:
                rounds += 1
                if self._script.arguments.both_builds:
                    self._alternate_builds(cluster, load, rounds)
                self._round(field)
                load.check_alive()
                self._restore(cluster, load)
            self._wait_for_flow(cluster, load)

    def _alternate_builds(self, cluster: FaultyCluster, load: Load, rounds: int) -> None:
        build = ("compiled", "pure")[rounds % 2]
        node = self._script.random.choice(cluster.nodes[rounds % 2 :: 2])

        def leads() -> bool:
            # A node that was removed in the last round may exit only now.
            self._make_all_voters(cluster)
            return cluster.try_to_make_leader(node)

        cluster.wait_until(leads, f"{node.id} leads")
        assert node.build() == build, f"{node.id} is not {build}"
        self._wait_for_flow(cluster, load)
        self._facts[f"rounds under a {build} leader"] += 1

    def _round(self, field: Field) -> None:
        arguments = self._script.arguments
        with self._struck(field, ""):
            field.pause(*arguments.hold)
            if self._script.random.random() < arguments.overlap and len(self._names) > 1:
                with self._struck(field, "  with "):
                    field.pause(*arguments.hold)

    @contextlib.contextmanager
    def _struck(self, field: Field, prefix: str) -> Iterator[None]:
        """Keep the next nemesis active for the duration of this context."""
        name = self._next_name()
        field.say(f"{prefix}{name}")
        field.name = name
        strikes = field.strikes_by_name[name]
        began_us = now_us()
        try:
            with NEMESES[name](field):
                if field.strikes_by_name[name] == strikes:
                    # The fault could not be injected; retry it after the others.
                    self._bag.insert(0, name)
                yield
        finally:
            self._fault_spans.append(timeline_page.FaultSpan(name, began_us, now_us()))

    def _next_name(self) -> str:
        self._bag = self._bag or self._script.random.sample(self._names, len(self._names))
        return self._bag.pop()

    def _restore(self, cluster: FaultyCluster, load: Load) -> None:
        """Remove all faults, and wait until writes are acknowledged and every node is a voter."""
        cluster.relieve()
        self._set_sync_delay(cluster)
        self._wait_for_flow(cluster, load)
        self._make_all_voters(cluster)

    def _wait_for_flow(self, cluster: FaultyCluster, load: Load) -> None:
        started_s = time.monotonic()
        goal = load.acknowledged + 10

        def flowing() -> bool:
            load.check_alive()
            self._keep_running(cluster)
            return load.acknowledged >= goal

        cluster.wait_until(flowing, "writes are acknowledged again", FLOW_LIMIT_S)
        waited_s = time.monotonic() - started_s
        if waited_s > 3:
            self._script.say(f"  writes resumed after {waited_s:.1f} s")

    def _make_all_voters(self, cluster: FaultyCluster) -> None:
        """Add and promote until every node is a voter, as an administrator would."""
        started_s = time.monotonic()

        def complete() -> bool:
            self._keep_running(cluster)
            leader = cluster.leader()
            try:
                return leader is not None and self._missing_voters(cluster, leader) == 0
            except OSError:
                return False

        cluster.wait_until(complete, "every node votes again", FLOW_LIMIT_S)
        for node in cluster.nodes:
            # A current voter was never removed, or has rejoined. The exception is a node that was
            # killed before it exited, learned of its removal again on restart, and was added back
            # while it was exiting.
            if " removed reason=" not in node.log_since_start():
                node.expected_exits = tuple(
                    code for code in node.expected_exits if code != EXIT_REFUSED
                )
        waited_s = time.monotonic() - started_s
        if waited_s > 3:
            self._script.say(f"  every node votes again after {waited_s:.1f} s")

    @staticmethod
    def _missing_voters(cluster: FaultyCluster, leader: ClusterNode) -> int:
        """Request the next membership step for every non-voter; return their number."""
        members = cluster.members(leader)
        missing = [node for node in cluster.nodes if not members.get(node.id)]
        with Wire(leader.client, timeout_s=5.0, connect_timeout_s=1.0) as wire:
            for node in missing:
                if node.id in members:
                    wire.call("RAFT", "MEMBER", "PROMOTE", node.id)
                else:
                    wire.call("RAFT", "MEMBER", "ADD", node.id, node.client, node.peer)
            return len(missing)

    def _keep_running(self, cluster: FaultyCluster) -> None:
        """Restart stopped nodes; an unexpected exit fails the run."""
        for node in cluster.nodes:
            if node.is_running:
                continue
            code = node.process.returncode if node.process is not None else None
            if code in node.expected_exits:
                self._facts["nodes that ended when removed"] += 1
                node.wipe()
                node.expected_exits = ()
            elif code != -9:
                raise AssertionError(
                    f"{node.id} exited unexpectedly with code {code}:\n"
                    f"{node.log_since_start()[-3000:]}"
                )
            node.spawn()

    # ---------------------------------------------------------------- final checks

    def _agree(self, cluster: FaultyCluster, load: Load) -> None:
        """Remove all faults, compare state hashes, and read every key once more."""
        cluster.relieve()

        def agreed() -> bool:
            self._keep_running(cluster)
            cluster.check_hashes()
            return len(cluster.running) == len(cluster.nodes) and bool(cluster.converged_status())

        cluster.wait_until(agreed, "all nodes agree", 60.0)
        status = cluster.converged_status() or {}
        self.figures.state_hash = str(status.get("state_hash"))
        self.figures.index = int(status.get("applied_index", 0))
        read_everything(cluster, load)

    def _measure(self, load: Load, field: Field) -> None:
        self.figures.measure(load)
        self.figures.strikes = dict(field.strikes_by_name)
        self.figures.strikes_in_flight = dict(field.in_flight_by_name)
        self.figures.facts = dict(field.facts + self._facts)

    def _judge(self, load: Load) -> None:
        self.result, self.figures.verdict = judge(self._script, load.recorder)
        self._report(load)
        require_ok(self._script, self.result, str(self.figures))

    def _report(self, load: Load) -> None:
        """Write the statistics, course and history; the checker writes the timeline."""
        directory = report_directory(self._script)
        text = json.dumps(vars(self.figures), indent=2)
        (directory / "figures.json").write_text(text + "\n", encoding="utf-8")
        (directory / "summary.txt").write_text(f"{self.figures}\n", encoding="utf-8")
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(self._script.directory / "shaper.log", directory)
        write_course(self._script, load, self._fault_spans, str(self.figures))


_OF_EVERY_SCRIPT = """
Every operation is recorded, and the history must be linearizable. At the end all nodes
must have the same state hash. Needs root or user namespaces (see tests/support/chaos/network.py).

Exit code 0: all promises held. 1: one was broken; data, logs, history and timeline are
kept. 2: invalid options, or the namespaces cannot be created.
"""


def run_script(description: str | None, *names: str, nodes: int = 3) -> NoReturn:
    """Run these nemeses as a script on a private network, then exit.

    Args:
        description: The script's docstring.
        names: Names of the nemeses.
        nodes: Default cluster size.
    """
    network.enter()
    script = Script(f"{(description or '').rstrip()}\n{_OF_EVERY_SCRIPT}", default_duration_s=60.0)
    script.parser.set_defaults(nodes=nodes, seed=random.SystemRandom().getrandbits(32))
    add_options(script)
    script.parser.add_argument(
        "--only", action="append", choices=names, default=None, metavar="NAME",
        help=f"only this fault (repeatable): {', '.join(names)}",
    )  # fmt: skip

    def run(script: Script) -> str:
        return Trial(script, script.arguments.only or names).run()

    run.__module__ = "__main__"
    sys.exit(script.main(run, None))
