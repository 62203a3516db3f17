"""What the sessions of gateways keep, by cluster version and by their room."""

import pytest

from raftkv.kv.apply.exactly_once import FENCED_REPLY
from raftkv.kv.apply.gateway_sessions import (
    GATEWAY_OWNER,
    LARGE_RESULTS_BYTES_MAX,
    numbered_set_run,
    session_field,
)
from raftkv.kv.catalog.cluster_version import VERSION_6, VERSION_7
from raftkv.kv.catalog.opcodes import RESULT_LOST, Opcode
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply, reload, store_at

JOB = b"x" * 1_200_000


def with_sessions(version, count=1):
    store = store_at(version)
    apply(store, [(int(Opcode.SESSION_OPEN), 60_000, GATEWAY_OWNER)] * count)
    return store


def numbered(session, number, inner, first=1):
    return (int(Opcode.ONCE), session_field(session), number, first, *inner)


def fence(session, count, first=1):
    return (int(Opcode.SESSION_FENCE), session_field(session), first, count)


@pytest.mark.parametrize(("version", "kept"), [(VERSION_6, False), (VERSION_7, True)])
def test_a_large_result_is_kept_from_version_7_and_survives_a_snapshot(version, kept):
    store = with_sessions(version)
    batch = [numbered(1, 1, multi(command("GET", "k"))), numbered(1, 2, command("GETDEL", "k"))]
    assert apply(store, [command("SET", "k", JOB), *batch])[1:] == [[JOB], JOB]
    loaded = reload(store)
    for one in (store, loaded):
        executed, *results = apply(one, [fence(1, 2), *batch])
        assert (executed, results) == ([0, 1], [[JOB], JOB] if kept else [RESULT_LOST] * 2)
    assert (loaded.state_hash, loaded.status.session_bytes) == (
        store.state_hash,
        store.status.session_bytes,
    )


def test_large_results_share_a_budget_and_leave_room_for_small_ones():
    store, read = with_sessions(VERSION_7, 3), command("GET", "k")
    apply(store, [command("SET", "k", JOB), command("SET", "small", JOB[:1000])])
    apply(store, [numbered(1, number, read) for number in range(1, 201)])
    assert 0 <= LARGE_RESULTS_BYTES_MAX - store.status.session_bytes < len(JOB)
    batch = [read, command("GETSET", "k", JOB), command("GETDEL", "small")]
    batch = [numbered(2, number, one) for number, one in enumerate(batch, 1)]
    assert apply(store, batch) == [JOB, JOB, JOB[:1000]]
    assert apply(store, [fence(2, 3), *batch]) == [[1, 2], FENCED_REPLY, RESULT_LOST, JOB[:1000]]
    take = numbered(3, 1, command("GETDEL", "k"))
    assert apply(store, [fence(1, 0, first=201), take, take])[1:] == [JOB, JOB]


def set_of(session, number=1, first=1):
    return numbered(session, number, command("SET", f"k{session}", f"{number}"), first)


@pytest.mark.parametrize(
    ("entry", "end"),
    [
        ([set_of(1), set_of(2), set_of(3), set_of(3, 2)], 4),
        # As in release 0.5.0, no batch begins with the last command.
        ([set_of(1), set_of(2), set_of(3)], 2),
        # A copy, a late copy, and an unknown session.
        ([set_of(1), set_of(2), set_of(1), set_of(3)], 2),
        ([set_of(1, 2, 2), set_of(2), set_of(1), set_of(3)], 2),
        ([set_of(1), set_of(9), set_of(2), set_of(3)], 1),
        ([set_of(1, number) for number in range(1, 600)], 512),
        ([set_of(1), *(set_of(2, number) for number in range(1, 513))], 1),
    ],
)
def test_the_sets_of_several_sessions_share_a_run_and_are_kept(entry, end):
    keyspace = with_sessions(VERSION_7, 3)._keyspace
    assert numbered_set_run(keyspace, entry, 0) == end
    sessions = keyspace.system.sessions.by_id.values()
    kept = [(session_field(one.id), number) for one in sessions for number in one.answers]
    assert kept == [one[1:3] for one in entry[:end]]
