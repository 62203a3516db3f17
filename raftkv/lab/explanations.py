"""Why nothing is lost, with the numbers of the moment: sentences for the story of a lab.

Pure, and says only what follows from what the nodes have told. `Witness` remembers what
stood in the logs, to tell which entries a node gave up and that nobody had been promised
them. Users: lab.run, lab.guide. Tests: tests/unit/lab/test_explanations.py.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from raftkv.client.status import NodeStatus

# Limit: places of the log whose term is remembered.
_PLACES_MAX = 50_000


def words(names: Sequence[str]) -> str:
    """Return `n1`, `n1 and n2` or `n1, n2 and n3`."""
    return " and ".join([", ".join(names[:-1]), names[-1]]) if len(names) > 1 else names[0]


def elected(
    leader: str, statuses: Mapping[str, NodeStatus | None], cut_off: str | None = None
) -> str:
    """Say why a new leader has everything that was acknowledged.

    Args:
        leader: Its name.
        statuses: What every node said last, by name; None where one does not answer.
        cut_off: The leader before it, if that runs and reaches no majority.
    """
    majority = len(statuses) // 2 + 1
    own = statuses[leader]
    last = own.last_index if own is not None else 0
    reason = (
        f"Its log reaches entry {last:,}. What was acknowledged is on {majority} of "
        f"{len(statuses)} disks, and a node votes only for a log that lacks nothing of its own: "
        f"so of any {majority} votes, one comes from a node that would have noticed a loss."
    )
    old = statuses[cut_off] if cut_off is not None else None
    if old is None:
        return reason
    loose = (
        f"those behind {old.commit_index:,} were acknowledged to nobody"
        if old.last_index > old.commit_index
        else "all of them are on a majority"
    )
    return (
        f"{reason} {cut_off} led term {old.term} and is cut off: it has entries up to "
        f"{old.last_index:,}, and {loose}."
    )


def prospects(
    names: Sequence[str],
    leader: str,
    is_working: Callable[[str], bool],
    is_linked: Callable[[str, str], bool],
) -> str:
    """Say what the cluster can do with what still works.

    Args:
        names: Of all nodes.
        leader: Who leads, or did last; may be empty.
        is_working: Whether a node runs and is not frozen.
        is_linked: Whether two nodes hear each other.
    """
    majority = len(names) // 2 + 1
    working = [name for name in names if is_working(name)]
    sides = {
        name: [other for other in working if other == name or is_linked(name, other)]
        for name in working
    }
    if leader in sides and len(sides[leader]) >= majority:
        others = [name for name in sides[leader] if name != leader]
        if len(sides[leader]) == len(names):
            return f"{leader} leads and reaches everybody."
        return (
            f"{leader} leads and still reaches {words(others)}: {len(sides[leader])} of "
            f"{len(names)} are a majority, so writes go on."
        )
    able = max(sides.values(), key=len, default=[])
    if len(able) >= majority:
        return (
            f"{words(able)} still reach each other: {len(able)} of {len(names)} are a majority, "
            "which elects a new leader. Until then, writes wait."
        )
    return (
        f"No node reaches a majority, {majority} of {len(names)}: no write is acknowledged until "
        "one does. What was acknowledged before is on the disks."
    )


class Witness:
    """Remembers the terms of entries, and tells which of them a node gave up."""

    def __init__(self) -> None:
        self._committed: dict[int, int] = {}
        # By node: the entries that it had and could not commit, with their terms.
        self._loose: dict[str, dict[int, int]] = {}
        self._processes: dict[str, object] = {}

    def see(self, node: str, report: Mapping[str, Any]) -> str:
        """Take what a node says of its log; return what became of its loose entries, or nothing.

        Args:
            node: Its name.
            report: With the fields of `observe.reports.NodeReport`.
        """
        commit_index = int(report.get("commit_index", 0))
        first = int(report.get("tail_index", 0))
        tail = {first + place: int(one[0]) for place, one in enumerate(report.get("tail", ()))}
        for index, term in tail.items():
            if index <= commit_index:
                self._committed.setdefault(index, term)
        while len(self._committed) > _PLACES_MAX:
            del self._committed[next(iter(self._committed))]

        process = report.get("started_ms")
        is_same = self._processes.get(node) == process
        self._processes[node] = process
        before = self._loose.get(node, {})
        self._loose[node] = {index: term for index, term in tail.items() if index > commit_index}
        given_up = {}
        for index, term in before.items():
            # What a node has before its first entry shown is out of sight. What it had behind its
            # last one it has cut off; but a process that was killed may have lost it unwritten.
            now = tail.get(index)
            if now is None and is_same and tail and index >= first:
                now = -1
            if now is None and index <= commit_index:
                now = self._committed.get(index, term)
            if now is None:
                self._loose[node][index] = term
            elif now != term:
                given_up[index] = term
        return _gave_up(node, given_up) if given_up else ""


def _gave_up(node: str, entries: Mapping[int, int]) -> str:
    """Say that a node no longer has certain entries, which are given with their terms."""
    count = len(entries)
    which = f"entry {min(entries):,}"
    if count > 1:
        which = f"{count} entries, {min(entries):,} to {max(entries):,},"
    terms = words(sorted({str(term) for term in entries.values()}, key=int))
    were = "it was" if count == 1 else "they were"
    return (
        f"{node} gave up {which} of term {terms}: {were} on no majority, so nobody had been told "
        f"that {were} saved"
    )
