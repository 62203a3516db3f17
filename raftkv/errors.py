"""The exceptions that cross package boundaries.

    RaftKvError
    +-- ConfigError                    bad settings; lists all problems at once
    +-- ProtocolError                  received data violates the protocol
    +-- RequestError                   raised to clients of the cluster
    |   +-- DefiniteError              certainly not executed: a retry is safe
    |   |   +-- CommandError           a Redis error reply: ERR, WRONGTYPE, ...
    |   |   +-- NotLeaderError         MOVED: another node is the leader
    |   |   +-- NoLeaderError          CLUSTERDOWN: no leader, nothing was proposed
    |   |   +-- NotAppliedError        NOTAPPLIED <reason>
    |   |   +-- CompactedError         the revision is no longer available
    |   |   +-- ConnectFailedError     no node could be reached; nothing was sent
    |   +-- IndefiniteError            possibly executed: the caller must decide
    |       +-- OutcomeUnknownError    UNKNOWN <reason>
    |       +-- ConnectionLostError    the connection ended before the reply
    |       +-- DeadlineExceededError  no reply in time after the request was sent
    +-- StorageError                   stops the node
        +-- DamagedDataError           file, position and advice; exit code 3
        +-- DiskFailedError            a write or fsync failed; exit code 6
        |   +-- NoSpaceAtSyncError     the sync itself ran out of space
        |   +-- FileLostError          unreadable or deleted; a running node repairs it
        |   +-- DirectoryLostError     the data directory is gone
        +-- DirectoryInUseError        another process holds it; exit code 4
        +-- DiskFullError              allocation failed; recoverable
    +-- IdentityRefusedError           not a member, or another cluster; exit code 7
    +-- LeaseLostError                 a lease has ended
    +-- LockTimeoutError               a lock was not acquired in time
    +-- StaleMirrorError               a mirror is too old to be read
    +-- DecodeError                    a value of a dict cannot be decoded

A definite error promises that the command has not been executed and never will
be. An indefinite one promises nothing. Source: the distinction follows the
error vocabulary of Maelstrom's protocol.
"""

from __future__ import annotations

# Maximum frames in a logged traceback, which must fit in one log field.
_TRACEBACK_CALLS_MAX = 14


class RaftKvError(Exception):
    """Base class of all raftkv errors."""


class ConfigError(RaftKvError):
    """The configuration is invalid.

    Attributes:
        problems: One message per problem, starting with the setting's key.
    """

    def __init__(self, problems: list[str]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


class ProtocolError(RaftKvError):
    """Data received over a connection violates the protocol."""


class RequestError(RaftKvError):
    """A request failed or returned no result.

    Attributes:
        session: Session id of the write, if its outcome is unknown and can be queried.
        number: Sequence number of the write in that session.
    """

    session: int | None = None
    number: int | None = None


class DefiniteError(RequestError):
    """The request was not executed and never will be, so retrying is safe."""


class CommandError(DefiniteError):
    """The cluster rejected the command with a Redis error reply.

    Attributes:
        message: The full error text, starting with the code (`ERR`, `WRONGTYPE`, ...).
    """

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message

    @property
    def code(self) -> str:
        """The error code: the first word of the message."""
        return self.message.split(" ", 1)[0]


class NotLeaderError(DefiniteError):
    """The node that received the request is not the leader.

    Attributes:
        address: `host:port` of the leader, as far as that node knows.
    """

    def __init__(self, address: str) -> None:
        super().__init__(f"the leader is at {address}")
        self.address = address

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.address,), vars(self)


class NoLeaderError(DefiniteError):
    """No leader was elected in time; nothing was proposed."""


class NotAppliedError(DefiniteError):
    """The cluster reports that the command was not and will not be applied."""


class CompactedError(DefiniteError):
    """A revision that a read or watch needs has been compacted.

    Attributes:
        oldest: Oldest revision that is still available.
        reached: Last revision delivered before the error.
    """

    def __init__(self, oldest: int, *, reached: int = 0) -> None:
        super().__init__(f"revisions below {oldest} are compacted")
        self.oldest = oldest
        self.reached = reached

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.oldest,), vars(self)


class ConnectFailedError(DefiniteError):
    """No node could be reached; nothing was sent."""


class IndefiniteError(RequestError):
    """The request may or may not have been executed."""


class OutcomeUnknownError(IndefiniteError):
    """The cluster cannot determine whether the command was applied."""


class ConnectionLostError(IndefiniteError):
    """The connection closed after the request was sent and before the reply arrived."""


class DeadlineExceededError(IndefiniteError):
    """The request was sent, but no reply arrived before the deadline."""


class StorageError(RaftKvError):
    """The disk or its contents cannot be trusted; the node stops."""


class DamagedDataError(StorageError):
    """Durable data is corrupt or missing.

    Attributes:
        file: Path of the damaged file.
        position: Byte offset of the damage.
        detail: Description of the damage.
        advice: Recovery instructions for the operator.
    """

    def __init__(self, file: str, position: int, detail: str, advice: str = "") -> None:
        super().__init__(f"{file}, byte {position}: {detail}")
        self.file = file
        self.position = position
        self.detail = detail
        self.advice = advice


class DiskFailedError(StorageError):
    """A write or fsync failed. Never retried, since the kernel may have dropped the dirty page."""


class NoSpaceAtSyncError(DiskFailedError):
    """A sync failed for lack of space. Fatal, unless nothing depends on the file yet."""


class FileLostError(DiskFailedError):
    """A file has an unreadable sector, or was deleted while it was being written.

    The attributes are those of `DamagedDataError`.
    """

    def __init__(self, text: str, file: str, position: int, detail: str) -> None:
        super().__init__(text)
        self.file = file
        self.position = position
        self.detail = detail


class DirectoryLostError(DiskFailedError):
    """The data directory was deleted, moved or unmounted under a running node."""


class DirectoryInUseError(StorageError):
    """Another process has locked the data directory."""


class DiskFullError(StorageError):
    """Disk space could not be allocated; nothing was written."""


class LeaseLostError(RaftKvError):
    """A lease has ended, so another client may now hold whatever it protected."""


class LockTimeoutError(RaftKvError):
    """A lock or semaphore permit could not be acquired before the timeout."""


class StaleMirrorError(RaftKvError):
    """The mirror of a dict is older than its bound, lacks a write of its client, or is closed."""


class DecodeError(RaftKvError, ValueError):
    """The codec of a dict cannot decode a stored value.

    Attributes:
        key: Key of the value.
        data: The stored bytes.
    """

    def __init__(self, key: str, data: bytes) -> None:
        super().__init__(key, data)
        self.key = key
        self.data = data

    def __str__(self) -> str:
        return f"cannot decode the value of {self.key!r}"


class IdentityRefusedError(RaftKvError):
    """The cluster rejects this node: it was removed, or its disk id or cluster id is wrong."""


def format_traceback(error: BaseException) -> str:
    """Format the innermost frames of an exception's traceback as one log line.

    The exception's message is omitted because it may contain user data.
    """
    calls = []
    trace = error.__traceback__
    while trace is not None:
        frame = trace.tb_frame
        calls.append(f"{frame.f_globals.get('__name__')}:{trace.tb_lineno} {frame.f_code.co_name}")
        trace = trace.tb_next
    return " > ".join([*calls[-_TRACEBACK_CALLS_MAX:], type(error).__name__])
