"""Keyspace events in the store; tests/differential compares their names with Redis."""

from __future__ import annotations

from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Opcode
from raftkv.kv.state.local import event_queue
from tests.support.differential.store_under_test import StoreUnderTest
from tests.support.kv.driver import apply, take_events, words
from tests.support.kv.events import record_events

SET = int(Opcode.SET)


def listening(flags="KEA", *, has_subscribers=True):
    ours = StoreUnderTest()
    apply(ours.store, [(int(Opcode.SET_LEVEL), 4)])
    record_events(ours.store, flags, has_subscribers=has_subscribers)
    return ours


def run(ours, *lines, at_ms=1):
    ours.pipeline_at(at_ms, [words(line) for line in lines])
    return taken(ours)


def taken(ours):
    assert ours.store.event_queue.failure is None
    return [b" ".join(event).decode() for event in take_events(ours.store)]


def test_consecutive_sets_have_an_event_each():
    assert run(listening("KEAn"), "SET k 1", "SET k 1", "SET j 1") == [
        *("k new", "k set", "k set", "j new", "j set")
    ]


def test_the_last_hdel_has_its_event_without_the_generic_class():
    assert run(listening("Kh"), "HSET h f 1", "HDEL h f") == ["h hset", "h hdel"]


def test_keys_and_fields_expire_before_the_commands_of_a_batch():
    ours = listening()
    run(ours, "SET k 1 PX 5", "HSET h a 1 b 2", "HPEXPIRE h 6 FIELDS 1 a")
    run(ours, "HPEXPIRE h 20 FIELDS 1 b")
    assert run(ours, "INCR k", at_ms=10) == ["k expired", "h hexpired", "k incrby"]
    assert run(ours, "GET k", at_ms=30) == ["h hexpired", "h del"]


def test_a_script_and_a_repeated_numbered_write_have_their_events_once():
    ours = listening()
    assert run(ours, "INCR a", "EVAL \"redis.call('incr', 'b')\" 0") == ["a incrby", "b incrby"]
    ours.call_once(words("LPUSH l x"))
    assert taken(ours) == ["l lpush"]


def test_a_chunked_command_has_its_events():
    ours = listening()
    apply(ours.store, [*cut((SET, b"k", b"v" * 30), 1, lambda: 10), (int(Opcode.WHOLE), 1)])
    assert taken(ours) == ["k set"]


def test_rolled_back_command_records_no_events():
    ours = listening()
    broken = (int(Opcode.EXEC), 0, 2, 3, SET, b"b", b"1", 3, SET, b"c", 5)
    assert apply(ours.store, [(SET, b"a", b"1"), broken, (SET, 7)])[1:] == [INTERNAL_ERROR] * 2
    assert taken(ours) == ["a set"]


def test_recording_changes_neither_the_state_hash_nor_the_counters():
    lines = ("SET a 1", "SET b 1", "RENAME a c", "DEL x", "LPUSH b x", "GET c")
    sides = [listening(), listening(""), listening(has_subscribers=False), listening("A")]
    assert [len(run(ours, *lines)) for ours in sides] == [4, 0, 0, 0]
    assert len({(ours.store.state_hash, ours.store.status.counts) for ours in sides}) == 1


def test_events_beyond_the_limit_are_dropped_and_counted(monkeypatch):
    monkeypatch.setattr(event_queue, "QUEUED_BYTES_MAX", 200)
    ours = listening()
    assert run(ours, "MSET a 1 b 1 c 1") == ["a set", "b set"]
    assert ours.store.event_queue.dropped == 1
    assert run(ours, "DEL c") == ["c del"]
