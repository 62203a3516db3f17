"""The two peer frames of RAFT ON: a command for another node, and its reply.

The bodies are described in docs/internals/formats/forwards.md.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

# Limit: a command's arguments, with `ARGUMENT_BYTES` added for each.
COMMAND_BYTES_MAX: Final = 16 * 1024
ARGUMENT_BYTES: Final = 8
# Limit: a reply, enough for the list of about 10,000 clients.
REPLY_BYTES_MAX: Final = 4 * 1024 * 1024
# Limit: commands that one node waits for, and commands that it runs for others.
PENDING_MAX: Final = 256

_Unsigned = Annotated[int, msgspec.Meta(ge=0)]


class RemoteCommand(msgspec.Struct, array_like=True, tag=0, frozen=True):
    """A command, and the client on whose behalf it runs.

    Attributes:
        number: Echoed in the reply.
        protocol: RESP version of the reply.
        user: The number of the client's user, or `forward_frames.ANONYMOUS`.
        address: The client's `host:port`, for the audit log.
        name: Its connection name, likewise.
        is_tls: It uses TLS, so the reply names the members' TLS addresses.
        args: The command.
    """

    number: _Unsigned
    protocol: Annotated[int, msgspec.Meta(ge=2, le=3)]
    user: _Unsigned
    address: str
    name: bytes
    is_tls: bool
    args: Annotated[list[bytes], msgspec.Meta(min_length=1)]


class RemoteReply(msgspec.Struct, array_like=True, tag=1, frozen=True):
    """The encoded reply to the command with this number."""

    number: _Unsigned
    data: Annotated[bytes, msgspec.Meta(min_length=3)]


_DECODER: Final[msgspec.msgpack.Decoder[RemoteCommand | RemoteReply]] = msgspec.msgpack.Decoder(
    RemoteCommand | RemoteReply
)


def encode_remote(message: RemoteCommand | RemoteReply) -> bytes:
    return msgspec.msgpack.encode(message)


def decode_remote(body: bytes | memoryview) -> RemoteCommand | RemoteReply:
    """Decode the body of a frame.

    Raises:
        ValueError: It is malformed.
    """
    try:
        return _DECODER.decode(body)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"cannot decode a remote command: {error}") from None
