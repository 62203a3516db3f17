"""Checks of a cluster that `restore` or `recover` has started from the state of an earlier one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.history.history import CompactedError
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.watch_index import KeyWatch
from tests.support.sim.cluster import SimCluster, SimCompletion, Violation
from tests.support.sim.disasters.life import Life, await_leader
from tests.support.sim.time_limits import ELECT_MS

# Clients that hold numbers as doubles would round larger ones.
NUMBER_LIMIT = 2**53


def ask(cluster: SimCluster, commands: list[Command]) -> list[Any]:
    """Return the results of commands, which may be executed more than once."""
    answers: list[list[Any] | None] = []

    def is_answered() -> bool:
        leader = cluster.leader()
        if leader is not None and not any(answers):
            completion = SimCompletion(lambda results, _failure: answers.append(results))
            leader.guarded(lambda: leader.replica.writes.propose(commands, completion))
        return any(answers)

    cluster.run_until(is_answered, ELECT_MS, invariant="a_new_cluster_serves")
    return next(filter(None, answers))


def start_successor(new: Life, first_revision: int, earlier: Sequence[Life]) -> None:
    """Start a new cluster, and check it."""
    new.cluster.start()
    # Before a leader compacts the history anyway.
    _check_watches(new, [one.ledger.revision for one in earlier])
    await_leader(new.cluster)
    check_successor(new, first_revision, earlier)


def check_successor(new: Life, first_revision: int, earlier: Sequence[Life]) -> None:
    """Check a running cluster against all that came before it, whether or not they still run."""
    checks = new.cluster.invariants.checks
    checks["fencing_tokens_rise"] += 1
    issued = max(one.ledger.revision for one in earlier)
    if not issued <= first_revision < NUMBER_LIMIT:
        raise Violation(
            f"a new cluster starts after revision {first_revision}; {issued} was issued before",
            invariant="fencing_tokens_rise",
        )
    _check_sessions(new, [session for one in earlier for session in one.ledger.sessions])
    for node in new.cluster.insiders():
        for old in (node for one in earlier for node in one.cluster.nodes.values() if node.life):
            checks["old_nodes_cannot_join"] += 1
            if node.life and node.replica.cluster_id == old.replica.cluster_id != "":
                raise Violation(
                    f"the old {old.name} has the cluster id of the new {node.name}",
                    invariant="old_nodes_cannot_join",
                )


def _check_sessions(new: Life, old_ids: list[int]) -> None:
    new.cluster.invariants.checks["old_sessions_are_gone"] += len(old_ids)
    commands: list[Command] = [(int(Opcode.SESSION_KEEPALIVE), session) for session in old_ids]
    *alive, opened = ask(new.cluster, [*commands, (int(Opcode.SESSION_OPEN), 60_000)])
    if any(alive):
        raise Violation(f"sessions {old_ids} reply {alive}", invariant="old_sessions_are_gone")
    new.ledger.sessions.append(opened)
    first = min(new.ledger.sessions)
    if not max(old_ids, default=0) < first < NUMBER_LIMIT:
        raise Violation(
            f"a new cluster issues session {first}; there were {old_ids}",
            invariant="session_ids_rise",
        )


def _check_watches(new: Life, revisions: list[int]) -> None:
    """A client that resumes its watch must learn that it has missed changes."""
    for node in new.cluster.data_nodes():
        if not node.alive or node.replica.store.revision < max(revisions):
            continue
        hub = WatchHub(
            lambda node=node: node.replica.history, node.replica.held, lambda _pause_s: None
        )
        for revision in revisions:
            new.cluster.invariants.checks["old_watches_end"] += 1
            watch = KeyWatch(_Deaf(), 1, b"", is_prefix=True, previous=False)
            try:
                hub.add(watch, revision + 1)
            except CompactedError:
                continue
            raise Violation(
                f"{node.name} resumes a watch after revision {revision} of an earlier cluster",
                invariant="old_watches_end",
            )


class _Deaf:
    """A watching client that reads nothing."""

    protocol = 3
    values_bytes_max = 0

    def has_room(self) -> bool:
        return False
