"""Each rule that keeps nodes equal despite defects and memory bounds has a test that guards it.

A case removes one rule and expects the named test to fail.
"""

import pytest

from raftkv.kv import store
from raftkv.kv.apply import state_hash, transactions
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, RESULT_LOST, Opcode
from raftkv.kv.lua.dry_run import Rehearsal
from raftkv.kv.state.history import DELETE
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.store import KvStore
from raftkv.replica.offline import skip_entry
from raftkv.transport import handshake
from tests.support.kv.driver import apply
from tests.unit.kv.lua.test_scripting import command
from tests.unit.kv.state import test_entry_memory as memory
from tests.unit.replica.offline import test_skip_entry
from tests.unit.transport import test_handshake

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


def _always_escaped(value):
    return state_hash._encode([[text.encode("unicode_escape") for text in value[0]], value[1]])


def _record_every_key(self, record=Keyspace.record):
    key, before, _ = self.undo[0]
    if len(self.undo) == 1 and before is None and self.held(key) is None:
        self.history.add((self.revision, DELETE, key, None, None))
    record(self)


def _refusable(keyspace, words):
    transactions._check_room(keyspace, transactions.commands_inside(words))
    return transactions.repeat_script(keyspace, words)


def _old_entry(patch):
    memory.test_an_old_entry_ends_as_if_nothing_had_been_trimmed_early(
        [(int(Opcode.HISTORY),)], patch
    )


def _other_skips(_patch):
    test_handshake.test_nodes_link_only_if_they_skip_the_same_entries_or_one_is_new({}, 5, False)


def plain(test):
    return lambda _patch: test()


BUGS = {
    "always escapes": (
        (state_hash, "_encoded", _always_escaped),
        plain(test_a_text_that_can_be_hashed_is_hashed_as_it_is),
    ),
    "plain error": (
        (store, "RESULT_LOST", INTERNAL_ERROR),
        plain(test_a_change_whose_result_cannot_be_hashed_stays_and_says_so),
    ),
    "memory contained": (
        (store, "MACHINE_ERRORS", ()),
        plain(test_exhausted_memory_is_not_taken_for_a_defect),
    ),
    "trims before a look": ((store, "_after_last_history_read", lambda _: 0), _old_entry),
    "event of nothing": (
        (Keyspace, "record", _record_every_key),
        plain(memory.test_a_key_made_and_removed_by_a_transaction_leaves_no_event),
    ),
    "limit in old entries": (
        (cluster_version, "VERSION_4", cluster_version.SAID),
        plain(memory.test_before_level_4_long_results_are_returned),
    ),
    "effects refused": (
        (store, "_HANDLERS", store._HANDLERS | {int(Opcode.SCRIPTED): _refusable}),
        plain(memory.test_the_single_effect_of_a_script_is_not_refused_when_it_is_applied),
    ),
    "refusal forgotten": (
        (Rehearsal, "_must_pin", lambda *_: False),
        plain(memory.test_what_a_rehearsal_refused_stays_refused_although_the_entry_expires_more),
    ),
    "links despite skips": ((handshake, "_skip_alike", lambda *_: True), _other_skips),
    "skips a version": (
        (skip_entry, "_NEVER_SKIPPED", {}),
        plain(test_skip_entry.test_an_entry_that_raises_the_version_is_not_skipped),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name, monkeypatch):
    bug, test = BUGS[name]
    with monkeypatch.context() as patch:
        test(patch)
    monkeypatch.setattr(*bug)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        test(monkeypatch)
