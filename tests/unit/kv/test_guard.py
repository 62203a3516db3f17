"""A command that the guard stops, wherever that is allowed, leaves no trace."""

import contextlib
import sys

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv import guard
from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.apply.registry import HANDLERS
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.guard import GUARD, NO_MEMORY, CommandStopped
from raftkv.kv.state.buckets import bucket_of
from raftkv.replica.writes.proposals import Batches
from raftkv.system import safe_point
from raftkv.types.build import IS_COMPILED
from tests.support.kv.commands import command, grant, leased_set, multi
from tests.support.kv.driver import apply, rehearsed
from tests.support.kv.leader import leader_at
from tests.support.sweep.cases import cases_of

REFUSAL = ErrorReply("ERR not executed: stopped by a test")
TRIED = command("SETRANGE", "half", 0, "x")


@contextlib.contextmanager
def stopping(is_due):
    """Do what the timer does, at the first line for which `is_due(frame)` holds."""

    def trace(frame, event, _argument):
        is_allowed = GUARD.may_stop and frame.f_globals is not vars(guard)
        # Unlike a signal, a tracer could interrupt the interpreter's cleanup after `except`.
        if event == "line" and is_allowed and sys.exception() is None and is_due(frame):
            GUARD.verdict = REFUSAL.message
            raise CommandStopped
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(before)


def stopping_in(function):
    return stopping(lambda frame: frame.f_code.co_name == function)


def stop_at_safe_points(attempt):
    """Stop compiled code at each of its first 100 safe points, then ever more sparsely."""
    stops, passed = [], []

    def stop():
        if GUARD.may_stop:
            passed.append(None)
            if len(passed) == due:
                stops.append(due)
                GUARD.verdict = REFUSAL.message
                raise CommandStopped

    # Once one safe point has seen a tracer, all of them enter the interpreter.
    before, entered, due = sys.gettrace(), set(), 1
    sys.settrace(lambda frame, *_: entered.add(frame.f_code))
    safe_point.DEFERRED.add(stop)
    try:
        while safe_point.safe_point.__code__ not in entered:
            bucket_of(b"")
        while True:
            passed.clear()
            logged, _ = attempt()
            if due not in stops:
                return stops
            assert REFUSAL.message in repr(logged)
            due += 1 if due < 100 else due
    finally:
        safe_point.DEFERRED.remove(stop)
        sys.settrace(before)


def stop_everywhere(leader, request, seen):
    """Stop a request once at each safe point and each line not in `seen`; then execute it."""

    def is_new(frame):
        line = (frame.f_code, frame.f_lineno)
        return line not in seen and not seen.add(line)

    def attempt():
        return rehearsed(leader.store, leader.scripts, (leader.now_ms, leader.now_ms, 1), [request])

    if IS_COMPILED:
        stops = stop_at_safe_points(attempt)
        assert stops
        seen.update((request, number) for number in stops)
    count = -1
    while count < len(seen):
        count = len(seen)
        with stopping(is_new):
            attempt()
    assert not leader.store.status.is_viewed
    # These compare the store with that of a follower, which made no dry run.
    leader.take()
    leader.take(request)


@pytest.mark.slow
@pytest.mark.parametrize("group", sorted({row.group for row in ROWS if row.logged}))
def test_every_command_can_be_abandoned_at_every_line(group):
    leader, seen = leader_at(), set()
    for case in (one for row in ROWS if row.group == group for one in cases_of(row, varied=False)):
        try:
            inner = command(*case.words)
        except KeyError, CommandError:
            continue
        if inner[0] in HANDLERS:
            setup = [command("FLUSHALL"), *(command(*words) for words in case.fixtures())]
            setup += [command("EXPIRE", "k:1", 99), grant(), (Opcode.LEASE_ATTACH, 7, 9, b"k:2")]
            leader.take(*setup)
            stop_everywhere(leader, multi(TRIED, inner), seen)
    stop_everywhere(leader, TRIED, seen)
    assert len(seen) > 10


@pytest.mark.slow
def test_leases_sessions_expiry_and_views_survive_a_stop_at_every_line():
    leader = leader_at()
    session = leader.take((int(Opcode.SESSION_OPEN), 9000), command("SET", "old", 1, "PX", 1))[0]
    leader.now_ms += 10
    inner = multi(
        *(TRIED, grant(), leased_set(7, b"a", b"1"), command("INCR", "old")),
        *((Opcode.EXEC_KEYS, b"*"), (Opcode.LEASE_KEEPALIVE, 7), (Opcode.LEASE_REVOKE, 7)),
        command("EVAL", "redis.call('sadd', 's', 1) return redis.call('dbsize')", 0),
    )
    stop_everywhere(leader, (int(Opcode.ONCE), session, 1, 1, *inner), set())
    assert leader.get("old") == b"1"


def test_a_stopped_transaction_has_no_effect():
    leader = leader_at()
    with stopping_in("bitcount"):
        assert leader.take(multi(command("SET", "k", "v"), command("BITCOUNT", "k"))) == [REFUSAL]
    assert leader.get("k") is None


def test_a_script_cannot_catch_the_stop_and_publishes_nothing():
    leader = leader_at()
    script = "redis.call('set','k',1) redis.call('publish','c',1) pcall(redis.pcall,'bitcount','k')"
    with stopping_in("bitcount"):
        assert leader.run(script) == REFUSAL
    assert (leader.get("k"), leader.scripts.messages, leader.run("return 1")) == (None, [], 1)


def test_no_script_sees_the_first_half_of_a_stopped_command():
    leader, batches = leader_at(), Batches(Limits(), 5000)
    stopped = multi(command("SET", "k", "v"), command("BITCOUNT", "k"))
    batches.add([stopped, command("EVAL", "return redis.call('exists', 'k')", 0)], object())
    store = leader.store
    dry_run = store.start_dry_run(leader.scripts, (1000, 1000, 1), store.cluster_version)
    with stopping_in("bitcount"):
        _, batch = batches.take_tried(0, dry_run, lambda _commands: b"", lambda: 0)
    dry_run.close()
    assert apply(store, batch.commands) == [REFUSAL]
    assert len(batches.queued) == 1


def test_a_late_copy_of_a_refused_chunked_write_is_not_executed():
    leader = leader_at()
    store, (session,) = leader.store, leader.take((int(Opcode.SESSION_OPEN), 9000))
    once = (int(Opcode.ONCE), session, 1, 1, *TRIED)
    apply(store, list(cut(once, 5, lambda: 4)))
    dry_run = store.start_dry_run(leader.scripts, (1000, 1000, 1), store.cluster_version)
    with stopping_in("overwritten"):
        logged = dry_run.perform((int(Opcode.WHOLE), 5)).command
    dry_run.close()
    assert apply(store, [logged, *dry_run.cleanup, once]) == [REFUSAL, INTERNAL_ERROR, REFUSAL]
    assert (store.status.key_count, store.status.has_incomplete_command, store.alarms) == (
        0,
        False,
        [],
    )


def test_a_chunked_write_that_was_not_tried_at_maxmemory_is_not_applied():
    leader = leader_at()
    store = leader.store
    apply(store, [command("SET", "old", "x" * 1000), (int(Opcode.LIMIT_DATASET), 500)])
    apply(store, list(cut(TRIED, 5, lambda: 4)))
    dry_run = store.start_dry_run(leader.scripts, (1000, 1000, 1), store.cluster_version)
    logged = dry_run.perform((int(Opcode.WHOLE), 5)).command
    dry_run.close()
    # Apply may expire more keys than the dry run did.
    results = apply(store, [command("DEL", "old"), logged, *dry_run.cleanup])
    assert results[1] == ErrorReply(OUT_OF_MEMORY)
    assert (store.status.key_count, store.status.has_incomplete_command, store.alarms) == (
        0,
        False,
        [],
    )


def test_a_stopped_read_leaves_the_rest_of_its_pipeline_alone():
    with stopping_in("bitcount"):
        reads = [command("BITCOUNT", "k"), command("LLEN", "k")]
        assert leader_at().store.execute_all(reads) == [REFUSAL, 0]


def exhaust(*_):
    raise MemoryError


def test_a_failed_allocation_is_a_refusal_only_outside_the_keyspace(monkeypatch):
    leader = leader_at()
    monkeypatch.setitem(leader.store._handlers, Opcode.BITCOUNT, exhaust)
    assert leader.take(command("BITCOUNT", "k")) == [ErrorReply(NO_MEMORY)]
    monkeypatch.setattr(type(leader.store._keyspace.expect_databases()), "add", exhaust)
    for request in (TRIED, multi(TRIED), command("EVAL", "redis.call('set', 'k', 1)", 0)):
        with pytest.raises(MemoryError):
            rehearsed(leader.store, leader.scripts, (1000, 1000, 1), [request])


def test_a_dry_run_counts_no_lookup_and_no_denial():
    leader = leader_at()
    leader.take(grant(), leased_set(7, b"k", b"1"), (Opcode.ACL_SETUSER, b"u", b"on", b"+@all"))
    store, requests = leader.store, [command("BITCOUNT", "k"), (Opcode.LEASE_REVOKE, 7, b"u")]
    before = store.status.counts
    leader.take(*requests)
    assert (store.status.counts, len(store.take_denied())) == (before, 1)
