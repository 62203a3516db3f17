"""Logs written by released versions give the same results, hashes and snapshots here.

A failure means that old entries now behave differently. Such a change may apply only from a new
cluster version (`raftkv.kv.catalog.cluster_version`).
"""

import zlib

import msgspec
import pytest

from raftkv.kv.apply.batch_codec import decode_batch, encode_batch
from raftkv.kv.apply.transactions import commands_inside
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot_loader import SnapshotLoader
from raftkv.kv.store import KvStore
from tests.support.cases import first_short
from tests.support.kv.driver import reload
from tests.support.repo import GOLDEN_KV

RELEASED = [cluster_version.VERSION_1, cluster_version.VERSION_2, cluster_version.VERSION_3]


def logs(level):
    return msgspec.msgpack.decode(zlib.decompress((GOLDEN_KV / f"log-{level}.bin").read_bytes()))


def snapshot_hash(store):
    image = store.start_snapshot()
    for _ in image.slices():
        pass
    return image.image_hash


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
def test_an_image_keeps_the_level(level):
    store = KvStore()
    for index, (payload, _) in enumerate(logs(level)[0][0], 1):
        store.skip(index) if payload is None else store.apply(index, payload)
    assert reload(store).cluster_version == level
    store.apply(
        store.applied_index + 1,
        encode_batch(0, 0, 0, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST)]),
    )
    assert reload(store).cluster_version == cluster_version.NEWEST


# Written by tests/tools/golden/write_command_logs.py.
COMMAND_LOGS = logs("3-commands")
# The last one has large collections.
NAMES = first_short(COMMAND_LOGS, len(COMMAND_LOGS) - 1)


def replay(store, entries):
    for payload, state_hash in entries[store.applied_index :]:
        results = store.apply(store.applied_index + 1, payload)
        assert store.state_hash == state_hash, (
            f"entry {store.applied_index}: {decode_batch(payload).commands!r:.1000} "
            f"gave {results!r:.1000}"
        )


@pytest.mark.parametrize("name", NAMES)
def test_every_command_of_version_3_has_the_effects_it_had_there(name):
    entries, image_hash, _ = COMMAND_LOGS[name]
    store = KvStore()
    replay(store, entries)
    assert snapshot_hash(store) == image_hash


@pytest.mark.parametrize("name", NAMES)
def test_a_snapshot_of_version_3_and_the_rest_of_its_log_give_the_same_state(name):
    entries, image_hash, (index, snapshot) = COMMAND_LOGS[name]
    loader = SnapshotLoader()
    loader.feed(snapshot)
    store = loader.finish()
    assert (store.applied_index, store.cluster_version) == (index, cluster_version.VERSION_3)
    replay(store, entries)
    assert snapshot_hash(store) == image_hash


def test_the_logs_of_version_3_use_every_opcode_of_that_version():
    used = set()
    for entries, *_ in COMMAND_LOGS.values():
        for payload, _ in entries:
            for command in decode_batch(payload).commands:
                inner = commands_inside(command) if command[0] == Opcode.EXEC else []
                used |= {one[0] for one in (command, *inner)}
    known = {
        opcode
        for opcode in Opcode
        if cluster_version.INTRODUCED_IN.get(opcode, 0) <= cluster_version.VERSION_3
    }
    # The log holds the effects of a script, never the script.
    assert known - used == {Opcode.EVAL, Opcode.EVAL_RO}


def test_the_opcodes_of_version_4_keep_their_encoding_and_effects():
    entries, final_hash, (_, snapshot) = logs("4-commands")["new_in_version_4"]
    loader = SnapshotLoader()
    loader.feed(snapshot)
    for store in (KvStore(), loader.finish()):
        replay(store, entries)
        assert snapshot_hash(store) == final_hash
    commands = [one for payload, _ in entries for one in decode_batch(payload).commands]
    inner = [one for outer in commands if outer[0] == Opcode.EXEC for one in commands_inside(outer)]
    added = {
        opcode
        for opcode, version in cluster_version.INTRODUCED_IN.items()
        if version == cluster_version.VERSION_4
    }
    assert added
    assert added <= {one[0] for one in (*commands, *inner)}
