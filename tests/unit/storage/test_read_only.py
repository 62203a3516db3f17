"""A scratch disk behaves like a disk, and leaves the original as it was."""

from hypothesis import given
from hypothesis import strategies as st

from raftkv.storage.read_only import ScratchDisk
from tests.support.storage.crashing_disk import CrashingDisk

_CHANGES = st.lists(st.tuples(st.integers(0, 40), st.none() | st.binary(min_size=1, max_size=9)))


def original():
    disk = CrashingDisk()
    disk.open("wal/old", create=True).write(bytes(range(1, 21)), 0)
    return disk.kill()


@given(_CHANGES, st.integers(0, 50), st.integers(0, 50))
def test_writes_and_truncations_are_read_back(changes, position, size):
    disk = original()
    files = ScratchDisk(disk).open("wal/old"), original().open("wal/old")
    for at, data in changes:
        for file in files:
            if data is None:
                file.truncate(min(at, file.size()))
            else:
                file.write(data, at)
    assert len({(file.size(), file.read(position, size)) for file in files}) == 1
    assert disk.steps == 0


def test_names_follow_creations_renames_and_removals():
    disk = original()
    scratch = ScratchDisk(disk)
    scratch.rename("wal/old", "wal/moved")
    for name in ("wal/new", "wal/gone", "top"):
        scratch.open(name, create=True)
    scratch.remove("wal/gone")
    assert (scratch.names("wal"), scratch.names("")) == (["moved", "new"], ["top"])
    assert scratch.open("wal/moved").read(0, 2) == b"\1\2"
    assert (disk.names("wal"), disk.steps) == (["old"], 0)
