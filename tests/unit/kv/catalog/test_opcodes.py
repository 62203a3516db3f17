"""Opcodes are part of the log format: released ones never change, and each is declared."""

from __future__ import annotations

from raftkv.kv.apply import dispatch, registry
from raftkv.kv.catalog import opcodes
from raftkv.kv.catalog.cluster_version import LAST_RELEASED
from raftkv.kv.catalog.opcodes import INDEX_OPCODES, SEARCH_OPCODES, Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.commands.operation import NO_KEYS
from tests.support.repo import GOLDEN_KV
from tests.tools.golden.write_opcodes import opcode_lines, operand_lines

RELEASED = (GOLDEN_KV / f"opcodes-{LAST_RELEASED}.txt").read_text("utf-8").splitlines()


def test_released_opcodes_keep_their_numbers_and_flags():
    recorded = [line for line in RELEASED if line.startswith("Opcode.")]
    assert [*opcode_lines(LAST_RELEASED)] == recorded, (
        "old logs depend on these; in table.py, give the changed command a new opcode"
    )


def test_released_operands_gain_no_values():
    changed = {line for line in RELEASED if not line.startswith("Opcode.")} - {*operand_lines()}
    assert not changed, "older members would misread it; add a new opcode, with an enum of its own"


def test_every_opcode_is_declared_once():
    modules = (*registry._DATA, *registry._OTHERS, *dispatch._WRAPPERS)
    declared = [opcode for module in modules for opcode in module.OPERATIONS]
    wrong = [name for name, opcode in Opcode.__members__.items() if declared.count(opcode) != 1]
    assert not wrong, "list each in OPERATIONS of one module, and a new module in registry.py"


def test_every_write_to_a_key_declares_its_keyspace_events():
    silent = {
        Opcode(opcode).name
        for opcode, one in dispatch.OPERATIONS.items()
        if opcode in opcodes.ONCE_OPCODES and one.keys != NO_KEYS and one.events is None
    }
    assert silent == {"EVAL", "LEASE_ATTACH", "LEASE_DETACH", "XACK", "XNACK"}, (
        "give its Operation `events`; if Redis emits none for it, list it here"
    )


def test_sliced_opcodes_are_reads():
    assert not opcodes.SLICED_OPCODES & opcodes.WRITE_OPCODES
    assert opcodes.is_write((Opcode.SET, b"k", b"v"))
    assert opcodes.is_write((1, b"k", b"v"))
    assert not opcodes.is_write((Opcode.GET, b"k"))
    assert opcodes.is_sliced((int(Opcode.KEYS), b"*"))
    assert not opcodes.is_sliced((Opcode.GET, b"k"))


def test_the_commands_of_indexes_have_their_trait_and_run_alone() -> None:
    reads = {opcode.name.replace("_", ".") for opcode in SEARCH_OPCODES}
    writes = {opcode.name for opcode in INDEX_OPCODES}
    for row in ROWS:
        is_of_index = row.name in reads or not writes.isdisjoint(row.logged)
        assert ("index" in row.traits) == is_of_index, row.name
        assert not is_of_index or row.traits & {"sliced", "audited"}, row.name
