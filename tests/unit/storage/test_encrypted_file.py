"""An encrypted file against an array of bytes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.storage.encrypted_file import (
    BLOCK_BYTES,
    EncryptedFile,
    begin_file,
    open_file,
    read_label,
)
from raftkv.storage.encryption_keys import KeyRing, make_key
from raftkv.storage.snapshot_format import SnapshotFormatError
from tests.support.storage.crashing_disk import CrashingDisk

KEYS = KeyRing([make_key(b"k" * 32)])
NAME = "snapshots/one"
SMALL = 100


def sealed(disk: CrashingDisk) -> EncryptedFile:
    """A new file with small blocks."""
    begin_file(disk, NAME)
    cipher = KEYS.new_cipher()
    assert cipher is not None
    return EncryptedFile(disk.open(NAME), cipher, SMALL, is_new=True)


places = st.integers(0, 550)
steps = st.one_of(
    st.tuples(st.just("write"), places, places),
    st.tuples(st.just("read"), places, places),
    st.tuples(st.just("truncate"), places, st.none()),
    st.tuples(st.just("sync"), st.none(), st.none()),
    st.tuples(st.just("reopen"), st.none(), st.none()),
)


@given(script=st.lists(steps, max_size=30))
def test_an_encrypted_file_behaves_like_a_byte_array(script: list[tuple[str, int, int]]) -> None:
    disk = CrashingDisk(keys=KEYS)
    file = sealed(disk)
    cipher = file._cipher
    model = bytearray()
    for number, (action, position, size) in enumerate(script):
        if action == "write":
            position = min(position, len(model))
            data = bytes([number]) * size
            file.write(data, position)
            model[position : position + size] = data
        elif action == "read":
            assert file.read(position, size) == model[position : position + size]
        elif action == "truncate":
            position = min(position, len(model))
            file.truncate(position)
            del model[position:]
        else:
            file.sync()
            if action == "reopen":
                file = EncryptedFile(disk.open(NAME), cipher, SMALL)
        assert file.size() == len(model)
    assert file.read(0, 10_000) == model


def test_no_plaintext_reaches_the_disk() -> None:
    disk = CrashingDisk(keys=KEYS)
    file = begin_file(disk, NAME)
    for position in range(0, 3 * BLOCK_BYTES, 1000):
        file.write(b"secret! " * 125, position)
        file.sync()
    writes = bytes(disk.seen[NAME].seen)
    assert b"secret!" not in writes
    assert read_label(disk, NAME) is not None
    again = open_file(disk, NAME)
    assert again.read(BLOCK_BYTES - 4, 16) == b"et! secret! secr"


def test_every_byte_is_covered_by_a_checksum_that_needs_no_key() -> None:
    disk = CrashingDisk(keys=KEYS)
    file = begin_file(disk, NAME)
    file.write(b"x" * 300, 0)
    file.sync()
    size = len(disk.seen[NAME].seen)
    for position in range(size):
        copy = disk.kill()
        copy.flip_bit(NAME, position, position % 8)
        opened = open_file(copy, NAME)
        if isinstance(opened, EncryptedFile):
            with pytest.raises(SnapshotFormatError, match=r"invalid block header|is damaged"):
                opened.read(0, 1)
        else:
            # The header: then it is no encrypted file, and no snapshot either.
            assert position < 16 + 32


def test_a_torn_beginning_does_not_pass_for_a_plain_file() -> None:
    disk = CrashingDisk(keys=KEYS)
    begin_file(disk, NAME)
    for size in range(48):
        torn = disk.crash(lambda *_, size=size: (0, size))
        assert read_label(torn, NAME) is None


def test_blocks_stay_in_their_place_and_file() -> None:
    disk = CrashingDisk(keys=KEYS)
    file = sealed(disk)
    file.write(b"a" * SMALL + b"b" * SMALL, 0)
    file.sync()
    other = EncryptedFile(disk.open(NAME), KEYS.new_cipher(), SMALL)  # type: ignore[arg-type]
    with pytest.raises(SnapshotFormatError, match="cannot be decrypted"):
        other.read(0, 1)
    data = disk.seen[NAME].seen
    first = file._position(1)
    data[file._position(0) : first] = data[first : 2 * first - file._position(0)]
    again = EncryptedFile(disk.open(NAME), file._cipher, SMALL)
    with pytest.raises(SnapshotFormatError, match="cannot be decrypted"):
        again.read(0, 1)


def test_a_write_past_the_end_is_refused() -> None:
    with pytest.raises(ValueError, match="past the end of the file, 0"):
        sealed(CrashingDisk(keys=KEYS)).write(b"x", 1)


def test_space_that_was_taken_counts_as_size_and_holds_nothing() -> None:
    disk = CrashingDisk(keys=KEYS)
    file = sealed(disk)
    file.write(b"x" * 30, 0)
    file.take(1000)
    assert file.size() == 1000
    assert file.read(0, 1000) == b"x" * 30
    file.sync()
    again = EncryptedFile(disk.open(NAME), file._cipher, SMALL)
    assert again.size() == 1000
    assert again.read(0, 30) == b"x" * 30
    with pytest.raises(SnapshotFormatError):
        again.read(100, 1)
