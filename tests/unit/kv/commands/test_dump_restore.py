"""What is no dump, or too much of one, is refused before it is in the log."""

from __future__ import annotations

import hashlib
import time
from contextlib import suppress
from typing import Any

import msgspec
import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.crc64 import crc64
from raftkv.kv.json import limits as json_limits
from raftkv.kv.json.canonical import canonical
from raftkv.kv.rdb import dump_restore
from raftkv.kv.rdb import reader as redis_format
from raftkv.kv.rdb.dump_restore import seal, unseal
from raftkv.kv.rdb.listpack import pack_items
from raftkv.kv.rdb.streams import StoredGroup, StoredStream, build_stream
from raftkv.kv.rdb.writer import write_value
from raftkv.kv.scripts.functions import read_payload
from raftkv.kv.store import KvStore
from tests.support.cli.rdb import document
from tests.support.kv import newer_payloads
from tests.support.kv.driver import apply, check_invariants, reload
from tests.support.kv.redis_payloads import PAYLOADS

# Lower than the default, so that payloads which exceed it are small.
LIMITS = Limits(request_arguments_max=65_536)


def restore(payload: bytes, *options: bytes, ttl: bytes = b"0") -> Any:
    """Return what has to be in the log."""
    return dump_restore.parse_restore([b"RESTORE", b"k", ttl, payload, *options], LIMITS)


def outcome(store: KvStore, payload: bytes) -> object:
    try:
        command = restore(payload, b"REPLACE")
    except CommandError as error:
        return error.message.partition(": unknown ")[0]
    return apply(store, [command])[0]


def test_checksums_do_not_depend_on_how_data_is_cut() -> None:
    assert crc64(b"123456789") == 0xE9C6D914C4B8D9CA
    data = bytes(number * number >> 3 & 255 for number in range(200_000))
    one_by_one = 0
    for position in range(0, len(data), 90):
        one_by_one = crc64(data[position : position + 90], one_by_one)
    assert crc64(data) == one_by_one
    assert crc64(data[777:], crc64(data[:777])) == one_by_one


@pytest.mark.parametrize("body", PAYLOADS.values(), ids=PAYLOADS)
def test_every_encoding_is_read_and_written_again(body: bytes) -> None:
    store = KvStore()
    assert outcome(store, seal(body, 11)) == "OK"
    (written,) = apply(store, [dump_restore.parse_dump([b"DUMP", b"k"], LIMITS)])
    check_invariants(store)
    other = KvStore()
    assert outcome(other, written) == "OK"
    assert apply(other, [dump_restore.parse_dump([b"DUMP", b"k"], LIMITS)]) == [written]
    assert apply(reload(store), [dump_restore.parse_dump([b"DUMP", b"k"], LIMITS)]) == [written]


def test_log_format_of_restore_is_stable() -> None:
    def logged(name: str, *options: bytes, ttl: bytes = b"0") -> Any:
        opcode, key, *words, packed = restore(seal(PAYLOADS[name], 11), *options, ttl=ttl)
        assert (opcode, key) == (65, b"k")
        return *words, packed if words[-1] == 1 else msgspec.msgpack.decode(packed)

    assert logged("an integer of 8 bits") == (0, None, 0, 1, b"-123")
    assert logged("a plain list", b"REPLACE", ttl=b"5") == (1, 5, None, 3, [b"a", b"b"])
    assert logged("a plain set", b"ABSTTL", ttl=b"5") == (0, None, 5, 4, [b"a", b"b"])
    assert logged("a plain hash") == (0, None, 0, 2, [b"f", b"v"])
    assert logged("a sorted set in a listpack") == (0, None, 0, 5, [b"a", -1.5, b"b", 2.0])
    entries = [[5, 0, [b"f", b"v"]], [7, 1, [b"g", b"w"]]]
    group = [b"g", [5, 0], 1, {b"c": 2000}, [[5, 0, b"c", 1000, 3]]]
    assert logged("a stream of Redis 7.2") == (0, None, 0, 6, [[7, 1], 3, [5, 1], entries, [group]])


def test_dump_payloads_are_stable() -> None:
    digest = hashlib.sha256()
    for body in PAYLOADS.values():
        store = KvStore()
        assert outcome(store, seal(body, 11)) == "OK"
        digest.update(apply(store, [dump_restore.parse_dump([b"DUMP", b"k"], LIMITS)])[0])
    assert digest.hexdigest() == "0de4db4ae34cd91e9eee04ad41d684a72f834bd889dec48dd6f538fea355bf82"


@pytest.mark.parametrize("body", PAYLOADS.values(), ids=PAYLOADS)
def test_damage_is_refused_or_gives_another_value(body: bytes) -> None:
    store = KvStore()
    sealed = seal(body, 10)
    for place in range(len(sealed)):
        damaged = sealed[:place] + bytes((sealed[place] ^ 1 << place % 8,)) + sealed[place + 1 :]
        assert outcome(store, damaged) == dump_restore.WRONG_CHECKSUM
        # A truncated payload can end in zeros, and so seem to have no checksum.
        refusals = (dump_restore.WRONG_CHECKSUM, dump_restore.BAD_DATA)
        assert outcome(store, sealed[:place]) in refusals
    allowed = ("OK", dump_restore.BAD_DATA, redis_format.TOO_LARGE, redis_format.TOO_MANY)
    for place, byte in enumerate(body):
        assert outcome(store, seal(body[:place], 10)) == dump_restore.BAD_DATA
        for changed in {0, 1, 63, 127, 128, 129, 195, 254, 255, byte ^ 1, byte ^ 2} - {byte}:
            damaged = body[:place] + bytes((changed,)) + body[place + 1 :]
            assert outcome(store, seal(damaged, 10)) in allowed
    assert outcome(store, seal(body + b"\0", 10)) == dump_restore.BAD_DATA
    check_invariants(store)


def compressed(size: int) -> bytes:
    """Return a string of `size` zeros that LZF has compressed as far as it can."""
    pieces, rest = divmod(size - 1, 264)
    data = b"\0\0" + b"\xe0\xff\0" * pieces + b"\0\0" * rest
    return b"\xc3\x80%b\x80%b%b" % (len(data).to_bytes(4, "big"), size.to_bytes(4, "big"), data)


MADE_UP = {
    "a string of exabytes": (b"\0\x81" + b"\x7f" * 8, dump_restore.BAD_DATA),
    "a compressed string of exabytes": (
        b"\0\xc3\x01\x81" + b"\x7f" * 8 + b"\0",
        redis_format.TOO_LARGE,
    ),
    "more elements than there are bytes": (
        b"\x01\x81" + b"\x7f" * 8 + b"\x01a",
        dump_restore.BAD_DATA,
    ),
    "a quicklist of parts without end": (b"\x0e\x81" + b"\x7f" * 8, dump_restore.BAD_DATA),
    "a string that is too large": (
        b"\0" + compressed(LIMITS.value_bytes_max + 1),
        "ERR string exceeds maximum allowed size (limits.value_bytes_max)",
    ),
    "strings that are too large together": (
        b"\x01\x05" + compressed(LIMITS.value_bytes_max) * 5,
        redis_format.TOO_LARGE,
    ),
    "too many elements": (b"\x01\x80\0\x02\0\0" + b"\0" * 0x20000, redis_format.TOO_MANY),
    "nothing": (b"", dump_restore.BAD_DATA),
    "a list of nothing": (b"\x01\0", dump_restore.BAD_DATA),
    "a member twice": (b"\x02\x02\x01a\x01a", dump_restore.BAD_DATA),
    "a field twice": (b"\x04\x02\x01a\x01a\x01a\x01b", dump_restore.BAD_DATA),
    "a score that is no number": (b"\x03\x01\x01a\xfd", dump_restore.BAD_DATA),
    "a module's value": (b"\x07\x81" + b"\x7f" * 8 + b"\0", dump_restore.BAD_DATA),
    "a document of the future": (document(b"\0\x01", 5), dump_restore.BAD_DATA),
    "a document with a further field": (document(b"1", 3, b"\x02\0"), dump_restore.BAD_DATA),
    "a document that is slow to unpack": (
        document(b"")[:11] + compressed(30_000_000) + b"\0",
        redis_format.TOO_MANY,
    ),
    "deep JSON": (document(b"[" * 100_000), json_limits.TOO_DEEP),
    "deep CBOR": (document(b"\x81" * 60_000, 4), json_limits.TOO_DEEP),
    "a typed array at level 129": (
        document(b"\x81" * 128 + b"\xd8\x40\x40", 4),
        json_limits.TOO_DEEP,
    ),
    "CBOR tags without end": (document(b"\xd8\x40" * 60_000, 4), dump_restore.BAD_DATA),
    "a CBOR array of exabytes": (document(b"\x9b" + b"\xff" * 8, 4), redis_format.TOO_MANY),
    "a CBOR string of exabytes": (document(b"\x7b" + b"\xff" * 8, 4), dump_restore.BAD_DATA),
    "a CBOR name that is a number": (document(b"\xa1\x01\x01", 4), dump_restore.BAD_DATA),
    "too many short floats": (
        document(b"\xd8\x54\x59\x80\0" + bytes(0x8000), 4),
        redis_format.TOO_MANY,
    ),
    "CBOR that grows when escaped": (
        document(b"\x7a\0\x60\0\0" + bytes(0x600000), 4),
        json_limits.TOO_LARGE,
    ),
    "a type of the future": (b"\x18\x01\x01a\x01b", dump_restore.BAD_DATA),
}


@pytest.mark.parametrize("name", MADE_UP)
def test_made_up_payloads_cost_little(name: str) -> None:
    body, expected = MADE_UP[name]
    began = time.process_time()
    assert outcome(KvStore(), seal(body, 10)) == expected
    assert time.process_time() - began < 2


def test_names_that_entries_share_count_for_each_of_them() -> None:
    entries = [item for _ in range(50) for item in (2, 0, 0, b"v", 4)]
    node = pack_items([50, 0, 1, b"f" * 1_000_000, 0, *entries])
    body = b"\x0f\x01\x10" + bytes(16) + b"\x80" + len(node).to_bytes(4, "big") + node
    assert outcome(KvStore(), seal(body, 10)) == redis_format.TOO_LARGE


@pytest.mark.parametrize(("groups", "consumers"), [(5000, 0), (1, 20_000)])
def test_more_groups_and_consumers_than_a_node_loads_at_once_are_refused(
    groups: int, consumers: int
) -> None:
    names = {b"%d" % number: 1 for number in range(consumers)}
    made = [StoredGroup(b"%d" % number, (0, 0), 0, names, []) for number in range(groups)]
    value = build_stream(StoredStream((0, 0), 0, (0, 0), [], made))
    assert outcome(KvStore(), seal(write_value(value), 10)) == redis_format.TOO_MANY


def test_payloads_of_redis_8_8_and_valkey_9_are_restored():
    for payload in (newer_payloads.STRING_OF_REDIS, newer_payloads.STRING_OF_VALKEY):
        assert restore(payload)[-1] == b"text"
    items = msgspec.msgpack.decode(restore(newer_payloads.HASH_OF_VALKEY)[-1])
    fields = {items[at]: items[at + 1 : at + 3] for at in (0, 3)}
    assert fields == {b"f": [b"v", 1 << 45], b"g": [b"w", 0]}
    (library,) = read_payload(newer_payloads.FUNCTIONS_OF_REDIS, LIMITS)
    assert library.startswith(b"#!lua name=l\n")
    assert outcome(KvStore(), newer_payloads.ARRAY_OF_REDIS) == dump_restore.BAD_DATA


def test_an_entry_that_xnack_released_stays_pending():
    stream = msgspec.msgpack.decode(restore(newer_payloads.STREAM_OF_REDIS)[-1], type=StoredStream)
    pending = {one.name: [held[:3] for held in one.pending] for one in stream.groups}
    assert pending == {b"g": [(1, 1, b""), (2, 1, b"c")], b"h": []}


def test_newer_encodings_are_checked_like_the_others():
    for payload, version in (
        (newer_payloads.STREAM_OF_REDIS, 14),
        (newer_payloads.HASH_OF_VALKEY, 80),
    ):
        body = unseal(payload)
        for wrong in (body + b"\0", *(body[:size] for size in range(len(body)))):
            with pytest.raises(CommandError, match=dump_restore.BAD_DATA):
                restore(seal(wrong, version))
    with pytest.raises(CommandError, match=redis_format.TOO_MANY):
        restore(seal(b"\x1b\x80\x01\0\0\0" + bytes(1000), 14))


@pytest.mark.parametrize("version", [15, 79, 81])
def test_a_newer_version_with_known_codes_is_logged_like_an_older_one(version: int) -> None:
    for body in (PAYLOADS["a plain list"], PAYLOADS["a stream of Redis 7.2"], b"\0\x01v"):
        assert restore(seal(body, version)) == restore(seal(body, 11))
    functions = seal(unseal(newer_payloads.FUNCTIONS_OF_REDIS), version)
    assert len(list(read_payload(functions, LIMITS))) == 1


def test_the_version_tells_whose_code_22_a_payload_has() -> None:
    body = unseal(newer_payloads.HASH_OF_VALKEY)
    assert restore(seal(body, 81)) == restore(newer_payloads.HASH_OF_VALKEY)
    assert outcome(KvStore(), seal(body, 15)) == dump_restore.BAD_DATA


@pytest.mark.parametrize(
    ("body", "version", "named"),
    [
        (b"\x28\0", 15, "RDB value type 40"),
        (b"\x18\0", 81, "RDB value type 24 of Valkey"),
        (unseal(newer_payloads.ARRAY_OF_REDIS), 14, "RDB value type 28"),
        (document(b"\0\x01", 5), 15, "module type ReJSON-RL in encoding 5"),
        (b"\0\xc4", 15, "string encoding 0xc4"),
        (b"\x12\x01\x03", 15, "quicklist container type 3"),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_an_unknown_code_is_named(body: bytes, version: int, named: str) -> None:
    with pytest.raises(CommandError, match=f"^ERR Bad data format: unknown {named}$"):
        restore(seal(body, version))


def test_the_checksum_0_means_none() -> None:
    sealed = seal(PAYLOADS["a plain list"], 14)
    assert restore(sealed[:-8] + bytes(8)) == restore(sealed)
    for payload in (sealed[:-8] + b"\x01" + bytes(7), bytes(9), b""):
        assert outcome(KvStore(), payload) == dump_restore.WRONG_CHECKSUM


def cbor(digits: str) -> bytes:
    return document(bytes.fromhex(digits), 4)


DOCUMENTS = {
    b'{"a":[100.0,"/"]}': document(b' {"a": [1E2, "\\/"]} '),
    b"42": document(b"")[:11] + b"\xc0\x2a\0",
    b'"aaaaaaaaa"': document(b"")[:11] + b'\xc3\x07\x0b\x01"a\xc0\0\0"\0',
    b"{}": document(b"{}", 2, b"\x02\0"),
    b"[]": document(b"[]", 2, b"\x02\x01\x05\x01k\x05\x01i"),
    b'{"b":[false,true,null],"\\n":{}}': cbor("a3 6162 00 610a a0 6162 83f4f5f6"),
    b"[23,24,-1000,18446744073709551615]": cbor("84 17 1818 3903e7 1bffffffffffffffff"),
    b"[-0.0,0.10000000149011612,1.1]": cbor("83 f98000 fa3dcccccd fb3ff199999999999a"),
    b"[[1,255],[-1],[65534],[-2],[]]": cbor("85 d8404201ff d84841ff d84542feff d84d42feff d84040"),
    b"[[4294967294],[-2]]": cbor("82 d84644feffffff d84e44feffffff"),
    b"[[18446744073709551614],[-2]]": cbor("82 d84748feffffffffffffff d84f48feffffffffffffff"),
    b"[0.3,65504.0,6e-8]": cbor("d854 46 cd34 ff7b 0100"),
    b"[0.1,3.4028235e38,1e-45,-0.0]": cbor("d855 50 cdcccc3d ffff7f7f 01000000 00000080"),
    b"[1.1]": cbor("d856 48 9a9999999999f13f"),
    b"[3.14,-2.0,0.313]": cbor("da00010000 46 4940 00c0 a03e"),
}


@pytest.mark.parametrize("text", DOCUMENTS)
def test_a_document_in_any_encoding_is_logged_and_dumped_as_canonical_text(text):
    store, payload = KvStore(), seal(DOCUMENTS[text], 14)
    assert restore(payload) == (430, b"k", 0, None, 0, 8, text)
    assert outcome(store, payload) == "OK"
    body = b"\x07\x81E\xe2R8\xdf\x91,\x03\x05%c%b\0" % (len(text), text)
    assert apply(store, [dump_restore.parse_dump([b"DUMP", b"k"], LIMITS)]) == [seal(body, 9)]
    check_invariants(store)


def test_cbor_strings_and_typed_arrays_may_span_windows():
    string, numbers = "€".encode() * 0x8000, (7).to_bytes(8, "little") * 0x3000
    data = b"\x82\x7a\0\x01\x80\0%b\xd8\x47\x5a\0\x01\x80\0%b" % (string, numbers)
    assert restore(seal(document(data, 4), 14))[-1] == b'["%b",[7%b]]' % (string, b",7" * 0x2FFF)


def test_a_damaged_document_is_refused_or_canonical():
    for body in DOCUMENTS.values():
        for place in range(len(body)):
            assert outcome(KvStore(), seal(body[:place], 14)) == dump_restore.BAD_DATA
            for changed in b"\0\x22\x41\x7c\x7f\x81\xa1\xc3\xf7\xff":
                damaged = body[:place] + bytes((changed,)) + body[place + 1 :]
                with suppress(CommandError):
                    text = restore(seal(damaged, 14))[-1]
                    assert canonical(text) == text
