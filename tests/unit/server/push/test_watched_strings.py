"""Watches get the values of strings of which the history holds only edits."""

from __future__ import annotations

import random

import hiredis
import pytest

from raftkv.kv.commands import past_values
from raftkv.server.push import watched_strings
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.watch_index import KeyWatch
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply, reload, store_at
from tests.support.kv.edits import whole_versions


class Node:
    """A store, its hub, and one client that takes every message."""

    protocol, is_writable, values_bytes_max = 3, True, 1 << 20

    def __init__(self):
        self.store = store_at()
        self.hub = WatchHub(
            lambda: self.store.history, lambda key: self.store.held(key), self._wake
        )
        self.is_awake = False
        self.messages = []

    def _wake(self, _pause_s):
        self.is_awake = True

    def has_room(self):
        return True

    def push_parts(self, parts):
        reader = hiredis.Reader()
        reader.feed(b"".join(parts))
        self.messages.append(reader.gets())
        return sum(map(len, parts))

    def watch_ended(self, number):
        pass

    def watch(self, first=None, *, previous=True, number=1):
        self.hub.add(KeyWatch(self, number, b"", is_prefix=True, previous=previous), first)

    def settle(self):
        self.is_awake = True
        while self.is_awake:
            self.is_awake = False
            self.hub.turn()

    def values(self, number=1):
        """Return the revision, key, value and previous value of each event."""
        return [
            (message[3], event[1], event[3], event[7])
            for message in self.messages
            if message[1:3] == [number, b"events"]
            for event in message[4]
        ]


@pytest.fixture
def reverts(monkeypatch):
    calls, reverted = [], past_values._reverted
    monkeypatch.setattr(past_values, "_reverted", lambda *both: calls.append(1) or reverted(*both))
    return calls


@pytest.mark.parametrize("length", [2000, 70_000])
def test_live_and_lagging_watches_get_each_value_and_the_one_before(length, monkeypatch):
    monkeypatch.setattr(watched_strings, "RUN_BYTES_MAX", 5 * length)
    monkeypatch.setattr(watched_strings, "KEPT_BYTES_MAX", 9 * length)
    node, chooser, expected = Node(), random.Random(length), []
    node.watch()
    for number in range(80):
        key, other = chooser.sample("ab", 2)
        edit = command("SETRANGE", key, chooser.randrange(length - 9, length), number)
        request = chooser.choice(
            [
                *(edit, edit, command("APPEND", key, "x"), command("EXPIRE", key, 99 + number)),
                multi(edit, command("SETBIT", other, 8 * length, number % 2), edit),
                multi(command("RENAME", key, other), command("SET", key, bytes([number]) * length)),
            ]
        )
        before = {key: node.store.execute(command("GET", key)) for key in (b"a", b"b")}
        revision = node.store.revision
        apply(node.store, [request])
        for revision_now, _, key, _, _ in node.store.history.changes_after(revision, 9):
            value = node.store.execute(command("GET", key))
            expected.append((revision_now, key, value, before[key]))
        if chooser.random() < 0.3:
            node.settle()
    node.settle()
    assert len(whole_versions(node.store, 0)) < len(expected) // 4
    node.store = reload(node.store)
    node.watch(1, number=2)
    node.watch(1, number=3, previous=False)
    node.settle()
    # Not `==` on the lists, because pytest takes very long to explain such a difference.
    assert [node.values(1) == expected, node.values(2) == expected] == [True, True]
    assert [node.values(3) == [(*one[:3], None) for one in expected]] == [True]


def edited(count):
    node = Node()
    apply(node.store, [command("SETBIT", "k", 16_000 + at, 1) for at in range(count)])
    return node


def test_lagging_watches_share_one_pass_over_the_edits_in_short_turns(reverts):
    node = edited(200)
    for number in range(5):
        node.watch(1, number=number)
    node.is_awake = True
    while node.is_awake:
        node.is_awake, before = False, len(reverts)
        node.hub.turn()
        assert len(reverts) - before <= 2 * past_values.SLICE_EDITS
    assert [len(node.values(number)) for number in range(5)] == [200] * 5
    assert len(reverts) <= 200


@pytest.mark.parametrize("fate", ["blocked", "compacted", "removed"])
def test_no_watch_depends_on_the_one_that_began_to_rebuild(fate, monkeypatch):
    monkeypatch.setattr(past_values, "SLICE_CHANGES", 8)
    node, other = edited(200), Node()
    first = KeyWatch(other, 1, b"", is_prefix=True, previous=True)
    node.hub.add(first, 2)
    node.hub.turn()
    if fate == "blocked":
        other.is_writable, other.has_room = False, lambda: False
    elif fate == "removed":
        node.hub.remove(first)
    else:
        node.store.history.compact(99)
    node.watch(101)
    node.settle()
    assert [len(one[2]) for one in node.values()] == [2001 + at // 8 for at in range(100, 200)]
    assert not node.hub._strings._jobs


def test_a_watch_ends_if_its_revision_is_compacted_while_it_is_rebuilt():
    node = edited(500)
    node.watch(2)
    node.hub.turn()
    assert not node.messages
    node.store.history.compact(9)
    node.settle()
    assert [message[2:] for message in node.messages] == [[b"compacted", 10, 1]]


def test_a_snapshot_may_replace_the_store_while_a_value_is_rebuilt():
    node = edited(200)
    node.watch(1)
    node.hub.turn()
    old, node.store = node.store, reload(node.store)
    old.retire()
    node.settle()
    assert [len(value) for _, _, value, _ in node.values()] == [2001 + at // 8 for at in range(200)]


def test_values_that_are_too_large_together_are_not_all_rebuilt(reverts):
    node = Node()
    node.values_bytes_max = 5000
    every_key = multi(*(command("SETBIT", key, 16_000, 1) for key in range(20)))
    apply(node.store, [every_key, multi(*(command("APPEND", key, "a") for key in range(20)))])
    node.watch(2)
    node.settle()
    assert [one[2:] for one in node.values()] == [(None, None)] * 20
    assert len(reverts) == 2


def test_rebuilt_values_are_dropped_when_idle():
    node = edited(9)
    node.watch(1)
    node.settle()
    assert node.hub._strings._values
    node.hub.tick(watched_strings.IDLE_MS_MAX + 1)
    assert not node.hub._strings._values
