"""The plan of a restore in place, and the marker of an unfinished one."""

import json
from io import BytesIO

import pytest

from raftkv.backup.backup_file import BackupReader
from raftkv.backup.restore import PastState
from raftkv.config.cache_rules import CacheRule
from raftkv.errors import DamagedDataError
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.state.system.caches import CacheRules, Caches
from raftkv.migrate.in_place.differences import Differences, PastKeys
from raftkv.migrate.in_place.markers import Marker, ProgressBits, is_marker, read_marker
from raftkv.migrate.in_place.snapshots import ClusterSnapshot
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import LoggedStore, sample
from tests.support.repo import GOLDEN

MARKER = Marker(3, 17, "/backups/raftkv-undo-\xe9.backup", "/keys", "2031-05-17T14:03:09.000Z")


def past_of(*commands, keeps_ttls=False):
    logged = LoggedStore()
    logged.write(*commands)
    reader = BackupReader(BytesIO(logged.backup()), "past", NO_KEYS)
    state = PastState(reader.load(), logged.store.revision, logged.time_ms, reader.header)
    return logged, PastKeys(state, None, keeps_ttls=keeps_ttls)


def snapshot_of(logged):
    return ClusterSnapshot(BytesIO(logged.backup()), "present", NO_KEYS)


def test_the_order_of_members_is_no_difference():
    logged, past = past_of("SADD s a b", "HSET h a 1 b 2")
    logged.write("DEL s h", "SADD s b a", "HSET h b 2 a 1")
    assert past.compare(snapshot_of(logged)) == Differences(equal=2)


def test_only_a_key_whose_deadline_has_passed_may_be_absent():
    logged, past = past_of("SET due v PX 1000", "SET nearly v PX 1001", "SET renewed v PX 1000")
    logged.write("DEL nearly", "SET renewed v")
    assert past.compare(snapshot_of(logged)) == Differences(extra=[b"renewed"], missing=[b"nearly"])


def test_kept_ttls_do_not_run_while_the_question_is_open():
    logged, past = past_of("SET a v PX 500", keeps_ttls=True)
    past.advance(logged.time_ms + 10_000)
    past.advance(logged.time_ms + 70_000)
    assert next(past.records([b"a"])).expires_at_ms == logged.time_ms + 70_500


def test_writes_that_free_memory_come_first():
    logged, past = past_of("SET grows 123", "SET shrinks 1", "SET gone 1")
    logged.write("SET grows 1", "SET shrinks 123", "DEL gone")
    assert past.compare(snapshot_of(logged)).to_write() == ([b"shrinks"], [b"grows", b"gone"])


@pytest.mark.parametrize(("evictions", "excused"), [(0, []), (9, [b"c:1"])])
def test_evictions_excuse_only_cached_keys_that_were_not_refused(evictions, excused):
    found = Differences(missing=[b"c:1", b"c:refused", b"other"])
    after = Caches(CacheRules([CacheRule(0, b"c:", 1)]), evicted_total=5 + evictions)
    found.excuse_evictions(Caches(evicted_total=5), after, {b"c:refused"})
    assert (found.evicted, found.count) == (excused, 3 - len(excused))


def test_a_truncated_undo_backup_is_refused():
    with pytest.raises(DamagedDataError):
        ClusterSnapshot(BytesIO(sample().backup()[:-1]), "undo", NO_KEYS)


def test_a_marker_keeps_its_format():
    key = prefix_of(3) + b"raftkv:restore:3:17"
    value = (GOLDEN / "restore-marker-v1.json").read_bytes().strip()
    assert read_marker(key, value) == MARKER
    assert (MARKER.stored_key(CacheRules()), MARKER.value) == (key, value)


def test_progress_keeps_its_format_and_belongs_to_one_source():
    golden = json.loads((GOLDEN / "restore-progress-v1.json").read_text())
    keys = [prefix_of(3) + b"job:%d" % number for number in range(golden["keys"])]
    strings = {prefix_of(3) + golden["name"].encode(): bytes.fromhex(golden["bits"])}
    same, other = ProgressBits(keys, golden["revision"]), ProgressBits(keys[1:], golden["revision"])
    for progress in (same, other):
        progress.resume(strings)
    assert [*filter(same.was_restored, keys)] == [keys[number] for number in golden["restored"]]
    assert not any(map(other.was_restored, keys))
    assert all(map(is_marker, strings))


def test_a_marker_avoids_a_cache():
    assert MARKER.stored_key(CacheRules([CacheRule(3, b"", 1)])) == b"raftkv:restore:3:17"


@pytest.mark.parametrize(
    "value",
    [b"", b"\xff", b"[]", b"{}", None]
    + [MARKER._replace(file=one).value for one in (1, "--yes", "/two\nlines")],
)
def test_a_malformed_marker_is_ignored(value):
    assert read_marker(b"raftkv:restore:all:1", value) is None
