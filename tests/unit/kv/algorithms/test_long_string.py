"""A string in pieces behaves like a byte array, and shares what an edit leaves alone."""

from __future__ import annotations

import random
import tracemalloc

import pytest

from raftkv.kv.algorithms.long_string import (
    IDLE_COPIES_BYTES_MAX,
    PIECE_BYTES,
    SHORT_BYTES_MAX,
    LongString,
    in_pieces,
    inverse_edit,
    is_equal,
    overwritten,
    reverted,
)
from tests.support.cases import first_short

MIB = 1 << 20
# Where a string is first cut, and where its tree grows a level.
EDGES = (0, PIECE_BYTES, SHORT_BYTES_MAX, 32 * PIECE_BYTES, 1024 * PIECE_BYTES)


def near(dice, *places):
    return max(0, dice.choice(places) + dice.choice((-2, -1, 0, 0, 1, dice.randrange(-9000, 9000))))


@pytest.mark.parametrize("seed", first_short(range(12)))
def test_writes_slices_and_their_reversal_match_a_byte_array(seed):
    dice = random.Random(seed)
    edges = EDGES if seed % 4 == 3 else EDGES[:-1]
    value = dice.randbytes(near(dice, *edges[:4]))
    past = []
    for _ in range(30):
        model = bytearray(bytes(value))
        offset = near(dice, *edges, len(value), len(value))
        data = dice.randbytes(near(dice, 1, 1, *EDGES[:4]))
        past.append((value, bytes(model), inverse_edit(value, [(offset, offset + len(data))])))
        value = overwritten(value, offset, data)
        model = model.ljust(offset, b"\0")
        model[offset : offset + len(data)] = data
        assert (type(value) is LongString) == (len(model) > SHORT_BYTES_MAX)
        assert len(value) == len(model)
        for _ in range(6):
            start = near(dice, *edges, offset, len(model))
            end = start + near(dice, *edges)
            assert value[start:end] == model[start:end]
        assert bytes(value) == model
    for version, content, edit in reversed(past):
        assert is_equal(value, version) == (bytes(value) == content)
        value = reverted(value, edit)
        assert bytes(value) == bytes(version) == content
        assert is_equal(value, version)
        assert bytes(overwritten(value, len(value), b"end")) == content + b"end"


def test_an_edit_copies_one_piece():
    value = in_pieces(bytes(5 * MIB))
    tracemalloc.start()
    try:
        versions = [overwritten(value, offset, b"x") for offset in (0, MIB, 5 * MIB - 1, 5 * MIB)]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 * PIECE_BYTES * len(versions)


def test_a_joined_copy_is_shared_while_it_is_used_and_dropped_afterwards():
    versions = [in_pieces(bytes(MIB))]
    used = bytes(versions[0])
    for offset in range(20):
        versions.append(overwritten(versions[-1], offset, b"x"))
        assert bytes(versions[-1]).count(b"x", 0, 20) == offset + 1
    assert bytes(versions[0]) is used
    assert sum(len(one.joined or b"") for one in versions) <= IDLE_COPIES_BYTES_MAX + MIB
