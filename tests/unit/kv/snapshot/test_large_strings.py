"""Encoding without copying long strings gives the same bytes."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from raftkv.kv.snapshot.strings import encode_around, holds_long

LONG = b"x" * 70_000
MIN = 65_536


@pytest.mark.parametrize(
    "value",
    [
        LONG,
        [LONG],
        [(3, 1, {b"key": (LONG, 0, 5, 6, 7)})],
        (1 << 40, [None, LONG, b"between", LONG], b"behind"),
        [(9, 1, b"k" * 300, 1, (LONG, 12345678901, 1, 2, 3))],
    ],
)
def test_the_bytes_are_those_of_the_encoder(value: Any) -> None:
    assert holds_long(value, MIN)
    parts = encode_around(value, MIN)
    assert b"".join(parts) == msgspec.msgpack.encode(value)
    assert any(part is LONG for part in parts), "it was copied"


@pytest.mark.parametrize("value", [b"x" * MIN, [1, None, {b"k": b"v"}], {}, 7, [[]]])
def test_holds_long_is_false_for_short_values(value: Any) -> None:
    assert not holds_long(value, MIN)
