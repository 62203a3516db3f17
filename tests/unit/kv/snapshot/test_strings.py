"""Strings are encoded in blocks, which must not show in the bytes of a snapshot."""

from __future__ import annotations

import random
from binascii import crc_hqx
from hashlib import blake2b

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot.strings import string_sections
from raftkv.kv.snapshot.writer import PIECE_BYTES_MAX, PIECE_HEADER, PIECE_KEYS
from raftkv.kv.state.buckets import bucket_of
from raftkv.kv.state.entries import Bucket
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, check_invariants, reload, snapshot_bytes

ENCODER = msgspec.msgpack.Encoder()


def one_by_one(bucket: Bucket, keys_max: int, bytes_max: int) -> list[tuple[bytes, int, int]]:
    parts: list[Bucket] = []
    sizes: list[int] = []
    for key, entry in bucket.items():
        size = len(key) + len(entry[0])
        if not parts or len(parts[-1]) == keys_max or sizes[-1] + size > bytes_max:
            parts.append({})
            sizes.append(0)
        parts[-1][key] = entry
        sizes[-1] += size
    return list(zip(map(ENCODER.encode, parts), map(len, parts), sizes, strict=True))


@given(
    st.lists(st.lists(st.sampled_from([0, 0, 1, 5, 60]), max_size=20), max_size=6),
    st.sampled_from([1, 3, 15, 16, 100]),
    st.sampled_from([4, 50, 10_000]),
)
def test_sections_do_not_depend_on_the_blocks(
    lengths: list[list[int]], keys_max: int, bytes_max: int
) -> None:
    blocks = [
        ({bytes((number, at)): (bytes(size), 0, 1, at, 1) for at, size in enumerate(sizes)}, sizes)
        for number, sizes in enumerate(lengths)
    ]
    bucket = {key: entry for entries, _ in blocks for key, entry in entries.items()}
    found = list(string_sections(blocks, ENCODER, keys_max, bytes_max))
    encoded = [(ENCODER.encode(content), count, size) for content, count, size in found]
    assert encoded == one_by_one(bucket, keys_max, bytes_max)
    assert all(type(content) is dict for content, _, size in found if size > bytes_max)


def crowded_store() -> KvStore:
    """Return a store with one bucket as full as in a store of three million keys."""
    chooser = random.Random(1)
    store = KvStore()
    commands = []
    for number in range(3000):
        name = chooser.randbytes(6)
        # Data followed by its own CRC has a CRC of 0.
        key = name + crc_hqx(name, 0).to_bytes(2)
        assert bucket_of(key) == 0
        size = PIECE_BYTES_MAX + 1 if number == 7 else chooser.choice([3] * 600 + [200_000])
        if number % 40:
            commands.append((int(Opcode.SET), key, bytes(size)))
        else:
            commands.append((int(Opcode.HSET), key, b"field", b"value"))
    apply(store, commands)
    return store


def digest_of_keys(data: bytes) -> str:
    digest, position = blake2b(digest_size=16), 0
    while position < len(data):
        size, kind = PIECE_HEADER.unpack_from(data, position)
        end = position + PIECE_HEADER.size + size
        if kind == PIECE_KEYS:
            digest.update(data[position:end])
        position = end
    return digest.hexdigest()


def test_a_crowded_bucket_has_the_bytes_that_earlier_releases_write() -> None:
    store = crowded_store()
    assert digest_of_keys(snapshot_bytes(store)) == "c70088305a673f88ef7c568aee7fa7b4"
    check_invariants(reload(store))
