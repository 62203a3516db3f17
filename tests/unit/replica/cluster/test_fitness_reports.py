"""The frame in which a member says whether it is fit to lead."""

from __future__ import annotations

import pytest
from msgspec.msgpack import encode as pack

from raftkv.errors import ProtocolError
from raftkv.replica.cluster.fitness import Report, decode, encode, is_fit
from tests.support.repo import GOLDEN


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        (6, [Report((), 3_600_000, False), Report(("disk", "lua"), 0, True)]),
        (7, [Report((), 3_600_000, False, 0), Report(("slow",), 0, False, 800)]),
        (9, [Report((), 0, False, 3, ("n1", "n2")), Report((), 0, False, None, ("n1",))]),
    ],
)
def test_the_frame_keeps_its_format(version: int, expected: list[Report]) -> None:
    lines = (GOLDEN / f"peer-fitness-v{version}.txt").read_text().splitlines()
    bodies = [*map(bytes.fromhex, lines[1:])]
    assert [*map(decode, bodies)] == expected
    assert [*map(encode, expected)] == bodies


def test_a_cause_of_a_later_version_makes_a_node_unfit() -> None:
    assert not is_fit(decode(pack([["heat"], 0, False, 0, [], "more"])), needs_lua=False)


@pytest.mark.parametrize(
    "body",
    [b"", b"\x93\x91\xa1\xff\x00\xc2", pack([[], -1, False]), pack([["a"] * 17, 0, False])],
)
def test_an_invalid_frame_is_a_protocol_error(body: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode(body)
