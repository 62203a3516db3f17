"""Expensive reads take turns, and each client's stay in order."""

from types import SimpleNamespace

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.guard import GUARD
from raftkv.kv.store import KvStore
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.reads.linearizable import Read
from raftkv.replica.reads.read_turns import USERS_CHANGED, ReadTurns
from tests.support.kv.commands import command
from tests.support.kv.driver import apply

SLOW, GET = command("BITCOUNT", "k"), command("GET", "k")


class Client:
    is_closed = False

    def __init__(self):
        self.replies = []

    def read(self, *commands):
        done = SimpleNamespace(asker=self, resolve=self.replies.extend, fail=self.replies.append)
        return Read(commands, done, sliced=False)


@pytest.fixture
def store(monkeypatch):
    def slow(keyspace, _command):
        GUARD.must_yield = True
        return keyspace.revision

    monkeypatch.setattr(GUARD, "must_yield", False)
    store = KvStore()
    store._readers[Opcode.BITCOUNT] = slow
    return store


def test_clients_alternate_and_no_get_overtakes_its_own_client(store):
    turns, heavy, other, light = (
        ReadTurns(IncrementalWork(), print, int),
        Client(),
        Client(),
        Client(),
    )
    reads = [heavy.read(SLOW, SLOW, SLOW), heavy.read(GET), other.read(SLOW), light.read(GET)]
    turns.serve_all(store, reads, None)
    assert light.replies == [None]
    while turns.waiting:
        apply(store, [command("INCR", "k")])
        turns.take_turn(store)
    assert (heavy.replies, other.replies) == ([0, 1, 3, b"4"], [2])


def test_waiting_reads_end_with_an_acl_change_or_with_their_connection(store):
    turns, revoked, gone = ReadTurns(IncrementalWork(), print, int), Client(), Client()
    other, revoked.user_name = Client(), b"user"
    turns.serve_all(store, [revoked.read(SLOW, GET), gone.read(SLOW), other.read(SLOW)], None)
    gone.is_closed = True
    apply(store, [(int(Opcode.ACL_SETUSER), b"user", b"off")])
    turns.take_turn(store)
    assert revoked.replies == [0, USERS_CHANGED]
    assert other.replies == [0]
    assert gone.replies[0].definite
