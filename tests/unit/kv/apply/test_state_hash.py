"""Unhashable results and exhausted memory in `apply` do not make nodes diverge."""

import msgspec
import pytest

from raftkv.kv import store
from raftkv.kv.apply import state_hash
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, RESULT_LOST, Opcode
from raftkv.kv.store import KvStore
from raftkv.types import Table
from tests.support.kv.commands import command
from tests.support.kv.driver import apply
from tests.support.planted import assert_catches

APPEND = int(Opcode.APPEND)


def store_whose_append(outcome):
    """Return a store in which APPEND does its work and then returns `outcome()`."""
    one = KvStore()
    append = one._handlers[APPEND]
    one._handlers[APPEND] = lambda keyspace, words: append(keyspace, words) and outcome()
    return one


def test_a_change_whose_result_cannot_be_hashed_stays_and_says_so():
    one = store_whose_append(lambda: 1 << 70)
    results = apply(one, [command("APPEND", "k", "v"), command("GET", "k")])
    assert results == [RESULT_LOST, b"v"]
    assert "was executed" in results[0].message
    assert "OverflowError" in one.alarms[0].traceback


def test_exhausted_memory_is_not_taken_for_a_defect():
    def exhausted():
        raise MemoryError

    with pytest.raises(MemoryError):
        apply(store_whose_append(exhausted), [command("APPEND", "k", "v")])


def test_a_text_that_can_be_hashed_is_hashed_as_it_is():
    pieces = []
    state_hash.hash_results(pieces.append, ["\u00e9"], [])
    assert b"".join(pieces) == b"\x92\x91\xa2\xc3\xa9\x90"


@pytest.mark.parametrize("length", [512, 513])
def test_a_nested_string_is_shortened_only_if_it_is_long(length):
    text, pieces = b"x" * length, []
    state_hash.hash_results(pieces.append, [1, Table((b"s", [[b"1-0", [b"f", text]]]))], [])
    outline = text if length == 512 else [length, text[:256], text[-256:]]
    assert msgspec.msgpack.decode(b"".join(pieces)) == [
        [1, [b"s", [[b"1-0", [b"f", outline]]]]],
        [],
    ]


def _always_escaped(value):
    return state_hash._encode([[text.encode("unicode_escape") for text in value[0]], value[1]])


PLANTED = {
    "always escapes": (
        test_a_text_that_can_be_hashed_is_hashed_as_it_is,
        state_hash,
        "_encoded",
        _always_escaped,
    ),
    "plain error": (
        test_a_change_whose_result_cannot_be_hashed_stays_and_says_so,
        store,
        "RESULT_LOST",
        INTERNAL_ERROR,
    ),
    "memory contained": (
        test_exhausted_memory_is_not_taken_for_a_defect,
        store,
        "MACHINE_ERRORS",
        (),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_bug_is_found(name):
    assert_catches(*PLANTED[name])
