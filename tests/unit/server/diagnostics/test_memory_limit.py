"""The memory limit is that of the process's own cgroup, or of its tightest ancestor."""

from __future__ import annotations

import mmap
import resource

import pytest

from raftkv.server.diagnostics import process_memory
from raftkv.server.diagnostics.memory_limit import MemoryLimits
from raftkv.server.diagnostics.process_memory import SYSTEM_BYTES, mapped_bytes

V1_UNLIMITED = 9223372036854771712
V1 = "cgroup cgroup rw,memory"
V2 = "cgroup2 cgroup2 rw,nsdelegate"


@pytest.fixture(autouse=True)
def ulimits(monkeypatch):
    """The soft limits that the process seems to have; none at first."""
    soft = {}
    monkeypatch.setattr(
        resource, "getrlimit", lambda kind: (soft.get(kind, resource.RLIM_INFINITY), 0)
    )
    return soft


def limits_with(directory, groups, root, source, files):
    """Return the limits of a process in `groups`, with one hierarchy mounted from `root`."""
    mount_point = directory / "my cgroups"
    for name, text in files.items():
        (mount_point / name).parent.mkdir(parents=True, exist_ok=True)
        (mount_point / name).write_text(f"{text}\n")
    escaped = str(mount_point).replace(" ", r"\040")
    (directory / "cgroup").write_text(f"{groups}\n")
    (directory / "mountinfo").write_text(
        "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n"
        "23 22 0:20 / /cpu rw - cgroup cgroup rw,cpu,cpuacct\n"
        f"24 22 0:21 {root} {escaped} rw shared:9 - {source}\n"
    )
    return MemoryLimits(directory)


@pytest.mark.parametrize(
    ("groups", "root", "source", "files", "expected"),
    [
        pytest.param(
            "0::/system.slice/raftkv.service", "/", V2,
            {"system.slice/raftkv.service/memory.max": 5000, "system.slice/memory.max": "max",
             "system.slice/other.service/memory.max": 10},
            5000, id="a unit with MemoryMax",
        ),
        pytest.param(
            "0::/a/b:c/d", "/", V2,
            {"a/b:c/d/memory.max": 9000, "a/b:c/memory.max": 4000, "a/memory.max": 7000},
            4000, id="a tighter ancestor",
        ),
        pytest.param("0::/", "/", V2, {"memory.max": 3000}, 3000, id="a cgroup namespace"),
        pytest.param("0::/a", "/", V2, {"a/memory.max": "max"}, SYSTEM_BYTES, id="no limit"),
        pytest.param(
            "0::/../other", "/", V2, {"memory.max": 3000}, SYSTEM_BYTES,
            id="outside the namespace",
        ),
        pytest.param(
            "5:cpu,cpuacct:/x\n4:memory:/a/b\n0::/", "/", V1,
            {"a/b/memory.limit_in_bytes": V1_UNLIMITED, "a/memory.limit_in_bytes": 6000,
             "x/memory.limit_in_bytes": 10},
            6000, id="v1",
        ),
        pytest.param(
            "4:memory:/docker/1f", "/docker/1f", V1, {"memory.limit_in_bytes": 2000}, 2000,
            id="v1 in a container",
        ),
        pytest.param(
            "4:memory:/pods/p/c", "/pods/p/c", V1,
            {"memory.limit_in_bytes": V1_UNLIMITED,
             "memory.stat": "rss 1\nhierarchical_memory_limit 8000"},
            8000, id="v1 with an ancestor outside the container",
        ),
    ],
)  # fmt: skip
def test_the_tightest_cgroup_counts(tmp_path, groups, root, source, files, expected) -> None:
    assert limits_with(tmp_path, groups, root, source, files).smallest_bytes() == expected


@pytest.mark.parametrize("group", ["a", "a/b"])
def test_memory_high_counts_and_is_named(tmp_path, monkeypatch, group) -> None:
    monkeypatch.setattr(process_memory, "sizes", lambda: (1000, 0, 0))
    files = {"a/b/memory.max": 9000, "a/memory.high": "max", "a/b/memory.high": "max"}
    files |= {f"{group}/memory.high": 5000, f"{group}/memory.stat": "anon 1500"}
    limits = limits_with(tmp_path, "0::/a/b", "/", V2, files)
    assert limits.nearest()[:2] == ("the cgroup's memory.high", 5000)
    assert ("the cgroup's memory.high", 4500, 1000) in limits.usable(True)
    assert limits.smallest_bytes() == limits.bounds()[0] == 5000


def test_swap_never_counts_beyond_the_memory_of_the_machine(tmp_path) -> None:
    (tmp_path / "meminfo").write_text(f"MemAvailable: 1 kB\nSwapFree: {SYSTEM_BYTES} kB\n")
    assert MemoryLimits(tmp_path / "self").usable(True)[0].limit_bytes == SYSTEM_BYTES


def test_a_changed_limit_is_seen(tmp_path) -> None:
    files = {"a/memory.limit_in_bytes": 5000, "a/memory.stat": "hierarchical_memory_limit 5000"}
    limits = limits_with(tmp_path, "4:memory:/a", "/", V1, files)
    assert limits.nearest()[:2] == ("the cgroup's memory limit", 5000)
    (tmp_path / "my cgroups/a/memory.limit_in_bytes").write_text("9000\n")
    assert limits.nearest().limit_bytes == 9000


def test_without_cgroups_the_machine_is_the_limit(tmp_path) -> None:
    assert MemoryLimits(tmp_path).nearest()[:2] == ("the machine's memory", SYSTEM_BYTES)


@pytest.mark.parametrize(
    ("kind", "name"), [(resource.RLIMIT_AS, "ulimit -v"), (resource.RLIMIT_DATA, "ulimit -d")]
)
def test_a_ulimit_counts_mapped_memory(tmp_path, ulimits, kind, name) -> None:
    ulimits[kind] = 1 << 20
    limits = MemoryLimits(tmp_path)
    assert limits.smallest_bytes() == 1 << 20
    mapped = mapped_bytes()[kind == resource.RLIMIT_DATA]
    assert limits.nearest() == (name, 1 << 20, pytest.approx(mapped, rel=0.1))


def test_without_proc_the_use_falls_when_memory_is_freed(monkeypatch):
    monkeypatch.setattr(process_memory, "_statm", lambda: None)
    with mmap.mmap(-1, 64 << 20) as block:
        block[::4096] = bytes(len(block) // 4096)
        high = process_memory.sizes()[0]
    for used in (process_memory.sizes()[0], process_memory.resident_bytes(), *mapped_bytes()):
        assert 0 < used < high - (32 << 20)


@pytest.mark.parametrize(
    ("groups", "source", "file", "statistics"),
    [
        ("0::/", V2, "memory.max", "anon 3000\nfile 4000\nshmem 500\nanon_thp 7"),
        ("4:memory:/", V1, "memory.limit_in_bytes", "rss 1\ntotal_rss 3000\ntotal_shmem 500"),
    ],
)
def test_what_other_processes_use_is_not_usable(
    tmp_path, monkeypatch, groups, source, file, statistics
):
    monkeypatch.setattr(process_memory, "sizes", lambda: (1000, 0, 0))
    limits = limits_with(
        tmp_path / "self", groups, "/", source, {file: 9000, "memory.stat": statistics}
    )
    (tmp_path / "meminfo").write_text("MemFree: 1 kB\nMemAvailable:   7 kB\nSwapFree:  3 kB\n")
    expected = [("the machine's memory", 11_240, 1000), ("the cgroup's memory limit", 6500, 1000)]
    assert limits.usable(True) == expected
    (tmp_path / "meminfo").write_text("MemAvailable: 0 kB\n")
    assert limits.usable(False) == expected
    assert limits.usable(True)[0].limit_bytes == 1000
