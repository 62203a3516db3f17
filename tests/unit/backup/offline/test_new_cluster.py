"""A new cluster from an old store: the jump, the token, and the nodes' directories."""

import itertools
import random
from dataclasses import replace

import pytest

from raftkv.backup.offline.new_cluster import (
    TOKEN_LIFETIME_MS,
    begin_cluster,
    new_token,
    parse_token,
    write_node,
)
from raftkv.config.schema import Config, Limits, ListenConfig, NodeConfig
from raftkv.errors import ConfigError, DamagedDataError, RaftKvError
from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.catalog.cluster_version import OLDEST_SERVED
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.history.history import CompactedError
from raftkv.kv.store import KvStore
from raftkv.replica.recovery import recover
from raftkv.storage.encryption_keys import NO_KEYS, KeyRing, make_key
from raftkv.types import Member, MemberRole
from tests.support.fakes import FakeClock, FakeObserver
from tests.support.kv.commands import command, grant, leased_set
from tests.support.kv.driver import apply, check_invariants, load_snapshot, reload, snapshot_bytes
from tests.support.repo import GOLDEN
from tests.support.storage.crashing_disk import CrashingDisk, PowerCutError

NOW_MS = 1_800_000_000_000
MEMBERS = [Member(id=name, client=f"{name}:1", peer=f"{name}:2") for name in ("n1", "n2", "n3")]
LIMITS = Limits(wal_segment_bytes=64 * 1024)
OPEN_SESSION = (Opcode.SESSION_OPEN, 60_000)


def old_store():
    store = KvStore()
    chunk = next(cut(command("SET", "large", "x" * 100), 1, lambda: 20))
    writes = [command("SET", "a", "a secret"), grant(7), leased_set(7, b"lock", b"me")]
    apply(store, [*writes, OPEN_SESSION, chunk], at_ms=NOW_MS)
    return store


def begun(store, wall_ms=NOW_MS + 1000, seed=1):
    token = new_token(store, MEMBERS, wall_ms=wall_ms, random=random.Random(seed))
    return begin_cluster(store, MEMBERS, token)


def start(disk, node_id="n1", members=MEMBERS):
    config = Config(
        node=NodeConfig(id=node_id, data_dir=node_id),
        listen=ListenConfig(client="", peer="", admin=""),
        members=tuple(members),
        limits=LIMITS,
    )
    return recover(
        config, disk, clock=FakeClock(), observer=FakeObserver(), random=random.Random(1)
    )


def test_keys_and_leases_stay_and_sessions_chunks_and_history_go():
    old = old_store()
    assert old.status.has_incomplete_command
    store = reload(begun(old).store)
    check_invariants(store)
    assert store.revision == store.status.last_session_id == (NOW_MS + 1000) * 1000
    assert store.execute(command("MGET", "a", "lock")) == [b"a secret", b"me"]
    assert store.status.lease_count == 1
    assert not store.status.has_incomplete_command
    for revision in (0, 2, store.revision - 1):
        with pytest.raises(CompactedError):
            store.history.events(revision, 10)
    first = store.revision
    keepalive, session, _ = apply(
        store, [(Opcode.SESSION_KEEPALIVE, 1), OPEN_SESSION, command("SET", "a", "2")]
    )
    assert keepalive == 0
    assert session == first + 1
    assert [event.revision for event in store.history.events(first, 10)] == [first + 1]


def test_each_restore_is_above_all_earlier_ones_whichever_backup_it_starts_from():
    choice = random.Random(5)
    backups, highest = [old_store()], 0
    for step in range(1, 7):
        store = begun(reload(choice.choice(backups)), NOW_MS + step).store
        assert highest < store.revision < 2**53
        backups.append(reload(store))
        apply(store, [command("SET", "a", "b")] * 500, at_ms=NOW_MS + step)
        highest = store.revision


def test_a_clock_that_is_behind_still_gives_a_jump():
    ahead = begun(old_store(), wall_ms=2 * NOW_MS).store
    first, second = (begun(reload(ahead), NOW_MS + ms).store.revision for ms in (0, 60_000))
    assert first > ahead.revision + 10**12
    assert second == first + 60_000_000


def test_restores_keep_their_order_if_log_time_is_ahead_of_the_clock():
    first, second = (begun(old_store(), NOW_MS - ms).store.revision for ms in (9000, 8000))
    assert second == first + 1_000_000


def test_a_clock_in_the_far_future_is_refused():
    with pytest.raises(RaftKvError, match="set the clock"):
        begun(old_store(), wall_ms=2**53 // 1000)


def test_the_printed_token_gives_the_same_state_and_another_token_another_id():
    one, two = old_store(), old_store()
    token = new_token(one, MEMBERS, wall_ms=NOW_MS + 5, random=random.Random(1))
    parsed = parse_token(str(token), two, MEMBERS[::-1], wall_ms=NOW_MS + 60_000)
    first, second = begin_cluster(one, MEMBERS, token), begin_cluster(two, MEMBERS[::-1], parsed)
    assert first.configuration == second.configuration
    assert snapshot_bytes(one) == snapshot_bytes(two)
    other = begun(old_store(), NOW_MS + 5, seed=2)
    assert other.configuration.cluster_id != first.configuration.cluster_id


def test_nodes_that_changed_the_store_differently_get_different_cluster_ids():
    one, two = old_store(), old_store()
    token = new_token(one, MEMBERS, wall_ms=NOW_MS, random=random.Random(1))
    apply(two, [command("SET", "a", "other")])
    ids = {begin_cluster(store, MEMBERS, token).configuration.cluster_id for store in (one, two)}
    assert len(ids) == 2


def test_a_token_is_refused_if_mistyped_old_or_made_for_something_else():
    store = old_store()
    text = str(new_token(store, MEMBERS, wall_ms=NOW_MS, random=random.Random(1)))
    for wrong in ("", "é", text[:-2], text + "00", "1" + text[1:]):
        with pytest.raises(RaftKvError, match="exactly as it was printed"):
            parse_token(wrong, store, MEMBERS, wall_ms=NOW_MS)
    with pytest.raises(RaftKvError, match="24 hours"):
        parse_token(text, store, MEMBERS, wall_ms=NOW_MS + TOKEN_LIFETIME_MS + 1)
    moved = [replace(MEMBERS[0], peer="n1:9"), *MEMBERS[1:]]
    for state, members, options in (
        (KvStore(), MEMBERS, b""),
        (store, moved, b""),
        (store, MEMBERS, b"x"),
    ):
        with pytest.raises(RaftKvError, match="made for others"):
            parse_token(text, state, members, wall_ms=NOW_MS, options=options)


@pytest.mark.parametrize("name", ["", "image-1.bin", "image-2-sessions.bin", "image-3.bin"])
def test_a_store_of_any_version_starts_a_node(name):
    store = KvStore()
    if name:
        store = load_snapshot((GOLDEN / "kv" / name).read_bytes())
    keys = store.status.key_count
    cluster, disk = begun(store), CrashingDisk()
    write_node(disk, cluster, "n2", limits=LIMITS)
    node = start(disk.crash(), "n2")
    assert node.core.admitted
    assert node.core.configuration == cluster.configuration
    assert (node.store.status.key_count, node.store.cluster_version) == (keys, OLDEST_SERVED)
    assert node.store.revision == node.store.status.last_session_id == store.revision > 10**15


def test_the_directory_is_encrypted_with_the_keys_of_the_disk():
    disk = CrashingDisk(keys=KeyRing([make_key(bytes(32))]))
    write_node(disk, begun(old_store()), "n1", limits=LIMITS)
    assert start(disk.crash()).store.execute(command("GET", "a")) == b"a secret"
    disk.keys = NO_KEYS
    with pytest.raises(ConfigError):
        start(disk.crash())


def test_an_interrupted_directory_is_empty_or_refused_or_complete():
    cluster, outcomes = begun(old_store()), set()
    for steps in itertools.count():
        disk = CrashingDisk()
        disk.steps_max = steps
        try:
            write_node(disk, cluster, "n1", limits=LIMITS)
            break
        except PowerCutError:
            pass
        try:
            node = start(disk.crash())
            outcomes.add((node.core.admitted, node.store.status.key_count))
        except DamagedDataError:
            outcomes.add("refused")
    assert outcomes == {(False, 0), "refused", (True, 2)}


def test_a_used_directory_and_an_unknown_node_are_refused():
    cluster, disk = begun(old_store()), CrashingDisk()
    with pytest.raises(RaftKvError, match=r"\(n1, n2, n3\), got 'n9'"):
        write_node(disk, cluster, "n9", limits=LIMITS)
    start(disk)
    with pytest.raises(RaftKvError, match="must be empty"):
        write_node(disk, cluster, "n1", limits=LIMITS)


def test_a_witness_gets_no_keys():
    members = [*MEMBERS[:2], replace(MEMBERS[2], role=MemberRole.WITNESS)]
    store, disk = old_store(), CrashingDisk()
    token = new_token(store, members, wall_ms=NOW_MS, random=random.Random(1))
    write_node(disk, begin_cluster(store, members, token), "n3", limits=LIMITS)
    node = start(disk.crash(), "n3", members)
    assert (node.snapshots.newest().keys, store.status.key_count) == (0, 2)
    assert node.store.cluster_version == store.cluster_version == OLDEST_SERVED


@pytest.mark.parametrize("waits_for_all", [False, True])
def test_each_directory_from_a_token_is_another_disk(waits_for_all):
    cluster, disks = begun(old_store()), [CrashingDisk(), CrashingDisk()]
    for disk in disks:
        write_node(disk, cluster, "n1", waits_for_all=waits_for_all, limits=LIMITS)
    first, second = (start(disk.crash()) for disk in disks)
    assert first.identity.disk_id != second.identity.disk_id
    assert first.core.admitted != waits_for_all
    assert first.core.waiting_for == ("n2", "n3") * waits_for_all
