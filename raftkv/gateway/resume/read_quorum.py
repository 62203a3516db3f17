"""Decides which reads the answers of nodes confirm, and whom to ask. Does no I/O.

The gateway numbers its questions. A read is confirmed by answers to its own question or to later
ones, and its own question is the first that was sent after the gateway had received the read.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from raftkv.types.term_report import TermReport

# Asking followers spares the leader its round, so they may be this much slower than that round.
_TOLERANCE: Final = 1.25
# The share of a new measurement in a response time that rises. One that falls is replaced.
_WEIGHT: Final = 0.5
# A pass is long if it takes this much more than half a round trip.
_SHORT_PASS_S: Final = 0.0001
_EXCESS_READS: Final = 200


class Respondent:
    """What the gateway knows of the node at the other end of one trunk.

    Attributes:
        send: Sends it a question.
        asked: The number of the latest question that it was sent.
        answered: That of the latest question that it has answered.
        report: Its answer to that.
        response_s: How long it takes to answer; infinite if it has let a read wait too long.
        quickest_s: Its shortest response time so far, which is about the network's round trip.
    """

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self.send = send
        self.asked = self.answered = 0
        self.report = TermReport("", 0, "", "")
        self.response_s = self.quickest_s = math.inf
        self._timed = 0  # the question whose answer is being timed
        self._timed_s = 0.0

    def begin_timing(self, number: int, now_s: float) -> bool:
        """Time the answer to this question; False if that to an earlier one is still missing."""
        if self._timed:
            self.response_s = max(self.response_s, now_s - self._timed_s)
            return False
        self._timed, self._timed_s = number, now_s
        return True

    def take_answer(self, number: int, report: TermReport, now_s: float) -> bool:
        """Record an answer; return whether it may change whom the gateway should ask."""
        has_changed = report != self.report
        self.answered, self.report = number, report
        if not 0 < self._timed <= number:
            return has_changed
        took_s, before_s, self._timed = now_s - self._timed_s, self.response_s, 0
        self.quickest_s = min(self.quickest_s, took_s)
        is_rising = took_s > before_s
        self.response_s = before_s + _WEIGHT * (took_s - before_s) if is_rising else took_s
        return True


def agrees(report: TermReport, served: TermReport) -> bool:
    """Whether a report shows that its node had not left the term in which a leader served."""
    return report.term == served.term and report.cluster_id == served.cluster_id


def _is_follower_of(one: Respondent, served: TermReport) -> bool:
    report = one.report
    is_voter = (report.node_id, report.disk_id) in served.voters
    return is_voter and report.node_id != served.node_id and agrees(report, served)


def _followers_needed(served: TermReport) -> int:
    is_voter = (served.node_id, served.disk_id) in served.voters
    return len(served.voters) // 2 + 1 - int(is_voter)


def latest_confirmed(served: TermReport, respondents: Sequence[Respondent]) -> int:
    """Return the latest question whose reads are confirmed, if a leader served with this report."""
    by_round = 0
    by_follower: dict[str, int] = {}  # Several trunks may end at one node.
    for one in respondents:
        if _is_follower_of(one, served):
            node_id = one.report.node_id
            by_follower[node_id] = max(by_follower.get(node_id, 0), one.answered)
        elif one.report.voters and agrees(one.report, served):
            by_round = max(by_round, one.answered)
    needed = _followers_needed(served)
    if not 0 < needed <= len(by_follower):
        return by_round
    return max(by_round, sorted(by_follower.values())[-needed])


def choose_followers(respondents: Sequence[Respondent]) -> list[Respondent]:
    """Return the quickest followers that complete a quorum; none if a round is faster."""
    leaders = [one for one in respondents if one.report.voters and one.report.term]
    if not leaders:
        return []
    leader = max(leaders, key=lambda one: one.report.term)
    quickest: dict[str, Respondent] = {}
    for one in sorted(respondents, key=lambda one: one.response_s):
        is_quick = one.response_s < math.inf and one.response_s <= _TOLERANCE * leader.response_s
        if is_quick and _is_follower_of(one, leader.report):
            quickest.setdefault(one.report.node_id, one)
    needed = _followers_needed(leader.report)
    return [*quickest.values()][:needed] if needed <= len(quickest) else []


class Overload:
    """Tells when confirming reads costs more time than it saves.

    Each confirmed read costs the gateway and the leader some processor time, while all reads share
    one round of the leader. That matters once reads wait more for each other than for the network.
    """

    def __init__(self) -> None:
        self._excess = 0  # reads in long passes, less those in short ones

    def ends_with(self, reads: int, took_s: float, round_trip_s: float) -> bool:
        """Count the reads of one pass of the event loop; return whether to stop confirming."""
        is_long = took_s > _SHORT_PASS_S + round_trip_s / 2
        self._excess = max(self._excess + (reads if is_long else -reads), 0)
        if self._excess <= _EXCESS_READS:
            return False
        self._excess = 0
        return True
