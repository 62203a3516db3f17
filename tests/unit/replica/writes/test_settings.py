"""Settings of the whole cluster: the leader's file, the override, and snapshots."""

from __future__ import annotations

from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Opcode
from raftkv.kv.state.settings import KEYSPACE_EVENTS
from raftkv.kv.store import KvStore
from raftkv.replica.writes.settings import SettingsProposal
from raftkv.types import Configuration
from tests.support.kv.driver import apply, reload, snapshot_bytes
from tests.support.repo import GOLDEN


def upgraded(version=4):
    store = KvStore()
    apply(store, [(int(Opcode.SET_LEVEL), version)])
    return store


def lead(store, configured):
    command = SettingsProposal(configured).take(store, Configuration("c" * 32, ()), 0)
    return command and apply(store, [command])


def override(store, value):
    return apply(store, [(int(Opcode.CONFIGURE), 1, KEYSPACE_EVENTS, value)])


def in_force(store):
    return store.event_queue.setting(store.settings, store.cluster_version)


def test_every_leader_proposes_its_file_and_an_override_holds_until_it_is_reset():
    store = upgraded()
    assert lead(store, "") is None
    assert lead(store, "KEA") == ["OK"]
    assert lead(store, "AEK") is None
    assert in_force(store) == "AKE"
    override(store, b"")
    lead(store, "Ex")
    store = reload(store)
    assert in_force(store) == ""
    override(store, None)
    assert in_force(store) == "xE"
    lead(store, "")
    assert not store.settings


def test_nothing_is_proposed_before_cluster_version_4():
    assert lead(upgraded(3), "KEA") is None


def test_an_invalid_value_changes_nothing():
    store = upgraded()
    assert override(store, b"Q") == override(store, 5) == [INTERNAL_ERROR]
    assert not store.settings


def test_the_snapshot_is_that_of_the_golden_file():
    store = upgraded()
    lead(store, "Ex")
    override(store, b"KEA")
    assert snapshot_bytes(store) == (GOLDEN / "kv" / "image-4-settings.bin").read_bytes()
    assert reload(store).settings == {KEYSPACE_EVENTS: (b"xE", b"AKE")}
