"""A backup is read back whole, or refused by name."""

from __future__ import annotations

import tracemalloc
from io import BytesIO

import pytest

from raftkv.backup.backup_file import BackupReader, Origin, write_backup
from raftkv.backup.records import BackupError
from raftkv.errors import DamagedDataError
from raftkv.storage.encryption_keys import NO_KEYS, KeyRing, make_key
from tests.support.backups import KEY, LoggedStore, sample, sample_keys
from tests.support.fuzz.target import frame_ends, signed
from tests.support.kv.driver import snapshot_bytes

each_form = pytest.mark.parametrize("keys", [NO_KEYS, sample_keys()], ids=["plain", "encrypted"])


def verify(data, keys):
    return sum(map(len, BackupReader(BytesIO(data), "monday.backup", keys).pieces()))


@each_form
@pytest.mark.parametrize("block_bytes", [7, 1 << 20])
def test_the_store_is_read_back(keys, block_bytes):
    logged = sample()
    store = BackupReader(BytesIO(logged.backup(keys, block_bytes)), "b", keys).load()
    assert snapshot_bytes(store) == snapshot_bytes(logged.store)


@each_form
def test_a_cut_or_a_flipped_bit_at_any_byte_is_refused_by_name(keys):
    data = sample().backup(keys)
    for position in range(len(data)):
        with pytest.raises(DamagedDataError, match=r"^monday\.backup.*truncated"):
            verify(data[:position], keys)
        flipped = bytearray(data)
        flipped[position] ^= 1 << position % 8
        with pytest.raises(DamagedDataError, match=r"^monday\.backup"):
            verify(flipped, keys)


@each_form
def test_missing_repeated_swapped_and_extra_records_are_refused(keys):
    data = sample().backup(keys)
    frames = [data[first:end] for first, end in frame_ends(data)]
    start, (one, two), rest = frames[:3], frames[3:5], frames[5:]
    for middle, end in ([two], []), ([one, one, two], []), ([two, one], []), ([one, two], [two]):
        with pytest.raises(DamagedDataError):
            verify(b"".join([*start, *middle, *rest, *end]), keys)


@pytest.mark.parametrize("keys", [NO_KEYS, KeyRing([make_key(bytes(32))])])
def test_a_missing_key_is_named(keys):
    data = sample().backup(sample_keys())
    assert b"0.3.0" not in data
    with pytest.raises(BackupError, match=f"^monday.backup is encrypted with key {KEY.id.hex()}"):
        verify(data, keys)


def test_other_files_and_later_versions_are_named():
    with pytest.raises(DamagedDataError, match="not a raftkv backup"):
        verify(b"REDIS0011", NO_KEYS)
    data = bytearray(sample().backup())
    data[16] = 2
    with pytest.raises(BackupError, match="has backup format 2"):
        verify(signed(data), NO_KEYS)


@pytest.mark.parametrize("position", [20, 300, -1])
def test_a_damaged_snapshot_never_becomes_a_complete_backup(position):
    origin, data = sample().snapshot()
    damaged, target = bytearray(data), BytesIO()
    damaged[position] ^= 1
    with pytest.raises(BackupError, match="the snapshot of n1 is damaged"):
        write_backup(target, origin, BytesIO(damaged).read, NO_KEYS)
    with pytest.raises(DamagedDataError, match="truncated"):
        verify(target.getvalue(), NO_KEYS)


@pytest.mark.slow
def test_writing_and_verifying_take_less_memory_than_the_data(tmp_path):
    logged = LoggedStore()
    for number in range(200):
        logged.write((1, b"%d" % number, sample_keys().new_cipher().seal(bytes(100_000), b"")))
    origin, data = logged.snapshot()
    source = BytesIO(data)
    tracemalloc.start()
    try:
        with (tmp_path / "b").open("w+b") as file:
            write_backup(file, origin, lambda: source.read(1 << 18), NO_KEYS)
            file.seek(0)
            assert sum(map(len, BackupReader(file, "b", NO_KEYS).pieces())) > 20_000_000
        assert tracemalloc.get_traced_memory()[1] < 6_000_000
    finally:
        tracemalloc.stop()


def test_a_later_format_asks_for_an_upgrade_and_not_for_another_copy(monkeypatch):
    data = sample().backup(NO_KEYS)
    monkeypatch.setattr("raftkv.kv.snapshot.loader.FORMAT_VERSION", 1)
    with pytest.raises(BackupError, match=r"^b cannot be loaded .*upgrade raftkv on this machine"):
        BackupReader(BytesIO(data), "b", NO_KEYS).load()


@pytest.mark.parametrize(
    ("version", "is_later"), [("0.4.9", False), ("0.100.0", True), ("", False)]
)
def test_releases_are_compared_by_number(version, is_later):
    assert Origin(node="n1", version=version, taken_ms=0, snapshot_bytes=0).is_later is is_later
