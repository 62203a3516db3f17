"""Judges a cluster by the facts that an observer has collected."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from raftkv.encoding.text import count_of
from raftkv.health import availability, findings
from raftkv.health.facts import Facts
from raftkv.health.note import Note


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The health of a cluster, as seen from the observer's side of any partition.

    Attributes:
        level: `unhealthy` if there is a problem, or else `degraded` if there is a note.
        problem: Why the cluster takes no writes; empty if it does.
        outlook: Sentences on what a further failure would do, or on what follows from the problem.
        leader: Empty unless a leader has reported.
        majority: The leader and the voters that store its writes. If there is a problem, those that
            could do so after an election, with the candidate first.
        tolerated_failures: How many voters may stop without stopping the writes; None if there is
            a problem, or the members are unknown.
    """

    level: Literal["healthy", "degraded", "unhealthy"]
    problem: str
    outlook: str
    leader: str
    majority: Sequence[str]
    tolerated_failures: int | None
    notes: Sequence[Note]


def judge(facts: Facts, own_notes: Sequence[Note] = ()) -> Verdict:
    """Return the verdict. `own_notes` are findings that only this observer can make."""
    problem, notes = _problem(facts), [*findings.notes(facts), *own_notes]
    spare = None if problem else availability.tolerated_failures(facts)
    return Verdict(
        level="unhealthy" if problem else "degraded" if notes else "healthy",
        problem=problem,
        outlook=_consequence(facts) if problem else _tolerance(spare, len(facts.voters)),
        leader=facts.leader.id if facts.leader else "",
        majority=availability.writing_majority(facts),
        tolerated_failures=spare,
        notes=notes,
    )


def _problem(facts: Facts) -> str:
    """Return why writes fail. A real write outweighs the reports, which then only explain it."""
    reported = availability.why_no_writes(facts)
    if facts.write_error is None or facts.conflict:
        return reported
    if facts.write_error:
        return reported if reported and facts.up else facts.write_error
    # The test may be an empty write, which passes where one that adds data does not.
    return reported if facts.leader and facts.leader.dataset_full else ""


def _tolerance(spare: int | None, voters: int) -> str:
    if spare is None:
        return ""
    if spare:
        return f"The cluster can tolerate {count_of(spare, 'more failure')}."
    if voters == 1:
        return "A single voter cannot tolerate any failure."
    return "One more failure could stop all writes."


def _consequence(facts: Facts) -> str:
    is_paused = facts.leader and "pause" in facts.leader.warnings
    if facts.conflict or facts.blocking_node or is_paused or not facts.up:
        return ""
    if facts.leader and facts.leader.dataset_full:
        return "Reads and deletions still work."
    if others := availability.followers_elsewhere(facts):
        return (
            f"The leader still reaches {', '.join(others)}, so the other nodes may take writes. "
            f"Check the network between {facts.via} and {facts.absent_leader}."
        )
    safe = "Acknowledged writes are safe on disk."
    majority = availability.writing_majority(facts)
    if majority and availability.why_no_writes(facts) and not any(n.waiting_for for n in facts.up):
        return f"{majority[0]} reaches a majority, so a leader can be elected. {safe}"
    if facts.via and not facts.leader and len(facts.up) < len(facts.nodes):
        return (
            f"{safe} If the other nodes run, the network is partitioned, and they may continue "
            f"without {facts.via}."
        )
    return safe
