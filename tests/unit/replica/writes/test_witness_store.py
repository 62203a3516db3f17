"""A witness's store has the users, settings and version of every other store, and no keys."""

from __future__ import annotations

import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.chunked_commands import KEPT_MS, cut
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.witness_store import NO_DATA, WitnessStore
from tests.support.kv.driver import load_snapshot

SETUSER = int(Opcode.ACL_SETUSER)
LARGE_USER = (SETUSER, b"ann", b"on", *(b"~key%d" % number for number in range(20)))


def apply(stores, *commands, time_ms=1000):
    for store in stores:
        store.apply(store.applied_index + 1, encode_batch(time_ms, time_ms, 1, commands))


def both():
    stores = KvStore(), WitnessStore()
    apply(stores, (int(Opcode.SET_LEVEL), cluster_version.NEWEST))
    return stores


def through_snapshot(store):
    return WitnessStore.of(load_snapshot(*WitnessStore.of(store).start_snapshot().slices()))


def kept(store):
    users = {name: user._replace(earlier=()) for name, user in store.users.by_name.items()}
    return (
        *(
            store.users._replace(by_name=users),
            store.settings,
            store.cluster_version,
            store.dataset.maxmemory,
        ),
        *(store.applied_index, store.log_time_ms),
    )


def test_witness_keeps_all_state_except_keys_across_a_snapshot():
    data, witness = stores = both()
    apply(
        stores,
        (int(Opcode.SET), b"key", b"value"),
        (SETUSER, b"ann", b"on"),
        (SETUSER, b"bob", b"no such rule"),
        (SETUSER, b"eve", b"on"),
        (int(Opcode.ACL_DELUSER), b"eve"),
        (int(Opcode.LIMIT_DATASET), 1 << 30),
        (int(Opcode.CHECKPOINT),),
    )
    assert sorted(witness.users.by_name) == [b"ann", b"default"]
    for one in (witness, through_snapshot(data), through_snapshot(witness)):
        assert kept(one) == kept(data)
        assert (one.status.key_count, one.dataset.used, one.status.at_checkpoint) == (0, 0, False)


def test_a_chunked_change_of_a_user_survives_a_snapshot_between_any_two_chunks():
    chunks = list(cut(LARGE_USER, 7, lambda: 40))
    for count in range(len(chunks) + 1):
        data, _ = both()
        apply([data], *chunks[:count])
        witness = through_snapshot(data)
        apply([data, witness], *chunks[count:], (int(Opcode.WHOLE), 7))
        assert b"ann" in witness.users.by_name
        assert kept(witness) == kept(data)


def test_a_chunked_change_that_comes_too_late_is_dropped_as_everywhere():
    data, witness = stores = both()
    apply(stores, *cut(LARGE_USER, 7, lambda: 40))
    apply(stores, (int(Opcode.WHOLE), 7), time_ms=1000 + KEPT_MS)
    assert b"ann" not in witness.users.by_name
    assert kept(witness) == kept(data)


def test_a_later_chunk_of_another_command_is_neither_kept_nor_executed():
    _, witness = both()
    part = int(Opcode.PART)
    apply([witness], (part, 7, 0, int(Opcode.MSET), b"secret"))
    witness = through_snapshot(witness)
    apply([witness], (part, 7, 0, SETUSER, b"secret", b"on"))
    assert b"secret" not in b"".join(witness.start_snapshot().slices())
    apply([witness], (int(Opcode.WHOLE), 7))
    assert list(witness.users.by_name) == [b"default"]
    assert not witness.status.has_incomplete_command


def test_witness_reads_users_and_refuses_to_read_keys():
    _, witness = both()
    reads = [(int(Opcode.ACL_USERS),), (int(Opcode.GET), b"key"), (int(Opcode.DBSIZE),)]
    assert witness.execute_all(reads) == [[b"default"], NO_DATA, NO_DATA]
    with pytest.raises(StopIteration) as end:
        next(witness.sliced((int(Opcode.KEYS), b"*")))
    assert end.value.value == NO_DATA


def test_unknown_cluster_version_stops_the_witness():
    with pytest.raises(ProtocolError):
        apply([WitnessStore()], (int(Opcode.SET_LEVEL), cluster_version.NEWEST + 1))
