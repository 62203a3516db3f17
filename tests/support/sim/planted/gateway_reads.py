"""Planted bugs with which a gateway passes on a stale read."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from raftkv.gateway.discovery import WatchedNode
from raftkv.gateway.resume import read_quorum
from raftkv.gateway.resume.read_confirmer import ReadConfirmer
from raftkv.gateway.resume.read_quorum import Respondent
from raftkv.types.term_report import TermReport
from tests.support.sim.gateway_reads import confirmed_reads
from tests.support.sim.planted.disasters import Bug, replacing

FIRST_SEED = 10_700_000
_ASK_SOON = ReadConfirmer.ask_soon
_STALE = "reads_are_linearizable"


def _of_same_cluster(report: TermReport, served: TermReport) -> bool:
    return report.cluster_id == served.cluster_id and report.term > 0


def _take_earlier_question(confirmer: ReadConfirmer) -> int:
    _ASK_SOON(confirmer)
    return min(one.answered for one in confirmer._chosen)


def _is_any_member(one: Respondent, served: TermReport) -> bool:
    return one.report.node_id != served.node_id and read_quorum.agrees(one.report, served)


@contextlib.contextmanager
def _count_learners() -> Iterator[None]:
    with (
        replacing(WatchedNode, is_other_voter=property(lambda node: node.report is not None))(),
        replacing(read_quorum, _is_follower_of=_is_any_member)(),
    ):
        yield


GATEWAY_READ_BUGS = {
    "any term": Bug(
        "only a follower in the leader's term confirms a read",
        replacing(read_quorum, agrees=_of_same_cluster),
        confirmed_reads, FIRST_SEED, _STALE,
    ),
    "earlier question": Bug(
        "a question counts only for reads that had arrived before it was sent",
        replacing(ReadConfirmer, ask_soon=_take_earlier_question),
        confirmed_reads, FIRST_SEED, _STALE,
    ),
    "learner confirms": Bug(
        "only voters confirm a read",
        _count_learners,
        confirmed_reads, FIRST_SEED + 2, _STALE,
    ),
}  # fmt: skip
