"""Planted bugs in roles, recovery, restore and backups.

The default mix of faults has none of these features, so each bug names the story or situation of
`tests.support.sim.disasters` that finds it, the first seed that does, and the invariant.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from msgspec import structs

from raftkv.backup import follow, restore
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.offline import lost_majority, new_cluster, survey
from raftkv.engine import membership_changes
from raftkv.engine.core import RaftCore
from raftkv.engine.engine import Engine
from raftkv.engine.follower import Follower
from raftkv.engine.membership import Membership
from raftkv.engine.messages import Append, Heartbeat
from raftkv.engine.witnesses import Witnesses
from raftkv.kv.acl.users import Users
from raftkv.kv.catalog.opcodes import USER_OPCODES, Opcode
from raftkv.kv.state.history.history import History
from raftkv.kv.store import KvStore
from raftkv.replica.cluster import membership
from raftkv.replica.cluster.fitness import Fitness
from raftkv.replica.cluster.founding import FoundingGuard
from raftkv.replica.snapshots import compactor
from raftkv.replica.snapshots.backups import Backups
from raftkv.replica.writes.witness_store import WitnessStore
from raftkv.types import CLOCK_ERROR_MS_MAX, ChangeKind, Configuration, Index, MemberRole
from tests.support.sim.disasters import situations, stories
from tests.support.sim.disasters.life import Run
from tests.support.sim.planted.registry import patched

Plant = Callable[[], AbstractContextManager[object]]


class Bug(NamedTuple):
    """One planted bug.

    Attributes:
        rule: The rule that it breaks, in one line.
        story: The scenario that finds it.
        seed: The first seed with which that does.
        invariant: The invariant that fails.
    """

    rule: str
    plant: Plant
    story: Callable[[Run], None]
    seed: int
    invariant: str


def replacing(owner: Any, **replacements: Any) -> Plant:
    return partial(patched, owner, **replacements)


def _both(one: Plant, other: Plant) -> Plant:
    @contextlib.contextmanager
    def plant() -> Iterator[None]:
        with one(), other():
            yield

    return plant


# ------------------------------------------------------------------ witnesses

_ON_APPENDED = Membership.on_appended
_ON_APPEND = Follower.on_append
_KEEPS = WitnessStore.keeps
_CHANGED = membership_changes.changed


def _drop_on_arrival(follower: Any, node_id: Any, message: Any) -> None:
    _ON_APPEND(follower, node_id, message)
    if follower._local.is_witness and follower._log.last_index > follower._raft.commit_index > 20:
        follower._log.restart(
            follower._log.last_index, follower._log.term_at(follower._log.last_index)
        )


def _ignore_later_configurations(members: Any, command: bytes, index: int) -> None:
    if not (members._local.is_witness and members.configurations.last_index > 0):
        _ON_APPENDED(members, command, index)


def _acknowledge_without_space(follower: Any, node_id: Any, message: Any) -> None:
    """Confirm the entries as if only their index and term mattered."""
    if (
        follower._local.is_witness
        and follower._local.disk_full
        and message.term == follower._raft.term
    ):
        index = Index(message.prev_index + len(message.entries))
        follower._reply(node_id, message.round, success=True, index=index)
    else:
        _ON_APPEND(follower, node_id, message)


def _keeps_without(*opcodes: int) -> Plant:
    return replacing(
        WitnessStore, keeps=staticmethod(lambda one: _KEEPS(one) and one not in opcodes)
    )


def _demote_to_learner(configuration: Configuration, change: Any) -> Configuration:
    members = tuple(
        replace(one, role=MemberRole.VOTER) if one.id == change.node else one
        for one in configuration.members
    )
    is_demotion = change.kind is ChangeKind.DEMOTE
    return _CHANGED(
        replace(configuration, members=members) if is_demotion else configuration, change
    )


def _refusal_except(role: MemberRole) -> Callable[..., str]:
    refusal = membership_changes.role_refusal
    return lambda member, kind: "" if member.role is role else refusal(member, kind)


# ------------------------------------------------------------------ observers

_CONTACTS = RaftCore.contacts.fget
_RECEIVE = Engine._receive
_IS_NAMED = Membership.is_named


def _only_data_voters(core: Any) -> Any:
    contacts = _CONTACTS(core)
    if not core._engine.members.is_observer:
        return contacts
    return tuple(one for one in contacts if one.role is MemberRole.VOTER or one.id == core.node_id)


def _without_rounds(engine: Any, node_id: Any, message: Any) -> None:
    if engine.members.is_observer and type(message) in (Append, Heartbeat):
        message = structs.replace(message, round=0)
    _RECEIVE(engine, node_id, message)


def _observers_count(members: Any, node_id: Any, state: Any) -> bool:
    member = members.configurations.in_force.member(node_id)
    is_observer = member is not None and member.role is MemberRole.OBSERVER
    return is_observer or _IS_NAMED(members, node_id, state)


def _add_as_observer(configuration: Configuration, change: Any) -> Configuration:
    is_plain = change.role is MemberRole.LEARNER
    return _CHANGED(
        configuration, replace(change, role=MemberRole.OBSERVER) if is_plain else change
    )


# ------------------------------------------------------------------ new clusters

_BEGIN_AGAIN = KvStore.begin_again
_STATE_AT = restore.state_at
_SETTLE = restore.settle_deadlines
_COMMANDS_UP_TO = KvStore.commands_up_to


def _longest(surveys: Any) -> Any:
    return max(surveys, key=lambda one: one.log.last_index)


def _only_whole_entries(store: KvStore, batch: Any, revision: int) -> int | None:
    count = _COMMANDS_UP_TO(store, batch, revision)
    return count if count == len(batch.commands) else None


def _keep_sessions(store: KvStore, revision: int, *rest: Any) -> None:
    sessions = store._keyspace.system.sessions
    _BEGIN_AGAIN(store, revision, *rest)
    sessions.last_id = revision
    store._keyspace.system.sessions = sessions


def _keep_last_session_id(store: KvStore, revision: int, *rest: Any) -> None:
    last_id = store.status.last_session_id
    _BEGIN_AGAIN(store, revision, *rest)
    store._keyspace.system.sessions.last_id = last_id


def _keep_history_open(store: KvStore, revision: int, *rest: Any) -> None:
    """Let the history reach back across the jump."""
    with patched(History, cut=lambda history, newest: setattr(history, "revision", newest)):
        _BEGIN_AGAIN(store, revision, *rest)


def _forget_users(store: KvStore, revision: int, *rest: Any) -> None:
    _BEGIN_AGAIN(store, revision, *rest)
    store._keyspace.system.users = Users()


@contextlib.contextmanager
def _old_cluster_id() -> Iterator[None]:
    ids: list[str] = []

    def state_at(*arguments: Any) -> Any:
        past = _STATE_AT(*arguments)
        ids.append(past.header.cluster_id)
        return past

    with patched(restore, state_at=state_at):
        with patched(new_cluster, new_cluster_id=lambda *_: ids[-1]):
            yield


def _own_cluster_ids() -> AbstractContextManager[None]:
    numbers = itertools.count()
    return patched(new_cluster, new_cluster_id=lambda *_: f"{next(numbers):032x}")


# -------------------------------------------------------------------- backups

_BACKUPS_INIT = Backups.__init__
_READ_LOG = Backups._read_log
_BACK_UP = follow.ArchiveFollower._start_again


def _hide_gap(follower: follow.ArchiveFollower, **options: Any) -> Any:
    outcome = _BACK_UP(follower, **options)
    return outcome._replace(overtaken=None) if isinstance(outcome, follow.BackedUp) else outcome


def _without_catching_up(backups: Backups, **parts: Any) -> None:
    _BACKUPS_INIT(backups, **parts | {"catch_up": lambda completion: completion.resolve([])})


def _read_to_the_end(backups: Any, name: str, first: int, completion: Any, time_ms: int) -> None:
    """Serve the whole log, as if the store had applied it."""
    get_store, store = backups._store, backups._store()
    ahead = type("Ahead", (), {"revision": store.revision, "state_hash": b""})
    ahead.wall_offset_ms = store.wall_offset_ms
    ahead.applied_index = backups._core.log.last_index
    backups._store = lambda: ahead
    try:
        _READ_LOG(backups, name, first, completion, time_ms)
    finally:
        backups._store = get_store


def _accept_any_cluster(writer: ArchiveWriter, cluster_id: str) -> None:
    if writer.manifest is None:
        _EXPECT_CLUSTER(writer, cluster_id)


_EXPECT_CLUSTER = ArchiveWriter.expect_cluster
_ROLES = stories.changing_roles
_ONE_DISK = stories.one_disk_at_a_time
_RECOVER = stories.lose_majority
_RESTORE = stories.back_up_and_restore
_WHOLE = "committed_entries_are_whole_on_enough_disks"

BUGS = {
    "witness drops early": Bug(
        "a witness keeps an entry whole until a quorum's number of data voters hold it",
        replacing(Witnesses, strippable_index=lambda part: part._raft.commit_index),
        situations.leader_lost_beside_a_witness, 0, _WHOLE,
    ),
    "witness drops uncommitted": Bug(
        "a witness drops only committed entries",
        replacing(Follower, on_append=_drop_on_arrival),
        _ONE_DISK, 1, "a_witness_drops_only_committed_entries",
    ),
    "witness never drops": Bug(
        "a witness drops what enough data voters hold",
        replacing(Witnesses, strippable_index=lambda _part: Index(0)),
        situations.observer_beside_a_witness, 0, "a_witness_drops_what_data_voters_hold",
    ),
    "witness skips": Bug(
        "a witness skips by snapshot only to an index that enough data voters hold",
        replacing(Witnesses, may_skip_to=lambda _part, _node, _index: True),
        situations.witness_needs_a_snapshot, 0, _WHOLE,
    ),
    "witness configurations": Bug(
        "a witness keeps every configuration",
        replacing(Membership, on_appended=_ignore_later_configurations),
        _ROLES, 0, "the_last_configuration_is_in_force",
    ),
    "witness full": Bug(
        "a witness with a full disk acknowledges nothing",
        replacing(Follower, on_append=_acknowledge_without_space),
        situations.witness_fills_up, 0, "committed_means_durable_on_a_quorum",
    ),
    "witness users": Bug(
        "a witness keeps the users",
        _keeps_without(*USER_OPCODES),
        _ONE_DISK, 0, "a_witness_knows_users_and_version",
    ),
    "witness version": Bug(
        "a witness keeps the cluster version",
        _keeps_without(Opcode.SET_LEVEL),
        _ONE_DISK, 0, "a_witness_knows_users_and_version",
    ),
    "witness demoted": Bug(
        "a witness changes its role only by removal",
        replacing(
            membership_changes,
            role_refusal=_refusal_except(MemberRole.WITNESS), changed=_demote_to_learner,
        ),
        situations.member_commands, 0, "roles_change_only_by_promotion",
    ),
    "too few data voters": Bug(
        "the data voters alone are enough for a quorum",
        _both(
            replacing(Configuration, shortage=""),
            replacing(Witnesses, stripped_entries_refusal=lambda _part, _result, _node: ""),
        ),
        situations.member_commands, 0, "data_voters_form_a_quorum",
    ),
    "holders removed": Bug(
        "the data voters that hold what a witness has dropped are not all removed",
        replacing(Witnesses, stripped_entries_refusal=lambda _part, _result, _node: ""),
        situations.shrinking_past_a_laggard, 0, _WHOLE,
    ),
    "witness serves": Bug(
        "a witness serves no data",
        replacing(WitnessStore, execute_all=KvStore.execute_all),
        _ONE_DISK, 0, "a_witness_serves_no_data",
    ),
    "witness stays leader": Bug(
        "an elected witness brings a data voter up to date and hands over",
        replacing(Witnesses, hand_over=lambda _part: None),
        situations.leader_lost_beside_a_witness, 0, "a_quorum_serves",
    ),
    "observer links": Bug(
        "an observer links to all members",
        replacing(RaftCore, contacts=property(_only_data_voters)),
        situations.observer_beside_a_witness, 0, "all_members_are_linked",
    ),
    "observer rounds": Bug(
        "an observer answers rounds, which bounded reads need",
        replacing(Engine, _receive=_without_rounds),
        situations.observer_beside_a_witness, 0, "an_observer_serves_reads",
    ),
    "observer counts": Bug(
        "an observer never counts towards a quorum",
        replacing(Membership, is_named=_observers_count),
        situations.observer_beside_a_witness, 0, "committed_means_durable_on_a_quorum",
    ),
    "observer demoted": Bug(
        "an observer changes its role only by removal",
        replacing(membership_changes, role_refusal=_refusal_except(MemberRole.OBSERVER)),
        situations.member_commands, 0, "roles_change_only_by_promotion",
    ),
    "sixteen members": Bug(
        "a cluster has at most 15 members, observers included",
        replacing(membership, MEMBERS_MAX=99),
        situations.member_commands, 0, "at_most_15_members",
    ),
    "added as observer": Bug(
        "a member that is added without a role is a learner",
        replacing(membership_changes, changed=_add_as_observer),
        situations.member_commands, 0, "member_commands_keep_their_meaning",
    ),
    "no join record": Bug(
        "a node whose config lacks a member keeps a join record",
        replacing(FoundingGuard, update=lambda _guard: None),
        situations.founder_loses_its_disk, 0, "no_second_cluster",
    ),
    "exposed founders outvoted": Bug(
        "no change takes the majority from founders without a pin or a join record",
        replacing(FoundingGuard, refusal=lambda _guard, _change: ""),
        situations.founders_without_join_records, 0, "exposed_founders_keep_the_majority",
    ),
    "exposed founders silent": Bug(
        "a node without a pin or a join record tells the leader",
        replacing(Fitness, report_founders=lambda _fitness, _founders: None),
        situations.founders_without_join_records, 0, "exposed_founders_keep_the_majority",
    ),
    "recover longest": Bug(
        "`recover` starts from the highest last term, not from the longest log",
        replacing(lost_majority, choose_best=_longest, continued=lambda log, _other: log),
        situations.deposed_leader_survives, 0, "recover_keeps_what_survived",
    ),
    "recover without witness": Bug(
        "`recover` adds the entries that only a witness holds",
        replacing(lost_majority, continued=lambda log, _other: log),
        situations.majority_lost_beside_a_witness, 0, "recover_keeps_what_survived",
    ),
    "recover committed only": Bug(
        "`recover` keeps entries that are not known to be committed",
        replacing(lost_majority, entries_to_keep=lambda plan: plan.committed_index),
        situations.majority_lost_beside_a_witness, 0, "recover_keeps_what_survived",
    ),
    "recover names the end": Bug(
        "`recover` names the newest entry that is known to be committed",
        replacing(lost_majority, committed_index=lambda log, _others: log.last_index),
        situations.deposed_leader_survives, 0, "the_named_moment_is_true",
    ),
    "recover names a late time": Bug(
        "every write that was acknowledged before the time that `recover` names is there",
        replacing(lost_majority, safe_time_ms=lambda time_ms, _: time_ms + CLOCK_ERROR_MS_MAX),
        situations.deposed_leader_survives, 0, "the_named_moment_is_true",
    ),
    "recover writes": Bug(
        "without a token, `recover` changes nothing",
        replacing(survey, ScratchDisk=lambda disk: disk),
        situations.majority_lost_beside_a_witness, 0, "recover_first_changes_nothing",
    ),
    "no jump": Bug(
        "revisions jump beyond all that the old cluster issued",
        replacing(new_cluster, first_revision=lambda store, _time_ms: store.revision),
        _RECOVER, 1, "fencing_tokens_rise",
    ),
    "fixed jump": Bug(
        "the jump also clears an earlier restore of the same backup",
        replacing(new_cluster, first_revision=lambda store, _time_ms: store.revision + 2**32),
        _RESTORE, 0, "fencing_tokens_rise",
    ),
    "jump too far": Bug(
        "revisions stay below 2^53",
        replacing(new_cluster, first_revision=lambda _store, time_ms: time_ms * 1_000_000),
        _RECOVER, 0, "fencing_tokens_rise",
    ),
    "session ids again": Bug(
        "session ids jump as revisions do",
        replacing(KvStore, begin_again=_keep_last_session_id),
        _RESTORE, 0, "session_ids_rise",
    ),
    "sessions kept": Bug(
        "a new cluster drops the sessions",
        replacing(KvStore, begin_again=_keep_sessions),
        _RECOVER, 0, "old_sessions_are_gone",
    ),
    "old cluster id": Bug(
        "a new cluster has a new id, so that no old node can join",
        _old_cluster_id,
        _RESTORE, 0, "old_nodes_cannot_join",
    ),
    "id per node": Bug(
        "the cluster id is chosen once, and all nodes take it from the token",
        _own_cluster_ids,
        _RESTORE, 0, "a_healed_cluster_elects",
    ),
    "watches go on": Bug(
        "a watch from before the jump ends as compacted",
        replacing(KvStore, begin_again=_keep_history_open),
        _RECOVER, 0, "old_watches_end",
    ),
    "users dropped": Bug(
        "users come back as they were",
        replacing(KvStore, begin_again=_forget_users),
        _RESTORE, 0, "a_new_cluster_has_the_restored_state",
    ),
    "restore whole entries": Bug(
        "a restore to a revision may stop within an entry",
        replacing(KvStore, commands_up_to=_only_whole_entries),
        _RESTORE, 1, "a_restore_gives_the_state_of_its_moment",
    ),
    "deadlines postponed": Bug(
        "keys whose deadline has passed are gone after a restore",
        replacing(restore, settle_deadlines=lambda *state, **_: _SETTLE(*state, keeps_ttls=True)),
        _RESTORE, 0, "a_new_cluster_has_the_restored_state",
    ),
    "deadlines kept": Bug(
        "on request, a restore gives keys the time that they had left",
        replacing(restore, settle_deadlines=lambda *state, **_: _SETTLE(*state, keeps_ttls=False)),
        _RESTORE, 0, "a_new_cluster_has_the_restored_state",
    ),
    "archive uncommitted": Bug(
        "backups and archives hold only what is applied",
        replacing(Backups, _read_log=_read_to_the_end),
        _RESTORE, 1, "archives_hold_only_committed_entries",
    ),
    "backup behind": Bug(
        "a backup waits until the node has applied all that was committed",
        replacing(Backups, __init__=_without_catching_up),
        _RESTORE, 244, "a_backup_has_all_that_was_committed",
    ),
    "follow any cluster": Bug(
        "`backup follow` refuses another cluster",
        replacing(ArchiveWriter, expect_cluster=_accept_any_cluster),
        _RESTORE, 0, "follow_refuses_another_cluster",
    ),
    "follow pins the log": Bug(
        "a `backup follow` that is behind does not stop compaction",
        replacing(compactor, PINNED_SHARE=10**9),
        _RESTORE, 0, "follow_does_not_stop_compaction",
    ),
    "follow hides a gap": Bug(
        "a `backup follow` that was overtaken says which span is missing",
        replacing(follow.ArchiveFollower, _start_again=_hide_gap),
        _RESTORE, 0, "follow_names_every_gap",
    ),
}  # fmt: skip
