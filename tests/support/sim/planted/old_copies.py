"""Planted bugs in the rules for old copies, which `disasters.old_copies` finds."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from raftkv.engine.configuration import ConfigurationHistory
from raftkv.engine.core import RaftCore
from raftkv.engine.membership import Membership
from raftkv.replica.cluster import belonging, floors
from raftkv.replica.cluster.floors import DiskFloors
from raftkv.replica.cluster.founding import FoundingGuard
from raftkv.replica.log.admission import Admission
from tests.support.sim.disasters import old_copies as stories
from tests.support.sim.mix import FIRST_MISHAP_SEED as SEED
from tests.support.sim.planted.disasters import Bug, replacing
from tests.support.sim.planted.registry import mutant

_SYNCED_ENTRIES = RaftCore.synced_entries
_ON_PEER_DISK = Membership.on_peer_disk
_RECEIVED, _TURN = DiskFloors.received, DiskFloors.turn
_CHECK_RECORD = floors.check_voter_record


def _uncommitted(core, *, syncs):
    raft = core._engine.raft
    commit, raft.commit_index = raft.commit_index, core.log.last_index
    entries = _SYNCED_ENTRIES(core, syncs=syncs)
    raft.commit_index = commit
    return entries


def _without_own(core, *, syncs):
    return _SYNCED_ENTRIES(core, syncs=False)


def _own_always(core, *, syncs):
    return _SYNCED_ENTRIES(core, syncs=True)


def _all_sync(members, item):
    _ON_PEER_DISK(members, item._replace(syncs=True))


def _keeps_the_old_id(members, item):
    _ON_PEER_DISK(members, item._replace(new_disk_id=""))


def _silent_link(part, node, _hello):
    part._links[node] = part._is_on


def _keeps_to_itself(part, node, body):
    links, part._links = part._links, {}
    _RECEIVED(part, node, body)
    part._links = links
    if part._new_disk_id and not vars(part).setdefault("told", False):
        part.told = True
        part._send_to_all()


def _only_in_memory(admission, disk_id):
    old = admission.identity
    admission.identity = replace(
        old, disk_id=disk_id, first_disk_id=old.wal_disk_id, admitted=False
    )


def _saves_always(part, now_ms):
    part._saved = {}
    _TURN(part, now_ms)


def _by_the_clock(part, node, hello):
    part._links[node] = part._is_on
    part._send(node)


def _lost_quietly(part, node):
    part._links.pop(node, None)
    part._disks.pop(node, None)


def _reads_record_with(**changes):
    def check(record, *arguments):
        _CHECK_RECORD(record and msgspec.structs.replace(record, **changes), *arguments)

    return replacing(floors, check_voter_record=check)


def _is_only_voter_now(history, node_id, _since):
    return [voter.id for voter in history.in_force.voters] == [node_id]


def _only_if_alone(core, _term, index, _peer):
    return core._engine.members.configurations.has_only_voter(core.node_id, index)


def _hears_again(part, node, body):
    _RECEIVED(part, node, body)
    part._heard.clear()


_LOST = "leader_completeness"
_HONEST = "no_honest_node_is_an_old_copy"

OLD_COPY_BUGS = {
    "old copy counts": Bug(
        "a node that lacks its floor becomes a new disk",
        replacing(RaftCore, has_lost=lambda *_: False),
        stories.a_follower_goes_back, SEED, _LOST,
    ),
    "floors not on links": Bug(
        "the floors are the first frame of a link",
        replacing(DiskFloors, linked=_silent_link),
        stories.a_follower_goes_back, SEED, _LOST,
    ),
    "floors not saved": Bug(
        "a voter knows the floors after a restart",
        replacing(DiskFloors, _save=lambda _part: None),
        stories.a_follower_goes_back, SEED, _LOST,
    ),
    "floors not passed on": Bug(
        "a node passes higher floors on at once",
        replacing(DiskFloors, received=_keeps_to_itself),
        stories.only_a_distant_voter_knows, SEED, _LOST,
    ),
    "floors lag at a link": Bug(
        "the leader raises the floors when a link ends or begins",
        replacing(DiskFloors, linked=_by_the_clock, lost=_lost_quietly),
        stories.a_copy_meets_its_leader, SEED, "an_old_copy_is_noticed",
    ),
    "leader without floor": Bug(
        "the leader's own disk has a floor",
        replacing(RaftCore, synced_entries=_without_own),
        stories.the_leader_goes_back, SEED, _LOST,
    ),
    "floor by index": Bug(
        "a floor is an entry, not a length",
        replacing(RaftCore, has_lost=lambda core, _term, index: core.log.last_index < index),
        stories.a_longer_log_comes_back, SEED, _LOST,
    ),
    "new id not saved": Bug(
        "an old copy is still a new disk after a restart",
        replacing(Admission, replace_disk=_only_in_memory),
        stories.a_follower_goes_back, SEED, "an_old_copy_stays_a_new_disk",
    ),
    "new id ignored": Bug(
        "peers take an announced id for a new disk",
        replacing(Membership, on_peer_disk=_keeps_the_old_id),
        stories.a_copy_meets_its_leader, SEED, "an_old_copy_rejoins",
    ),
    "floor uncommitted": Bug(
        "a floor is a committed entry",
        replacing(RaftCore, synced_entries=_uncommitted),
        stories.an_honest_log_is_truncated, SEED, "floors_are_true",
    ),
    "floor unsynced": Bug(
        "a follower that does not sync gets no floor",
        replacing(Membership, on_peer_disk=_all_sync),
        stories.an_honest_node_does_not_sync, SEED, _HONEST,
    ),
    "own floor unsynced": Bug(
        "a leader that does not sync gets no floor",
        replacing(RaftCore, synced_entries=_own_always),
        stories.an_honest_node_does_not_sync, SEED, _HONEST,
    ),
    "floors of two voters": Bug(
        "floors do not count below three voters",
        replacing(floors, VOTERS_MIN=1),
        stories.one_of_two_voters_goes_back, SEED, "a_healed_cluster_converges",
    ),
    "floors saved when idle": Bug(
        "unchanged floors are not saved",
        replacing(DiskFloors, turn=_saves_always),
        stories.an_idle_cluster_rests, SEED, "idle_disks_rest",
    ),
    "no voter record": Bug(
        "a node records new voters outside its directory",
        replacing(FoundingGuard, record_voters=lambda _guard: None),
        stories.a_copy_from_before_the_growth, SEED, "an_old_copy_promises_nothing",
    ),
    "record without voters": Bug(
        "the record accuses only a copy that lacks a voter",
        _reads_record_with(voters=("nobody",)),
        stories.a_copy_knows_all_voters, SEED, "a_healed_cluster_elects",
    ),
    "record without floor": Bug(
        "the record accuses only a directory that lacks its entry",
        _reads_record_with(term=1 << 40),
        stories.an_honest_cluster_shrinks_to_one_voter, SEED, _HONEST,
    ),
    "fork judged by terms": Bug(
        "a node that has been the only voter since its floor stops",
        replacing(ConfigurationHistory, has_only_voter=lambda *_: False),
        stories.a_copy_repeats_the_term_of_its_floor, SEED, "a_fork_stops",
    ),
    "fork of two goes on": Bug(
        "a later commit is no excuse before a non-member",
        replacing(RaftCore, may_have_forked=_only_if_alone),
        stories.two_copies_outrun_their_floors, SEED, "a_fork_stops",
    ),
    "fork hears nobody": Bug(
        "an only voter reads the floors of a non-member",
        replacing(DiskFloors, wants_to_hear=lambda *_: False),
        stories.a_copy_repeats_the_term_of_its_floor, SEED, "a_fork_stops",
    ),
    "fork not saved": Bug(
        "a directory that may have forked does not start again",
        replacing(belonging, _mark=lambda *_: None),
        stories.a_copy_repeats_the_term_of_its_floor, SEED, "a_fork_stays_stopped",
    ),
    "shrunk cluster stops": Bug(
        "a floor from before the last other voter left accuses nobody",
        replacing(ConfigurationHistory, has_only_voter=_is_only_voter_now),
        stories.an_honest_cluster_shrinks_to_one_voter, SEED, _HONEST,
    ),
    "non-member heard again": Bug(
        "a removed node is refused once it has sent its floors",
        replacing(DiskFloors, received=_hears_again),
        stories.an_honest_cluster_shrinks_to_one_voter, SEED, "a_removed_node_is_refused",
    ),
}  # fmt: skip

# The default mix finds these too.
for _name in ("old copy counts", "floors not on links", "floor uncommitted"):
    mutant(_name, OLD_COPY_BUGS[_name].rule, SEED)(OLD_COPY_BUGS[_name].plant)
