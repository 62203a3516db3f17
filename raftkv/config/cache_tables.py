"""Reads the [[caches]] tables of a config file."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from raftkv.config.cache_rules import (
    DATABASE,
    KEEP,
    NO_PATTERN,
    PREFIX_BYTES_MAX,
    RULES_MAX,
    SIZE,
    CacheRule,
)
from raftkv.config.units import parse_quantity
from raftkv.config.validation import check_value, did_you_mean, type_name
from raftkv.config.value_types import Number

CACHES: Final = "caches"
# The allowed values and the meaning of each key.
CACHE_KEYS: Final = {
    "db": (DATABASE.allowed, DATABASE.meaning),
    "prefix": (
        f"a string of up to {PREFIX_BYTES_MAX} bytes",
        "Optional; limits the rule to the keys that begin with it. It is not a pattern.",
    ),
    "size": (SIZE.allowed, SIZE.meaning),
    "keep": ("true", "In place of `size`: never evict these keys."),
}


def read_caches(value: object) -> tuple[CacheRule, ...] | list[str]:
    """Parse the tables; return the sorted rules or a list of error messages."""
    if not isinstance(value, list) or not all(isinstance(table, dict) for table in value):
        return [f"{CACHES}: is {type_name(value)}; allowed: one [[caches]] table per rule"]
    if len(value) > RULES_MAX:
        return [f"{CACHES}: has {len(value)} entries; allowed: up to {RULES_MAX} rules"]
    problems: list[str] = []
    rules: dict[tuple[int, bytes], CacheRule] = {}
    for position, table in enumerate(value):
        try:
            rule = _read_rule(table)
            if rules.setdefault((rule.db, rule.prefix), rule) is not rule:
                raise ValueError("prefix: repeats an earlier rule; allowed: one per db and prefix")
        except ValueError as error:
            problems.append(f"{CACHES}[{position}].{error}")
    return problems or tuple(sorted(rules.values()))


def table_of(rule: CacheRule) -> dict[str, str | int]:
    """Return the table from which a rule was read."""
    size = {"size": rule.bytes_max} if rule.bytes_max else {"keep": True}
    return {"db": rule.db, "prefix": rule.prefix.decode(), **size}


def _read_rule(table: Mapping[str, Any]) -> CacheRule:
    for name in table:
        if name not in CACHE_KEYS:
            raise ValueError(f"{name}: unknown setting{did_you_mean(name, list(CACHE_KEYS))}")
    prefix, keeps = table.get("prefix", ""), table.get("keep", False)
    if not isinstance(prefix, str):
        raise _invalid("prefix", f"is {type_name(prefix)}")
    if len(prefix.encode()) > PREFIX_BYTES_MAX:
        raise _invalid("prefix", "is too long")
    if "*" in prefix:
        raise ValueError(f"prefix: {NO_PATTERN}")
    if not isinstance(keeps, bool):
        raise _invalid("keep", f"is {type_name(keeps)}")
    if keeps and "size" in table:
        raise ValueError("size: contradicts keep; allowed: one of the two")
    size = KEEP if keeps else _read_number(table, "size", SIZE)
    return CacheRule(_read_number(table, "db", DATABASE), prefix.encode(), size)


def _read_number(table: Mapping[str, Any], name: str, kind: Number) -> int:
    if name not in table:
        raise _invalid(name, "is missing")
    value = table[name]
    try:
        number: int = parse_quantity(value, kind.unit) if isinstance(value, str) else value
    except ValueError as error:
        raise _invalid(name, f"{value!r:.80} {error}") from None
    if problem := check_value(kind, number):
        raise _invalid(name, problem)
    return number


def _invalid(name: str, problem: str) -> ValueError:
    return ValueError(f"{name}: {problem}; allowed: {CACHE_KEYS[name][0]}")
