"""Logs written by released versions give the same results, hashes and snapshots here.

A failure means that old entries now behave differently. Such a change may apply only from a new
cluster version (`raftkv.kv.catalog.cluster_version`).
"""

import zlib
from hashlib import blake2b

import msgspec
import pytest

from raftkv.kv.apply.batch_codec import decode_batch, encode_batch
from raftkv.kv.apply.transactions import commands_inside
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import SEARCH_OPCODES, Opcode
from raftkv.kv.commands.mvcc_reads import entry_at
from raftkv.kv.json import paths
from raftkv.kv.snapshot.writer import SNAPSHOT_HASH_BYTES
from raftkv.kv.store import KvStore
from raftkv.resp.encoder import encode
from tests.support.kv.driver import finish, load_snapshot, reload
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import GOLDEN_KV
from tests.tools.golden.write_command_logs import json_documents, search_indexes

RELEASED = range(cluster_version.VERSION_1, cluster_version.LAST_RELEASED + 1)


def logs(level):
    return msgspec.msgpack.decode(zlib.decompress((GOLDEN_KV / f"log-{level}.bin").read_bytes()))


def snapshot_hash(store):
    return blake2b(released_bytes(store), digest_size=SNAPSHOT_HASH_BYTES).digest()


@pytest.mark.parametrize("level", RELEASED)
def test_the_log_of_an_older_version_has_the_effects_it_had_there(level):
    for entries, image_hash in logs(level):
        store = KvStore()
        for index, (payload, state_hash) in enumerate(entries, 1):
            if payload is None:
                store.skip(index)
            else:
                store.apply(index, payload)
            assert store.state_hash == state_hash, f"entry {index}"
        assert store.cluster_version == level
        assert snapshot_hash(store) == image_hash


@pytest.mark.parametrize("level", RELEASED)
def test_a_snapshot_in_the_middle_of_a_log_keeps_the_cluster_version_and_its_rules(level):
    store, (entries, image_hash) = KvStore(), logs(level)[0]
    for index, (payload, state_hash) in enumerate(entries, 1):
        if index in (1, len(entries) // 2):
            store = reload(store)
        store.skip(index) if payload is None else store.apply(index, payload)
        assert store.state_hash == state_hash, f"entry {index}"
    assert snapshot_hash(store) == image_hash
    assert reload(store).cluster_version == level
    store.apply(
        store.applied_index + 1,
        encode_batch(0, 0, 0, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST)]),
    )
    assert reload(store).cluster_version == cluster_version.NEWEST


# Written by tests/tools/golden/write_command_logs.py.
COMMAND_LOGS = {
    level: logs(f"{level}-commands") for level in RELEASED if level >= cluster_version.VERSION_3
}
NAMES = [
    pytest.param(level, name, marks=[pytest.mark.slow] if name == "large_collections" else [])
    for level, named in COMMAND_LOGS.items()
    for name in named
]


def replay(store, entries):
    for payload, state_hash in entries[store.applied_index :]:
        results = store.apply(store.applied_index + 1, payload)
        assert store.state_hash == state_hash, (
            f"entry {store.applied_index}: {decode_batch(payload).commands!r:.1000} "
            f"gave {results!r:.1000}"
        )


@pytest.mark.parametrize(("level", "name"), NAMES)
def test_every_command_of_a_release_has_the_effects_it_had_there(level, name):
    entries, image_hash, _ = COMMAND_LOGS[level][name]
    store = KvStore()
    replay(store, entries)
    assert snapshot_hash(store) == image_hash


@pytest.mark.parametrize(("level", "name"), NAMES)
def test_a_snapshot_of_a_release_and_the_rest_of_its_log_give_the_same_state(level, name):
    entries, image_hash, (index, snapshot) = COMMAND_LOGS[level][name]
    store = load_snapshot(snapshot)
    assert (store.applied_index, store.cluster_version) == (index, level)
    replay(store, entries)
    assert snapshot_hash(store) == image_hash


@pytest.mark.parametrize("level", COMMAND_LOGS)
def test_nodes_agree_after_an_upgrade_from_a_log_and_from_a_snapshot(level):
    entries, _, (index, snapshot) = COMMAND_LOGS[level]["databases"]
    replayed, loaded = KvStore(), load_snapshot(snapshot)
    replay(replayed, entries[:index])
    switch = encode_batch(0, 0, 0, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST)])
    for payload in (switch, *(payload for payload, _ in entries[index:])):
        for store in (replayed, loaded):
            store.apply(store.applied_index + 1, payload)
        if payload is switch:
            loaded = reload(loaded)
    assert loaded.state_hash == replayed.state_hash
    assert snapshot_hash(loaded) == snapshot_hash(replayed)


@pytest.mark.parametrize(
    "name",
    [
        "5-gateway",
        "5-caches",
        "5-results",
        "5-upgrade",
        "6-chunks",
        "6-messages",
        "6-redis-8",
        "6-streams",
        "7-json",
        "7-search",
    ],
)
def test_the_additions_of_a_version_keep_their_format(name):
    entries, image_hash, (_, snapshot) = logs(name)
    for store in (KvStore(), load_snapshot(snapshot)):
        replay(store, entries)
        assert snapshot_hash(store) == image_hash


@pytest.mark.parametrize("level", COMMAND_LOGS)
def test_the_logs_of_a_release_use_all_its_opcodes(level):
    used = set()
    for entries, *_ in COMMAND_LOGS[level].values():
        for payload, _ in entries:
            for command in decode_batch(payload).commands:
                is_nested = command[0] in (Opcode.EXEC, Opcode.SCRIPTED)
                inner = commands_inside(command) if is_nested else []
                used |= {one[0] for one in (command, *inner)}
    known = {opcode for opcode in Opcode if cluster_version.INTRODUCED_IN.get(opcode, 0) <= level}
    # The log holds the effects of a script, never the script, and no search.
    assert known - used == {Opcode.EVAL, Opcode.EVAL_RO} | (known & SEARCH_OPCODES)


def test_json_requests_keep_their_results():
    """Unlike a replay, this covers the parser, which decides the text of numbers and strings."""
    lines = []
    json_documents(lines.append)
    assert lines == (GOLDEN_KV / "json-results-7.txt").read_text("utf-8").splitlines()


def test_index_definitions_are_parsed_into_the_same_entries():
    entries = search_indexes(cluster_version.VERSION_7).entries
    assert [one[0] for one in entries] == [one[0] for one in logs("7-search")[0]]


def codes_in(term):
    if type(term) is not list:
        return set()
    return {one for one in term[:1] if type(one) is int}.union(*map(codes_in, term))


def test_the_json_log_uses_every_opcode_and_path_code():
    commands = [one for payload, _ in logs("7-json")[0] for one in decode_batch(payload).commands]
    assert {one for one in Opcode if "JSON" in one.name} <= {one[0] for one in commands}
    steps = [paths.unpack_path(one[5]).steps for one in commands if one[0] == Opcode.JSON_GET]
    assert codes_in(steps) == {one for one in vars(paths).values() if type(one) is int}


def test_the_json_snapshot_holds_past_versions_and_both_forms_of_a_result():
    entries, _, (index, snapshot) = logs("7-json")
    replayed, loaded, texts = KvStore(), load_snapshot(snapshot), {}
    for end in range(2, index):
        replay(replayed, entries[:end])
        texts[replayed.revision] = replayed.held(b"d")[0].text
    assert texts == {one: finish(entry_at(loaded._keyspace, b"d", one))[0].text for one in texts}
    repeated = loaded.apply(index + 1, entries[index][0])[0]
    assert encode(repeated, 2) == b"$7\r\n[2,3.5]\r\n"
    assert encode(repeated, 3) == b"*2\r\n:2\r\n,3.5\r\n"
