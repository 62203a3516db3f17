"""Membership changes on a cluster of real processes that survive a stall or an election."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

from raftkv import Client
from raftkv.errors import RequestError
from tests.support.cluster.processes import ClusterNode, RealCluster

EXIT_REFUSED = 7


def change_until(
    cluster: RealCluster,
    node_id: str,
    change: Callable[[Client], None],
    done: Callable[[Any], bool],
) -> None:
    """Repeat a change until it is committed; `done` gets the node's RAFT MEMBERS entry or None."""

    def attempt() -> bool:
        leader = cluster.wait_for_leader()
        with Client(leader.client, exactly_once=False) as client, contextlib.suppress(RequestError):
            pinned = client.node(leader.client)
            if done(next((one for one in pinned.members() if one["id"] == node_id), None)):
                # The write commits after the change.
                return bool(pinned.set("changed", node_id))
            change(client)
        return False

    cluster.wait_until(attempt, f"the change of {node_id}")


def join(cluster: RealCluster, number: int, role: str, *, client_port: int) -> ClusterNode:
    """Add and start a node, with the config that the cluster gives it; promote a `voter`."""
    node = ClusterNode(cluster, number, cluster.directory / f"node{number}.toml")
    node.client, node.peer, node.admin = (
        f"127.0.0.1:{client_port + step}" for step in (0, 100, 200)
    )
    # Starting another fork server takes seconds.
    node.fork_server = 1 + number % 3
    added_as = "learner" if role == "voter" else role
    change_until(
        cluster, node.id, lambda it: it.member_add(node.id, node.client, node.peer, role=added_as),
        lambda member: member is not None,
    )  # fmt: skip
    with Client(cluster.addresses, deadline_s=60) as client:
        node.config.write_text(client.member_config(node.id))
    cluster.nodes.append(node)
    node.start()
    cluster.wait_until_caught_up(node)
    if role not in ("observer", "learner"):
        change_until(
            cluster, node.id, lambda it: it.member_promote(node.id) if role == "voter" else None,
            lambda member: member["voter"] == 1,
        )  # fmt: skip
    return node


def remove(cluster: RealCluster, node: ClusterNode) -> None:
    """Remove a running node, and wait until it has exited."""
    change_until(cluster, node.id, lambda it: it.member_remove(node.id), lambda it: it is None)
    assert node.wait_for_exit() == EXIT_REFUSED
    cluster.nodes.remove(node)
