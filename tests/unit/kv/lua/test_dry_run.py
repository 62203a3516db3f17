"""Apply does what the rehearsal did, also where time, expiry or a limit comes between them."""

from __future__ import annotations

import pytest

from raftkv.kv.apply import chunked_commands, exactly_once
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode, RangeReadFlag
from raftkv.kv.commands.leases import LEASE_EXISTS
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.state.memory import memory_accounting
from raftkv.kv.state.system import sessions
from raftkv.kv.store import EXPIRE_SLICE_KEYS
from tests.support.kv.commands import LIMITS, command, grant, leased_set, multi
from tests.support.kv.driver import apply, rehearsed, snapshot_bytes
from tests.support.kv.leader import Leader, leader_at

EXISTS = command("EVAL", "return redis.call('exists','k')", 0)
REVISION = (int(Opcode.REVISIONS), b"k")


def open_session(leader, ttl_ms=60_000):
    return leader.take((int(Opcode.SESSION_OPEN), ttl_ms))[0]


def in_session(session, inner):
    return (int(Opcode.ONCE), session, 1, 1, *inner)


def let_expire(leader, count):
    """Make keys that are due at the next entry, in the order of their numbers."""
    leader.take(*(command("SET", f"due{number:04}", "v", "PX", 10) for number in range(count)))
    leader.now_ms += 100


def sessions_full_of_an_expired_one(monkeypatch):
    monkeypatch.setattr(sessions, "TOTAL_BYTES_MAX", 1000)
    leader = leader_at()
    short, long = open_session(leader, 50), open_session(leader)
    leader.take(in_session(short, command("EVAL", "return string.rep('x', 2000)", 0)))
    leader.now_ms += 100
    return leader, long


def test_a_script_runs_in_the_room_that_an_expired_session_leaves(monkeypatch):
    leader, session = sessions_full_of_an_expired_one(monkeypatch)
    script = command("EVAL", "return redis.call('incr','k')", 0)
    assert leader.take(in_session(session, script)) == [1]
    assert leader.get("k") == b"1"


def test_dry_run_whose_entry_is_lost_expires_no_session(monkeypatch):
    leader, _ = sessions_full_of_an_expired_one(monkeypatch)
    rehearsed(leader.store, leader.scripts, (leader.now_ms, leader.now_ms, 0), [EXISTS])
    for at_ms in (1000, leader.now_ms):
        for store in (leader.store, leader.follower):
            apply(store, [], at_ms=at_ms)
        assert snapshot_bytes(leader.store) == snapshot_bytes(leader.follower)
    assert leader.store.status.session_bytes == 0


def test_a_script_does_not_see_a_large_command_whose_parts_have_expired():
    leader = leader_at()
    leader.take(*chunked_commands.cut(command("SET", "k", "x" * 100), 7, lambda: 40))
    leader.now_ms += chunked_commands.KEPT_MS
    assert leader.take((int(Opcode.WHOLE), 7), EXISTS) == [ErrorReply(chunked_commands.TOO_LATE), 0]


def test_a_script_in_a_session_that_ends_far_too_late_answers_an_error():
    def now_ms():
        """The script's last command takes ten times its limit."""
        return 1000 if leader.store.status.key_count else 0

    leader = Leader(Scripting(LIMITS, ScriptClock(now_ms, 100)))
    script = command("EVAL", "return redis.call('incr','k')", 0)
    error, seen = leader.take(in_session(open_session(leader), script), EXISTS)
    assert "took longer" in error.message
    assert seen == 0


def test_a_transaction_whose_result_no_session_keeps_publishes_nothing():
    leader = leader_at()
    leader.take(command("SET", "long", "x" * sessions.RESULT_BYTES_MAX))
    script = command("EVAL", "redis.call('publish','channel','done')", 0)
    transaction = multi(script, command("MGET", "long", "long"))
    assert leader.take(in_session(open_session(leader), transaction)) == [
        exactly_once.RESULT_TOO_LARGE
    ]
    assert leader.scripts.messages == []


@pytest.mark.parametrize(
    "grow",
    [
        command("RENAME", "a", "longer"),
        command("EVAL", "redis.call('del','due'..'0513') redis.call('rename','a','longer')", 0),
    ],
    ids=["command", "script"],
)
def test_far_above_maxmemory_a_script_sees_what_became_of_a_transaction(grow, monkeypatch):
    monkeypatch.setattr(memory_accounting, "OVERSHOOT_BYTES_MAX", 0)
    leader = leader_at()
    leader.take(command("SET", "a", "v"))
    let_expire(leader, EXPIRE_SLICE_KEYS + 2)
    for store in (leader.store, leader.follower):
        apply(store, [(int(Opcode.LIMIT_DATASET), 1)], at_ms=1000)
    _, seen = leader.take(multi(grow), command("EVAL", "return redis.call('exists','a')", 0))
    assert seen == leader.follower.execute(command("EXISTS", "a"))


def test_a_script_in_a_transaction_writes_at_its_revision_while_many_keys_expire():
    leader = leader_at()
    let_expire(leader, EXPIRE_SLICE_KEYS + 20)
    leader.take(multi(command("EVAL", "redis.call('set','k','old')", 0)))
    assert leader.store.execute(REVISION) == [leader.store.revision]


def test_script_in_a_transaction_keeps_its_dry_run_revision_before_version_4():
    leader = leader_at(cluster_version.VERSION_3)
    let_expire(leader, EXPIRE_SLICE_KEYS + 20)
    asked = [multi(command("EVAL", "redis.call('set','k','old')", 0))]
    logged, _ = rehearsed(leader.store, leader.scripts, (1100, 1100, 0), asked)
    apply(leader.store, logged, at_ms=1100)
    assert leader.store.execute(REVISION) == [leader.store.revision + 1]


def test_lease_grant_refused_in_the_dry_run_is_refused_at_apply():
    leader = leader_at()
    leader.take(grant(7, 50))
    let_expire(leader, EXPIRE_SLICE_KEYS)
    refused, _, seen = leader.take(grant(7), leased_set(7, b"k", b"v"), EXISTS)
    assert (refused, seen, leader.get("k")) == (ErrorReply(LEASE_EXISTS), 0, None)


@pytest.mark.parametrize("is_inside", [False, True])
def test_lease_grant_refused_in_the_dry_run_is_refused_in_a_transaction(is_inside):
    leader = leader_at()
    leader.take(grant(7, 50))
    # As many as the rehearsal and the transaction remove before they come to the lease.
    let_expire(leader, EXPIRE_SLICE_KEYS + 2 + is_inside)
    commands = (grant(7), leased_set(7, b"k", b"v"))
    if is_inside:
        ((refused, _, seen),) = leader.take(multi(*commands, EXISTS))
    else:
        (refused, _), seen = leader.take(multi(*commands), EXISTS)
    assert (refused, seen, leader.get("k")) == (ErrorReply(LEASE_EXISTS), 0, None)


def keys_in_range(leader):
    (page,) = leader.take((int(Opcode.KV_RANGE), b"", b"", 10, None, int(RangeReadFlag.KEYS_ONLY)))
    return page[-1]


@pytest.mark.parametrize("has_index", [False, True])
@pytest.mark.parametrize("write", [command("SET", "new", "v"), command("DEL", "old")])
def test_a_range_read_in_a_dry_run_leaves_the_key_index_intact(has_index, write):
    leader = leader_at()
    leader.take(command("SET", "old", "v"))
    if has_index:
        assert keys_in_range(leader) == [b"old"]
    pipeline = [write, (int(Opcode.KV_RANGE), b"", b"", 10, None, 0), EXISTS]
    rehearsed(leader.store, leader.scripts, (leader.now_ms, leader.now_ms, 0), pipeline)
    # That entry is lost, and another takes its revision.
    leader.take(command("SET", "other", "v"))
    assert keys_in_range(leader) == [b"old", b"other"]


def test_a_past_read_in_a_dry_run_does_not_apply_edits_to_a_tentative_value():
    leader = leader_at()
    leader.take(command("HSET", "h", "a", "1"))
    past = (int(Opcode.KV_GET_AT), b"h", leader.store.revision)
    leader.take(command("HSET", "h", "b", "2"))
    results = leader.take(command("DEL", "h"), past, EXISTS)
    assert results[1][1] == [b"a", b"1"]
    assert not leader.store.alarms
