"""Each rule that a later cluster version changed still replays as in the releases that had it."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.batch_codec import DecodedBatch
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.old import rulebook
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, reload, scripting, store_at
from tests.support.kv.old_rules import first_difference, logs_by_rule

# These pass a limit, which takes many keys or bytes.
LARGE = ("keys_is_charged", "randomkey_examines", "xclaim_without_change_depends", "large_flushes")
# The logs that reveal an old rule, unless they have its name.
REVEALED_BY = {
    "dryrun_follows_redis_7_0": "dryrun_with_wait_outside_blocking",
    "dryrun_lacks_later_commands": "dryrun_knows_the_commands_of_7",
    "groups_follow_redis_7_0": "consumers_have_no_active_time",
    "history_keeps_whole_values": "history_keeps_whole_strings",
    "large_results_are_lost": "large_result_of_a_write_is_lost",
    "listings_examine_all_databases": "scan_examines_all_databases",
    "long_names_in_errors": "long_names_in_stream_errors",
    "no_tombstones": "removals_leave_no_tombstones",
    "script_effects_expire_keys": "script_effects_in_a_transaction_expire_keys",
    "sorted_set_tree_shape": "tree_shape_after_zadd",
}


def cases(names):
    return [pytest.param(one, marks=[pytest.mark.slow] * one.startswith(LARGE)) for one in names]


@pytest.mark.parametrize("rule", cases(logs_by_rule()))
def test_the_logs_of_an_old_rule_give_the_hashes_of_its_releases(rule):
    for variant, entries in logs_by_rule()[rule].items():
        store = KvStore()
        # The last two entries raise the cluster version, and read the content.
        assert first_difference(store, entries[:-2]) is None, variant
        if variant.endswith("/plain"):
            assert first_difference(reload(store), entries) is None, f"snapshot of {variant}"
        assert first_difference(store, entries) is None, variant


@pytest.mark.parametrize("name", cases(rule.name for rule in rulebook.OLD_RULES))
def test_a_golden_log_fails_without_any_one_old_rule(name, monkeypatch):
    others = tuple(rule for rule in rulebook.OLD_RULES if rule.name != name)
    monkeypatch.setattr(rulebook, "OLD_RULES", others)
    logs = logs_by_rule()[REVEALED_BY.get(name, name)]
    assert any(first_difference(KvStore(), entries) for entries in logs.values())


def test_old_rules_are_listed_from_the_newest_to_the_oldest():
    versions = [rule.last_version for rule in rulebook.OLD_RULES]
    assert versions == sorted(versions, reverse=True)


def test_reads_follow_the_version_through_a_dry_run_and_a_snapshot(monkeypatch):
    """A version that is still served may have old rules, and its reads bypass the log."""
    rule = rulebook.OldRule("old", NEWEST - 1, {Opcode.STRLEN: lambda _: lambda *_: "old"})
    monkeypatch.setattr(rulebook, "OLD_RULES", (rule,))
    store, read = store_at(NEWEST - 1), (int(Opcode.STRLEN), b"k")
    switch, transaction = (int(Opcode.SET_LEVEL), NEWEST), (int(Opcode.EXEC), 0, 1, 2, *read)
    store.steps_of(DecodedBatch(0, 0, 0, [switch]), b"k")
    for one in (store, reload(store)):
        assert one.execute_all([read, transaction]) == ["old", ["old"]]
        assert apply(one, [read, switch, read]) == ["old", "OK", 0]
        assert one.execute_all([read, transaction]) == [0, [0]]


def test_scripts_follow_the_version(monkeypatch):
    old = dict.fromkeys((Opcode.STRLEN, Opcode.APPEND), lambda _: lambda *_: 7)
    monkeypatch.setattr(rulebook, "OLD_RULES", (rulebook.OldRule("old", NEWEST, old),))
    store, text = (
        store_at(NEWEST),
        b"return {redis.call('STRLEN', 'k'), redis.call('APPEND', 'k', 1)}",
    )
    dry_run = store.start_dry_run(scripting(), (0, 0, 0), NEWEST)
    result = dry_run.perform(PARSERS[b"EVAL"]([b"EVAL", text, b"0"], Limits())).result
    dry_run.close()
    assert result == [7, 7]
