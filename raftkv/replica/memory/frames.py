"""The frame in which a node tells its peers its capacity; from cluster version 6."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.state.memory_accounting import UNLIMITED


class _Report(msgspec.Struct, array_like=True, frozen=True):
    capacity: Annotated[int, msgspec.Meta(ge=0, le=UNLIMITED)]


_DECODER: Final = msgspec.msgpack.Decoder(_Report)


def encode(capacity: int) -> bytes:
    """`capacity` is 0 while the dataset is far from it."""
    return msgspec.msgpack.encode(_Report(capacity))


def decode(body: bytes) -> int:
    """Raises `ProtocolError` if the frame is invalid."""
    try:
        return _DECODER.decode(body).capacity
    except (msgspec.DecodeError, RecursionError) as error:
        raise ProtocolError(f"invalid frame about memory: {error}") from None
