"""One proposal of a kind at a time, and not too often."""

from __future__ import annotations

from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.store import KvStore
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.seams import NOT_LEADER
from raftkv.types import Configuration

STORE, NOBODY = KvStore(), Configuration("", ())


class Greeting(LeaderProposal):
    """Always proposes the same command, or nothing."""

    def __init__(self, command: Command | None = (1, b"hello")) -> None:
        super().__init__()
        self.command = command

    def _wanted(self, *_: object) -> Command | None:
        return self.command


def test_only_one_proposal_is_in_flight_at_a_time() -> None:
    greeting = Greeting()
    assert greeting.take(STORE, NOBODY, 0) == greeting.command
    assert greeting.is_in_flight
    assert greeting.take(STORE, NOBODY, 100 * greeting.gap_ms) is None
    greeting.resolve(["OK"])
    assert greeting.take(STORE, NOBODY, 100 * greeting.gap_ms) == greeting.command


def test_refused_proposal_is_retried_after_a_delay() -> None:
    greeting = Greeting()
    assert greeting.take(STORE, NOBODY, 5)
    greeting.fail(NOT_LEADER)
    assert greeting.take(STORE, NOBODY, 4 + greeting.gap_ms) is None
    assert greeting.take(STORE, NOBODY, 5 + greeting.gap_ms)


def test_a_check_without_a_proposal_does_not_delay_the_next() -> None:
    greeting = Greeting(None)
    assert greeting.take(STORE, NOBODY, 5) is None
    greeting.command = (1, b"hello")
    assert greeting.take(STORE, NOBODY, 5)
