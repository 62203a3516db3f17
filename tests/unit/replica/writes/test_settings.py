"""Settings of the whole cluster: the leader's file, the override, and snapshots."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from raftkv.config.limits import Limits
from raftkv.config.run_time import CHANGEABLE, CLUSTER_WIDE
from raftkv.config.schema import Config, NodeConfig
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Opcode
from raftkv.kv.state.system.settings import (
    DURABLE_PUBSUB,
    HISTORY_BYTES,
    HISTORY_REVISIONS,
    KEYSPACE_EVENTS,
    MAXMEMORY,
    event_flags,
    logs_messages,
)
from raftkv.replica.writes.history_compaction import HistoryCompaction
from raftkv.replica.writes.settings import (
    BaselineProposal,
    DurablePubSubProposal,
    MaxmemoryProposal,
    SettingsProposal,
    settings_warning,
)
from raftkv.replica.writes.witness_store import WitnessStore
from raftkv.types import Configuration, Member, MemberRole
from tests.support.kv.driver import apply, load_snapshot, reload, store_at
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import GOLDEN


def lead(store, configured):
    command = SettingsProposal(configured).take(store, Configuration("c" * 32, ()), 0)
    return command and apply(store, [command])


def override(store, value):
    return apply(store, [(int(Opcode.CONFIGURE), 1, KEYSPACE_EVENTS, value)])


def in_force(store):
    return event_flags(store.settings)


def test_every_leader_proposes_its_file_and_an_override_holds_until_it_is_reset():
    store = store_at(4)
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


def test_an_invalid_value_changes_nothing():
    store = store_at(4)
    assert override(store, b"Q") == override(store, 5) == [INTERNAL_ERROR]
    assert not store.settings


def test_the_snapshot_is_that_of_the_golden_file():
    store = store_at(4)
    lead(store, "Ex")
    override(store, b"KEA")
    assert released_bytes(store) == (GOLDEN / "kv" / "image-4-settings.bin").read_bytes()
    assert reload(store).settings == {KEYSPACE_EVENTS: (b"xE", b"AKE", None)}


def propose(store, proposal):
    command = proposal.take(store, Configuration("c" * 32, ()), 0)
    return command and apply(store, [command])


def set_limits(store, *pairs):
    return apply(store, [(int(Opcode.CONFIGURE), 1, *pairs)])


def loaded(name):
    return load_snapshot((GOLDEN / "kv" / name).read_bytes())


@pytest.mark.parametrize("restarted", [reload, lambda store: reload(WitnessStore.of(store))])
def test_maxmemory_outlasts_the_file_of_a_new_leader_until_it_is_reset(restarted):
    store = store_at(4)
    propose(store, MaxmemoryProposal(100))
    set_limits(store, MAXMEMORY, b"0")
    assert propose(store, MaxmemoryProposal(100)) is None
    assert propose(store, MaxmemoryProposal(200)) == ["OK"]
    store = restarted(store)
    assert (store.dataset.maxmemory, propose(store, MaxmemoryProposal(200))) == (0, None)
    set_limits(store, MAXMEMORY, b"5000")
    set_limits(store, MAXMEMORY, None)
    assert (store.dataset.maxmemory, store.settings) == (200, {})


def test_the_limits_of_the_history_override_the_file_until_they_are_reset():
    store, limits = store_at(4), Limits(history_revisions=50)
    set_limits(store, HISTORY_REVISIONS, b"7", HISTORY_BYTES, b"70000")
    propose(store, HistoryCompaction(limits))
    assert (store.history.revisions_kept, store.history.bytes_kept) == (7, 70_000)
    set_limits(store, HISTORY_REVISIONS, None)
    propose(store, HistoryCompaction(limits))
    assert (store.history.revisions_kept, store.history.bytes_kept) == (50, 70_000)


@pytest.mark.parametrize(
    "rest", [(b"other", b"1"), (HISTORY_BYTES, b"-1"), (HISTORY_BYTES, 1), (HISTORY_BYTES,)]
)
def test_an_entry_with_one_invalid_setting_changes_none(rest):
    store = store_at(4)
    assert set_limits(store, MAXMEMORY, b"9", *rest) == [INTERNAL_ERROR]
    assert (store.dataset.maxmemory, store.settings) == (0, {})


def with_limits():
    store = store_at(4)
    propose(store, MaxmemoryProposal(100))
    set_limits(store, MAXMEMORY, b"2000", HISTORY_REVISIONS, b"7", HISTORY_BYTES, b"70000")
    return store


def test_limits_are_stored_as_in_the_golden_file():
    assert released_bytes(with_limits()) == (GOLDEN / "kv" / "image-4-limits.bin").read_bytes()
    store = loaded("image-4-limits.bin")
    assert (store.dataset.maxmemory, store.settings) == (2000, with_limits().settings)


def test_a_cluster_that_is_restored_from_a_backup_keeps_the_limits():
    store = loaded("image-4-limits.bin")
    store.begin_again(1 << 40)
    assert reload(store).settings == with_limits().settings


def test_the_limit_in_a_snapshot_of_an_earlier_version_is_what_a_reset_returns_to():
    store = loaded("image-3.bin")
    before = store.dataset.maxmemory
    apply(store, [(int(Opcode.SET_LEVEL), 4)])
    set_limits(store, MAXMEMORY, b"123456789")
    store = reload(store)
    assert store.dataset.maxmemory == 123_456_789
    set_limits(store, MAXMEMORY, None)
    assert store.dataset.maxmemory == before


def config_with(name, value, role=MemberRole.VOTER):
    section, field = CHANGEABLE[name].key.split(".")
    config = Config(
        node=NodeConfig(id="n1", data_dir="data"),
        listen=None,
        members=(Member(id="n1", client="a:1", peer="a:2", role=role),),
    )
    return replace(config, **{section: replace(getattr(config, section), **{field: value})})


def warning_of_leader(store, name, value):
    config = config_with(name, value)
    propose(store, BaselineProposal(config))
    assert propose(store, BaselineProposal(config)) is None
    return settings_warning(reload(store).settings, config)


def lead_with_durable(store, value):
    """Return whether messages are logged once a leader with this file has had its say."""
    config = config_with("durable-pubsub", value)
    propose(store, DurablePubSubProposal(config))
    assert propose(store, DurablePubSubProposal(config)) is None
    return logs_messages(reload(store).settings)


def test_pubsub_is_durable_unless_a_file_has_turned_it_off():
    store = store_at()
    files = (None, False, None, True, None)
    assert [lead_with_durable(store, one) for one in files] == [True, False, False, True, True]


@pytest.mark.parametrize("file", [None, True, False])
def test_config_set_turns_durable_pubsub_off_until_it_is_reset(file):
    store = store_at(6)
    set_limits(store, DURABLE_PUBSUB, b"no")
    assert not lead_with_durable(store, file)
    set_limits(store, DURABLE_PUBSUB, None)
    assert lead_with_durable(store, file) is (file is not False)


@pytest.mark.parametrize("file", [None, False])
def test_no_leader_contradicts_one_of_0_7_0_that_has_cleared_the_file_value(file):
    store = store_at(6)
    set_limits(store, DURABLE_PUBSUB, b"no")
    assert propose(store, DurablePubSubProposal(config_with("durable-pubsub", file))) is None


@pytest.mark.parametrize("value", [b"yes", b"no"])
@pytest.mark.parametrize("earlier_file", [True, False])
def test_a_file_without_durable_pubsub_earns_no_warning(value, earlier_file):
    store = store_at(6)
    set_limits(store, DURABLE_PUBSUB, value)
    assert warning_of_leader(store, "durable-pubsub", earlier_file) == ""
    assert warning_of_leader(store, "durable-pubsub", None) == ""


# A switch has no third value.
@pytest.mark.parametrize("name", [name for name in CLUSTER_WIDE if name != "durable-pubsub"])
def test_a_file_that_changes_under_an_override_earns_a_warning(name):
    store, is_limit = store_at(6 if "timeout" in name else 5), name.encode() != KEYSPACE_EVENTS
    first, in_force, later = (70_000, 80_000, 90_000) if is_limit else ("", "KEA", "Ex")
    warning = partial(warning_of_leader, store, name)
    config_set = partial(set_limits, store, name.encode(), str(in_force).encode())
    config_set()
    assert warning(first) == ""
    assert f"RAFT CONFIG RESET {name}" in warning(later)
    assert not settings_warning(store.settings, config_with(name, later, MemberRole.WITNESS))
    config_set()
    assert warning(later) == warning(in_force) == ""
    assert CHANGEABLE[name].key in warning(later)
    set_limits(store, name.encode(), None)
    assert (warning(first), store.settings) == ("", {})


def test_an_override_from_version_4_gets_its_baseline_at_the_switch():
    store = loaded("image-4-limits.bin")
    apply(store, [(int(Opcode.SET_LEVEL), 8)])
    assert warning_of_leader(store, "maxmemory", 100) == ""
    assert "limits.maxmemory = 0 " in warning_of_leader(store, "maxmemory", 0)


def test_a_baseline_that_a_reset_overtakes_is_dropped():
    store = store_at(5)
    assert apply(store, [(int(Opcode.CONFIGURE), 2, MAXMEMORY, b"1")]) == ["OK"]
    assert not store.settings
