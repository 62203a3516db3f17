"""Parsing of `RAFT STATUS` and `RAFT MEMBERS` replies, in RESP2 or RESP3."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from raftkv.client.replies import to_mapping
from raftkv.errors import ProtocolError


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """The status that a node reported, or the reason why it did not reply.

    Attributes:
        address: `host:port` that was queried.
        node_id: Id of the node; empty if it did not reply.
        role: leader, follower, candidate or learner; empty if it did not reply.
        term: Current Raft term.
        leader_id: Id of the leader known to the node; empty if there is none.
        leader_address: Client address of that leader.
        commit_index: Highest log index known to be committed.
        applied_index: Highest log index applied on the node.
        last_index: Last index in the node's log.
        error: Why the node did not reply; empty if it did.
        fields: All reported fields, without the `raft_` prefix.
    """

    address: str
    node_id: str = ""
    role: str = ""
    term: int = 0
    leader_id: str = ""
    leader_address: str = ""
    commit_index: int = 0
    applied_index: int = 0
    last_index: int = 0
    error: str = ""
    fields: dict[str, Any] = field(default_factory=dict)

    @property
    def is_leader(self) -> bool:
        """Whether the node reports itself as leader. A witness, which hands over, never counts."""
        return self.role == "leader" and not self.is_witness

    @property
    def cluster_id(self) -> str:
        """Id of the node's cluster; empty if it has none yet."""
        return str(self.fields.get("cluster_id") or "")

    @property
    def build(self) -> str:
        """`compiled` or `pure`; empty if the node did not reply."""
        return str(self.fields.get("build") or "")

    @property
    def member_role(self) -> str:
        """`voter`, `learner`, `observer` or `witness`; empty if the node did not reply."""
        return str(self.fields.get("member_role") or "")

    @property
    def is_witness(self) -> bool:
        """Whether the node is a witness, which holds no data."""
        return self.member_role == "witness"


def status_from_reply(address: str, reply: object) -> NodeStatus:
    try:
        reported = to_mapping(reply)
        fields = {name.removeprefix("raft_"): value for name, value in reported.items()}
        return NodeStatus(
            address=address,
            node_id=str(fields.get("node_id") or ""),
            role=str(fields.get("role") or ""),
            term=int(fields.get("term") or 0),
            leader_id=str(fields.get("leader_id") or ""),
            leader_address=str(fields.get("leader_addr") or ""),
            commit_index=int(fields.get("commit_index") or 0),
            applied_index=int(fields.get("applied_index") or 0),
            last_index=int(fields.get("last_index") or 0),
            fields=fields,
        )
    except (ProtocolError, TypeError, ValueError) as error:
        return NodeStatus(address=address, error=f"invalid status reply: {error}")


def unqueried(addresses: Iterable[str], statuses: Mapping[str, NodeStatus]) -> list[str]:
    """Return those of `addresses`, and of the witnesses that nodes reported, with no status yet."""
    listed = (str(status.fields.get("witness_addrs") or "") for status in statuses.values())
    witnesses = filter(None, ",".join(listed).split(","))
    return [one for one in dict.fromkeys((*addresses, *witnesses)) if one not in statuses]


def shown_role(status: NodeStatus) -> str:
    """Return the Raft role, or `observer` or `witness` for such a member."""
    return status.member_role if status.member_role in ("observer", "witness") else status.role


def merge_statuses(statuses: list[NodeStatus]) -> list[NodeStatus]:
    """Return one status per node, ordered by node id.

    A node queried under two addresses appears once. Nodes that did not reply come last, ordered by
    address.
    """
    answered = {
        (status.node_id, status.cluster_id): status
        for status in reversed(statuses)
        if not status.error
    }
    silent = {status.address: status for status in statuses if status.error}
    ordered = [answered[node] for node in sorted(answered)]
    return ordered + [silent[address] for address in sorted(silent)]


def lag_entries(status: NodeStatus, statuses: list[NodeStatus]) -> int | None:
    """Return how many of the leader's entries a node has not applied; None if unknown."""
    leaders = [other for other in statuses if other.is_leader]
    if status.error or not leaders:
        return None
    leader = max(leaders, key=lambda other: other.term)
    return max(0, leader.last_index - status.applied_index)


def members_from_reply(reply: object) -> list[dict[str, Any]]:
    """Return one dict per member from a `RAFT MEMBERS` reply.

    Raises:
        ProtocolError: The reply is not a list of maps.
    """
    if not isinstance(reply, list):
        raise ProtocolError(f"unexpected reply type: {reply!r:.200}")
    return [to_mapping(member) for member in reply]


def direct_address(member: Mapping[str, Any]) -> str:
    """Return where to log in to a listed member; empty if the list came through a gateway.

    A resuming gateway terminates TLS, so a client without TLS would expose its password there.
    """
    return "" if member.get("gateway") else str(member.get("client", ""))
