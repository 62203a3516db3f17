"""Asks nodes for their terms, and releases the answers that their replies confirm.

The questions go to the quickest followers. If those are late, they go to all nodes, and the leader
then confirms with a round of its own. Design: docs/internals/gateway-reads.md.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Sequence
from typing import Final, Protocol

from raftkv.gateway.clock import Clock, Timer
from raftkv.gateway.resume.read_quorum import (
    Overload,
    Respondent,
    choose_followers,
    latest_confirmed,
)
from raftkv.resp.term_messages import decode_answer, encode_question
from raftkv.types.term_report import TermReport

# Held answers are checked at an interval of this much, plus two response times of the followers.
_PATIENCE_S: Final = 0.01
# An answer that no node has confirmed counts as lost after this much more.
LOST_S: Final = 2.0
# An overloaded gateway leaves reads to the leader's rounds for this long.
_OVERLOAD_S: Final = 1.0

_log = logging.getLogger("raftkv.gateway")


class HeldAnswer(Protocol):
    """An answer of the leader that its client may get only once it is confirmed."""

    def release(self) -> None: ...

    def lose(self) -> None:
        """Go on as if the answer had never arrived."""
        ...


class _Wait:
    def __init__(self, question: int, served: TermReport) -> None:
        self.question = question
        self.served = served
        self.checked_s = 0.0  # when it was first found waiting
        self.has_asked_all = False


class ReadConfirmer:
    """Confirms the reads of all clients of a gateway.

    Attributes:
        is_understood: The nodes know these questions; see `previous_release`.
        confirmed_count: Answers that were confirmed and passed on.
    """

    def __init__(self, clock: Clock) -> None:
        self.is_understood = False
        self.confirmed_count = 0
        self._clock = clock
        self._respondents: list[Respondent] = []
        self._chosen: list[Respondent] = []
        self._sent = 0  # the number of the latest question
        self._sent_to_all = 0  # that of the latest one after followers were late
        self._reads = 0  # that wait for the next question
        self._first_read_s = 0.0
        self._overload = Overload()
        self._is_overloaded = False
        self._waits: dict[HeldAnswer, _Wait] = {}
        self._timer: Timer | None = None
        self._patience_s = _PATIENCE_S
        # The result of `latest_confirmed` for one report, until the next answer.
        self._known_for: TermReport | None = None
        self._known = 0

    @property
    def is_quick(self) -> bool:
        """Whether followers would confirm a read about as soon as the leader's round, or sooner."""
        return self.is_understood and not self._is_overloaded and len(self._chosen) > 0

    # ------------------------------------------------------------ nodes

    def add(self, respondent: Respondent) -> None:
        self._respondents.append(respondent)
        self.measure(respondent)

    def remove(self, respondent: Respondent) -> None:
        if respondent in self._respondents:
            self._respondents.remove(respondent)
            self._choose()

    def measure(self, respondent: Respondent) -> None:
        """Learn a node's report and its response time; call it regularly."""
        if self.is_understood and respondent.begin_timing(self._sent + 1, self._clock.now_s()):
            self._ask([respondent])
        self._choose()

    def measure_all(self) -> None:
        for respondent in self._respondents:
            self.measure(respondent)

    def _choose(self) -> None:
        self._chosen = choose_followers(self._respondents)
        if self._chosen:
            self._patience_s = _PATIENCE_S + 2 * self._chosen[-1].response_s

    def _pass_over(self, respondents: Sequence[Respondent], question: int) -> None:
        """Choose none that still owes this answer, until it has been measured again."""
        for respondent in respondents:
            if respondent.answered < question <= respondent.asked:
                respondent.response_s = math.inf
        self._choose()

    # ------------------------------------------------------------ questions and answers

    def ask_soon(self) -> int:
        """Return the number of a question that is not sent yet, so it covers all reads so far."""
        if not self._reads:
            self._first_read_s = self._clock.now_s()
            asyncio.get_running_loop().call_soon(self._ask_chosen)
        self._reads += 1
        return self._sent + 1

    def _ask_chosen(self) -> None:
        reads, self._reads, chosen = self._reads, 0, self._chosen
        took_s = self._clock.now_s() - self._first_read_s
        self._ask(chosen or self._respondents)
        if chosen and self._overload.ends_with(reads, took_s, chosen[-1].quickest_s):
            self._is_overloaded = True
            self._clock.call_later(_OVERLOAD_S, self._end_overload)

    def _end_overload(self) -> None:
        self._is_overloaded = False

    def _ask(self, respondents: Sequence[Respondent]) -> None:
        self._sent += 1
        question = encode_question(self._sent)
        for respondent in respondents:
            respondent.asked = self._sent
            respondent.send(question)

    def answer_received(self, respondent: Respondent, body: bytes) -> None:
        """Raises `ProtocolError` if the answer is malformed."""
        number, report = decode_answer(body)
        if not respondent.answered < number <= respondent.asked:
            return
        if respondent.take_answer(number, report, self._clock.now_s()):
            self._choose()
        if report.voters and number == self._sent_to_all:
            self._pass_over(self._respondents, number)
        self._known_for = None
        for held, wait in [*self._waits.items()]:
            # Releasing one answer may close another client.
            if held in self._waits and self._is_confirmed(wait.question, wait.served):
                del self._waits[held]
                _release(held)

    def _is_confirmed(self, question: int, served: TermReport) -> bool:
        if served is not self._known_for and served != self._known_for:
            self._known_for, self._known = served, latest_confirmed(served, self._respondents)
        self.confirmed_count += int(question <= self._known)
        return question <= self._known

    # ------------------------------------------------------------ held answers

    def must_wait(self, held: HeldAnswer, question: int, served: TermReport) -> bool:
        """Return False if an answer is confirmed already. Otherwise release or lose it later."""
        if self._is_confirmed(question, served):
            return False
        self._waits[held] = _Wait(question, served)
        if self._timer is None:
            self._timer = self._clock.call_later(self._patience_s, self._check_waits)
        return True

    def forget(self, held: HeldAnswer) -> None:
        self._waits.pop(held, None)

    def _check_waits(self) -> None:
        """Ask all nodes for the answers that were waiting at the previous check too."""
        now_s, late = self._clock.now_s(), 0
        for held, wait in [*self._waits.items()]:
            if not wait.checked_s:
                wait.checked_s = now_s
            elif not wait.has_asked_all:
                wait.checked_s, wait.has_asked_all, late = now_s, True, max(late, wait.question)
            elif now_s - wait.checked_s > LOST_S + self._patience_s:
                self.forget(held)
                held.lose()
        if late:
            self._pass_over(self._chosen, late)
            self._ask(self._respondents)
            self._sent_to_all = self._sent
        self._timer = None
        if self._waits:
            self._timer = self._clock.call_later(self._patience_s, self._check_waits)


def _release(held: HeldAnswer) -> None:
    """Release an answer. An error ends its link alone, as it would without the wait."""
    try:
        held.release()
    except Exception:
        _log.exception("a link failed")
        held.lose()
