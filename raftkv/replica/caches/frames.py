"""Peer frames for cache reads and usage; sent only while rules exist."""

from __future__ import annotations

from typing import Final

import msgspec

from raftkv.errors import ProtocolError


class ReadKeys(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """To the leader: cache keys that clients have read on this node."""

    keys: list[bytes]


class Usage(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """From the leader: what the caches hold.

    Attributes:
        other_bytes: Size of the keys that cannot be evicted.
        caches: The bytes and the number of keys of each cache.
    """

    other_bytes: int
    caches: dict[bytes, tuple[int, int]]


encode: Final = msgspec.msgpack.Encoder().encode
_DECODER: Final[msgspec.msgpack.Decoder[ReadKeys | Usage]] = msgspec.msgpack.Decoder(
    ReadKeys | Usage
)


def decode(body: bytes) -> ReadKeys | Usage:
    """Raises `ProtocolError` if the frame is invalid."""
    try:
        return _DECODER.decode(body)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid frame about caches: {error}") from None
