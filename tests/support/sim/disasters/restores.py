"""Restores moments of an archive, and starts new clusters from them."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace

from raftkv.backup import restore
from raftkv.backup.offline.new_cluster import new_token, parse_token, write_node
from raftkv.backup.offline.replay import Moment
from raftkv.backup.records import BackupError
from raftkv.backup.source import Backup
from tests.support.sim.cluster import Violation, founders
from tests.support.sim.disasters.life import Life, Mixture, Run
from tests.support.sim.disasters.successor import start_successor
from tests.support.sim.disasters.timeline import State
from tests.support.sim.world import WALL_START_MS


def some_moments(old: Life, backups: Sequence[Backup], dice: random.Random) -> list[Moment]:
    """Try random revisions and times; return those that can be restored, all checked."""
    timeline = old.ledger.timeline
    spans = [
        (timeline.state(index=one.header.meta.index), timeline.state(index=one.last_index))
        for one in backups
    ]
    first, last = spans[0][0], spans[-1][1]
    moments = [Moment(revision=dice.randint(0, last.revision + 1)) for _ in range(6)]
    moments += [Moment(time_ms=dice.randint(first.time_ms - 9, last.time_ms)) for _ in range(3)]
    moments += [Moment(revision=last.revision), Moment()]
    for revision in dice.sample(last.evictions, min(3, len(last.evictions))):
        moments += [Moment(revision=revision - 1), Moment(revision=revision)]
    restorable = []
    for moment in moments:
        old.cluster.invariants.checks["a_restore_gives_the_state_of_its_moment"] += 1
        try:
            past = restore.state_at(backups, _in_wall_time(old, moment))
        except BackupError as error:
            # A step of the clocks may have repeated or skipped that time.
            is_unique = moment.time_ms is None or not last.steps
            if is_unique and any(_is_within(moment, *span) for span in spans):
                raise Violation(str(error), invariant="archived_moments_can_be_restored") from error
            continue
        expected = _state_at(old, backups, moment)
        expected.compare(past.store, str(moment), "a_restore_gives_the_state_of_its_moment")
        old.cluster.invariants.checks["restored_across_evictions"] += bool(expected.evictions)
        restorable.append(moment)
    return restorable


def _in_wall_time(old: Life, moment: Moment) -> Moment:
    """Return a moment in log time as an operator would give it."""
    if moment.time_ms is None:
        return moment
    offset_ms = old.ledger.timeline.state(time_ms=moment.time_ms).offset_ms
    return Moment(time_ms=moment.time_ms + offset_ms)


def _is_within(moment: Moment, first: State, last: State) -> bool:
    if moment.revision is not None:
        return first.revision <= moment.revision <= last.revision
    return moment.time_ms is None or first.time_ms <= moment.time_ms <= last.time_ms


def _state_at(old: Life, backups: Sequence[Backup], moment: Moment) -> State:
    """Return the state at a moment that the archive claims to cover."""
    timeline = old.ledger.timeline
    state = timeline.state(revision=moment.revision, time_ms=moment.time_ms)
    backup = [one for one in backups if one.header.meta.index <= state.index][-1]
    until_ms = max(backup.until_ms, timeline.state(index=backup.last_index).time_ms)
    if moment.revision is not None and state.revision == moment.revision:
        # A span may end before some changes that take no revision.
        held = timeline.state(index=backup.last_index, revision=moment.revision)
        if held.revision == moment.revision:
            return held
    elif moment.revision is None and (moment.time_ms or 0) <= until_ms:
        # A span may end before some entries that were stamped, but not yet committed.
        return timeline.state(index=backup.last_index, time_ms=moment.time_ms)
    raise Violation(f"{moment} is not in the archive", invariant="missing_moments_are_refused")


def restore_cluster(
    run: Run,
    earlier: Sequence[Life],
    backups: Sequence[Backup],
    moment: Moment,
    *,
    mixture: Mixture,
    pause_ms: float,
    keeps_ttls: bool,
) -> Life:
    """Start a new cluster, each of whose nodes is restored by itself from a printed token."""
    dice = random.Random(f"restore {len(earlier)} of seed {run.seed}")
    start_ms = earlier[-1].cluster.world.now_ms + pause_ms
    now_ms = WALL_START_MS + int(start_ms)
    changes = restore.Changes(keeps_ttls, {})
    members = founders(mixture.roles)
    asked = _in_wall_time(earlier[0], moment)
    past = restore.state_at(backups, asked)
    options = changes.described(past)
    printed = str(new_token(past.store, members, wall_ms=now_ms, random=dice, options=options))
    # The others join empty.
    written = [one.id for one in members if one.voter][: dice.choice([len(members), 2])]
    founded = []
    for number in range(len(written)):
        past = restore.state_at(backups, asked)
        token = parse_token(printed, past.store, members, wall_ms=now_ms + number, options=options)
        founded.append(restore.restored_cluster(past, members, token, changes))
    store = founded[0].store
    log_now_ms = now_ms - store.wall_offset_ms
    expected = _with_deadlines(
        _state_at(earlier[0], backups, moment), past.time_ms, log_now_ms, keeps_ttls=keeps_ttls
    )
    expected.compare(store, "the new cluster", "a_new_cluster_has_the_restored_state")
    first = replace(expected, index=store.applied_index, revision=store.revision)
    first.time_ms, first.offset_ms = store.log_time_ms, store.wall_offset_ms
    new = Life(run, mixture.roles, first=first, start_ms=start_ms)
    waits_for_all = dice.random() < 0.5
    for name, cluster in zip(written, founded, strict=True):
        disk = new.cluster.nodes[name].disk
        write_node(
            disk, cluster, name, waits_for_all=waits_for_all, random=dice, limits=run.mix.limits
        )
        disk.cut_power()
    start_successor(new, first.revision, earlier)
    return new


def _with_deadlines(state: State, then_ms: int, now_ms: int, *, keeps_ttls: bool) -> State:
    """Keys keep their deadlines, and are gone if those have passed; or they keep their TTLs."""
    delay_ms = max(0, now_ms - then_ms) if keeps_ttls else 0
    keys = {
        key: (value, deadline_ms and deadline_ms + delay_ms)
        for key, (value, deadline_ms) in state.keys.items()
        if not deadline_ms or deadline_ms + delay_ms > now_ms
    }
    return replace(state, keys=keys)
