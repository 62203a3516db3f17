"""Answers the questions with which a gateway confirms reads; see docs/internals/gateway-reads.md.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from raftkv.resp.term_messages import decode_question, encode_answer
from raftkv.seams import Failure
from raftkv.server.ports import Reads
from raftkv.types.term_report import TermReport


class TermAnswers:
    """The answers on one trunk, and the `Completion` of their rounds.

    A follower answers at once, and the leader after a round of its own. An answer also stands for
    all earlier questions, so those that arrive during a round share the next one.
    """

    def __init__(self, reads: Reads, send: Callable[[bytes], None]) -> None:
        self._reads = reads
        self._send = send
        self._in_round: tuple[int, TermReport] | None = None
        self._waiting = 0

    def question_received(self, body: bytes) -> None:
        """Raises `ProtocolError` if the question is malformed."""
        self._answer(decode_question(body))

    def _answer(self, number: int) -> None:
        if self._in_round is not None:
            self._waiting = number
        elif (report := self._reads.term_report()).voters:
            # The round proves this term, even if the node has another when the round has ended.
            self._in_round = number, report
            self._reads.read((), self)
        else:
            self._send(encode_answer(number, report))

    def resolve(self, _results: Sequence[object]) -> None:
        self._end_round(has_failed=False)

    def fail(self, _failure: Failure) -> None:
        self._end_round(has_failed=True)

    def _end_round(self, *, has_failed: bool) -> None:
        assert self._in_round is not None
        number, report = self._in_round
        waiting, self._in_round, self._waiting = self._waiting, None, 0
        self._send(encode_answer(number, replace(report, term=0) if has_failed else report))
        if waiting:
            self._answer(waiting)
