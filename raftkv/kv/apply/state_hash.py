"""The state hash: a rolling digest of every applied entry and its results.

It covers the entry's index, the times, the revision, the payload, and the MessagePack encoding of
`[results, expired keys]`, in which a long string is replaced by its length and its two ends. This
is part of the log format. Results are encoded in pieces, because a short request can produce
gigabytes of them.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final

import msgspec

from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.catalog.utf8 import utf8_result
from raftkv.kv.state.keyspace import Keyspace

STATE_HASH_BYTES: Final = 16
# Limit: bytes hashed at each end of a value. The whole value came from a payload, which an earlier
# hash covers.
HASHED_VALUE_BYTES: Final = 256
# Limit: elements that are encoded at once.
_PIECE_ELEMENTS: Final = 4096

# hashlib releases the GIL for longer input, and while another thread is busy, getting it back
# costs more than the hash.
_DIGEST_SLICE_BYTES: Final = 2047

_ENTRY_PREFIX: Final = struct.Struct("<QQQQI")
_SKIP_PREFIX: Final = struct.Struct("<Q4s")
_SMALL_TYPES: Final = frozenset((int, float, str, type(None), ErrorReply))
_FLAT_TYPES: Final = _SMALL_TYPES | {bytes, bool}
_ARRAY_OF_TWO: Final = b"\x92"
_empty_digest: Final = blake2b(digest_size=STATE_HASH_BYTES).copy
_encode: Final = msgspec.msgpack.Encoder().encode

Update = Callable[[bytes], object]


class _TooManyError(Exception):
    """Results have too many elements to be encoded at once."""


def hash_skipped(previous: bytes, index: int) -> bytes:
    """Return the state hash after a log entry without commands, such as a no-op."""
    digest = _empty_digest()
    digest.update(previous + _SKIP_PREFIX.pack(index, b"skip"))
    return digest.digest()


def begin_digest(
    previous: bytes, index: int, keyspace: Keyspace, payload: bytes | memoryview
) -> blake2b:
    """Start the state hash of an executed batch; the caller then adds the results."""
    size = len(payload)
    head = previous + _ENTRY_PREFIX.pack(
        index, keyspace.log_time_ms, keyspace.lease_time_ms, keyspace.revision, size
    )
    digest = _empty_digest()
    digest.update(head)
    if size <= _DIGEST_SLICE_BYTES:
        digest.update(payload)
        return digest
    view = memoryview(payload)
    for position in range(0, size, _DIGEST_SLICE_BYTES):
        digest.update(view[position : position + _DIGEST_SLICE_BYTES])
    return digest


def hash_expired_sessions(update: Update, session_ids: list[int]) -> None:
    update(_encode(session_ids))


def hash_results(update: Update, results: list[Any], expired: list[bytes]) -> None:
    """Pass the encoding of an entry's results and expired keys to `update`.

    Raises:
        Exception: A result has no encoding, which is a defect of its command.
    """
    try:
        outline = results if _is_short(results) else _outline(results, _PIECE_ELEMENTS)
        update(_encoded((outline, expired)))
    except _TooManyError:
        update(_ARRAY_OF_TWO)
        _hash_list(update, results)
        update(_encode(expired))


def _is_short(results: list[Any]) -> bool:
    """Whether results are their own outline; for nested lists, far cheaper than building it."""
    room = _PIECE_ELEMENTS
    if len(results) <= room and _SMALL_TYPES.issuperset(map(type, results)):
        return True
    lists = [results]
    for items in lists:
        room -= len(items)
        if room < 0:
            return False
        for one in items:
            if type(one) is bytes:
                if len(one) > 2 * HASHED_VALUE_BYTES:
                    return False
            elif isinstance(one, list):
                lists.append(one)
    return True


def _outline(items: list[Any], room: int) -> list[Any]:
    """Return the list with each long string reduced to its length and its first and last bytes.

    Raises:
        _TooManyError: Counting nested lists, it may have more than `room` elements.
    """
    if len(items) > room:
        raise _TooManyError
    if _SMALL_TYPES.issuperset(map(type, items)):
        return items
    return [
        (len(one), one[:HASHED_VALUE_BYTES], one[-HASHED_VALUE_BYTES:])
        if type(one) is bytes and len(one) > 2 * HASHED_VALUE_BYTES
        else _outline(one, room // len(items))
        if isinstance(one, list)
        else one
        for one in items
    ]


def _hash_list(update: Update, items: list[Any]) -> None:
    update(_array_header(len(items)))
    for first in range(0, len(items), _PIECE_ELEMENTS):
        piece = items[first : first + _PIECE_ELEMENTS]
        if _FLAT_TYPES.issuperset(map(type, piece)):
            _hash_flat(update, piece)
            continue
        start = 0
        for position, item in enumerate(piece):
            if isinstance(item, list):
                if start < position:
                    _hash_flat(update, piece[start:position])
                _hash_list(update, item)
                start = position + 1
        if start < len(piece):
            _hash_flat(update, piece[start:])


def _hash_flat(update: Update, items: list[Any]) -> None:
    """Hash consecutive elements of a list, none of which is a list."""
    outline = _outline(items, len(items))
    update(_encoded(outline)[len(_array_header(len(items))) :])


def _encoded(value: list[Any] | tuple[Any, ...]) -> bytes:
    try:
        return _encode(value)
    except UnicodeEncodeError:
        # 0.2.0 stopped at such an entry without a hash, so this applies at every cluster version.
        return _encode(utf8_result(list(value)))


def _array_header(length: int) -> bytes:
    if length < 1 << 4:
        return bytes((0x90 + length,))
    if length < 1 << 16:
        return b"\xdc" + length.to_bytes(2)
    return b"\xdd" + length.to_bytes(4)
