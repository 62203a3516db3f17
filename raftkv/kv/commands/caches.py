"""The commands that change cache rules, and the eviction of the keys that the leader chose.

The leader's choice may be out of date when it is applied, so `evict` alone decides whether a key
may go. See docs/internals/caches.md.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from raftkv.config.cache_rules import KEEP, PREFIX_BYTES_MAX, RULES_MAX, SIZE, CacheRule
from raftkv.config.schema import Limits
from raftkv.config.units import parse_quantity
from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR
from raftkv.kv.catalog.databases import MARK, RESERVED_NAME, parse_database
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Keys, Operation
from raftkv.kv.state.entries import DEADLINE, MODIFY_REVISION, VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.caches import CacheRules, checked_rule, name_of

TOO_MANY_RULES: Final = f"ERR a cluster can have at most {RULES_MAX} cache rules"
_INVALID_SIZE: Final = "ERR the size of a cache must be KEEP, or from 1kb to 1024tb, such as 200mb"


def add_rule(keyspace: Keyspace, command: Command) -> object:
    """Add or replace a cache rule. Operands: database, prefix, size in bytes or 0 to keep."""
    _set_rules(keyspace, [*keyspace.system.caches.rules, checked_rule(*command[1:])])
    return OK


def remove_rule(keyspace: Keyspace, command: Command) -> object:
    """Remove a cache rule; return whether it existed. Operands: database, prefix."""
    _, db, prefix = command
    name, rules = name_of(checked_rule(db, prefix, KEEP)), keyspace.system.caches.rules
    others = [rule for rule in rules if name_of(rule) != name]
    if len(others) < len(rules):
        _set_rules(keyspace, others)
    return len(rules) - len(others)


def seed_rules(keyspace: Keyspace, command: Command) -> object:
    """Adopt a config file's rules, unless the cluster has had any.

    Operands: one or more of: database, prefix, size.
    """
    rules = [checked_rule(*command[at : at + 3]) for at in range(1, len(command), 3)]
    if rules and not keyspace.system.caches.had_rules:
        _set_rules(keyspace, rules)
    return OK


def _set_rules(keyspace: Keyspace, wanted: Iterable[CacheRule]) -> None:
    rules = CacheRules(wanted)
    if len(rules) > RULES_MAX:
        raise CommandError(TOO_MANY_RULES)
    keyspace.set_caches(keyspace.system.caches.with_rules(rules))


def set_full(keyspace: Keyspace, command: Command) -> object:
    """Withdraw or grant the headroom above `maxmemory`. Operands: 1 to withdraw, 0 to grant."""
    _, is_full = command
    caches = keyspace.system.caches
    keyspace.set_caches(caches._replace(is_full=bool(is_full and caches.rules.sizes)))
    return OK


def evict(keyspace: Keyspace, command: Command) -> object:
    """Evict keys under one revision; return their number.

    Operands: one or more of: key, its modify revision when the leader chose it.
    """
    caches, events = keyspace.system.caches, keyspace.local.events
    evicted, count = dict(caches.evicted), 0
    for key, revision in zip(command[1::2], command[2::2], strict=True):
        entry, cache = keyspace.held(key), caches.rules.cache_of(key)
        if entry is None or cache is None or entry[MODIFY_REVISION] != revision:
            continue
        # Attaching a lease does not change the revision.
        if keyspace.leases.bound and keyspace.lease_of(key):
            continue
        if awaits_expiry(entry, keyspace.log_time_ms) or keyspace.system.move.fences(key):
            continue
        keyspace.remove(key)
        evicted[cache] += 1
        count += 1
        if events is not None:
            events.add("e", b"evicted", key)
    if count:
        keyspace.revision += 1
        total = caches.evicted_total + count
        keyspace.set_caches(caches._replace(evicted=evicted, evicted_total=total))
    return count


def awaits_expiry(entry: Entry, now_ms: int) -> bool:
    """Whether a key or one of its fields has expired. Apply may remove more than its dry run."""
    value = entry[VALUE]
    return 0 < entry[DEADLINE] <= now_ms or (
        type(value) is not bytes and 0 < value.due_ms <= now_ms
    )


def parse_raft_cache(arguments: list[bytes], _limits: Limits) -> Command:
    """RAFT CACHE ADD db prefix size|KEEP | REMOVE db prefix"""
    match arguments[2].upper(), arguments[3:]:
        case b"ADD", [db, prefix, size]:
            return (int(Opcode.CACHE_ADD), *_parse_scope(db, prefix), _parse_size(size))
        case b"REMOVE", [db, prefix]:
            return (int(Opcode.CACHE_REMOVE), *_parse_scope(db, prefix))
    raise CommandError(SYNTAX_ERROR)


def _parse_scope(text: bytes, prefix: bytes) -> tuple[int, bytes]:
    db = parse_database(text)
    if len(prefix) > PREFIX_BYTES_MAX:
        raise CommandError(f"ERR the prefix of a cache can have at most {PREFIX_BYTES_MAX} bytes")
    if not db and prefix.startswith(MARK):
        raise CommandError(RESERVED_NAME)
    return db, prefix


def _parse_size(text: bytes) -> int:
    if text.upper() == b"KEEP":
        return KEEP
    try:
        size = parse_quantity(text.decode(), SIZE.unit)
    except ValueError:
        raise CommandError(_INVALID_SIZE) from None
    if not SIZE.low <= size <= SIZE.high:
        raise CommandError(_INVALID_SIZE)
    return size


OPERATIONS: Final = {
    Opcode.CACHE_ADD: Operation(add_rule, NO_KEYS, Cost.SMALL),
    Opcode.CACHE_REMOVE: Operation(remove_rule, NO_KEYS, Cost.SMALL),
    Opcode.CACHE_SEED: Operation(seed_rules, NO_KEYS, Cost.SMALL),
    Opcode.CACHE_FULL: Operation(set_full, NO_KEYS, Cost.SMALL),
    Opcode.EVICT: Operation(evict, Keys(1, -1, 2), Cost.SMALL),
}
