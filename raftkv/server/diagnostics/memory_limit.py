"""The limits on this process's memory: the machine's size, resource limits and cgroups.

A cgroup's limit also binds its descendants, so the process's own cgroup and all its ancestors
count, in cgroup v2 and in the memory hierarchy of v1. Limits are read again and again, because
an operator may change them while the node runs.
"""

from __future__ import annotations

import re
import resource
import sys
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from raftkv.server.diagnostics.process_memory import SYSTEM_BYTES, mapped_bytes, resident_bytes

_V1_LIMIT: Final = "memory.limit_in_bytes"
_V2_LIMIT: Final = "memory.max"
# Above it, the kernel does not kill a process, but slows it down until it seems to hang.
_V2_HIGH: Final = "memory.high"
_MACHINE: Final = "the machine's memory"
_CGROUP: Final = "the cgroup's memory limit"
_CGROUP_HIGH: Final = "the cgroup's memory.high"


class ProcessLimit(NamedTuple):
    """One limit.

    Attributes:
        name: What an operator has to change.
        limit_bytes: Its size.
        used_bytes: The memory of this process that counts against it.
    """

    name: str
    limit_bytes: int
    used_bytes: int


class MemoryLimits:
    """Reads the limits of this process."""

    def __init__(self, proc: Path = Path("/proc/self")) -> None:
        """Find the process's cgroups; `proc` has the files `cgroup` and `mountinfo`."""
        self._files = list(_limit_files(proc))
        self._hidden_bytes = _hidden_limit(self._files)
        self._meminfo = proc.parent / "meminfo"
        self._shares: dict[str, int] = {}

    def _all(self) -> Iterator[ProcessLimit]:
        resident = resident_bytes()
        yield ProcessLimit(_MACHINE, SYSTEM_BYTES, resident)
        for file in self._files:
            if limit := _read_limit(file):
                yield ProcessLimit(_name_of(file), limit, resident)
        if self._hidden_bytes:
            yield ProcessLimit(_CGROUP, self._hidden_bytes, resident)
        yield from _ulimits()

    def usable(self, reread: bool) -> list[ProcessLimit]:
        """Return the limits, less what other processes use; files are read only if `reread`."""
        resident = resident_bytes()
        if reread or not self._shares:
            self._shares = self._read_shares(resident)
        return [*(ProcessLimit(*share, resident) for share in self._shares.items()), *_ulimits()]

    def _read_shares(self, resident: int) -> dict[str, int]:
        """Return how large this process can become on its machine and in its cgroups."""
        meminfo = _read(self._meminfo)
        shares = {_MACHINE: SYSTEM_BYTES}
        if "MemAvailable:" in meminfo:
            # Swap can take other processes' pages, but this process must fit into real memory.
            free = 1024 * _sum_of(meminfo, "MemAvailable:|SwapFree:")
            shares[_MACHINE] = min(SYSTEM_BYTES, resident + free)
        elif not meminfo and self._shares:
            # No file descriptor is free, or the system has none of these files.
            return self._shares
        if self._hidden_bytes:
            shares[_CGROUP] = self._hidden_bytes
        for file in self._files:
            if 0 < (limit := _read_limit(file)) < SYSTEM_BYTES:
                # The kernel drops cached files before it kills, so they do not count.
                names = "total_rss|total_shmem" if file.name == _V1_LIMIT else "anon|shmem"
                used = _sum_of(_read(file.with_name("memory.stat")), names)
                name, share = _name_of(file), limit - max(0, used - resident)
                shares[name] = min(share, shares.get(name, share))
        return shares

    def smallest_bytes(self) -> int:
        """Return the size of the smallest limit."""
        return min(limit.limit_bytes for limit in self._all())

    def bounds(self) -> tuple[int, int, int]:
        """Return the limits on the three values of `process_memory.sizes`."""
        limits = [*self._all()]
        virtual = {one.name: one.limit_bytes for one in limits if one.name.startswith("ulimit")}
        resident = min(one.limit_bytes for one in limits if one.name not in virtual)
        return (
            resident,
            virtual.get("ulimit -d", sys.maxsize),
            virtual.get("ulimit -v", sys.maxsize),
        )

    def nearest(self) -> ProcessLimit:
        """Return the limit of which the process uses the largest share."""
        return max(self._all(), key=lambda limit: limit.used_bytes / limit.limit_bytes)


def _ulimits() -> Iterator[ProcessLimit]:
    kinds = ("ulimit -v", resource.RLIMIT_AS), ("ulimit -d", resource.RLIMIT_DATA)
    for position, (name, kind) in enumerate(kinds):
        soft, _ = resource.getrlimit(kind)
        if soft != resource.RLIM_INFINITY and soft > 0:
            yield ProcessLimit(name, soft, mapped_bytes()[position])


def _name_of(file: Path) -> str:
    return _CGROUP_HIGH if file.name == _V2_HIGH else _CGROUP


def _sum_of(statistics: str, names: str) -> int:
    """Add up the numbers in the lines that begin with the pattern `names`."""
    return sum(map(int, re.findall(rf"^(?:{names}) +(\d+)", statistics, re.MULTILINE)))


def _limit_files(proc: Path) -> Iterator[Path]:
    """Yield the limit files of the process's cgroup, then those of its visible ancestors."""
    own: dict[str, PurePosixPath] = {}
    for line in _read(proc / "cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            own[_V1_LIMIT if controllers else _V2_LIMIT] = PurePosixPath(path)
    for name, root, mount_point in _mounts(proc):
        group = own.get(name)
        # A container may have only its own part of the hierarchy mounted.
        if group is not None and group.is_relative_to(root):
            below = group.relative_to(root)
            if ".." not in below.parts:
                for level in (below, *below.parents):
                    yield mount_point / level / name
                    if name == _V2_LIMIT:
                        yield mount_point / level / _V2_HIGH


def _mounts(proc: Path) -> Iterator[tuple[str, str, Path]]:
    """Yield the limit file's name, the mounted cgroup and the mount point of each hierarchy."""
    for line in _read(proc / "mountinfo").splitlines():
        mount, _, source = line.partition(" - ")
        kind, *_, options = source.split(" ")
        if kind == "cgroup2" or (kind == "cgroup" and "memory" in options.split(",")):
            root, mount_point = map(_unescape, mount.split(" ")[3:5])
            yield _V2_LIMIT if kind == "cgroup2" else _V1_LIMIT, root, Path(mount_point)


def _hidden_limit(files: list[Path]) -> int:
    """Return a tighter limit of an ancestor outside the mount, which only v1 reveals; or 0."""
    visible = [file for file in files if file.name == _V1_LIMIT]
    if not visible:
        return 0
    statistics = _read(visible[0].with_name("memory.stat"))
    found = re.search(r"^hierarchical_memory_limit (\d+)$", statistics, re.MULTILINE)
    limit = int(found[1]) if found else 0
    return 0 if limit in map(_read_limit, visible) else limit


def _read_limit(file: Path) -> int:
    """Return the limit in a file; 0 if the file is missing or says "max"."""
    text = _read(file).strip()
    return int(text) if text.isdecimal() else 0


def _read(file: Path) -> str:
    try:
        return file.read_text("utf-8", "surrogateescape")
    except OSError:
        return ""


def _unescape(field: str) -> str:
    """Decode the octal escapes with which the kernel writes spaces and backslashes."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field)
