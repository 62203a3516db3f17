"""Simulates one seed: `python -m tests.support.sim.run --seed 7 --verbose`."""

from __future__ import annotations

import argparse
import sys
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.engine.core import RaftCore
from raftkv.types import ChangeKind
from tests.support.linearizability.history import Outcome
from tests.support.sim import disk, network
from tests.support.sim.clients import large_scripts
from tests.support.sim.clients.acl import Rights
from tests.support.sim.clients.expiry import ExpiryReaders
from tests.support.sim.clients.odd_requests import OddRequests
from tests.support.sim.clients.past_reads import PastReaders
from tests.support.sim.clients.read_levels import Readers
from tests.support.sim.clients.sessions import SessionClients
from tests.support.sim.clients.watches import Watchers
from tests.support.sim.clients.workload import Workload
from tests.support.sim.clock_trials import run_trial
from tests.support.sim.cluster import SimCluster, Violation
from tests.support.sim.disasters.life import Run
from tests.support.sim.faults import (
    encryption_keys,
    guard,
    hardware,
    old_copies,
    slow_appliers,
    slow_disks,
    slow_links,
    stalls,
)
from tests.support.sim.faults.clocks import CLOCK_KINDS, ClockNemesis
from tests.support.sim.faults.encryption_keys import hand_out_keys
from tests.support.sim.faults.hardware import HardwareNemesis
from tests.support.sim.faults.membership import MembershipNemesis
from tests.support.sim.faults.nemesis import Nemesis
from tests.support.sim.faults.stalls import StallNemesis
from tests.support.sim.jobs.record import JOB_OUTCOMES
from tests.support.sim.jobs.story import JOB_GOALS, departing_workers
from tests.support.sim.mix import FIRST_MISHAP_SEED, FIRST_SEARCH_SEED, draw
from tests.support.sim.node import EFFECTS
from tests.support.sim.search.story import changing_documents
from tests.support.sim.time_limits import (
    ANSWER_MS,
    CONVERGE_MS,
    ELECT_MS,
    SETTLE_MS,
    SNAPSHOT_ANSWER_MS,
)

# Simulated time under faults, not counting recovery.
DURATION_MS = 60_000
OPERATIONS_MIN = 300


@dataclass
class Report:
    """Statistics of one run."""

    seed: int
    steps: int
    simulated_ms: float
    cpu_s: float
    operations: int
    acknowledged: int
    refused: int
    unknown: int
    elections: int
    crashes: int
    membership_changes: int
    heal_ms: float
    parts_checked: int
    faults: Counter[str]
    events: dict[str, int]
    trace_hash: int
    state_hash: bytes
    json_writes: int
    checks: Counter[str] = field(default_factory=Counter)
    commands: Counter[str] = field(default_factory=Counter)


def fault_kinds(first_seed: int = 0) -> list[str]:
    """Return the names of all faults that the default mix has from this seed on."""
    kinds = [fault.__name__.removeprefix("_") for fault in Nemesis(SimCluster(0))._faults]
    kinds += [f"member_{kind}" for kind in ChangeKind]
    kinds += [
        *hardware.KINDS,
        *network.KINDS,
        *encryption_keys.KINDS,
        disk.TORN_WRITE,
        "memory_limit",
    ]
    kinds += [*stalls.KINDS, *slow_links.KINDS, *slow_appliers.KINDS, *guard.KINDS]
    kinds += slow_disks.KINDS
    if first_seed >= FIRST_MISHAP_SEED:
        kinds += old_copies.KINDS
        kinds += CLOCK_KINDS
        kinds += large_scripts.KINDS
        kinds += JOB_GOALS
    return kinds + [f"crash_before_{kind}" for kind in EFFECTS]


def replay_command(seed: int, duration_ms: float, *, slow: bool = False) -> str:
    """Return the command line that replays a seed."""
    return (
        f"python -m tests.support.sim.run --seed {seed} --duration-ms {duration_ms:.0f} --verbose"
    ) + " --slow" * slow


def run_seed(
    seed: int,
    *,
    duration_ms: float = DURATION_MS,
    verbose: bool = False,
    core_class: type[RaftCore] = RaftCore,
    history: Path | None = None,
    slow: bool = False,
) -> Report:
    """Run a cluster under faults and check it. Higher seeds first run some smaller ones.

    Args:
        seed: Determines the whole run.
        duration_ms: Simulated time under faults.
        verbose: Print every event of every node.
        core_class: The nodes' core class, possibly with a planted bug.
        history: Where to save the client history if the run completes.
        slow: Make slow appliers, disks and links frequent, whatever the seed.

    Raises:
        Violation: An invariant failed; the message names the seed.
    """
    mix = draw(seed)
    cluster = SimCluster(
        seed,
        size=mix.size,
        spares=2,
        limits=mix.limits,
        core_class=core_class,
        verbose=verbose,
        # Fewer heartbeats make a run cheaper; some runs keep the default.
        heartbeat_ms=50 if seed % 5 == 0 else 90,
    )
    if mix.is_encrypted:
        hand_out_keys(cluster)
    limits = guard.RandomGuard(seed)
    searched, started_s = None, time.process_time()
    try:
        if seed >= FIRST_MISHAP_SEED:
            jobs = departing_workers(Run(seed, core_class, verbose))
            cluster.world.note(b"%d" % jobs.world.trace_hash)
            cluster.invariants.checks.update(jobs.invariants.checks)
            cluster.noted.update({name: jobs.noted[name] for name in (*JOB_GOALS, *JOB_OUTCOMES)})
            trial = run_trial(seed, core_class, verbose=verbose)
            cluster.invariants.checks.update(trial.invariants.checks)
            cluster.note("clock_trial")
        if seed >= FIRST_SEARCH_SEED:
            searched = changing_documents(Run(seed, core_class, verbose))
            cluster.world.note(b"%d" % searched.world.trace_hash)
        with limits.installed():
            report = _run(cluster, seed, duration_ms, history, limits, slow=slow)
    except Violation as error:
        raise Violation(
            f"{error.detail} (replay: {replay_command(seed, duration_ms, slow=slow)})",
            invariant=error.invariant,
        ) from error
    if searched is not None:
        report.checks += searched.invariants.checks
        report.faults += searched.noted
        report.cpu_s = time.process_time() - started_s
    return report


def _run(
    cluster: SimCluster,
    seed: int,
    duration_ms: float,
    history: Path | None,
    limits: guard.RandomGuard,
    *,
    slow: bool,
) -> Report:
    started_s = time.process_time()
    cluster.start()
    cluster.run_until(
        lambda: cluster.leader() is not None, ELECT_MS, invariant="a_healed_cluster_elects"
    )
    workload = Workload(cluster)
    nemesis = Nemesis(cluster)
    changes = MembershipNemesis(cluster, pause_ms=nemesis.mix.changes_pause_ms)
    machines = HardwareNemesis(cluster)
    clocks = ClockNemesis(cluster)
    long_commands = StallNemesis(cluster)
    links = slow_links.SlowLinkNemesis(cluster, forced=slow)
    appliers = slow_appliers.SlowApplierNemesis(cluster, forced=slow)
    disks = slow_disks.SlowDiskNemesis(cluster, forced=slow)
    copies = old_copies.OldCopyNemesis(cluster)
    readers = Readers(cluster)
    expiry = ExpiryReaders(cluster)
    watchers = Watchers(cluster)
    past_readers = PastReaders(cluster)
    sessions = SessionClients(cluster, workload)
    rights = Rights(cluster, seed)
    odd_requests = OddRequests(cluster, seed)
    scripts = large_scripts.LargeScripts(cluster, seed)
    cluster.run(duration_ms)
    while duration_ms >= DURATION_MS and workload.count() < OPERATIONS_MIN:
        cluster.run(1000)
    changes.stop()
    clocks.stop()
    long_commands.stop()
    links.stop()
    appliers.stop()
    disks.stop()
    copies.stop()
    limits.stop()
    scripts.stop()
    for _ in range(2):
        machines.stop()
        nemesis.stop()
        readers.stop()
        expiry.stop()
        past_readers.stop()
        sessions.stop()
        rights.stop()
        odd_requests.stop()
        cluster.run(SETTLE_MS)
        # A membership change may have been committed without a reply.
        cluster.join_missing()
    heal_ms = _heal(cluster, workload)
    unexpected = [(name, stop) for name, stop in cluster.stops if "simulated: " not in stop.reason]
    if unexpected:
        raise Violation(
            f"nodes stopped by themselves: {unexpected}", invariant="healthy_nodes_do_not_stop"
        )
    cluster.run_until(
        lambda: not sessions.under_way, ANSWER_MS, invariant="every_number_has_an_outcome"
    )
    clocks.finish()
    workload.read_everything()
    watchers.finish()
    cluster.run_until(cluster.converged, CONVERGE_MS, invariant="a_healed_cluster_converges")
    copies.finish()
    if history is not None:
        workload.history().save(history)
    result = workload.judge()
    faults = nemesis.fired + changes.fired + machines.fired + cluster.noted + readers.counts
    faults += long_commands.fired + links.fired + appliers.fired + disks.fired + limits.fired
    faults += copies.fired
    faults += clocks.fired
    faults += expiry.counts
    faults += watchers.counts
    faults += past_readers.counts
    faults += sessions.counts
    faults += rights.counts
    faults += odd_requests.counts
    faults += scripts.counts
    faults["memory_limit"] = workload.refused_for_memory()
    return Report(
        seed=seed,
        steps=cluster.world.steps,
        simulated_ms=cluster.world.now_ms,
        cpu_s=time.process_time() - started_s,
        operations=workload.count(),
        acknowledged=workload.count(Outcome.OK),
        refused=workload.count(Outcome.REFUSED),
        unknown=workload.count(Outcome.UNKNOWN),
        elections=cluster.elections,
        crashes=cluster.crashes,
        membership_changes=sum(faults[f"member_{kind}_ok"] for kind in ChangeKind),
        heal_ms=heal_ms,
        parts_checked=len(result.parts),
        checks=cluster.invariants.checks,
        commands=workload.kinds(),
        json_writes=workload.json_writes(),
        faults=faults,
        events=dict(cluster.events),
        trace_hash=cluster.world.trace_hash,
        state_hash=cluster.data_nodes()[0].replica.store.state_hash,
    )


def _heal(cluster: SimCluster, workload: Workload) -> float:
    """Wait until the cluster converges after the faults; return how long that took."""
    workload.running = False
    cluster.versions.upgrade_all(cluster.nodes.values())
    began_ms = cluster.world.now_ms
    cluster.run_until(
        lambda: cluster.leader() is not None, ELECT_MS, invariant="a_healed_cluster_elects"
    )

    def is_whole() -> bool:
        # The last leader may have committed an addition without a reply.
        cluster.join_missing()
        return cluster.converged()

    cluster.run_until(is_whole, CONVERGE_MS, invariant="a_healed_cluster_converges")
    took_ms = cluster.world.now_ms - began_ms
    cluster.run_until(workload.is_answered, ANSWER_MS, invariant="every_proposal_is_answered")
    cluster.run_until(
        cluster.owes_nothing, SNAPSHOT_ANSWER_MS, invariant="every_request_is_answered"
    )
    return took_ms


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, help="replay one seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds")
    parser.add_argument("--first", type=int, default=0, help="first seed")
    parser.add_argument("--duration-ms", type=float, default=DURATION_MS)
    parser.add_argument("--slow", action="store_true", help="force slow appliers, disks and links")
    parser.add_argument("--verbose", action="store_true")
    parser.add_argument(
        "--history", type=Path, metavar="FILE.jsonl",
        help="with --seed: save what the clients saw, for tests.support.linearizability.check",
    )  # fmt: skip
    options = parser.parse_args()
    if options.history and options.seed is None:
        parser.error("--history needs --seed")
    if options.seed is not None:
        seeds = [options.seed]
    else:
        seeds = list(range(options.first, options.first + options.seeds))
    failures = 0
    totals: Counter[str] = Counter()
    started = time.monotonic()
    for seed in seeds:
        try:
            report = run_seed(
                seed,
                duration_ms=options.duration_ms,
                verbose=options.verbose,
                history=options.history,
                slow=options.slow,
            )
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt):
                raise
            failures += 1
            print(f"seed {seed}: {type(error).__name__}: {error}")
            if options.verbose or not isinstance(error, Violation):
                traceback.print_exc()
            continue
        totals["operations"] += report.operations
        totals["acknowledged"] += report.acknowledged
        totals["unknown"] += report.unknown
        totals["elections"] += report.elections
        totals["crashes"] += report.crashes
        for name, count in report.faults.items():
            totals[f"fault {name}"] += count
        for name, count in report.events.items():
            totals[f"event {name}"] += count
    for name in sorted(totals):
        print(f"{totals[name]:8d}  {name}")
    seconds = time.monotonic() - started
    print(f"{len(seeds)} seeds, {failures} violations, {seconds:.0f} s")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
