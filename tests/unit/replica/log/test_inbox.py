"""A turn takes its input in order, up to a byte limit."""

from __future__ import annotations

from raftkv.engine.ready import Inbound, PeerDown, PeerMessage, Synced
from raftkv.replica.log.inbox import Inbox
from raftkv.types import NodeId, WriteSequence

N2 = NodeId("n2")
DOWN = PeerDown(N2)


def message(size: int) -> PeerMessage:
    return PeerMessage(N2, bytes(size))


def filled(bytes_max: int, items: list[Inbound]) -> Inbox:
    inbox = Inbox(bytes_max)
    for item in items:
        inbox.add(item)
    return inbox


def taken(inbox: Inbox) -> list[list[Inbound]]:
    turns = []
    while inbox.items:
        turns.append(inbox.take())
    return turns


def test_items_within_the_limit_are_taken_in_one_turn() -> None:
    items: list[Inbound] = [message(10), DOWN, message(20), Synced(WriteSequence(1))]
    inbox = filled(30, items)
    assert taken(inbox) == [items]
    assert inbox.take() == []


def test_turn_ends_with_the_message_that_exceeds_the_limit() -> None:
    first, second, third, fourth = message(20), message(20), message(20), message(1)
    inbox = filled(30, [first, DOWN, second, third, fourth])
    assert taken(inbox) == [[first, DOWN, second], [third, fourth]]


def test_a_message_over_the_limit_is_taken_alone() -> None:
    items = [message(40) for _ in range(3)]
    assert taken(filled(30, [*items])) == [[item] for item in items]


def test_new_items_queue_after_waiting_ones() -> None:
    first, second, late = message(40), message(1), message(2)
    inbox = filled(30, [first, second])
    assert inbox.take() == [first]
    inbox.add(late)
    assert len(inbox.items) == 2
    assert inbox.take() == [second, late]


def test_add_first_puts_an_item_before_waiting_items() -> None:
    first, second, urgent = message(40), message(40), Synced(WriteSequence(7))
    inbox = filled(30, [first, second])
    inbox.add_first(urgent)
    assert taken(inbox) == [[urgent, first], [second]]
