"""Texts that explain to the lab's user why no write is lost, using the current cluster state.

Pure. States only what follows from the nodes' reports. `TruncationTracker` tracks log entries to
report the uncommitted ones that a node discarded.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from raftkv.client.status import NodeStatus
from raftkv.health.verdict import Verdict

# Maximum number of log indexes whose term is remembered.
_INDEXES_MAX = 50_000


def join_names(names: Sequence[str]) -> str:
    """Return `n1`, `n1 and n2` or `n1, n2 and n3`."""
    return " and ".join([", ".join(names[:-1]), names[-1]]) if len(names) > 1 else names[0]


def explain_election(
    leader: str, statuses: Mapping[str, NodeStatus | None], cut_off: str | None = None
) -> str:
    """Explain why a new leader has every acknowledged write.

    Args:
        leader: Id of the new leader.
        statuses: Latest status by node id; None for a node that does not respond.
        cut_off: The previous leader, if it is running but cannot reach a majority.
    """
    majority = len(statuses) // 2 + 1
    own = statuses[leader]
    last = own.last_index if own is not None else 0
    reason = (
        f"Its log ends at entry {last:,}. Every acknowledged write is on {majority} of "
        f"{len(statuses)} disks, and a node votes only for a log at least as up to date as its "
        f"own, so any {majority} votes include a node that has the write."
    )
    old = statuses[cut_off] if cut_off is not None else None
    if old is None:
        return reason
    uncommitted = (
        f"those after {old.commit_index:,} were never acknowledged"
        if old.last_index > old.commit_index
        else "all of them are committed"
    )
    return (
        f"{reason} {cut_off} led term {old.term} and is cut off: it has entries up to "
        f"{old.last_index:,}, and {uncommitted}."
    )


def explain_verdict(verdict: Verdict) -> str:
    """Explain whether the cluster still takes writes."""
    if verdict.problem:
        return f"Writes stop: {verdict.problem}. {verdict.outlook}".strip()
    others = verdict.majority[1:]
    stores = f" and stores its writes on {join_names(others)} too" if others else ""
    return f"{verdict.leader} is the leader{stores}, so writes continue. {verdict.outlook}"


class TruncationTracker:
    """Tracks the terms of log entries to detect those that a node discarded."""

    def __init__(self) -> None:
        self._committed: dict[int, int] = {}
        # By node: its uncommitted entries, as index -> term.
        self._uncommitted: dict[str, dict[int, int]] = {}
        self._processes: dict[str, object] = {}

    def see(self, node: str, report: Mapping[str, Any]) -> str:
        """Process a node's report; return a message if it discarded entries, else "".

        Args:
            node: Node id.
            report: The fields of `admin.reports.NodeReport`.
        """
        commit_index = int(report.get("commit_index", 0))
        first = int(report.get("tail_index", 0))
        tail = {first + offset: int(one[0]) for offset, one in enumerate(report.get("tail", ()))}
        for index, term in tail.items():
            if index <= commit_index:
                self._committed.setdefault(index, term)
        while len(self._committed) > _INDEXES_MAX:
            del self._committed[next(iter(self._committed))]

        process = report.get("started_ms")
        is_same = self._processes.get(node) == process
        self._processes[node] = process
        before = self._uncommitted.get(node, {})
        self._uncommitted[node] = {
            index: term for index, term in tail.items() if index > commit_index
        }
        discarded = {}
        for index, term in before.items():
            # Entries before the reported tail are not visible. Entries missing after its end were
            # truncated, unless the process was killed before it wrote them.
            now = tail.get(index)
            if now is None and is_same and tail and index >= first:
                now = -1
            if now is None and index <= commit_index:
                now = self._committed.get(index, term)
            if now is None:
                self._uncommitted[node][index] = term
            elif now != term:
                discarded[index] = term
        return _describe_discarded(node, discarded) if discarded else ""


def _describe_discarded(node: str, entries: Mapping[int, int]) -> str:
    """Describe the entries (index -> term) that a node discarded."""
    count = len(entries)
    which = f"entry {min(entries):,}"
    if count > 1:
        which = f"{count} entries, {min(entries):,} to {max(entries):,},"
    terms = join_names(sorted({str(term) for term in entries.values()}, key=int))
    were = "it was" if count == 1 else "they were"
    return (
        f"{node} discarded {which} of term {terms}: {were} never committed, so {were} never "
        "acknowledged"
    )
