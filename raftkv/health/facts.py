"""What an observer has found out about a cluster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv.resp.busy_probe import Busy
from raftkv.types.status import TOO_OLD_ADVICE, duration_text


class Absence(NamedTuple):
    """Why a node gave no report, in the observer's words.

    Attributes:
        has_replied: Whether anything answered at its address.
        may_vote: Whether the node seems to run, and only withholds its report.
        is_stopped: Whether `text` also explains why the other nodes have no link to it.
    """

    text: str
    remedy: str = ""
    has_replied: bool = False
    may_vote: bool = False
    is_stopped: bool = False
    busy: Busy | None = None


def busy_absence(busy: Busy) -> Absence:
    """Return the absence of a node that executes a long command."""
    if busy.is_applying:
        remedy = "It is in the log, so every node must finish it. Wait; a restart would repeat it."
    elif busy.stop_id:
        remedy = f"`raftkv busy` shows it, and `raftkv busy --stop {busy.stop_id}` stops it."
    else:
        remedy = (
            "Its log names the command, which fails at its time limit. To stop it sooner, give "
            "`raftkv busy --stop` the address of another node."
        )
    text = f"busy for {duration_text(busy.duration_ms // 1000)} with one command"
    return Absence(text, remedy, has_replied=True, may_vote=True, busy=busy)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """One node's report, with the meanings of `raftkv.types.Status`, or its absence.

    Attributes:
        id: Empty if only the address is known.
        leads: Whether it calls itself the leader.
        unlinked: The members to which it has no working link.
        warnings: Its current warnings by kind.
        sync_ms: Negative if it does not report that.
        is_stopping: Whether it is shutting down, or has failed.
    """

    id: str
    address: str = ""
    absence: Absence | None = None
    leads: bool = False
    is_witness: bool = False
    term: int = 0
    leader: str = ""
    commit_index: int = 0
    last_index: int = 0
    admitted: bool = True
    disk_full: bool = False
    dataset_full: bool = False
    sync_ms: int = -1
    is_stopping: bool = False
    unlinked: frozenset[str] = frozenset()
    waiting_for: Sequence[str] = ()
    upgrade_waits_for: Sequence[str] = ()
    warnings: Mapping[str, str] = field(default_factory=dict)
    version: str = ""
    address_token: str = ""
    has_cluster_id: bool = True

    @property
    def is_old_copy(self) -> bool:
        return "old_copy" in self.warnings

    @property
    def awaits_pinned(self) -> bool:
        """Whether it is empty, and waits for the cluster that its config names."""
        return "pin" in self.warnings and not self.has_cluster_id

    @property
    def refuses_old_peers(self) -> bool:
        """Whether its own warning explains its missing links, and says how to upgrade."""
        return TOO_OLD_ADVICE in self.warnings.get("peer", "")

    def is_linked(self, other: NodeFacts) -> bool:
        """Whether neither node reports a fault of the link between them."""
        return other.id not in self.unlinked and self.id not in other.unlinked


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The reports of all members, as far as one observer could collect them.

    Attributes:
        roles: The role of each member by id; empty if the observer may not list the members.
        via: The node that collected the reports over its peer links; empty for a client.
        conflict: Names the clusters, if the nodes belong to more than one.
        write_error: Why a real write has failed. Empty if one has succeeded, None without a test.
    """

    nodes: Sequence[NodeFacts]
    roles: Mapping[str, str] = field(default_factory=dict)
    via: str = ""
    conflict: str = ""
    write_error: str | None = None

    @property
    def up(self) -> list[NodeFacts]:
        """The nodes that gave a report."""
        return [node for node in self.nodes if node.absence is None]

    @property
    def voters(self) -> list[NodeFacts]:
        return [node for node in self.nodes if self.roles.get(node.id) in ("voter", "witness")]

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    @property
    def leader(self) -> NodeFacts | None:
        """The node that leads in the highest term. A witness only hands over, and never counts."""
        leaders = [node for node in self.up if node.leads and not node.is_witness]
        return max(leaders, key=lambda node: node.term, default=None)

    @property
    def absent_leader(self) -> str:
        """The leader that nodes of the highest term follow, if it gave no report."""
        # An old copy starts no election, so it still names a leader that is gone.
        up = [node for node in self.up if not node.is_old_copy]
        newest = max(up, key=lambda node: (node.term, bool(node.leader)), default=None)
        return (
            "" if not newest or any(one.id == newest.leader for one in self.up) else newest.leader
        )

    @property
    def blocking_node(self) -> NodeFacts | None:
        """The leader if it is busy; if no node says who leads, the one that is busy longest."""
        busy = {
            node.absence.busy.duration_ms: node
            for node in self.nodes
            if node.absence and node.absence.busy
            if not self.up or node.id == (self.absent_leader or None)
        }
        return busy[max(busy)] if busy and self.leader is None else None
