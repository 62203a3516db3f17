"""Runs `recover` on the disks that are left, and checks its claims against the whole history."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace

from raftkv.backup.offline import lost_majority
from raftkv.backup.offline.lost_majority import Rebuilt
from raftkv.backup.offline.survey import survey
from raftkv.storage import replacement
from raftkv.types import ChangeKind, MemberRole, MembershipChange, NodeId
from tests.support.sim.cluster import SimCompletion, SimNode, Violation
from tests.support.sim.disasters.life import Life, Run
from tests.support.sim.disasters.successor import start_successor
from tests.support.sim.disasters.timeline import State
from tests.support.sim.disk import SimDisk
from tests.support.sim.time_limits import CONVERGE_MS
from tests.support.sim.workers import Crash
from tests.support.sim.world import WALL_START_MS
from tests.support.storage.crashing_disk import PLENTY_BYTES


def rebuild(survivors: Sequence[SimNode]) -> Rebuilt:
    """Read the directories of stopped nodes, which must not change."""
    numbers = [node.disk.number for node in survivors]
    plan = lost_majority.make_plan([survey(node.disk) for node in survivors])
    rebuilt = lost_majority.rebuild(plan)
    if numbers != [node.disk.number for node in survivors]:
        raise Violation("a directory was written to", invariant="recover_first_changes_nothing")
    return rebuilt


def judge(life: Life, survivors: Sequence[SimNode], rebuilt: Rebuilt, *, clocks_ok: bool) -> int:
    """Check a rebuilt state; return the number of acknowledged writes that it lacks."""
    checks, timeline = life.cluster.invariants.checks, life.ledger.timeline
    held = {key for key, _, _ in rebuilt.store.entries()}
    missing = [one for one in life.ledger.receipts if one.key not in held]
    indexes = timeline.indexes_of_values()

    checks["recover_keeps_what_survived"] += 1
    survived = _last_surviving_index(life, survivors)
    for one in missing:
        if indexes[one.key] <= survived:
            raise Violation(
                f"{one.key!r} of entry {indexes[one.key]} is missing, although the disks of "
                f"{[node.name for node in survivors]} hold all entries up to {survived}",
                invariant="recover_keeps_what_survived",
            )

    checks["the_named_moment_is_true"] += 1
    safe = timeline.state(revision=rebuilt.safe_revision)
    # Entries that were never committed may follow, but they remove no receipt.
    lacking = [key for key, (value, _) in safe.keys.items() if key == value and key not in held]
    if rebuilt.plan.committed_index > life.cluster.invariants.commit_index:
        raise Violation(
            f"recover takes entry {rebuilt.plan.committed_index} for committed",
            invariant="the_named_moment_is_true",
        )
    offset_ms = timeline.state(index=rebuilt.plan.committed_index).offset_ms
    late = [
        one.key
        for one in missing
        if (WALL_START_MS + one.at_ms if clocks_ok else one.time_ms + offset_ms)
        < rebuilt.safe_time_ms
    ]
    if safe.revision < rebuilt.safe_revision or lacking or late:
        raise Violation(
            f"recover names revision {rebuilt.safe_revision} and time {rebuilt.safe_time_ms}; the "
            f"cluster reached {safe.revision}, and {(lacking + late)[:5]} are missing",
            invariant="the_named_moment_is_true",
        )

    checks["recover_gives_a_state_of_one_log"] += 1
    log = rebuilt.plan.log
    state = timeline.state(index=log.base_index)
    for record, _, _ in log.entries(log.base_index):
        state.apply(record)
    state.compare(rebuilt.store, "the recovered store", "recover_gives_a_state_of_one_log")
    return len(missing)


def _last_surviving_index(life: Life, survivors: Sequence[SimNode]) -> int:
    """Return the index up to which the surviving disks hold the committed log without a gap.

    Entries that were committed in a term that no survivor's log has reached do not count, because
    nothing on these disks tells them from entries that were overwritten.
    """
    invariants = life.cluster.invariants
    records = {node: invariants.record_of(node.replica.disk_id) for node in survivors}
    term = max(record.last_durable_term() for record in records.values() if record)
    index = 0
    # A witness can only continue the log of a data node.
    for node in sorted(survivors, key=lambda node: node.is_witness):
        record = records[node]
        if record is None or (node.is_witness and node.replica._core.log.base_index > index):
            continue
        while (
            index < invariants.commit_index
            and invariants.committed_in(index + 1) <= term
            and record.holds(index + 1, invariants.committed_term(index + 1))
        ):
            index += 1
    return index


def recover(run: Run, old: Life, survivors: Sequence[SimNode], rebuilt: Rebuilt) -> Life:
    """Turn the best directory into a cluster of one, through power cuts, and start it."""
    dice = random.Random(f"recovery of seed {run.seed}")
    best = next(node for node in survivors if node.disk is rebuilt.plan.best.disk)
    first = State.of(rebuilt.store)
    disk, token = best.disk, rebuilt.token
    disk.capacity_bytes = PLENTY_BYTES
    _carry_out(run, old, survivors, disk, token, dice)
    best.disk = SimDisk(old.cluster.world, best.name)
    meta = survey(disk).snapshot
    assert meta is not None
    first = replace(first, index=meta.index, revision=meta.revision)
    new = Life(run, {best.name: MemberRole.VOTER}, first=first, start_ms=old.cluster.world.now_ms)
    new.cluster.nodes[best.name].disk = disk
    start_successor(new, meta.revision, [old])
    return new


def _carry_out(
    run: Run,
    old: Life,
    survivors: Sequence[SimNode],
    disk: SimDisk,
    token: str,
    dice: random.Random,
) -> None:
    """Repeat the command with its token until it is not interrupted."""
    old_id = survey(disk).cluster_id
    for chance in (0.03, 0.03, 0.0):

        def effect(_kind: str, chance: float = chance) -> None:
            if dice.random() < chance:
                raise Crash

        disk.effect = effect
        try:
            if replacement.unfinished_token(disk) == token:
                lost_majority.finish(disk)
            elif survey(disk).cluster_id == old_id:
                rebuilt = rebuild(survivors)
                if rebuilt.token != token:
                    raise Violation("the token has changed", invariant="recover_can_be_repeated")
                lost_majority.carry_out(
                    disk, rebuilt, wall_ms=old.wall_ms, random=dice, limits=run.mix.limits
                )
        except Crash:
            run.counts["recovery_interrupted"] += 1
            disk.cut_power()
        else:
            disk.cut_power()
            return


def add_member(life: Life, role: MemberRole) -> None:
    """Add a spare node, which has the name of an old one, and wait until it has its role."""
    cluster = life.cluster
    name = NodeId(cluster.spares()[0])
    cluster.join(name, is_witness=role is MemberRole.WITNESS)
    added = MemberRole.LEARNER if role is MemberRole.VOTER else role
    add = MembershipChange(
        kind=ChangeKind.ADD, node=name, client=f"{name}:1", peer=f"{name}:2", role=added
    )

    def has_role() -> bool:
        member = next((one for one in cluster.members if one.id == name), None)
        if member is not None and member.role is role:
            return not member.joining
        change = add if member is None else MembershipChange(kind=ChangeKind.PROMOTE, node=name)
        if (leader := cluster.leader()) is not None:
            leader.replica.cluster.change_membership(
                change, SimCompletion(lambda _results, _failure: None)
            )
        return False

    cluster.run_until(has_role, CONVERGE_MS, invariant="members_can_be_added")
