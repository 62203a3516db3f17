"""Retries requests across the elections that a stall can cause even without injected faults."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.wire import ReplyError, Wire

_ELECTIONS_MAX = 10


def _leader_and_term(cluster: RealCluster) -> tuple[ClusterNode, int]:
    def look() -> tuple[ClusterNode, int] | None:
        leader = cluster.wait_for_leader()
        status = leader.status()
        return (leader, status["term"]) if status and status["role"] == "leader" else None

    return cluster.wait_until(look, "the leader tells its term")


def ask_leader(
    cluster: RealCluster, requests: Sequence[tuple[str | bytes, ...]], *, at_once: int = 100
) -> list[Any]:
    """Send repeatable requests and return the replies; errors are allowed only in an election."""
    replies: list[Any] = []
    leader, term = _leader_and_term(cluster)
    for _ in range(_ELECTIONS_MAX):
        try:
            with Wire(leader.client) as wire:
                while part := requests[len(replies) : len(replies) + at_once]:
                    for reply in wire.pipeline(list(part)):
                        if isinstance(reply, ReplyError):
                            raise reply
                        replies.append(reply)
        except (OSError, ReplyError) as error:
            failed_term = term
            leader, term = _leader_and_term(cluster)
            assert term > failed_term, f"a request failed without an election: {error}"
        else:
            return replies
    raise AssertionError(f"{_ELECTIONS_MAX} elections that nobody caused")


def first_answer(node: ClusterNode, *words: str) -> Any:
    """Repeat a request until the reply is not an error."""

    def answered() -> list[Any]:
        reply = node.call(*words)
        return [] if isinstance(reply, Exception) else [reply]

    return node.cluster.wait_until(answered, f"{node.id} answers {words[0]}")[0]
