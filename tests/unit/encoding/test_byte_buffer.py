"""A long string that comes bit by bit: whole in the end, and no bit costs much."""

from __future__ import annotations

import random
import subprocess
import sys
import tracemalloc

import pytest

from raftkv.encoding.byte_buffer import ByteAssembler

# In a process of its own, whose heap has a hole that is large enough for the string.
PAGES_TOUCHED = """
from resource import RUSAGE_SELF, getrusage
from raftkv.encoding.byte_buffer import ByteAssembler
from raftkv.system.malloc import trim_heap

last = [b"x" * (65536 + number) for number in range(700)].pop()
trim_heap()
growing = ByteAssembler(32 << 20)
for bit in [b"y" * 65536] * 256 + [b"z" * 262144] * 64 + [None]:
    before = getrusage(RUSAGE_SELF).ru_minflt
    growing.add(bit) if bit else growing.finish()
    print(getrusage(RUSAGE_SELF).ru_minflt - before)
"""


@pytest.mark.parametrize("size", [1, 20_000, 3_000_001])
@pytest.mark.parametrize("step", [1000, 70_000])
def test_the_assembler_returns_exactly_the_bytes_added(size: int, step: int) -> None:
    data = random.Random(size).randbytes(size)
    whole, unfinished = ByteAssembler(size), ByteAssembler(size + 100)
    for position in range(0, size, step):
        whole.add(data[position : position + step])
        unfinished.add(data[position : position + step])
    assert whole.finish() == whole.finish() == data
    assert unfinished.finish() == data


def test_many_half_received_strings_take_little_more_than_their_bytes() -> None:
    half = 100_000
    strings = [ByteAssembler(2 * half) for _ in range(40)]
    tracemalloc.start()
    try:
        for string in strings:
            string.add(b"a" * half)
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 1.2 * half * len(strings)
    for string in reversed(strings):
        string.add(b"b" * half)
        assert string.finish() == string.finish() == b"a" * half + b"b" * half


def test_page_faults_are_spread_over_the_pieces() -> None:
    printed = subprocess.check_output([sys.executable, "-c", PAGES_TOUCHED], timeout=60)
    pages = [int(line) for line in printed.split()]
    assert max(pages) <= max(sum(pages) // 4, 1000)
