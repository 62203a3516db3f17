"""The newest entries of a log, without their contents."""

from __future__ import annotations

from raftkv.engine.log import RaftLog
from raftkv.engine.ready import KIND_COMMANDS, KIND_NOOP
from raftkv.replica.log.tail import log_tail
from raftkv.types import HardState, Index, Term, WriteSequence


def new_log() -> RaftLog:
    return RaftLog(
        base_index=Index(10),
        base_term=Term(1),
        entries=[],
        hard_state=HardState(Term(2), None),
        sequence=WriteSequence(0),
    )


def test_an_empty_log() -> None:
    assert log_tail(new_log(), 5) == (11, 10, ())


def test_log_tail_reports_the_newest_entries_and_the_durable_index() -> None:
    log = new_log()
    log.add(bytes((KIND_NOOP,)), 11, 2)
    log.take_records()
    log.note_synced(log.last_sequence)
    log.add(bytes((KIND_COMMANDS,)) + b"secret", 12, 2)
    log.take_records()
    assert log_tail(log, 5) == (11, 11, ((2, KIND_NOOP, 0), (2, KIND_COMMANDS, 6)))
    assert log_tail(log, 1) == (12, 11, ((2, KIND_COMMANDS, 6),))
