"""Decides whether a cluster takes writes, and how many failures it can tolerate."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.encoding.text import count_of
from raftkv.health.facts import Facts, NodeFacts

# A write may wait for two syncs, and by default times out after 4 s.
TIMING_OUT_MS: Final = 2000


def answering(facts: Facts) -> str:
    """Return a phrase such as `2 of 3 nodes answer`."""
    count = len(facts.nodes)
    return f"{len(facts.up)} of {count_of(count, 'node')} answer{'s' if count == 1 else ''}"


def why_no_leader(facts: Facts) -> str:
    """Say why no leader has reported."""
    if facts.conflict:
        return "more than one cluster answers"
    if (node := facts.blocking_node) and node.absence:
        who = f"the leader {node.id}" if node.id else node.address
        return f"{who} has been {node.absence.text}"
    if not facts.up:
        has_reply = any(node.absence and node.absence.has_replied for node in facts.nodes)
        return "no node gave its status" if has_reply else "no node answers"
    if elected := next((node for node in facts.up if node.leads), None):
        return f"the witness {elected.id} is handing over leadership; {answering(facts)}"
    if awaited := sorted({name for node in facts.up for name in node.waiting_for}):
        return f"no leader; the first election waits for {', '.join(awaited)}; {answering(facts)}"
    if followers_elsewhere(facts):
        return f"this node cannot reach the leader {facts.absent_leader}"
    if facts.absent_leader:
        return f"the leader {facts.absent_leader} does not answer; {answering(facts)}"
    return f"no leader; {answering(facts)}"


def followers_elsewhere(facts: Facts) -> list[str]:
    """Return the followers of a leader from which only the observing node is cut off."""
    leader = facts.absent_leader
    names = [one.id for one in facts.up if one.leader == leader and leader not in one.unlinked]
    return names if leader and facts.via and facts.via not in names else []


def why_full(node: NodeFacts | None) -> str:
    """Name the limit at which a node answers `OOM`."""
    is_memory = node and node.warnings.get("memory", "").startswith("memory is full")
    return "memory is full" if is_memory else "maxmemory is reached"


def _why_stores_nothing(node: NodeFacts) -> str:
    """Return why a node acknowledges no entry, as far as is known; otherwise an empty string."""
    if node.absence:
        return node.absence.text if node.absence.busy else ""
    if not node.admitted:
        return "the new disk does not count yet"
    if node.disk_full:
        return "the disk is full"
    if node.warnings.get("damage", "").startswith("repairing"):
        return "repairing its files"
    return ""


def _is_hindered(node: NodeFacts) -> bool:
    return bool(_why_stores_nothing(node)) or node.sync_ms >= TIMING_OUT_MS


def why_not_counted(node: NodeFacts, leader: NodeFacts) -> str:
    """Return why a node is no sure part of the leader's majority; otherwise an empty string."""
    if node.absence:
        return node.absence.text
    if node.leader != leader.id:
        return f"not following the leader {leader.id}"
    return _why_stores_nothing(node)


def _following(facts: Facts, leader: NodeFacts) -> list[NodeFacts]:
    """Return the voters that the leader reaches, even if the observer does not."""
    return [
        node
        for node in facts.voters
        if leader.is_linked(node) and (node.absence or node.leader == leader.id)
    ]


def why_no_writes(facts: Facts) -> str:
    """Return why the nodes' reports rule out writes; an empty string if they do not."""
    leader = facts.leader
    if leader is None or facts.conflict:
        return why_no_leader(facts)
    if leader.dataset_full:
        return why_full(leader)
    if leader.disk_full:
        return f"the disk of the leader {leader.id} is full"
    if "pause" in leader.warnings:
        return f"the clients of the leader {leader.id} are paused"
    if not facts.voters:
        return ""
    following = _following(facts, leader)
    if len(following) < facts.quorum:
        return f"the leader {leader.id} is cut off from the majority"
    hindered = [node for node in following if _is_hindered(node)]
    if len(following) - len(hindered) >= facts.quorum:
        return ""
    if all(node.disk_full for node in hindered):
        return f"the disk is full on {', '.join(node.id for node in hindered)}"
    return "; ".join(
        f"{node.id}: {_why_stores_nothing(node) or 'the disk is too slow'}" for node in hindered
    )


def _circles(nodes: Sequence[NodeFacts]) -> list[list[str]]:
    """Return each of these voters that could lead, followed by those it reaches; largest first."""
    circles = [
        [node.id, *(other.id for other in nodes if other is not node and node.is_linked(other))]
        for node in nodes
        if not node.is_witness
    ]
    return sorted(circles, key=len, reverse=True)


def writing_majority(facts: Facts) -> list[str]:
    """Return the leader and the voters that store its writes, or else a candidate and its own."""
    leader = facts.leader
    if leader and not why_no_writes(facts):
        others = [node for node in _following(facts, leader) if node is not leader]
        return [leader.id, *(node.id for node in others if not _is_hindered(node))]
    able = [node for node in facts.voters if not (node.absence or _is_hindered(node))]
    return next((circle for circle in _circles(able) if len(circle) >= facts.quorum), [])


def tolerated_failures(facts: Facts) -> int | None:
    """Return how many voters may stop, whichever they are; None without a leader or a list."""
    leader = facts.leader
    if leader is None or not facts.voters:
        return None
    sure = [
        node
        for node in _following(facts, leader)
        if not (node.absence or _is_hindered(node) or node.is_stopping)
        # A disk that is nearly full has room for the rest of one segment only.
        if not node.warnings.keys() & {"lag", "disk"}
    ]
    # After n failures, one of the n + 1 best linked candidates is left, with at most n fewer votes.
    sizes = map(len, _circles(sure))
    return max((n for n, size in enumerate(sizes) if size - n >= facts.quorum), default=0)
