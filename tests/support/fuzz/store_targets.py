"""Fuzz targets for the store's inputs: log batches and snapshot data."""

from __future__ import annotations

import contextlib
from typing import Any

from raftkv.config.schema import Limits
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.apply.batch_codec import decode_batch, encode_batch
from raftkv.kv.catalog.cluster_version import VERSION_7
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.rdb import dump_restore
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.store import KvStore
from tests.support.cli.rdb import document
from tests.support.fuzz.target import Script, Target, chunks
from tests.support.kv.commands import command as parsed
from tests.support.kv.driver import load_snapshot
from tests.support.kv.redis_payloads import PAYLOADS
from tests.support.repo import GOLDEN_KV

# The leader puts the value size limit into each command; without it, memory use is unbounded.
_BYTES_MAX = 4096


def _is_bounded(command: tuple[Any, ...]) -> bool:
    """Whether a command has the limit that a leader's parser puts into it."""
    limited = (Opcode.SETRANGE, Opcode.APPEND)
    return not command or command[0] not in limited or command[-1] == _BYTES_MAX


def _image(store: KvStore) -> tuple[bytes, bytes]:
    image = store.start_snapshot()
    data = b"".join(image.slices())
    assert image.image_hash is not None
    return data, image.image_hash


def run_batch(data: bytes) -> None:
    """An arbitrary payload must be rejected, or round-trip and apply deterministically."""
    try:
        batch = decode_batch(data)
        payload = encode_batch(*batch[:4])
    except ProtocolError:
        return
    assert decode_batch(payload)[:4] == batch[:4]
    if not all(map(_is_bounded, batch.commands)):
        return
    one, other = KvStore(), KvStore()
    for store in (one, other):
        store.apply(
            1, encode_batch(5, 5, 5, [(Opcode.SET, b"key", b"17"), (Opcode.SET, b"k", b"")])
        )
    try:
        results = one.apply(2, data)
    except ProtocolError:
        return
    assert len(results) == len(batch.commands)
    assert other.apply(2, data) == results
    assert one.state_hash == other.state_hash
    content, image_hash = _image(one)
    assert (content, image_hash) == _image(other)
    assert _image(load_snapshot(content)) == (content, image_hash)


def _json_batch() -> bytes:
    lines = (
        'SET d $ {"n":1,"a":[2,"x"]}',
        "NUMINCRBY d $..[?(@<2)] 1",
        'MERGE d $ {"n":null}',
        "ARRPOP d a",
        "GET d $.a[:1]",
    )
    commands = [parsed(*f"JSON.{line}".split()) for line in lines]
    return encode_batch(6, 7, 8, [(Opcode.SET_LEVEL, VERSION_7), *commands])


def batch_seeds() -> list[bytes]:
    return [
        (GOLDEN_KV / "batch-1.bin").read_bytes(),
        (GOLDEN_KV / "batch-2.bin").read_bytes(),
        (GOLDEN_KV / "batch-1-transactions.bin").read_bytes(),
        (GOLDEN_KV / "batch-2-sessions.bin").read_bytes(),
        encode_batch(1, 2, 3, []),
        _json_batch(),
        encode_batch(
            6,
            7,
            8,
            [
                (Opcode.INCRBY, b"key", 4),
                (Opcode.APPEND, b"k", b"tail", _BYTES_MAX),
                (Opcode.SETRANGE, b"k", 9, b"piece", _BYTES_MAX),
                (Opcode.EXPIRE, b"k", 50, None, 0),
                (Opcode.MSET, b"a", b"1", b"b", b"2"),
                (Opcode.DEL, b"a", b"none"),
                (Opcode.SCAN, 0, b"*", 10, None),
                (Opcode.KEYS, b"k*"),
                (Opcode.RENAME, b"b", b"c"),
                (Opcode.INCRBYFLOAT, b"key", b"1.5"),
                (Opcode.RANDOMKEY, 3),
                (Opcode.FLUSH,),
            ],
        ),
    ]


def run_image(data: bytes) -> None:
    """Arbitrary snapshot data must be rejected, or yield a store whose own snapshot loads."""
    script = Script(data)
    size, content = script.number(), script.rest()
    loader = SnapshotLoader()
    with contextlib.suppress(ProtocolError):
        for chunk in chunks(content, size):
            loader.feed(chunk)
        store = loader.finish()
        written, image_hash = _image(store)
        assert _image(load_snapshot(written)) == (written, image_hash)
        # The log must be able to continue after the snapshot.
        store.apply(store.applied_index + 1, encode_batch(0, 0, 0, [(Opcode.SET, b"k", b"v")]))


def image_seeds() -> list[bytes]:
    names = ("image-1.bin", "image-2.bin", "image-2-leases.bin", "image-2-sessions.bin")
    golden = [(GOLDEN_KV / name).read_bytes() for name in (*names, "image-5-backups.bin")]
    documents, store = KvStore(), KvStore()
    documents.apply(1, _json_batch())
    golden.append(_image(documents)[0])
    store.apply(1, encode_batch(9, 9, 9, [(Opcode.SET, b"key", b"17"), (Opcode.SET, b"k", b"")]))
    return [bytes((size,)) + content for size in (0, 5) for content in (*golden, _image(store)[0])]


def run_dump(data: bytes) -> None:
    """A payload with a valid checksum must be rejected, or survive a round trip through DUMP."""
    store = KvStore()
    try:
        command = dump_restore.parse_restore(
            [b"", b"k", b"0", dump_restore.seal(data, 10)], Limits()
        )
    except CommandError:
        return
    dump = (int(Opcode.DUMP), b"k")
    done, written = store.apply(1, encode_batch(1, 1, 1, [command, dump]))
    assert done == "OK"
    assert isinstance(written, bytes)
    again = dump_restore.parse_restore([b"", b"k", b"0", written], Limits())
    assert KvStore().apply(1, encode_batch(1, 1, 1, [again, dump]))[1] == written


def dump_seeds() -> list[bytes]:
    cbor = bytes.fromhex("a2 6161 84 f6 20 f93e00 6162 6163 d855 44 cdcccc3d")
    return [*PAYLOADS.values(), document(b'{"a":[1.5,"b"]}'), document(cbor, 4)]


TARGETS = {
    "batch": Target(run_batch, batch_seeds),
    "image": Target(run_image, image_seeds),
    "dump": Target(run_dump, dump_seeds),
}
