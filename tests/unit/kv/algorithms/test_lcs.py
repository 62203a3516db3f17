"""LCS against the plain table of dynamic programming, and its limits."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import CommandError
from raftkv.kv.algorithms.lcs import common_length, common_pieces

TEXTS = st.text("abc", max_size=20).map(str.encode)


def length_by_table(first, second):
    above = [0] * (len(second) + 1)
    for byte in first:
        row = [0]
        for place, other in enumerate(second):
            row.append(above[place] + 1 if byte == other else max(above[place + 1], row[-1]))
        above = row
    return above[-1]


@given(TEXTS, TEXTS)
def test_common_pieces_form_a_longest_common_subsequence(first, second):
    pieces = common_pieces(first, second)
    assert sum(size for _, _, size in pieces) == length_by_table(first, second)
    assert common_length(first, second) == length_by_table(first, second)
    for start, other, size in pieces:
        assert size
        assert first[start : start + size] == second[other : other + size]
    for (later, later_other, _), (start, other, size) in pairwise(pieces):
        assert start + size <= later
        assert other + size <= later_other


@pytest.mark.parametrize(("first", "second"), [(4097, 4096), (1, 65_537), (65_537, 1)])
def test_texts_that_would_take_long_are_refused(first, second):
    with pytest.raises(CommandError, match="too long for LCS"):
        common_length(b"a" * first, b"a" * second)
