"""The stories that a seed of this family tells. Each raises `Violation` if a rule is broken."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from raftkv.types import MemberRole
from tests.support.linearizability.history import Outcome
from tests.support.sim.clients.read_levels import Readers
from tests.support.sim.clients.watches import Watchers
from tests.support.sim.clients.workload import Workload
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.disasters import lost_majority, restores
from tests.support.sim.disasters.backups import Operator
from tests.support.sim.disasters.ledger import DAY_MS
from tests.support.sim.disasters.life import (
    Life,
    Mixture,
    Run,
    check_stops,
    converge,
    destroy,
    start,
)
from tests.support.sim.disasters.role_checks import RoleChecks
from tests.support.sim.disasters.role_faults import (
    RoleChanges,
    RoleNemesis,
    has_its_disk,
    lose_disk,
)
from tests.support.sim.disasters.successor import check_successor
from tests.support.sim.faults.encryption_keys import hand_out_keys
from tests.support.sim.faults.hardware import HardwareNemesis
from tests.support.sim.faults.scenarios import around
from tests.support.sim.mix import draw
from tests.support.sim.time_limits import ANSWER_MS, ELECT_MS, SETTLE_MS

# Each survives the loss of a disk.
MIXTURES = (
    *[Mixture(2, 1), Mixture(2, 1, 1)] * 2,
    *(Mixture(3, 0, 1), Mixture(3, 1), Mixture(3, 2), Mixture(4, 1)),
)


def _dice(run: Run) -> random.Random:
    return random.Random(f"story of seed {run.seed}")


def suffer(run: Run, cluster: SimCluster, duration_ms: float, *, changes_members: bool) -> None:
    """Run under all faults, then end them."""
    nemesis, machines = RoleNemesis(cluster, run.mix), HardwareNemesis(cluster)
    changes = RoleChanges(cluster, pause_ms=(50, 500))
    changes.running = changes_members
    cluster.run(duration_ms)
    changes.stop()
    for pause_ms in (SETTLE_MS / 3, 0):
        machines.stop()
        nemesis.stop()
        cluster.run(pause_ms)
    run.counts += nemesis.fired + machines.fired + changes.fired


def all_commands(run: Run) -> None:
    """Clients use every command, read level and watch while members of all roles come and go."""
    mix = draw(run.seed)
    cluster = run.cluster(_dice(run).choice(MIXTURES).roles, mix)
    roles = RoleChecks(cluster)
    if mix.is_encrypted:
        hand_out_keys(cluster)
    start(cluster)
    workload, readers, watchers = Workload(cluster, clients=12), Readers(cluster), Watchers(cluster)
    suffer(run, cluster, 5000, changes_members=True)
    readers.stop()
    workload.running = False
    converge(cluster)
    cluster.run_until(workload.is_answered, ANSWER_MS, invariant="every_proposal_is_answered")
    workload.read_everything()
    watchers.finish()
    roles.finish()
    converge(cluster)
    workload.judge()
    run.counts["operations_checked"] += workload.count(Outcome.OK)


def changing_roles(run: Run) -> None:
    """Members of all roles come and go under steady writes."""
    life = Life(run, _dice(run).choice(MIXTURES).roles)
    start(life.cluster)
    suffer(run, life.cluster, 5000, changes_members=True)
    life.finish()


def one_disk_at_a_time(run: Run) -> None:
    """Two data voters and a witness lose one disk after another, in the middle of other faults."""
    life, dice = Life(run, Mixture(2, 1).roles), _dice(run)
    cluster = life.cluster
    start(cluster)
    nemesis = RoleNemesis(cluster, run.mix)
    for _ in range(6):
        cluster.run(dice.uniform(0, 2000))
        lose_disk(nemesis, nemesis.any())
    nemesis.stop()
    run.counts += nemesis.fired
    life.finish()


def lose_majority(run: Run) -> None:
    """A majority is lost under faults; `recover` starts a cluster, and old nodes come back."""
    dice = _dice(run)
    mixture = dice.choice((*MIXTURES, Mixture(3), Mixture(5)))
    old = Life(run, mixture.roles)
    cluster = old.cluster
    start(cluster)
    nemesis = RoleNemesis(cluster, run.mix)
    cluster.run(dice.uniform(300, 2500))
    survivors = _choose_survivors(cluster, dice)
    lost = [node for node in cluster.nodes.values() if node not in survivors]
    # Some survivors see nothing of the last writes.
    cut_off = dice.sample(survivors, dice.choice([0, 1, len(survivors), len(survivors)]))
    nemesis.hold(around(cluster, {node.name for node in cut_off}))
    cluster.run(dice.uniform(0, 1200))
    destroy(cluster.nodes.values())
    nemesis.stop()
    check_stops(cluster)
    run.counts += nemesis.fired
    survivors = [node for node in survivors if has_its_disk(node)]
    if all(node.is_witness or not node.replica.cluster_id for node in survivors):
        return
    rebuilt = lost_majority.rebuild(survivors)
    clocks_ok = not nemesis.fired["step_clock"]
    run.counts["writes_lost"] += lost_majority.judge(old, survivors, rebuilt, clocks_ok=clocks_ok)
    new = lost_majority.recover(run, old, survivors, rebuilt)
    run.counts["recovered"] += 1
    _come_back(old, lost)
    check_successor(new, new.ledger.timeline.first.revision, [old])
    lost_majority.add_member(new, MemberRole.VOTER)
    lost_majority.add_member(new, dice.choice([MemberRole.WITNESS, MemberRole.OBSERVER]))
    new.finish()


def _choose_survivors(cluster: SimCluster, dice: random.Random) -> list[SimNode]:
    """Return a minority of the voters, and perhaps the observers."""
    voters = [cluster.nodes[one.id] for one in cluster.members if one.voter]
    others = [node for node in cluster.nodes.values() if node not in voters]
    while True:
        survivors = dice.sample(voters, len(voters) // 2) + others[: dice.randrange(3)]
        if not all(node.is_witness for node in survivors):
            return survivors


def _come_back(old: Life, nodes: Sequence[SimNode]) -> None:
    """The lost nodes were only unreachable, and go on as the old cluster."""
    for node in nodes:
        node.is_destroyed = False
        node.start()
    old.cluster.run(900)
    check_stops(old.cluster)


def back_up_and_restore(run: Run) -> None:
    """Backups and an archive are taken under faults; a moment is restored, and later another."""
    dice = _dice(run)
    old = Life(run, dice.choice([Mixture(3), Mixture(2, 1), Mixture(2, 1, 1)]).roles, flushes=True)
    cluster = old.cluster
    start(cluster)
    with tempfile.TemporaryDirectory(prefix="raftkv-") as directory:
        operator = Operator(old, Path(directory))
        operator.catch_up()
        nemesis = RoleNemesis(cluster, run.mix)
        end_ms = cluster.world.now_ms + 2500
        while cluster.world.now_ms < end_ms:
            cluster.run(dice.uniform(0, 200))
            dice.choice([operator.follow, operator.follow, operator.create])()
        nemesis.stop()
        converge(cluster)
        cluster.run_until(operator.create, ELECT_MS, invariant="a_healed_cluster_serves")
        if dice.random() < 0.5:
            operator.fall_behind()
        operator.catch_up()
        run.counts += nemesis.fired
        run.counts["follow_overtaken"] += len(operator.gaps)
        # The backups do not know how far the cluster gets.
        cluster.run(200)
        backups = operator.judge()
        moments = restores.some_moments(old, backups, dice)
        lives = [old]
        for mixture in (dice.choice([Mixture(3), Mixture(2, 1), Mixture(2, 1, 1)]), Mixture(1)):
            new = restores.restore_cluster(
                run,
                lives,
                backups,
                dice.choice(moments),
                mixture=mixture,
                pause_ms=dice.choice([10, 2 * DAY_MS]),
                keeps_ttls=dice.random() < 0.5,
            )
            run.counts["restored"] += 1
            operator.refuses(new.cluster)
            if len(lives) == 1:
                converge(new.cluster)
                suffer(run, new.cluster, 1000, changes_members=False)
            new.finish()
            lives.append(new)


STORIES: tuple[Callable[[Run], None], ...] = (
    all_commands,
    changing_roles,
    one_disk_at_a_time,
    lose_majority,
    back_up_and_restore,
)
