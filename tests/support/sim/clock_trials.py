"""Trials: small clusters whose wall clocks go wrong, or are corrected, at a chosen moment.

The main mix excuses any jump of log time, because most of its clocks may be wrong at a reboot. A
trial has no other faults, so it can judge by commands. At its end, a new absolute deadline must be
right, and a deadline from its beginning must have kept its length.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from raftkv.engine.core import RaftCore
from raftkv.kv.catalog.cluster_version import OLDEST_SERVED
from raftkv.storage.clock_anchor import ANCHOR_NAME
from raftkv.types import MemberRole
from tests.support.kv.commands import command
from tests.support.sim.checks.wall_time import cluster_time_ms
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.faults.clocks import HOUR_MS, RIGHT_MS, wait_until_followed
from tests.support.sim.healthy_cluster import call, followers_of, leader_of
from tests.support.sim.world import WALL_START_MS

TTL_MS = 1_800_000
# Longer than any step takes.
QUIET_MS = 7000
# A TTL's error, beyond 0.5 %: elections, and the commits of two requests.
_RESOLUTION_MS = 200
_VOTER, _WITNESS = MemberRole.VOTER, MemberRole.WITNESS
THREE = (_VOTER,) * 3
SHAPES = (THREE, (_VOTER,) * 2, (_VOTER, _VOTER, _WITNESS), (_VOTER,) * 5, (_VOTER,))


def propose(cluster: SimCluster, *words: Any) -> Any:
    """Send a command through the log; return its results or its failure."""
    return call(cluster, leader_of(cluster).replica.writes.propose, [command(*words)])


class Trial:
    """A healthy cluster whose clocks all began `jump_ms` behind, with a key that has a TTL.

    Attributes:
        jump_ms: The change that makes a clock right.
        error_ms: How far the cluster's time should be ahead of true time.
    """

    def __init__(
        self,
        seed: int,
        jump_ms: int,
        shape: tuple[MemberRole, ...] = THREE,
        core_class: type[RaftCore] = RaftCore,
        *,
        older: tuple[str, ...] = (),
        verbose: bool = False,
    ) -> None:
        roles = {f"n{number}": role for number, role in enumerate(shape, 1)}
        self.cluster = cluster = SimCluster(
            seed, roles=roles, core_class=core_class, verbose=verbose, heartbeat_ms=90
        )
        self.dice = random.Random(f"clock trial of seed {seed}")
        self.nodes = list(cluster.nodes.values())
        self.jump_ms, self.error_ms = jump_ms, -jump_ms
        for node in self.nodes:
            node.clock.set_wall(self.error_ms)
        cluster.versions.keep_older(older)
        cluster.start()
        self.ask("SET", "old", "v", "PX", TTL_MS)
        self._set_ms = cluster.world.now_ms
        # Every node gets a timestamp, and saves its clocks.
        cluster.run(2500)

    def ask(self, *words: Any) -> Any:
        self.cluster.run_until(self._serves, invariant="a_healed_cluster_serves")
        (result,) = propose(self.cluster, *words)
        return result

    def _serves(self) -> bool:
        if not self.cluster.converged():
            return False
        replica = leader_of(self.cluster).replica
        return replica.accepting and replica.store.cluster_version >= OLDEST_SERVED

    def correct(self, within_ms: float = 0) -> None:
        self.error_ms = 0
        for node in self.dice.sample(self.nodes, len(self.nodes)):
            self.cluster.run(self.dice.uniform(0, within_ms / len(self.nodes)))
            node.clock.set_wall(0)

    def restart_all(self, *, power_cut: bool, loses_clock_files: bool = False) -> None:
        for node in self.nodes:
            node.crash(power_cut=power_cut)
            if loses_clock_files and node.disk.exists(ANCHOR_NAME):
                node.disk.remove(ANCHOR_NAME)
        self.cluster.run(1000)
        self.cluster.start()

    def stays(self, duration_ms: float = QUIET_MS) -> None:
        """Check that the cluster's time gets no worse; slewing would add 5 ms in each second."""
        before_ms = self._off_ms()
        self.cluster.run(duration_ms)
        if self._off_ms() > before_ms + 15:
            raise Violation(
                f"the time was off by {before_ms:.0f} ms, and now is by {self._off_ms():.0f} ms",
                invariant="a_right_time_stays_right",
            )

    def _off_ms(self) -> float:
        return abs(cluster_time_ms(leader_of(self.cluster)) - self._wall_ms())

    def _wall_ms(self) -> int:
        return WALL_START_MS + int(self.cluster.world.now_ms) + self.error_ms

    def judge(self) -> None:
        cluster = self.cluster
        wait_until_followed(cluster, self.error_ms)
        deadline_ms = self._wall_ms() + TTL_MS
        self.ask("SET", "new", "v", "PXAT", deadline_ms)
        off_ms = self.ask("PTTL", "new") - (deadline_ms - self._wall_ms())
        if abs(off_ms) > RIGHT_MS or self.ask("PEXPIRETIME", "new") != deadline_ms:
            raise Violation(f"it is off by {off_ms} ms", invariant="absolute_deadlines_are_right")
        left_ms = self.ask("PTTL", "old")
        passed_ms = cluster.world.now_ms - self._set_ms
        if abs(TTL_MS - passed_ms - left_ms) > 0.005 * passed_ms + _RESOLUTION_MS:
            raise Violation(
                f"after {passed_ms:.0f} ms, a TTL of {TTL_MS} ms is {left_ms} ms",
                invariant="deadlines_keep_their_length",
            )


def corrected(trial: Trial) -> None:
    """The clocks are set one after another; afterwards, slewing must leave the time alone."""
    trial.correct(within_ms=6000)
    wait_until_followed(trial.cluster, 0)
    trial.cluster.run(1000)
    trial.stays()


def restarted(trial: Trial) -> None:
    """All processes end before, during or after the step."""
    trial.correct()
    trial.cluster.run(trial.dice.uniform(0, 5000))
    trial.restart_all(power_cut=False)


def rebooted(trial: Trial) -> None:
    """All machines lose power, before or after the step, but once they have noticed the jump."""
    for node in trial.nodes:
        # The kernel has long since written the clock file.
        file = node.disk.open(ANCHOR_NAME)
        file.sync()
        file.close()
        node.disk.sync_directory("")
    trial.correct()
    trial.cluster.run(trial.dice.uniform(1200, 5000))
    trial.restart_all(power_cut=True)


def step_in_the_log(trial: Trial) -> None:
    """The next leader has no estimate of log time, and has not applied the step."""
    trial.correct()
    wait_until_followed(trial.cluster, 0)
    trial.restart_all(power_cut=True, loses_clock_files=True)


def one_wrong_clock(trial: Trial) -> None:
    """The leader's clock is wrong, and so was that of a voter that is down."""
    leader, gone = leader_of(trial.cluster), _spare_voter(trial)
    if gone is not None:
        gone.clock.set_wall(0)
        trial.cluster.run(500)
        gone.crash(power_cut=False)
        gone.clock.set_wall(trial.error_ms)
        trial.cluster.run(3500)
    leader.clock.set_wall(0)
    trial.stays()
    if gone is not None:
        gone.start()


def _spare_voter(trial: Trial) -> SimNode | None:
    return followers_of(trial.cluster)[-1] if len(trial.nodes) > 2 else None


def clocks_disagree(trial: Trial) -> None:
    """All clocks are wrong in one direction, each by another amount."""
    for number, node in enumerate(trial.nodes):
        node.clock.set_wall(number * trial.jump_ms)
    trial.cluster.run(QUIET_MS)


def brief_jump(trial: Trial) -> None:
    """All clocks jump, and jump back."""
    for error_ms, duration_ms in ((0, 2500), (trial.error_ms, 2000)):
        for node in trial.nodes:
            node.clock.set_wall(error_ms)
        trial.cluster.run(duration_ms)


def late_reports(trial: Trial) -> None:
    """Every report of a clock is old when it arrives."""
    network = trial.cluster.network
    for delay_ms in range(50, 800, 50):
        network.delay_ms = (delay_ms, delay_ms + 1)
        trial.cluster.run(200)
    trial.stays()
    network.delay_ms = (0.1, 1.0)


# Each with the clusters that it applies to. A single node has no other clock to compare with.
TRIALS: dict[Callable[[Trial], None], tuple[tuple[MemberRole, ...], ...]] = {
    corrected: SHAPES,
    restarted: SHAPES,
    rebooted: SHAPES,
    step_in_the_log: SHAPES,
    one_wrong_clock: SHAPES[:-1],
    clocks_disagree: SHAPES[:-1],
    brief_jump: SHAPES,
    late_reports: (THREE,),
}


def run_trial(
    seed: int, core_class: type[RaftCore] = RaftCore, *, verbose: bool = False
) -> SimCluster:
    """Run the trial that a seed selects, and return its cluster."""
    events, shapes = list(TRIALS.items())[seed % len(TRIALS)]
    dice = random.Random(f"shape of the clock trial of seed {seed}")
    jump_ms = dice.choice([HOUR_MS, HOUR_MS, -HOUR_MS, 5000, -5000])
    trial = Trial(seed, jump_ms, dice.choice(shapes), core_class, verbose=verbose)
    events(trial)
    trial.judge()
    return trial.cluster
