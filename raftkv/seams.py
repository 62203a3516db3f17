"""The only doors to the world: clock, disk, network, workers, observer.

Everything that runs in production and in the simulator takes these as
arguments. The real ones are in `storage.disk`, `transport.mesh`,
`replica.event_loop` and `observe`; the simulated ones in `tests/sim`.

Who calls: the one thread that owns the state, except where a method says that
a worker may call it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from raftkv.types import NodeId

T = TypeVar("T")

# Kinds of frames between members. Those from 240 on belong to the link itself.
PEER_RAFT = 1
PEER_SNAPSHOT = 2
PEER_STATE = 3
PEER_BUSY = 4
PEER_FORWARD = 16
PEER_FORWARD_REPLY = 17
PEER_PUBLISH = 18


class Clock(Protocol):
    """Time as a node sees it."""

    def now_ms(self) -> int:
        """Milliseconds since boot, suspend included; never goes back."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch; may jump either way."""
        ...

    def boot(self) -> str:
        """Name of the time since the machine was started; empty where it has none."""
        ...


class DiskFile(Protocol):
    """One open file. Reads and writes take positions; there is no cursor."""

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        """Write all of `data` without making it durable.

        Raises:
            DiskFullError: There is no space; the file may hold a part.
            DiskFailedError: The write failed; the node must stop.
        """
        ...

    def read(self, position: int, size: int) -> bytes:
        """Return up to `size` bytes; fewer at the end of the file."""
        ...

    def size(self) -> int:
        """Length of the file in bytes."""
        ...

    def allocate(self, size: int) -> None:
        """Fill the file with zeros up to `size` so that later writes need no metadata.

        Raises:
            DiskFullError: There is no space.
        """
        ...

    def take(self, size: int) -> None:
        """Take the space of a file of `size` bytes without writing it.

        Raises:
            DiskFullError: There is no space; the file may have grown.
        """
        ...

    def truncate(self, size: int) -> None:
        """Cut the file."""
        ...

    def sync(self) -> None:
        """Make all earlier writes durable. May run on a worker.

        Raises:
            NoSpaceAtSyncError: The same, unless nothing has been promised about this
                file and it is deleted: then the disk is full.
            DiskFailedError: Never to be retried; the node must stop.
        """
        ...

    def close(self) -> None:
        """Release the descriptor; does not sync."""
        ...


class Cipher(Protocol):
    """Encrypts the pieces of one file."""

    @property
    def label(self) -> bytes:
        """What the file says of its key, in the clear."""
        ...

    def seal(self, data: bytes | bytearray | memoryview, place: bytes) -> bytes:
        """Encrypt a piece, which can be opened with the same `place` only."""
        ...

    def unseal(self, sealed: bytes | memoryview, place: bytes) -> bytes:
        """Decrypt a piece.

        Raises:
            ValueError: It was not made by `seal` for this place and file.
        """
        ...


class DataKeys(Protocol):
    """Keys of a data directory; without any, its files are plain."""

    @property
    def newest_id(self) -> str:
        """Id of the key of new files, or `plain`."""
        ...

    def new_cipher(self) -> Cipher | None:
        """Return what encrypts a new file; None where it is to be plain."""
        ...

    def cipher_of(self, label: bytes, path: str) -> Cipher | None:
        """Return what encrypts a file with this label; None where it is empty: a plain one.

        Raises:
            ConfigError: Its key is missing.
        """
        ...

    def has(self, label: bytes) -> bool:
        """Whether a file with this label can be read."""
        ...

    def is_newest(self, label: bytes) -> bool:
        """Whether a file with this label is encrypted, or plain, as new ones are."""
        ...

    def hide(self, name: str) -> str:
        """Return what stands for a name that would tell something of the data."""
        ...


class Disk(Protocol):
    """The data directory of one node. Names are relative, with `/`.

    Attributes:
        keys: What its files are encrypted with.
    """

    keys: DataKeys

    def path(self, name: str) -> str:
        """Full path, for messages to people."""
        ...

    def open(self, name: str, *, create: bool = False) -> DiskFile:
        """Open for reading and writing; `create` makes a new, empty file.

        Raises:
            FileNotFoundError: `create` is false and there is none.
            FileExistsError: `create` is true and there is one.
        """
        ...

    def exists(self, name: str) -> bool:
        """Whether a file of that name is there."""
        ...

    def names(self, directory: str) -> list[str]:
        """Sorted names of the files in a directory; empty where there is none."""
        ...

    def make_directory(self, name: str) -> None:
        """Create a directory and make it durable; fine if it exists."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Replace `target` atomically; durable after `sync_directory`."""
        ...

    def remove(self, name: str) -> None:
        """Delete a file; durable after `sync_directory`."""
        ...

    def sync_directory(self, directory: str) -> None:
        """Make creations, renames and removals durable. May run on a worker."""
        ...

    def free_bytes(self) -> int:
        """Space that a file could still take."""
        ...


class Network(Protocol):
    """Links to the other members. Loses messages only with the connection."""

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        """Queue one frame for a peer; dropped silently where no link is up."""
        ...

    def flush(self) -> None:
        """Hand everything queued to the operating system, one write a peer."""
        ...

    def announce(self, kind: int, body: bytes) -> None:
        """Send one small frame to every peer at once; it may overtake others, or be lost."""
        ...

    def drop(self, node: NodeId, reason: str) -> None:
        """End the link with a peer soon; the next one begins with a new handshake."""
        ...


class Worker(Protocol):
    """Runs blocking jobs one after the other, off the owning thread."""

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Run `job` elsewhere, then call `done` with its result on the owning thread.

        An exception of the job is handed to `done` as a value.
        """
        ...


class Observer(Protocol):
    """Where low layers report what happened, for logs and metrics."""

    def event(self, name: str, /, **fields: object) -> None:
        """Report one rare event. Never called per command or per batch."""
        ...


class Slot(Protocol):
    """Where the answers of one run of commands go; filled exactly once."""

    def resolve(self, results: Sequence[object]) -> None:
        """Take one result a command, in order."""
        ...

    def fail(self, failure: Failure) -> None:
        """Take the reason why the whole run has no result."""
        ...


class Failure:
    """Why a run of commands has no result.

    Attributes:
        definite: True when certainly not executed.
        reason: Words for people and for the error text; stable, documented.
    """

    __slots__ = ("definite", "reason")

    def __init__(self, reason: str, *, definite: bool) -> None:
        self.reason = reason
        self.definite = definite

    def __repr__(self) -> str:
        return f"Failure({self.reason!r}, definite={self.definite})"


NOT_LEADER = Failure("not leader", definite=True)
NO_LEADER = Failure("no leader elected", definite=True)
DISK_FULL = Failure("disk full", definite=True)
STATES_DIFFER = Failure("the states of the nodes differ", definite=True)
OVERLOADED = Failure("overloaded", definite=True)
DISCARDED = Failure("entry discarded", definite=True)
SHUTTING_DOWN = Failure("shutting down", definite=True)
READ_TIMEOUT = Failure("timeout", definite=True)
LEADERSHIP_LOST = Failure("leadership lost", definite=False)
TIMEOUT = Failure("timeout", definite=False)
