"""Every rule that a later cluster version changed, with the last version that had it.

The state hash covers all results, so an old entry must replay exactly as it first ran, bugs
included. A store follows today's rules, except for those in `OLD_RULES` that its version still has.
They apply from the newest to the oldest, so each describes only how it differs from the version
after it. A golden log covers each one.

Docs: docs/internals/changes.md#change-a-result.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.operation import Handler
from raftkv.kv.old import commands, dry_run, legacy_checker, streams
from raftkv.kv.old.legacy_persistent_list import updated_in_runs
from raftkv.kv.state.memory.memory_accounting import UNLIMITED
from raftkv.kv.state.rules import Rules

# Makes an old handler out of that of the following version.
type Replacement = Callable[[Callable[..., object]], Handler]


class OldRule(NamedTuple):
    """One way in which the versions up to `last_version` differ from the next.

    Attributes:
        handlers: The replacement for each opcode that differs.
        fields: The values of the fields of `Rules` that differ.
    """

    name: str
    last_version: int
    handlers: Mapping[Opcode, Replacement] = MappingProxyType({})
    fields: Mapping[str, Any] = MappingProxyType({})


def _passing(*opcodes: Opcode, **arguments: object) -> dict[Opcode, Replacement]:
    """Call the newer handlers with other keyword arguments."""
    return dict.fromkeys(opcodes, lambda newer: partial(newer, **arguments))


def _wrapping(opcode: Opcode, wrapper: Callable[..., object]) -> dict[Opcode, Replacement]:
    """Call `wrapper` with the newer handler as its first argument."""
    return {opcode: lambda newer: partial(wrapper, newer)}


def _replacing(opcode: Opcode, handler: Handler) -> dict[Opcode, Replacement]:
    return {opcode: lambda _newer: handler}


_DRYRUN: Final = Opcode.ACL_DRYRUN
_RANGES: Final = (Opcode.ZRANGE, Opcode.ZRANGESTORE, Opcode.ZCOUNT, Opcode.ZREMRANGE)
_DELIVERIES: Final = (Opcode.XREADGROUP, Opcode.XCLAIM, Opcode.XAUTOCLAIM)
_CONSUMERS: Final = (Opcode.XGROUP_CREATECONSUMER, Opcode.XGROUP_DELCONSUMER)

# Newest first.
OLD_RULES: Final = (
    OldRule("one_user_takes_a_whole_budget", 8, fields={"shares_budgets": False}),
    OldRule(
        "dryrun_lacks_later_commands",
        NEWEST - 1,
        _wrapping(_DRYRUN, dry_run.without_later_commands),
    ),
    OldRule(
        "errors_of_undone_writes_are_free", 8, fields={"counts_errors_of_undone_writes": False}
    ),
    OldRule("large_results_are_lost", 6, fields={"keeps_large_results": False}),
    OldRule("dryrun_without_implied_grants", 6, _passing(_DRYRUN, with_grants=dry_run.unchanged)),
    OldRule(
        "dryrun_follows_redis_7_0",
        5,
        _passing(_DRYRUN, command_rules=legacy_checker.LEGACY_COMMAND_RULES),
    ),
    OldRule(
        "delivery_counts_pass_the_maximum",
        5,
        _passing(*_DELIVERIES, rules=streams.UncappedCounts()),
    ),
    OldRule("hgetex_repeats_a_deleted_field", 5, _wrapping(Opcode.HGETEX, commands.hgetex)),
    OldRule(
        "infinity_times_zero_is_zero",
        5,
        _passing(Opcode.ZINTER, Opcode.ZINTERSTORE, undefined=0.0),
    ),
    OldRule("no_tombstones", 4, fields={"keeps_tombstones": False}),
    OldRule("listings_examine_all_databases", 4, fields={"lists_one_database": False}),
    # Only the tombstones of an entry that goes on to raise the version reveal it.
    OldRule("large_flushes_replace_the_buckets", 4, fields={"flushes_small_parts_by_key": False}),
    OldRule(
        "randomkey_examines_all_databases",
        4,
        _passing(Opcode.RANDOMKEY, choose=commands.key_sampled_among_all),
    ),
    OldRule("dryrun_without_implied_denials", 4, _passing(_DRYRUN, with_denials=dry_run.unchanged)),
    OldRule("history_keeps_whole_values", 3, fields={"keeps_edits": False}),
    OldRule("history_is_not_trimmed_before_a_read", 3, fields={"trims_before_reads": False}),
    OldRule("unlimited_results", 3, fields={"limits_results": False}),
    OldRule("unlimited_overshoot", 3, fields={"limits_overshoot": False}),
    OldRule("script_effects_need_room", 3, fields={"trusts_script_effects": False}),
    OldRule("script_effects_expire_keys", 3, fields={"expires_once_per_transaction": False}),
    OldRule("long_names_in_errors", 3, fields={"quoted_bytes_max": UNLIMITED}),
    OldRule(
        "swapdb_moves_reserved_names",
        3,
        _passing(Opcode.SWAPDB, is_reserved=lambda _key: False),
    ),
    OldRule("swapdb_expires_its_target", 3, _passing(Opcode.SWAPDB, vacate=commands.expire)),
    OldRule(
        "sort_reads_other_databases",
        3,
        _passing(Opcode.SORT, Opcode.SORT_STORE, may_read=lambda _prefix, _key: True),
    ),
    OldRule(
        "randomkey_from_one_bucket",
        3,
        _passing(Opcode.RANDOMKEY, choose=commands.key_of_one_bucket),
    ),
    OldRule("lex_search_by_tree", 3, _passing(*_RANGES, search=commands.search_by_tree)),
    OldRule("sorted_set_tree_shape", 3, _passing(Opcode.ZADD, Opcode.ZREM, update=updated_in_runs)),
    OldRule(
        "xsetid_below_a_deleted_entry",
        3,
        _passing(Opcode.XSETID, lowest_id=streams.lowest_id),
    ),
    OldRule(
        "groups_follow_redis_7_0",
        3,
        _passing(*_DELIVERIES, *_CONSUMERS, Opcode.XACK, Opcode.XINFO, rules=streams.Redis70()),
    ),
    OldRule(
        "dryrun_with_old_key_checks",
        3,
        _passing(_DRYRUN, arities=dry_run.OLD_ARITIES, checker_of=dry_run.old_checker),
    ),
    OldRule("idletime_is_an_error", 2, _replacing(Opcode.OBJECT_IDLETIME, commands.idletime)),
    OldRule("kv_get_without_type", 1, _replacing(Opcode.KV_GET, commands.kv_get)),
)


def rules_at(version: int) -> Rules:
    fields: dict[str, Any] = {}
    for rule in OLD_RULES:
        if version <= rule.last_version:
            fields |= rule.fields
    return Rules(version, **fields)


def handlers_at(version: int, todays: Mapping[int, Handler]) -> dict[int, Handler]:
    """Return a version's handler for each opcode that has ever changed."""
    handlers = {int(opcode): todays[opcode] for rule in OLD_RULES for opcode in rule.handlers}
    for rule in OLD_RULES:
        if version <= rule.last_version:
            for opcode, replacement in rule.handlers.items():
                handlers[opcode] = replacement(handlers[opcode])
    return handlers
