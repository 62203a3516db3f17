"""The interfaces between the server and the replica.

Types only. The real replica is in `raftkv.replica`, and a fake for tests and benchmarks in
tests/support/server/fake_replica.py. All calls happen on the event loop thread. Each
`Completion` is resolved or failed exactly once, during the call that received it or at any later
time.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Protocol

from raftkv.config.limits import Limits
from raftkv.kv.acl.checker import AclRefusal
from raftkv.kv.acl.users import Users
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.lua.host import ScriptHost
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.history.history import History
from raftkv.kv.state.local.event_queue import EventQueue
from raftkv.kv.state.system.indexes import Definitions
from raftkv.kv.state.system.script_cache import ScriptCache
from raftkv.kv.state.system.settings import Settings
from raftkv.kv.status import StoreStatus
from raftkv.replica.node_warnings import Warnings
from raftkv.replica.ports import ReplicaListener
from raftkv.replica.writes.logged_users import LoggedUsers
from raftkv.seams import Completion, Network
from raftkv.system.fair_share import Budget
from raftkv.types import Configuration, Index, Member, MembershipChange, NodeId, Status, Term
from raftkv.types.term_report import TermReport


class WriteTimes(Protocol):
    """Histogram of write latency on this node."""

    @property
    def bounds_ms(self) -> Sequence[float]:
        """Upper bounds of the buckets; `counts` has one more entry, for slower writes."""
        ...

    @property
    def counts(self) -> Sequence[int]:
        """Number of writes in each bucket (not cumulative)."""
        ...


class PeerLinks(Network, Protocol):
    """The part of the peer network that the server uses."""

    def queued_bytes(self, node: NodeId) -> int:
        """Return the bytes queued for `node` that the operating system has not yet accepted."""
        ...

    def is_silent(self, node: NodeId) -> bool:
        """Whether a node has missed two pings, although its link is still open."""
        ...

    def descriptors(self) -> list[int]:
        """Return the descriptors of the links' sockets. May be called on any thread."""
        ...

    def verify_signature(self, text: bytes, proof: bytes) -> bool:
        """Whether `proof` is a valid signature of `text` under a peer secret."""
        ...


class Store(Protocol):
    """The part of this node's applied state that the server reads directly."""

    event_queue: EventQueue
    status: StoreStatus

    @property
    def applied_index(self) -> int:
        """Index of the last applied log entry."""
        ...

    @property
    def cluster_version(self) -> int:
        """The cluster version; see `kv.catalog.cluster_version`."""
        ...

    @property
    def users(self) -> Users:
        """The ACL users."""
        ...

    @property
    def scripts(self) -> ScriptCache:
        """The cached scripts and function libraries."""
        ...

    @property
    def settings(self) -> Settings:
        """The settings of the whole cluster."""
        ...

    @property
    def indexes(self) -> Definitions:
        """The definitions of the search indexes."""
        ...

    @property
    def present_ms(self) -> int:
        """The cluster's time, as this node estimates it."""
        ...

    def has_used(self, session_id: int, number: int) -> bool:
        """Whether a session has a result or a fence for a write number, or has dropped it."""
        ...

    @property
    def wall_offset_ms(self) -> int:
        """Wall time minus log time."""
        ...

    def take_denied(self) -> Sequence[tuple[bytes, AclRefusal]]:
        """Return the store's ACL denials since the last call, each with its username."""
        ...

    def take_disabled(self) -> set[int]:
        """Return the numbers of the users that were turned off since the last call."""
        ...


class Backups(Protocol):
    """Serves this node's snapshots and log to `reader`; see `replica.snapshots.backups`."""

    @property
    def is_encrypted(self) -> bool:
        """Whether this node encrypts what it writes."""
        ...

    def begin(self, reader: str, completion: Completion, /, *, keeps_log: bool = False) -> None:
        """Take a snapshot of everything committed, and complete with its description."""
        ...

    def read(self, reader: str, index: int, offset: int, completion: Completion, /) -> None:
        """Complete with a block of the snapshot file at `index`."""
        ...

    def read_log(self, reader: str, first: int, completion: Completion, /) -> None:
        """Complete with applied entries from index `first` on."""
        ...


class Reads(Protocol):
    """Serves reads at every read level; see `replica.reads.read_path`."""

    def read(self, commands: Sequence[Command], completion: Completion) -> None:
        """Evaluate reads on the leader, linearizably."""
        ...

    def read_leased(self, commands: Sequence[Command], completion: Completion) -> None:
        """Evaluate reads linearizably on the leader, at once if its read lease is valid."""
        ...

    @property
    def can_read_by_index(self) -> bool:
        """Whether this follower can request a read index and its store is nearly up to date."""
        ...

    def read_by_index(self, commands: Sequence[Command], completion: Completion) -> None:
        """Evaluate reads linearizably on a follower, using a read index from the leader."""
        ...

    def read_stale(self, command: Command) -> object:
        """Evaluate one read on this node's store, at once."""
        ...

    def read_covered(
        self, commands: Sequence[Command], completion: Completion, *, sliced: bool = False
    ) -> None:
        """Evaluate reads on the leader, if a round since their arrival or a gateway covers them."""
        ...

    def term_report(self) -> TermReport:
        """Return what this node tells a gateway that asks for its term."""
        ...

    def unconfirmed_report(self) -> TermReport | None:
        """Return what a gateway must confirm for the reads so far; None if they need a round."""
        ...

    def read_in_turn(
        self, command: Command, completion: Completion, bound_ms: int | None, *, sliced: bool
    ) -> None:
        """Evaluate a stale or bounded read, after the clients that already wait."""
        ...

    def read_local(self, command: Command, bound_ms: int | None, floor_index: Index) -> object:
        """Evaluate one read on this node's store, or return an `ErrorReply`."""
        ...

    def local_refusal(self, bound_ms: int | None, floor_index: Index) -> object:
        """Return the error to reply if this node's store is too stale for a read, or None."""
        ...

    def needs_round(self, bound_ms: int, floor_index: Index) -> bool:
        """Whether this leader should confirm a bounded read by a round, rather than refuse it."""
        ...

    def read_sliced(self, command: Command, completion: Completion, *, linearizable: bool) -> None:
        """Read the whole store incrementally, and resolve with the combined result."""
        ...

    def staleness_ms(self) -> int | None:
        """Return an upper bound on the staleness of this node's store; None if unknown."""
        ...

    def take_token(self, completion: Completion, *, ask: bool) -> None:
        """Resolve with a token: a log position that covers every reply sent so far.

        With `ask`, query the leader, to include replies that other nodes have sent.
        """
        ...

    def await_token(self, term: Term, index: Index, completion: Completion) -> None:
        """Resolve once this node has applied the log position in a token from `take_token`."""
        ...

    def await_keys(self, keys: Collection[bytes]) -> None:
        """Start recording writes that may unblock clients waiting on `keys`."""
        ...

    def take_ready(self) -> Iterable[bytes]:
        """Return the keys whose blocked clients may have become ready since the last call."""
        ...


class Writes(Protocol):
    """Accepts writes; see `replica.writes.write_path`."""

    def propose(self, commands: Sequence[Command], completion: Completion) -> None:
        """Propose consecutive commands, which may include reads, to the log."""
        ...

    def host_scripts(self, host: ScriptHost) -> None:
        """Give the scripts that run on this node access to `host`."""
        ...

    def expect_large(self) -> None:
        """Announce that a large write is arriving, so that write sizes are checked for a while."""
        ...


class Snapshots(Protocol):
    """Takes snapshots and backups; see `replica.snapshots.lifecycle`."""

    limits: Limits

    @property
    def backups(self) -> Backups:
        """The node's side of RAFT BACKUP."""
        ...

    def take(self, completion: Completion) -> None:
        """Write a snapshot, and resolve with its log index."""
        ...


class ClusterControl(Protocol):
    """Changes members and leaders; see `replica.cluster.changes`."""

    @property
    def address_token(self) -> str:
        """The token of the latest `raftkv member readdress`, or empty."""
        ...

    @property
    def is_raising_cluster_version(self) -> bool:
        """Whether the cluster version is about to rise, as it does in a new cluster."""
        ...

    def transfer_leadership(self, target: NodeId | None, completion: Completion) -> None:
        """Transfer leadership, and resolve with the id of the new leader."""
        ...

    def change_membership(self, change: MembershipChange, completion: Completion) -> None:
        """Propose a membership change, and resolve once it is committed."""
        ...


class ReplicaControl(Protocol):
    """The part of the replica that commands may use: status, reads and administration."""

    @property
    def node_id(self) -> NodeId:
        """This node's id."""
        ...

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader."""
        ...

    @property
    def has_leader(self) -> bool:
        """Whether a leader is known and believed to be alive."""
        ...

    @property
    def leader(self) -> Member | None:
        """The last known leader, which may be gone."""
        ...

    @property
    def configuration(self) -> Configuration:
        """The current membership."""
        ...

    @property
    def reads(self) -> Reads:
        """Reads and consistency tokens."""
        ...

    @property
    def snapshots(self) -> Snapshots:
        """Snapshots and backups."""
        ...

    @property
    def cluster(self) -> ClusterControl:
        """Members, leadership and the cluster version."""
        ...

    def status(self) -> Status:
        """Return an immutable view of this node's state."""
        ...


class Replica(ReplicaControl, Protocol):
    """The replicated store, as the server uses it."""

    listener: ReplicaListener | None
    warnings: Warnings

    @property
    def writes(self) -> Writes:
        """Proposals to the log."""
        ...

    @property
    def term(self) -> Term:
        """The latest term that this node knows."""
        ...

    @property
    def applied_term(self) -> Term:
        """Term of the last applied entry."""
        ...

    @property
    def store(self) -> Store:
        """The applied state. Installing a snapshot replaces this object."""
        ...

    @property
    def search_budgets(self) -> list[Budget[bytes]]:
        """The budgets for cursors and for the results of searches."""
        ...

    @property
    def owes_settings(self) -> bool:
        """Whether this node, as the leader, has yet to put a setting of its config into force."""
        ...

    @property
    def accepting(self) -> bool:
        """False while the replica is overloaded and the server should stop reading requests."""
        ...

    @property
    def dataset_is_full(self) -> bool:
        """Whether commands that may grow the dataset would be rejected now."""
        ...

    @property
    def history(self) -> History:
        """Recently applied changes. Installing a snapshot replaces this object."""
        ...

    def held(self, key: bytes) -> Entry | None:
        """Return a key's entry after the newest change in `history`, even if it has expired."""
        ...

    @property
    def busy_ms(self) -> int:
        """Total time that this node or its leader has spent executing long commands."""
        ...

    def follow(self, asker: object, tell: Callable[[str, str], None] | None) -> None:
        """Report each processing step of `asker`'s requests to the callback; None stops it."""
        ...

    @property
    def is_new(self) -> bool:
        """Whether this node began with an empty directory, and has not caught up yet."""
        ...

    def logged_users(self) -> LoggedUsers | None:
        """Return the users at the end of the log; None if no unapplied entry changes them."""
        ...
