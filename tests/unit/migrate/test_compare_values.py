"""How a comparison treats deadlines, encodings and names."""

from __future__ import annotations

import pytest

from raftkv.migrate.compare.values import DecodedKey, Timing, compare, decoded, quoted
from raftkv.migrate.redis_records import Record
from tests.support.cli.rdb import MORTAL_FIELDS

NOW = 1_000_000
TIMING = Timing(NOW, tolerance_ms=60_000)


@pytest.mark.parametrize(
    ("source_ms", "cluster_ms", "outcome"),
    [
        (NOW + 1, NOW + 60_001, "equal"),
        (NOW + 1, NOW + 60_002, "expiry"),
        (NOW + 60_002, NOW + 1, "expiry"),
        (0, NOW + 1, "expiry"),
        (NOW + 1, 0, "expiry"),
        (NOW - 1, NOW + 1, "equal"),
        (NOW - 1, 0, "extra"),
        (NOW + 2000, None, "expired"),
        (NOW + 2001, None, "missing"),
        (0, None, "missing"),
    ],
)
@pytest.mark.parametrize("of_field", [False, True])
def test_ttls_are_compared(source_ms: int, cluster_ms: int | None, outcome: str, of_field: bool):
    def value(ms: int) -> DecodedKey:
        if of_field and ms:
            return DecodedKey("hash", {b"f": b"v"}, 0, {b"f": ms})
        return DecodedKey("hash", {b"f": b"v"}, ms)

    cluster = None if cluster_ms is None else value(cluster_ms)
    assert compare(value(source_ms), cluster, TIMING).outcome == outcome


@pytest.mark.parametrize(("ms", "outcome"), [(NOW + 2000, "equal"), (NOW + 2001, "value")])
def test_a_field_may_have_expired_on_either_side(ms: int, outcome: str) -> None:
    both, one = (
        DecodedKey("hash", {b"f": b"", b"g": b""}, 0, {b"f": ms}),
        DecodedKey("hash", {b"g": b""}),
    )
    assert compare(both, one, TIMING).outcome == compare(one, both, TIMING).outcome == outcome
    assert compare(both, None, TIMING).outcome == "missing"


def test_encodings_do_not_matter() -> None:
    large, small = (MORTAL_FIELDS[name] for name in ("Redis 7.4", "Redis 7.4, small"))
    assert decoded(Record(b"k", large, 0)) == decoded(Record(b"k", small, 0))


def test_names_are_unambiguous() -> None:
    assert quoted('é "\n\x85\\x85'.encode() + b"\x85") == r'"é \"\x0a\xc2\x85\\x85\x85"'


@pytest.mark.parametrize(
    ("source", "cluster", "detail"),
    [
        (b'{"a":100.0,"b":[{"c":1,"d":2}]}', b'{"b":[{"d":2,"c":1}],"a":100}', ""),
        (b'{"a":[0,1]}', b'{"a":[0,true]}', '$["a"][1] differs'),
        (b"9007199254740993", b"9007199254740992.0", "$ differs"),
        (b"[1,2]", b"[2,1]", "$[0] differs"),
        (b"[]", b"{}", "$ differs"),
        (b"[1]", b"[1,1]", "$ has 1 element in the source, 2 in the cluster"),
        (b"{}", b'{"a":null}', '$["a"] is only in the cluster'),
    ],
)
def test_documents_are_compared_by_value(source: bytes, cluster: bytes, detail: str) -> None:
    finding = compare(DecodedKey("ReJSON-RL", source), DecodedKey("ReJSON-RL", cluster), TIMING)
    assert finding == ("value" if detail else "equal", detail)
