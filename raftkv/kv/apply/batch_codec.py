"""Encodes and decodes a batch of commands, the payload of a log entry.

Layout, little endian: version (1 byte, currently 2), three zero bytes, log time in ms (8), lease
time in ms (8), seed (8), then a MessagePack array with one array per command. An empty batch only
advances time. See docs/internals/formats/store.md.

The leader encodes a batch once; the log, the WAL and the peers treat it as opaque. Each node
decodes it at apply, except a leader that still has the commands.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.catalog.opcodes import Command, Opcode

BATCH_VERSION: Final = 2
# Same layout, but its changes are not kept as history, because some nodes applied such batches
# before the history existed.
BATCH_VERSION_WITHOUT_HISTORY: Final = 1
_VERSIONS: Final = (BATCH_VERSION_WITHOUT_HISTORY, BATCH_VERSION)
# The version and the zero bytes are read as one number.
_HEADER: Final = struct.Struct("<IQQQ")
HEADER_SIZE: Final = _HEADER.size
_ENCODER: Final = msgspec.msgpack.Encoder()
# Replaces a command that has an argument of an invalid type. No command will ever use this opcode.
MALFORMED: Final[Command] = (-(2**63),)
# The valid argument types; the decoder checks them at almost no cost.
_Argument = int | bytes | None
_DECODER: Final = msgspec.msgpack.Decoder(list[tuple[_Argument, ...]])
_ANY_DECODER: Final = msgspec.msgpack.Decoder(list[tuple[Any, ...]])
_OPCODES: Final = frozenset(map(int, Opcode))
_ARGUMENT_TYPES: Final = frozenset((int, bytes, type(None)))


class DecodedBatch(NamedTuple):
    """A decoded payload.

    Attributes:
        log_time_ms: The leader's timestamp for key deadlines.
        lease_time_ms: The leader's timestamp for leases and sessions.
        seed: 64 random bits for commands that choose at random.
        commands: In execution order; may be empty.
        keeps_history: Whether the changes are kept as history.
    """

    log_time_ms: int
    lease_time_ms: int
    seed: int
    commands: Sequence[Command]
    keeps_history: bool = True


def encode_batch(
    log_time_ms: int,
    lease_time_ms: int,
    seed: int,
    commands: Sequence[Command],
    version: int = BATCH_VERSION,
) -> bytes:
    """Return the payload for one log entry; the times and the seed must fit 64 unsigned bits.

    Only a store that needs no history, outside any cluster, is given the older `version`.
    """
    buffer = bytearray(_HEADER.pack(version, log_time_ms, lease_time_ms, seed))
    _ENCODER.encode_into(commands, buffer, HEADER_SIZE)
    return bytes(buffer)


def round_trips(commands: Sequence[Command]) -> bool:
    """Whether the commands survive encoding and decoding unchanged.

    All parser output does. An enum member, for example, would come back as a plain integer.
    """
    return _ARGUMENT_TYPES.issuperset(map(type, chain.from_iterable(commands)))


def decode_batch(
    payload: bytes | memoryview, commands: Sequence[Command] | None = None
) -> DecodedBatch:
    """Decode a payload; the result holds no reference to it.

    A command with an argument of an invalid type becomes `MALFORMED`, which fails identically on
    every node when it is executed.

    Args:
        payload: The output of `encode_batch`.
        commands: The original commands, to skip decoding; they must satisfy `round_trips`.

    Raises:
        ProtocolError: The payload is not a batch, or has an unsupported version.
    """
    try:
        version, log_time_ms, lease_time_ms, seed = _HEADER.unpack_from(payload)
        if version not in _VERSIONS:
            raise ProtocolError(f"batch version {version} is not known")
        if commands is None:
            body = memoryview(payload)[HEADER_SIZE:]
            try:
                commands = _DECODER.decode(body)
            except msgspec.ValidationError:
                commands = list(map(_checked, _ANY_DECODER.decode(body)))
    except (struct.error, msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"cannot decode a batch of commands: {error}") from error
    # Twice as fast as the constructor of a named tuple.
    fields = (log_time_ms, lease_time_ms, seed, commands, version == BATCH_VERSION)
    return tuple.__new__(DecodedBatch, fields)


def log_time_of(payload: bytes | memoryview) -> int:
    """Return the timestamp of a payload without decoding its commands; 0 if it is too short."""
    return _HEADER.unpack_from(payload)[1] if len(payload) >= HEADER_SIZE else 0


def _checked(command: Command) -> Command:
    """Return the command, or `MALFORMED` if it has a known opcode and an invalid argument type."""
    if {*map(type, command)} <= _ARGUMENT_TYPES:
        return command
    # An opcode of a later version may take types that this version does not know.
    return MALFORMED if type(command[0]) is int and command[0] in _OPCODES else command
