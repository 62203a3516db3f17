"""Planted bugs in the repair of files, which `disasters.damage` finds."""

from __future__ import annotations

from raftkv.replica.log.durability import Durability
from raftkv.replica.snapshots.schedule import SnapshotSchedule
from raftkv.storage.wal import Wal
from tests.support.sim.disasters.damage import with_damage
from tests.support.sim.planted.disasters import Bug, replacing

_APPEND = Wal.append
_REWRITE = Wal.rewrite


def _forget_the_vote(wal, sequence, records):
    wal._state.hard_state = wal._state.hard_state._replace(vote=None)
    _REWRITE(wal, sequence, records)


def _forget_the_last_entry(wal, sequence, records):
    _REWRITE(wal, sequence, records[:-1] or records)
    wal.forgotten = records[1:][-1:]


def _append_it_late(wal, sequence, records, *rest, **named):
    # Otherwise the WAL itself would notice the gap, and no invariant would have to.
    _APPEND(wal, sequence, [*vars(wal).pop("forgotten", ()), *records], *rest, **named)


def _covers_even_if_lost(schedule, index):
    return index <= schedule.snapshot_index or schedule.is_lost


REPAIR_BUGS = {
    "repair forgets the vote": Bug(
        "a new segment holds the vote",
        replacing(Wal, rewrite=_forget_the_vote),
        with_damage, 0, "restart_keeps_what_was_durable",
    ),
    "repair forgets an entry": Bug(
        "a new segment holds every entry that no snapshot covers",
        replacing(Wal, rewrite=_forget_the_last_entry, append=_append_it_late),
        with_damage, 0, "restart_keeps_what_was_durable",
    ),
    "acknowledges during repair": Bug(
        "a node acknowledges nothing until its repair is synced",
        replacing(Durability, hold=lambda _durability: None),
        with_damage, 0, "a_damaged_node_promises_nothing",
    ),
    "lost snapshot not replaced": Bug(
        "a damaged snapshot is taken again",
        replacing(SnapshotSchedule, covers=_covers_even_if_lost),
        with_damage, 0, "damage_is_repaired",
    ),
}  # fmt: skip
