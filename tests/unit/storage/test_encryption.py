"""Encrypted data: unreadable without its key, and never lost for want of it."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import pytest

from raftkv.encoding.framing import HEADER_SIZE, encode_frame
from raftkv.errors import ConfigError, DamagedDataError, DiskFullError
from raftkv.storage.encryption_keys import NO_KEYS, NONCE_BYTES, KeyRing, make_key
from raftkv.storage.key_report import keys_in_use
from raftkv.storage.snapshots import SnapshotStore
from raftkv.storage.wal_format import (
    BATCH_HEAD,
    KIND_BATCH,
    decode_frame,
    decode_segment_header,
    segment_name,
)
from raftkv.types import Index
from tests.support.fakes import FakeObserver
from tests.support.storage.crashing_disk import Content, CrashingDisk
from tests.support.storage.snapshots import meta_at, pieces_of, read, sent, write
from tests.support.storage.wal_steps import (
    SEGMENT_BYTES,
    append,
    append_entries,
    entry,
    indexes,
    mark,
    recover,
    segments,
    sync,
)

OLD, NEW, OTHER = (make_key(letter * 32) for letter in (b"o", b"n", b"x"))
OLD_ID, NEW_ID = OLD.id.hex(), NEW.id.hex()
KEYS = KeyRing([OLD], path="/keys")
TEXT = b"a word that nobody may read "


def contents(disk: CrashingDisk) -> dict[str, bytes]:
    return {name: bytes(content.seen) for name, content in disk.seen.items()}


def filled(keys: KeyRing = KEYS) -> CrashingDisk:
    """A snapshot and two segments behind it; the last frame is not synced."""
    disk = CrashingDisk(keys=keys)
    write(disk, 3, [TEXT * 20])
    wal, _ = recover(disk)
    while wal._segments[-1].number < 2:
        append(wal, entry(wal.last_index + 1, 300))
        sync(wal)
    mark(wal)
    append(wal, entry(wal.last_index + 1, 300))
    wal.close()
    return disk


def test_no_key_and_no_value_can_be_read_on_the_disk() -> None:
    for keys, found in ((NO_KEYS, True), (KEYS, False)):
        everything = b"".join(contents(filled(keys)).values())
        assert (b"1/1 1/1 1/1" in everything) is found
    disk = CrashingDisk(keys=KEYS)
    write(disk, 3, [random.Random(1).randbytes(200)])
    assert random.Random(1).randbytes(200) not in b"".join(contents(disk).values())


# ------------------------------------------------------------------- keys that are missing


@pytest.mark.parametrize(
    ("keys", "says"),
    [
        (NO_KEYS, f"must name the file with key {OLD_ID}, which /data/"),
        (KeyRing([OTHER], path="/k"), f"/k has no key {OLD_ID}, which /data/"),
        (KeyRing([NEW, OTHER], path="/k", writes_plain=True), f"/k has no key {OLD_ID}"),
    ],
    ids=["none", "another", "plain"],
)
@pytest.mark.parametrize("crash", [CrashingDisk.kill, CrashingDisk.crash])
def test_recovery_without_the_key_fails_and_leaves_the_files_intact(
    keys: KeyRing, says: str, crash: Callable[[CrashingDisk], CrashingDisk]
) -> None:
    """A log that cannot be decrypted must not pass for one that a crash has torn."""
    disk = crash(filled())
    wal, expected = recover(disk.kill())
    wal.close()
    before = contents(disk)
    disk.keys = keys
    for start in (recover, lambda disk: SnapshotStore(disk).newest()):
        with pytest.raises(ConfigError) as caught:
            start(disk)
        (problem,) = caught.value.problems
        assert problem.startswith("security.data_key_file: ")
        assert says in problem
        assert contents(disk) == before
    disk.keys = KeyRing([NEW, OLD])
    _, log = recover(disk)
    assert (log.entries, log.hard_state) == (expected.entries, expected.hard_state)
    assert read(disk, SnapshotStore(disk).names()[0]) == [TEXT * 20]


def test_recovery_fails_if_only_the_key_of_the_last_segment_is_missing() -> None:
    disk = filled()
    disk.keys = KeyRing([NEW, OLD])
    wal, _ = recover(disk)
    append(wal, entry(wal.last_index + 1))
    sync(wal)
    wal.close()
    before = contents(disk)
    disk.keys = KEYS
    with pytest.raises(ConfigError, match=f"{NEW_ID}, which /data/{segment_name(3)} "):
        recover(disk)
    assert contents(disk) == before


# ------------------------------------------------------------------------------ damage


def test_damage_is_found_and_named_as_in_a_plain_log() -> None:
    disk = filled()
    name = segment_name(1)
    size = len(disk.seen[name].seen)
    for position in random.Random(3).sample(range(size), 150):
        copy = disk.kill()
        copy.flip_bit(name, position, position % 8)
        before = contents(copy)
        with pytest.raises(DamagedDataError) as caught:
            recover(copy)
        assert caught.value.file == f"/data/{name}"
        assert contents(copy) == before


def test_a_frame_with_a_right_checksum_that_does_not_open_is_damage_and_not_torn() -> None:
    """Only somebody who writes files on purpose makes one."""
    disk = CrashingDisk(keys=KEYS)
    wal, _ = recover(disk)
    append_entries(wal, 2)
    position = wal._segments[-1].end
    append_entries(wal, 1)
    end = wal._segments[-1].end
    wal.close()
    data = disk.seen[segment_name(1)].seen
    body = bytearray(data[position + HEADER_SIZE : end])
    body[-1] ^= 1
    data[position:end] = encode_frame(KIND_BATCH, body)
    with pytest.raises(DamagedDataError, match=f"decrypted with key {OLD_ID}") as caught:
        recover(disk)
    assert caught.value.position == position


def test_a_torn_end_is_dropped_as_in_a_plain_log() -> None:
    disk = filled()
    observer = FakeObserver()
    wal, log = recover(disk.crash(lambda *_: (0, 100)), observer=observer)
    assert observer.names() == ["wal_tail_dropped"]
    assert indexes(log) == list(range(1, wal.last_index + 1))


# ------------------------------------------------------------------------------- nonces


def frames(disk: CrashingDisk) -> list[tuple[bytes, bytes, bytes]]:
    """Tag, nonce and the rest of each encrypted batch."""
    found = []
    for name in segments(disk):
        data = bytes(disk.seen[name].seen)
        decoded = decode_segment_header(data)
        assert decoded is not None
        position = decoded[1]
        while (frame := decode_frame(data, position, len(data), None)) is not None:
            if frame.kind == KIND_BATCH:
                sealed = position + HEADER_SIZE + BATCH_HEAD.size
                nonce_end = sealed + NONCE_BYTES
                tag = data[position + HEADER_SIZE :][:8]
                found.append((tag, data[sealed:nonce_end], data[nonce_end : frame.end]))
            position = frame.end
    return found


def test_a_frame_rewritten_at_the_same_offset_gets_a_new_nonce() -> None:
    """Two texts under one key and nonce give away both: what a crash drops is written again."""
    disk = CrashingDisk(keys=KEYS)
    wal, _ = recover(disk)
    append_entries(wal, 3)
    sync(wal)
    seen = {}
    for _ in range(20):
        append(wal, entry(wal.last_index + 1))
        for tag, nonce, rest in frames(disk):
            assert seen.setdefault((tag, nonce), rest) == rest
        wal.close()
        disk = disk.crash()
        wal, log = recover(disk)
        assert indexes(log) == [1, 2, 3]
    assert len(seen) == 23


def test_every_file_has_a_key_of_its_own() -> None:
    disk = filled()
    found = [decode_segment_header(bytes(disk.seen[name].seen)) for name in segments(disk)]
    labels = Counter(one[0].label for one in found if one is not None)
    assert len(labels) == 2
    assert all(label.startswith(OLD.id) for label in labels)


# ------------------------------------------------------------------- keys that are changed


@pytest.mark.parametrize(
    ("before", "after"),
    [(NO_KEYS, KEYS), (KEYS, KeyRing([NEW, OLD])), (KEYS, KeyRing([OLD], writes_plain=True))],
    ids=["on", "another key", "off"],
)
def test_writes_after_a_restart_follow_the_changed_key_file(
    before: KeyRing, after: KeyRing
) -> None:
    disk = filled(before)
    _, expected = recover(disk.kill())
    old = "plain" if before is NO_KEYS else OLD_ID
    assert keys_in_use(disk) == {old: [*segments(disk), *SnapshotStore(disk).names()]}
    disk.keys = after
    wal, log = recover(disk)
    assert log.entries == expected.entries
    assert log.sequence == wal.last_sequence == wal.synced_sequence
    # Also where nothing was written yet, a power cut leaves it so.
    disk = disk.crash()
    wal, log = recover(disk)
    assert log.entries == expected.entries
    assert len(segments(disk)) == 3
    used = keys_in_use(disk)
    assert used[after.newest_id] == [segment_name(3)]
    untouched = contents(disk)
    append(wal, entry(wal.last_index + 1))
    sync(wal)
    changed = {name for name, data in contents(disk).items() if untouched[name] != data}
    assert changed <= {segment_name(3)}
    # Once snapshots cover the old log, nothing needs the old key.
    for index in (60, 61):
        write(disk, index, [TEXT])
    SnapshotStore(disk).prune()
    wal.remove_segments(wal.compact(Index(wal.last_index)))
    assert list(keys_in_use(disk)) == [after.newest_id]


def test_a_full_disk_keeps_nobody_from_encrypting() -> None:
    """A node that went on in the old segment would write what must not be read."""
    disk = filled(NO_KEYS)
    _, expected = recover(disk.kill())
    disk.capacity_bytes = disk.used_bytes + SEGMENT_BYTES - 1
    disk.keys = KEYS
    with pytest.raises(DiskFullError):
        recover(disk)
    disk.capacity_bytes += 1
    _, log = recover(disk)
    assert log.entries == expected.entries
    assert keys_in_use(disk)[OLD_ID] == [segment_name(3)]


def plain_snapshot() -> tuple[str, bytes]:
    source = CrashingDisk()
    write(source, 5)
    return sent(source, 5)


def test_leftover_plaintext_snapshot_files_are_removed_when_encryption_begins() -> None:
    disk = CrashingDisk()
    content, data = plain_snapshot()
    receiver = SnapshotStore(disk).receiver(content, len(data))
    receiver.write(0, data[:500])
    receiver.close()
    disk.seen["snapshots/reserve"] = Content(data)
    writer = SnapshotStore(disk, keeps_reserve=True).writer(meta_at(6))
    writer.write(TEXT)
    assert len(disk.names("snapshots")) == 3
    SnapshotStore(disk, keeps_reserve=True)
    assert len(disk.names("snapshots")) >= 2
    disk.keys = KEYS
    SnapshotStore(disk, keeps_reserve=True)
    assert disk.names("snapshots") == []


# --------------------------------------------------------------------------- other nodes


@pytest.mark.parametrize("mine", [NO_KEYS, KEYS], ids=["plain", "encrypted"])
@pytest.mark.parametrize("theirs", [NO_KEYS, KeyRing([NEW])], ids=["plain", "encrypted"])
def test_a_snapshot_is_sent_decrypted_and_stored_with_the_keys_of_the_receiver(
    mine: KeyRing, theirs: KeyRing
) -> None:
    """Also nodes of earlier versions understand what arrives."""
    source = CrashingDisk(keys=mine)
    meta = write(source, 6)
    raw = SnapshotStore(source).open_raw(meta)
    data = raw.read(0, raw.size)
    assert len(data) == raw.size
    plain = CrashingDisk()
    write(plain, 6)
    assert SnapshotStore(plain).open_raw(meta).content_id == raw.content_id
    assert data == next(iter(contents(plain).values()))
    target = CrashingDisk(keys=theirs)
    position = attempts = 0
    while position < raw.size:
        # Interrupted by a power cut again and again.
        attempts += 1
        assert attempts <= 1000, "the receiver gets no further"
        receiver = SnapshotStore(target).receiver(raw.content_id, raw.size)
        assert position - 70_000 <= receiver.offset <= position
        position = receiver.offset
        for _ in range(4):
            piece = raw.read(position, 3000)
            receiver.write(position, piece)
            position += len(piece)
        if position < raw.size:
            receiver._file.sync()
            target = target.crash()
    assert receiver.finish() == meta
    (name,) = SnapshotStore(target).names()
    assert read(target, name) == pieces_of(6)
    assert list(keys_in_use(target)) == [theirs.newest_id]


def test_the_name_of_a_part_tells_nothing_of_what_is_inside() -> None:
    content, data = plain_snapshot()
    disk = CrashingDisk(keys=KEYS)
    SnapshotStore(disk).receiver(content, len(data)).write(0, data[:100])
    (name,) = disk.names("snapshots")
    assert content not in name
