"""Typed builders for listing and changing the members of the cluster.

As in `client.commands`, a builder `build_x` becomes the method `x` of both clients. A change that
is not possible yet is retried until the client's deadline.
"""

from __future__ import annotations

from typing import Any

from raftkv.client.calls import Call
from raftkv.client.commands import make_call
from raftkv.client.replies import to_name, to_nothing
from raftkv.client.status import members_from_reply


def _checked_role(role: str) -> str:
    if role not in ("learner", "observer", "witness"):
        raise ValueError(f"role must be learner, observer or witness, got {role!r}")
    return role


def build_members() -> Call[list[dict[str, Any]]]:
    """Return one dict per member, with `id`, `client`, `peer`, `role`, `voter` and `leader`."""
    return make_call(members_from_reply, "RAFT", "MEMBERS")


def build_member_add(node: str, client: str, peer: str, *, role: str = "learner") -> Call[None]:
    """Add a member.

    Args:
        node: Its name.
        client: Its `host:port` for clients.
        peer: Its `host:port` for the other members.
        role: `learner`, `observer` or `witness`.
    """
    return make_call(to_nothing, "RAFT", "MEMBER", "add", node, client, peer, _checked_role(role))


def build_member_config(
    node: str, client: str = "", peer: str = "", *, role: str = "learner"
) -> Call[str]:
    """Return a config file for a member, with the leader's settings and without secrets.

    For a node that has not been added yet, give the arguments of `member_add`.
    """
    joining = (client, peer, _checked_role(role)) if client or peer else ()
    return make_call(to_name, "RAFT", "MEMBER", "config", node, *joining)


def build_member_promote(node: str) -> Call[None]:
    """Make a learner a voter, once it has caught up."""
    return make_call(to_nothing, "RAFT", "MEMBER", "promote", node)


def build_member_demote(node: str) -> Call[None]:
    """Turn a voter into a learner."""
    return make_call(to_nothing, "RAFT", "MEMBER", "demote", node)


def build_member_remove(node: str) -> Call[None]:
    """Remove a member; its process exits."""
    return make_call(to_nothing, "RAFT", "MEMBER", "remove", node)


def build_member_move(node: str, client: str, peer: str) -> Call[None]:
    """Change the addresses of a member."""
    return make_call(to_nothing, "RAFT", "MEMBER", "move", node, client, peer)
