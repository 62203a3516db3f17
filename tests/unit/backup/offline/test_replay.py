"""Replaying a log up to a revision or a time."""

import zlib

import msgspec
import pytest

from raftkv.backup.offline.replay import Moment, ReplayError, check_state, replay
from raftkv.engine.ready import KIND_COMMANDS, KIND_NOOP
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.rdb.writer import write_value
from raftkv.kv.store import EXPIRE_SLICE_KEYS, KvStore
from tests.support.kv.commands import command, grant, leased_set, multi
from tests.support.kv.driver import check_invariants, reload
from tests.support.repo import GOLDEN_KV


def log_of(*batches):
    """Return entries for (time, commands) pairs, where None is a no-op."""
    return [
        (bytes([KIND_NOOP]), index, 1)
        if batch is None
        else (bytes([KIND_COMMANDS]) + encode_batch(batch[0], batch[0], 0, batch[1]), index, 1)
        for index, batch in enumerate(batches, 1)
    ]


def replayed(log, skipped=(), **moment):
    store = KvStore()
    replay(store, log, Moment(**moment), skipped)
    check_invariants(store)
    return store


def get(store, key):
    return store.execute(command("GET", key))


def test_a_revision_inside_an_entry_has_whole_transactions_and_nothing_later():
    both = multi(command("INCR", "n"), command("SET", "m", 1))
    log = log_of(None, (10, [command("SET", "n", 1), both, command("SET", "n", 7)]), (20, [both]))
    states = [replayed(log, revision=revision) for revision in range(5)]
    assert [(one.revision, get(one, "n"), get(one, "m")) for one in states] == [
        (0, None, None), (1, b"1", None), (2, b"2", b"1"), (3, b"7", b"1"), (4, b"8", b"1"),
    ]  # fmt: skip


def test_a_revision_includes_what_changed_without_a_revision_before_the_next_one():
    ada, eve = ((int(Opcode.ACL_SETUSER), name, b"on") for name in (b"ada", b"eve"))
    log = log_of((1, [command("SET", "k", 1)]), (2, [ada, command("FLUSHALL"), eve]))
    store = replayed(log, revision=1)
    assert (get(store, "k"), sorted(store.users.by_name)) == (b"1", [b"ada", b"default"])


def test_a_revision_has_the_keys_of_a_lease_that_was_revoked_after_it():
    revoke = (int(Opcode.LEASE_REVOKE), 7)
    log = log_of((1, [grant(7), leased_set(7, b"k", b"v")]), (2, [revoke]), (3, []))
    assert [get(replayed(log, revision=one), "k") for one in (1, 2)] == [b"v", None]


def test_expiry_is_split_into_revisions_as_it_was_in_the_cluster():
    keys = [b"%04d" % number for number in range(EXPIRE_SLICE_KEYS + 10)]
    # The entry begins by removing as many keys as lets SET find its own key already gone.
    writes = [command("SET", keys[EXPIRE_SLICE_KEYS + 2], "new"), command("SET", keys[-1], "new")]
    log = log_of(
        (1, [multi(*(command("SET", key, "old", "PX", 5) for key in keys))]),
        (10, [*writes, command("SET", "last", 1)]),
    )
    counts = [replayed(log, revision=revision).status.key_count for revision in range(1, 7)]
    assert counts == [len(keys), 0, 1, 1, 2, 3]


def test_a_switch_of_the_cluster_version_takes_effect_where_it_is_in_the_entry():
    three, four = ((int(Opcode.SET_LEVEL), version) for version in (3, 4))
    log = log_of((1, [three]), (2, [command("INCR", "n"), four, command("INCR", "n")]))
    assert [replayed(log, revision=one).cluster_version for one in (0, 1, 2)] == [3, 4, 4]


def test_a_chunked_command_is_whole_or_absent():
    parts = cut(command("SET", "large", b"x" * 100), 1, lambda: 30)
    log = log_of(*((1, [part, command("INCR", "n")]) for part in parts))
    count = len(log)
    log = [*log, (log_of((2, [(int(Opcode.WHOLE), 1)]))[0][0], count + 1, 1)]
    assert get(replayed(log, revision=count), "large") is None
    assert get(replayed(log, revision=count + 1), "large") == b"x" * 100


def test_a_time_includes_the_entries_of_that_millisecond():
    log = log_of((10, [command("INCR", "n")]), (20, [command("INCR", "n")]), None, (21, []))
    assert [get(replayed(log, time_ms=ms), "n") for ms in (9, 19, 20)] == [None, b"1", b"2"]
    assert [replay(KvStore(), log, Moment(time_ms=ms)) for ms in (20, 21)] == [True, False]


def test_a_skipped_entry_has_no_effect():
    log = log_of((1, [command("INCR", "n")]), (2, [(999_999,)]), (3, [command("INCR", "n")]))
    assert get(replayed(log, [(2, 1)], revision=2), "n") == b"2"
    for until in (Moment(), Moment(revision=2)):
        with pytest.raises(ReplayError, match="entry 2 cannot be applied: opcode 999999"):
            replay(KvStore(), log, until)


def test_a_replay_continues_from_a_snapshot_and_refuses_gaps_and_the_past():
    log = log_of(*((ms, [command("INCR", "n")]) for ms in (10, 20, 30, 40)))
    middle, whole = replayed(log[:2]), replayed(log)
    store = reload(middle)
    assert not replay(store, log)
    check_state(store, whole.state_hash)
    with pytest.raises(ReplayError, match=f"the cluster had {whole.state_hash.hex()}"):
        check_state(middle, whole.state_hash)
    with pytest.raises(ReplayError, match="entry 3 is missing; the next is 4"):
        replay(middle, log[3:])
    for past in (Moment(revision=1), Moment(time_ms=19)):
        with pytest.raises(ReplayError, match="revision 2 is past"):
            replay(middle, log, past)


def test_deadlines_are_settled_without_new_versions():
    store = replayed(
        log_of(
            (10, [command("SET", "gone", 1, "PXAT", 50), command("SET", "kept", 1, "PXAT", 200)]),
            (10, [command("HSET", "h", "a", 1, "b", 2, "c", 3), command("SET", "plain", 1)]),
            (10, [command("HPEXPIREAT", "h", ms, "FIELDS", 1, name) for name, ms in [("a", 60)]]),
            (10, [command("HPEXPIREAT", "h", 300, "FIELDS", 1, "b")]),
        )
    )
    before = {key: entry[2:] for key, entry, _ in store.entries()}
    store.settle_deadlines(100, 1000)
    check_invariants(store)
    store = reload(store)
    assert store.log_time_ms == 10
    times = [store.execute(command("PEXPIRETIME", key)) for key in ("gone", "kept", "h", "plain")]
    assert times == [-2, 1200, -1, -1]
    assert store.execute(command("HPEXPIRETIME", "h", "FIELDS", 3, "a", "b", "c")) == [-2, 1300, -1]
    assert all(entry[2:] == before[key] for key, entry, _ in store.entries() if key != b"h")


def contents(entries, store):
    return {
        key: (write_value(entry[0]), *entry[1:])
        for key, entry in entries.items()
        if entry is not None and not 0 < entry[1] <= store.log_time_ms
    }


@pytest.mark.slow
@pytest.mark.parametrize("version", [cluster_version.VERSION_2, cluster_version.VERSION_3])
def test_revisions_of_recorded_logs_give_the_keys_that_the_history_has(version):
    """The oracle applies each entry whole, and then takes back its later changes."""
    packed = zlib.decompress((GOLDEN_KV / f"log-{version}.bin").read_bytes())
    oracle, compared = KvStore(), 0
    for index, (payload, state_hash) in enumerate(msgspec.msgpack.decode(packed)[0][0], 1):
        record = bytes([KIND_NOOP]) if payload is None else bytes([KIND_COMMANDS]) + payload
        first = oracle.revision
        start = reload(oracle) if index % 5 == 0 else None
        replay(oracle, [(record, index, 1)])
        check_state(oracle, state_hash)
        for revision in range(max(first, oracle.history.compacted), oracle.revision):
            if start is None:
                break
            store = reload(start)
            assert replay(store, [(record, index, 1)], Moment(revision=revision))
            expected = {key: entry for key, entry, _ in oracle.entries()}
            for _, _, key, before, _ in reversed(oracle.history.changes_after(revision, 1 << 30)):
                expected[key] = before
            found = {key: entry for key, entry, _ in store.entries()}
            assert contents(found, store) == contents(expected, store), (index, revision)
            compared += 1
    assert compared > 20
