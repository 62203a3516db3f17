"""Interfaces that a replica needs from its node, and the exit code for each way it can stop."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from raftkv.config.join_record import VoterRecord
from raftkv.errors import DamagedDataError, DiskFullError, IdentityRefusedError

EXIT_DAMAGED = 3
EXIT_INTERNAL = 6
EXIT_REFUSED = 7


class RandomSource(Protocol):
    """Source of election jitter, batch seeds, cluster ids and disk ids."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...

    def getrandbits(self, count: int, /) -> int:
        """Return an integer with `count` random bits."""
        ...


class JoinRecord(Protocol):
    """A note outside the data directory that this node has been a member of a cluster."""

    def exists(self) -> bool:
        """Whether there is one; the node then founds no cluster."""
        ...

    def why_wait(self) -> str:
        """Tell the operator of a node with a record and no data how to go on."""
        ...

    def keep(self, cluster_id: str) -> str:
        """Make sure that it exists durably and names this cluster, or return the obstacle."""
        ...

    def voters(self) -> VoterRecord | None:
        """Return the voter record, which lies beside it, if that is intact."""
        ...

    def keep_voters(self, record: VoterRecord) -> None:
        """Replace the voter record durably, if there is a place for it."""
        ...


class ReplicaListener(Protocol):
    """Callbacks into the server that serves this replica's clients."""

    def leader_changed(self) -> None:
        """Called when the role, term or leader changes."""
        ...

    def accepting_changed(self) -> None:
        """Called when `Replica.accepting` changes."""
        ...

    def turn_ended(self) -> None:
        """Called at the end of a turn, after all of its results are delivered.

        Not called after one that only exchanged messages and wrote the log, but about once per
        heartbeat in any case.
        """
        ...

    def on_forwards_applied(self, marks: Sequence[bytes], results: Sequence[object]) -> None:
        """Called when an applied entry has these markers, and no completion gets its results."""
        ...

    def publish(self, messages: Sequence[list[bytes]]) -> None:
        """Publish the messages of applied scripts, given as PUBLISH or SPUBLISH arguments."""
        ...


class Collector(Protocol):
    """Controls the cyclic garbage collector of this process."""

    def before_bulk(self) -> None:
        """Called before many objects without reference cycles are allocated."""
        ...

    def after_bulk(self) -> None:
        """Called after the bulk allocation that `before_bulk` announced."""
        ...


class Stopwatch(Protocol):
    """Measures the latency of one kind of operation."""

    def begin(self) -> float:
        """Return the start time of an operation."""
        ...

    def end(self, begun_s: float, clients: int) -> None:
        """Record an operation that ends now and served `clients` clients."""
        ...


class Stopwatches(NamedTuple):
    """One stopwatch per operation that a replica times; None if it is not measured."""

    write: Stopwatch | None = None
    read: Stopwatch | None = None
    commit: Stopwatch | None = None
    apply: Stopwatch | None = None


@dataclass(frozen=True, slots=True)
class Stopped:
    """Why a replica has stopped.

    Attributes:
        exit_code: Exit code of the node, as listed in the CLI reference.
        reason: Human-readable explanation; one or more lines.
        orderly: The node is healthy, so it may reply, sync and close its links as in a normal
            shutdown.
    """

    exit_code: int
    reason: str
    orderly: bool = False


def stopped_by(error: BaseException) -> Stopped:
    """Return the exit code and message for a node that `error` has stopped."""
    if isinstance(error, DamagedDataError):
        return Stopped(EXIT_DAMAGED, f"{error}\n{error.advice}".rstrip())
    if isinstance(error, IdentityRefusedError):
        return Stopped(EXIT_REFUSED, str(error))
    if isinstance(error, DiskFullError):
        return Stopped(EXIT_INTERNAL, f"disk full although space was reserved: {error}")
    reason = f"{type(error).__name__}: {error}"
    if isinstance(error, MemoryError):
        reason += " - no more memory is available; set limits.maxmemory to bound the data"
    return Stopped(EXIT_INTERNAL, reason)
