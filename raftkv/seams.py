"""Interfaces to the clock, disk, network, worker threads and event reporting.

Code that runs both in production and in the simulator takes them as arguments. The real
implementations are in `storage.disk`, `transport.mesh`, `replica.event_loop` and `observe`; the
simulated ones are in `tests/support/sim`.

Only the event loop thread may call them, unless a method says that a worker may.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from raftkv.types import NodeId


class Clock(Protocol):
    """A node's monotonic and wall clocks."""

    def now_ms(self) -> int:
        """Milliseconds since boot, including suspended time; never decreases."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch; may jump either way."""
        ...

    def boot(self) -> str:
        """Unique id of the machine's current boot; empty if the system has none."""
        ...


class DiskFile(Protocol):
    """One open file. Reads and writes take positions; there is no cursor."""

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        """Write all of `data` without making it durable.

        Raises:
            DiskFullError: The disk is full; the write may be partial.
            DiskFailedError: The write failed; the node must stop.
        """
        ...

    def read(self, position: int, size: int) -> bytes:
        """Return up to `size` bytes; fewer at the end of the file."""
        ...

    def size(self) -> int:
        """Length of the file in bytes."""
        ...

    def inode(self) -> int:
        """A number that tells this file from one that has taken its name while it is open."""
        ...

    def allocate(self, size: int) -> None:
        """Fill the file with zeros up to `size` so that later writes need no metadata.

        Raises:
            DiskFullError: There is no space.
        """
        ...

    def take(self, size: int) -> None:
        """Reserve disk space for `size` bytes without writing them.

        Raises:
            DiskFullError: There is no space; the file may have grown.
        """
        ...

    def truncate(self, size: int) -> None:
        """Truncate the file to `size` bytes."""
        ...

    def sync(self) -> None:
        """Make all earlier writes durable. May run on a worker.

        Raises:
            NoSpaceAtSyncError: Fatal too, unless nothing depends on this file and the caller
                deletes it. Then it only means that the disk is full.
            DiskFailedError: Must not be retried; the node must stop.
        """
        ...

    def close(self) -> None:
        """Release the descriptor; does not sync."""
        ...


class Cipher(Protocol):
    """Encrypts and decrypts the blocks of one file."""

    @property
    def label(self) -> bytes:
        """Key id and salt, which the file stores unencrypted."""
        ...

    def seal(self, data: bytes | bytearray | memoryview, associated_data: bytes) -> bytes:
        """Encrypt `data`, binding it to `associated_data`."""
        ...

    def unseal(self, encrypted: bytes | memoryview, associated_data: bytes) -> bytes:
        """Decrypt and authenticate the output of `seal`.

        Raises:
            ValueError: It was modified, or encrypted for another file or `associated_data`.
        """
        ...


class DataKeys(Protocol):
    """Encryption keys of a data directory. Without any, its files are unencrypted."""

    @property
    def newest_id(self) -> str:
        """Id of the key used for new files, or `plain`."""
        ...

    def new_cipher(self) -> Cipher | None:
        """Return the cipher for a new file, or None if new files are unencrypted."""
        ...

    def cipher_of(self, label: bytes, path: str) -> Cipher | None:
        """Return the cipher for a file with this label, or None if the label is empty.

        Raises:
            ConfigError: The file's key is missing.
        """
        ...

    def has(self, label: bytes) -> bool:
        """Whether a file with this label can be read."""
        ...

    def is_newest(self, label: bytes) -> bool:
        """Whether a file with this label uses the same key as new files, or both use none."""
        ...

    def hide(self, name: str) -> str:
        """Return an opaque substitute for a file name that could reveal the stored data."""
        ...


class Disk(Protocol):
    """A node's data directory. File names are relative and use `/`.

    Attributes:
        keys: Encryption keys for its files.
    """

    keys: DataKeys

    def path(self, name: str) -> str:
        """Return the full path, for use in messages."""
        ...

    def open(self, name: str, *, create: bool = False) -> DiskFile:
        """Open a file for reading and writing; `create` makes a new, empty one.

        Raises:
            FileNotFoundError: `create` is false and the file does not exist.
            FileExistsError: `create` is true and the file exists.
        """
        ...

    def exists(self, name: str) -> bool:
        """Whether the file exists."""
        ...

    def names(self, directory: str) -> list[str]:
        """Return the sorted file names in a directory; empty if it does not exist."""
        ...

    def make_directory(self, name: str) -> None:
        """Durably create a directory, unless it exists."""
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
        """Free space available to files, in bytes."""
        ...


class Device(Protocol):
    """What the checks of a data directory need from a real file system. Both methods block."""

    def keep_directory(self) -> None:
        """Check that the directory is still the locked one, and replace a deleted lock file.

        Raises:
            DirectoryLostError, DirectoryInUseError: The node must stop.
        """
        ...

    def drop_cache(self, name: str, size: int) -> None:
        """Make the next read of a file's first `size` bytes, or with 0 of all, reach the disk."""
        ...


class Network(Protocol):
    """Connections to the other members. Messages are lost only if a connection drops."""

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        """Queue one frame for a peer, or drop it silently if no link is up."""
        ...

    def flush(self) -> None:
        """Pass all queued frames to the operating system, with one write per peer."""
        ...

    def announce(self, kind: int, body: bytes) -> None:
        """Send a small frame to every peer immediately. It may overtake others, or be lost."""
        ...

    def drop(self, node: NodeId, reason: str) -> None:
        """Close the link to a peer soon; the next link begins with a new handshake."""
        ...


class Worker(Protocol):
    """Runs blocking jobs one at a time, off the main thread."""

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Run `job` on the worker, then call `done` with its result on the owning thread.

        If the job raises, `done` receives the exception as its argument.
        """
        ...


class Observer(Protocol):
    """Receives events from the lower layers, for logs and metrics."""

    def event(self, name: str, /, **fields: object) -> None:
        """Report one rare event. Never called per command or per batch."""
        ...


class Completion(Protocol):
    """Callback for the outcome of consecutive commands from one connection; called exactly once."""

    def resolve(self, results: Sequence[object]) -> None:
        """Deliver one result per command, in order."""
        ...

    def fail(self, failure: Failure) -> None:
        """Report a failure that applies to all of the commands."""
        ...


@runtime_checkable
class PartialCompletion(Completion, Protocol):
    """A `Completion` that takes early results, if its commands span several log entries."""

    def resolve_first(self, results: Sequence[object]) -> bool:
        """Deliver the results of the first commands; later calls concern only the others.

        Returns:
            Whether all earlier results have been sent on.
        """
        ...


class Failure:
    """The reason why a request's commands produced no results.

    Attributes:
        definite: True if the commands were certainly not executed.
        reason: Text for the error reply. It is documented and must not change.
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
SNAPSHOT_DAMAGED = Failure("the new snapshot file was damaged or deleted", definite=True)
OVERLOADED = Failure("overloaded", definite=True)
DISCARDED = Failure("entry discarded", definite=True)
SHUTTING_DOWN = Failure("shutting down", definite=True)
READ_TIMEOUT = Failure("timeout", definite=True)
LEADERSHIP_LOST = Failure("leadership lost", definite=False)
TIMEOUT = Failure("timeout", definite=False)
