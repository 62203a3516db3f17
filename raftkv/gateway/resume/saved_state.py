"""The format in which a restarting gateway saves its clients' state. Does no I/O.

This is a released format: a mark and a version, and then records, each a length and a MessagePack
map. The first has the gateway's addresses and pending returns, and each further one is a client. It
holds passwords.

Times are those of `gateway.clock`, which all processes of a machine share.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Annotated, BinaryIO, Final

import msgspec

from raftkv.errors import ProtocolError
from raftkv.gateway import previous_release
from raftkv.gateway.resume.command_names import is_returnable
from raftkv.resp.gateway_frames import BATCH_REQUESTS_MAX

VERSION: Final = previous_release.STATE_VERSION
_MARK: Final = b"raftkv gateway\n"
_HEAD: Final = struct.Struct(f"<{len(_MARK)}sI")
_LENGTH: Final = struct.Struct("<Q")
_Number = Annotated[int, msgspec.Meta(gt=0, lt=1 << 62)]


class SavedBatch(msgspec.Struct):
    """The first `count` requests, which may have been executed under these numbers."""

    session: _Number
    renewed_s: float
    first: _Number
    count: Annotated[int, msgspec.Meta(gt=0, le=BATCH_REQUESTS_MAX)]


class SavedConversation(msgspec.Struct, omit_defaults=True):
    """A `conversation.Conversation` between two links.

    Attributes:
        state: The frames that restore the connection on a node.
        flags: Those of the last OPTIONS frame, which `state` lacks.
        requests: Those without a reply.
        unparsed: The input after them.
        sent_s: When the first request was first sent.
        blocked: Its BLOCKED frame.
        follows_others: It arrived before the previous request was answered.
    """

    state: bytes
    flags: int
    has_logged_in: bool
    requests: list[Annotated[list[bytes], msgspec.Meta(min_length=1)]]
    unparsed: list[bytes]
    batch: SavedBatch | None
    sent_s: float | None
    blocked: bytes
    follows_others: bool = False

    def __post_init__(self) -> None:
        if self.batch is not None and self.batch.count > len(self.requests):
            raise ValueError("a batch lacks its requests")

    def __repr__(self) -> str:
        return "SavedConversation(...)"


class SavedSession(msgspec.Struct):
    """A session without a batch, and its next number."""

    id: _Number
    renewed_s: float
    first: _Number


class SavedClient(msgspec.Struct, omit_defaults=True):
    """One connection.

    Attributes:
        cluster_id: That of its leaders; None if it has had none.
        unsent: Output that its socket has not taken yet.
        notices: The number of maintenance notices so far.
        session: One client has it if any subscribes, so that a new leader knows of the gateway.
        served: The first client has the gateway's `ServedCluster`.
    """

    cluster_id: str | None
    conversation: SavedConversation
    unsent: list[bytes]
    notices: Annotated[int, msgspec.Meta(ge=0)]
    session: SavedSession | None = None
    served: str = ""

    def __repr__(self) -> str:
        return "SavedClient(...)"


class SavedReturn(SavedSession):
    """A session whose number `first` may hold a pop that has reached nobody."""

    cluster_id: str


def return_for(client: SavedClient) -> list[SavedReturn]:
    """Return the pop to undo, if any, for a client that is closed between two processes."""
    state, batch = client.conversation, client.conversation.batch
    if batch is None or client.cluster_id is None or not is_returnable(state.requests[0]):
        return []
    return [SavedReturn(batch.session, batch.renewed_s, batch.first, client.cluster_id)]


class _Gateway(msgspec.Struct, omit_defaults=True):
    addresses: list[str]
    returns: list[SavedReturn] = []


def encode_state(
    addresses: list[str], clients: Iterable[SavedClient], returns: Iterable[SavedReturn] = ()
) -> Iterator[bytes]:
    """Yield the state in parts, so that no more than one client is copied at a time."""
    yield _HEAD.pack(_MARK, VERSION)
    yield from _record(_Gateway(addresses, [*returns]))
    for client in clients:
        yield from _record(client)


def _record(value: msgspec.Struct) -> tuple[bytes, bytes]:
    body = msgspec.msgpack.encode(value)
    return _LENGTH.pack(len(body)), body


def decode_state(file: BinaryIO) -> tuple[list[str], list[SavedClient], list[SavedReturn]]:
    """Return the addresses, the clients and the pending returns.

    Raises:
        ProtocolError: The state is damaged, or of a version that this release cannot read.
    """
    size = file.seek(0, 2)
    file.seek(0)

    def body() -> bytes:
        (length,) = _LENGTH.unpack(file.read(_LENGTH.size))
        if length > size - file.tell():
            raise ProtocolError("the state is incomplete")
        return file.read(length)

    try:
        mark, version = _HEAD.unpack(file.read(_HEAD.size))
        if mark != _MARK:
            raise ProtocolError("the state is not a gateway's")
        if version != VERSION:
            raise ProtocolError(f"the state has version {version}, which this release cannot read")
        gateway, clients = msgspec.msgpack.decode(body(), type=_Gateway), []
        while file.tell() < size:
            clients.append(msgspec.msgpack.decode(body(), type=SavedClient))
    except struct.error, msgspec.DecodeError, UnicodeError, RecursionError:
        # Their messages may quote the state.
        raise ProtocolError("the state is damaged") from None
    return gateway.addresses, clients, gateway.returns
