"""Estimates and encodings of sketches that no PFADD has made."""

from __future__ import annotations

import pytest

from raftkv.errors import CommandError
from raftkv.kv.algorithms import hyperloglog
from raftkv.kv.algorithms.hyperloglog import REGISTERS, encode_registers, estimate, registers_of


def test_runs_take_the_fewest_codes() -> None:
    registers = (b"\1" * 5 + b"\2" + bytes(64) + b"\x20" * 4).ljust(REGISTERS, b"\0")
    hll = encode_registers(registers)
    assert hll[16:] == b"\x83\x80\x84\x3f\xff\x7f\xb5"
    assert registers_of(hll) == registers
    for damaged in (hll[:-1], hll + b"\0", hll[:-1] + b"\xb3\x82"):
        with pytest.raises(CommandError, match="Corrupted"):
            registers_of(damaged)


def test_an_unchanged_sketch_is_estimated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    hll = encode_registers(b"\1" * 9 + bytes(REGISTERS - 9))
    assert hyperloglog.cardinality([hll]) == hyperloglog.cardinality([hll, hll]) == 9
    monkeypatch.setattr(hyperloglog, "estimate", None)
    assert hyperloglog.cardinality([hll]) == hyperloglog.cardinality([hll, hll]) == 9


@pytest.mark.parametrize("value", [50, 51, 63])
def test_an_estimate_always_fits_a_reply(value: int) -> None:
    assert estimate(bytes([value]) * REGISTERS) == (1 << 63) - 1
    assert 0 < estimate(bytes([value]) * (REGISTERS - 1) + b"\1") < 1 << 63
