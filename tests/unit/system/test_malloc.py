"""Free memory goes back to the system where the C library can do that."""

from __future__ import annotations

import ctypes
import re
from pathlib import Path

import pytest

from raftkv.system import malloc
from raftkv.system.malloc import trim_heap

_STATUS = Path("/proc/self/status")
BLOCK = 4096
BLOCKS = 10_000


def resident_bytes() -> int:
    found = re.search(r"VmRSS:\s+(\d+) kB", _STATUS.read_text())
    assert found is not None
    return int(found.group(1)) << 10


@pytest.mark.skipif(
    not hasattr(ctypes.CDLL(None), "malloc_trim") or not _STATUS.exists(),
    reason="the C library or the system says nothing of it",
)
def test_trim_heap_releases_free_blocks_between_live_blocks() -> None:
    blocks = [bytes([1]) * BLOCK for _ in range(BLOCKS)]
    kept = [blocks[position] for position in range(0, BLOCKS, 8)]
    blocks.clear()
    held = resident_bytes()
    trim_heap()
    assert held - resident_bytes() > BLOCKS * BLOCK / 2
    assert len(kept) == BLOCKS / 8


def test_nothing_happens_where_the_library_has_no_such_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ctypes, "CDLL", lambda _: object())
    monkeypatch.setattr(malloc, "_c_function", malloc._c_function.__wrapped__)
    assert malloc._c_function("malloc_trim") is None
    trim_heap()
