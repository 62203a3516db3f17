"""The frame in which a member says whether it is fit to lead."""

from __future__ import annotations

import pytest

from raftkv.errors import ProtocolError
from raftkv.replica.fitness import Report, decode, encode, is_fit
from tests.support.repo import GOLDEN


def test_the_frame_keeps_its_format() -> None:
    bodies = [*map(bytes.fromhex, (GOLDEN / "peer-fitness-v6.txt").read_text().splitlines()[1:])]
    expected = [Report((), 3_600_000, False), Report(("disk", "lua"), 0, True)]
    assert [*map(decode, bodies)] == expected
    assert [*map(encode, expected)] == bodies


def test_a_cause_of_a_later_version_makes_a_node_unfit() -> None:
    assert not is_fit(decode(encode([["heat"], 0, False, "more"])), needs_lua=False)


@pytest.mark.parametrize(
    "body",
    [b"", b"\x93\x91\xa1\xff\x00\xc2", encode([[], -1, False]), encode([["a"] * 17, 0, False])],
)
def test_an_invalid_frame_is_a_protocol_error(body: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode(body)
