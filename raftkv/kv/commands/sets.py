"""The set type and its commands, with the semantics of Redis 7.

Members are ordered in the same way as the fields of a hash.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import map_order, packed_items, persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_keys
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.algorithms.packed_items import is_worth_unpacking
from raftkv.kv.algorithms.prng import next_random, random_positions
from raftkv.kv.catalog.arguments import (
    NEGATIVE_LIMIT,
    NOT_POSITIVE,
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_value,
    counted_keys,
    not_negative,
    parse_element_scan,
    parse_key,
    parse_key_and_elements,
    parse_keys,
    parse_random,
)
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.events import Effect, Events, emits, emits_for_target, key_events, size_of
from raftkv.kv.commands.operation import ALL_KEYS, ONE_KEY, TWO_KEYS, Cost, Keys, Operation
from raftkv.kv.state.collection import (
    WRONG_TYPE,
    Collection,
    Part,
    change,
    charge,
    scan_page,
    store_result,
)
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.history.edits import Edit, is_worth_an_edit
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import Members

# Redis reports a set of integers up to this size as `intset`.
# Source: set-max-intset-entries in redis.conf of Redis 7.
_INTSET_ENTRIES_MAX: Final = 512

# Kinds of edits; part of the snapshot format. Members and a `map_order.Order` follow.
_ADDED: Final = 0
_REMOVED: Final = 1


class Set(Collection):
    """A Redis set; `root` holds its members as `packed_items`, or maps each to None.

    Whatever changes a set returns the new set and the edit that takes the change back, or None if
    the old set is to be kept whole.
    """

    __slots__ = ("size",)

    type_name = "set"
    type_code = 4
    width = 1
    overhead_bytes = 100

    def __init__(self, root: Any, content_bytes: int, size: int) -> None:
        self.root = root
        self.content_bytes = content_bytes
        self.size = size

    @classmethod
    def empty(cls) -> Set:
        return cls(packed_items.EMPTY, 0, 0)

    @classmethod
    def of(cls, members: Iterable[bytes]) -> Set:
        """Build a set from `members`, in the given order."""
        root = dict_from_keys(members)
        return cls(persistent_map.updated({}, root), sum(map(len, root)), len(root))._packed()

    def _packed(self) -> Set:
        """Return the same set, packed if possible."""
        size, content_bytes = self.size, self.content_bytes
        if packed_items.fits(size, content_bytes) and (root := packed_items.pack(self.members())):
            return Set(root, content_bytes, size)
        return self

    def as_map(self) -> persistent_map.Node:
        """Return the members as a persistent map."""
        root = self.root
        return dict.fromkeys(packed_items.unpack(root)) if type(root) is bytes else root

    @property
    def encoding(self) -> bytes:
        if self.size > _INTSET_ENTRIES_MAX:
            return b"hashtable"
        integers = all(
            len(member) <= 20 and parse_integer(member) is not None for member in self.members()
        )
        return b"intset" if integers else b"hashtable"

    def elements(self) -> Iterator[Part]:
        if type(self.root) is bytes:
            return iter([self.members()])
        return map(list, persistent_map.leaves(self.root))

    def extended(self, part: Part) -> Set:
        if not all(type(item) is bytes for item in part):
            raise TypeError("a stored set has a member that is not bytes")
        size = self.size + len(part)
        root = persistent_map.grown(self.as_map(), dict_from_keys(part))
        if persistent_map.size_of(root) != size:
            raise ValueError("duplicate member in a set")
        return Set(root, self.content_bytes + sum(map(len, part)), size)._packed()

    def for_lookups(self, count: int) -> Set:
        """Return the same set, in the form in which `count` calls of `has` cost least."""
        if count > 1 and type(self.root) is bytes and is_worth_unpacking(self.size, count):
            return Set(self.as_map(), self.content_bytes, self.size)
        return self

    def has(self, member: bytes) -> bool:
        root = self.root
        if type(root) is bytes:
            return packed_items.find(root, member) >= 0
        return member in persistent_map.leaf_of(root, member)

    def select(self, members: Iterable[bytes], *, present: bool) -> list[bytes]:
        """Return those of `members` that are present, or those that are not, each once."""
        found: dict[bytes, None] = {}
        for member in members:
            if self.has(member) is present:
                found[member] = None
        return [*found]

    def members(self) -> list[bytes]:
        """Return all members in order."""
        root = self.root
        return packed_items.unpack(root) if type(root) is bytes else persistent_map.keys(root)

    def members_at(self, positions: list[int]) -> list[bytes]:
        """Return the members at positions in that order."""
        root = self.root
        if type(root) is not bytes:
            return persistent_map.keys_at(root, positions)
        if len(positions) == 1:
            return packed_items.part(root, self.size, positions[0], positions[0] + 1)
        members = packed_items.unpack(root)
        return [members[position] for position in positions]

    def updated(self, members: list[bytes]) -> tuple[Set, Edit | None]:
        """Add `members`, which must be distinct and missing."""
        root, size = self.root, self.size + len(members)
        if type(root) is bytes:
            content_bytes = self.content_bytes + sum(map(len, members))
            if packed_items.fits(size, content_bytes) and (
                packed := packed_items.inserted(root, self.size, self.size, members)
            ):
                is_few = is_worth_an_edit(len(members), self.size)
                return Set(packed, content_bytes, size), (_ADDED, members, None) if is_few else None
            return Set(self.as_map(), self.content_bytes, self.size).updated(members)
        splits = self.size <= persistent_map.LEAF_MAX < size
        edit = (_ADDED, members, map_order.before_splitting(root) if splits else None)
        if len(members) == 1:
            root, _ = persistent_map.with_entry(root, members[0], None)
            return Set(root, self.content_bytes + len(members[0]), size), edit
        root = persistent_map.updated(root, dict_from_keys(members))
        changed = Set(root, self.content_bytes + sum(map(len, members)), size)
        return changed, edit if is_worth_an_edit(len(members), self.size) else None

    def without(self, members: list[bytes]) -> tuple[Set, Edit | None]:
        """Remove `members`, which must be distinct and present."""
        size = self.size - len(members)
        if type(self.root) is bytes:
            packed, positions = packed_items.without_items(self.root, members)
            rest = Set(packed, self.content_bytes - sum(map(len, members)), size)
            is_few = is_worth_an_edit(len(members), self.size)
            return rest, (_REMOVED, members, positions) if is_few else None
        edit = (_REMOVED, members, map_order.before_removing(self.root, members))
        if len(members) == 1:
            root = persistent_map.without_key(self.root, members[0])
            return Set(root, self.content_bytes - len(members[0]), size), edit
        root = persistent_map.without(self.root, members)
        changed = Set(root, self.content_bytes - sum(map(len, members)), size)
        return changed, edit if is_worth_an_edit(len(members), self.size) else None

    def reverted(self, edit: Edit) -> Set:
        kind, members, order = edit
        value, _ = self.without(members) if kind == _ADDED else self.updated(members)
        return Set(map_order.restored(value.as_map(), order), value.content_bytes, value.size)


_EMPTY: Final = Set.empty()


def set_of(entry: Entry | None) -> Set:
    """Return the set in `entry`; an empty set for a missing key.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return _EMPTY
    value = entry[VALUE]
    if type(value) is not Set:
        raise CommandError(WRONG_TYPE)
    return value


# ---------------------------------------------------------------- one set


def sadd(keyspace: Keyspace, command: Command) -> object:
    """Execute SADD. Operands: key, member, ..."""
    key = command[1]
    entry = keyspace.find_for_write(key)
    before = set_of(entry)
    added = before.for_lookups(len(command) - 2).select(command[2:], present=False)
    if added:
        value, edit = before.updated(added)
        change(keyspace, key, entry, value, edit=edit)
    return len(added)


def srem(keyspace: Keyspace, command: Command) -> object:
    """Execute SREM. Operands: key, member, ..."""
    key = command[1]
    entry = keyspace.find_for_write(key)
    before = set_of(entry)
    gone = before.for_lookups(len(command) - 2).select(command[2:], present=True)
    if gone:
        value, edit = before.without(gone)
        change(keyspace, key, entry, value, edit=edit)
    return len(gone)


def parse_spop(arguments: list[bytes], limits: Limits) -> Command:
    """SPOP key [count]"""
    check_key(arguments[1], limits)
    if len(arguments) > 3:
        raise CommandError(SYNTAX_ERROR)
    count = not_negative(arguments[2], NOT_POSITIVE) if len(arguments) == 3 else None
    return (int(Opcode.SPOP), arguments[1], count)


def spop(keyspace: Keyspace, command: Command) -> object:
    """Execute SPOP.

    Operands: key, count or nil. The batch's seed determines which members are popped.
    """
    _, key, count = command
    entry = keyspace.find_for_write(key)
    before = set_of(entry)
    if not before.size:
        return None if count is None else Members()
    keyspace.batch.random_state, seed = next_random(keyspace.batch.random_state)
    wanted = 1 if count is None else count
    if not wanted:
        return Members()
    charge(keyspace, min(wanted, before.size))
    gone = before.members_at(random_positions(seed, before.size, wanted))
    value, edit = before.without(gone)
    change(keyspace, key, entry, value, edit=edit)
    return gone[0] if count is None else Members(gone)


def parse_smove(arguments: list[bytes], limits: Limits) -> Command:
    """SMOVE source destination member"""
    _, source, target, member = arguments
    check_key(source, limits)
    check_key(target, limits)
    check_value(member, limits)
    return (int(Opcode.SMOVE), source, target, member)


def smove(keyspace: Keyspace, command: Command) -> object:
    """Execute SMOVE. Operands: source, target, member."""
    _, source, target, member = command
    source_entry = keyspace.find_for_write(source)
    if source_entry is None:
        return 0
    before = set_of(source_entry)
    target_entry = keyspace.find_for_write(target)
    destination = set_of(target_entry)
    if not before.has(member):
        return 0
    if source != target:
        value, edit = before.without([member])
        change(keyspace, source, source_entry, value, edit=edit)
        if not destination.has(member):
            value, edit = destination.updated([member])
            change(keyspace, target, target_entry, value, keyspace.revision, edit=edit)
    return 1


def sismember(keyspace: Keyspace, command: Command) -> object:
    """Execute SISMEMBER. Operands: key, member."""
    return int(set_of(keyspace.find(command[1])).has(command[2]))


def smismember(keyspace: Keyspace, command: Command) -> object:
    """Execute SMISMEMBER. Operands: key, member, ..."""
    value = set_of(keyspace.find(command[1])).for_lookups(len(command) - 2)
    return [int(value.has(member)) for member in command[2:]]


def smembers(keyspace: Keyspace, command: Command) -> object:
    """Execute SMEMBERS. Operands: key."""
    value = set_of(keyspace.find(command[1]))
    charge(keyspace, value.size, value.content_bytes)
    return Members(value.members())


def scard(keyspace: Keyspace, command: Command) -> object:
    """Execute SCARD. Operands: key."""
    return set_of(keyspace.find(command[1])).size


def srandmember(keyspace: Keyspace, command: Command) -> object:
    """Execute SRANDMEMBER. Operands: key, count or nil, 0 (unused), 64-bit seed."""
    _, key, count, _, seed = command
    value = set_of(keyspace.find(key))
    size = value.size
    if not size:
        return None if count is None else []
    if count is None:
        return value.members_at(random_positions(seed, size, -1))[0]
    chosen = -count if count < 0 else min(count, size)
    charge(keyspace, chosen, chosen * (value.content_bytes // size))
    return value.members_at(random_positions(seed, size, count))


def sscan(keyspace: Keyspace, command: Command) -> object:
    """Execute SSCAN. Operands: key, cursor, pattern or nil, count, error text or nil.

    The error text reports invalid options, and is raised only if the key exists.
    """
    return list(scan_page(set_of(keyspace.find(command[1])).as_map(), command))


# ------------------------------------------------------------ several sets


def _intersection(sets: list[Set], limit: int = 0) -> list[bytes]:
    """Return the common members, in the order of the smallest set; at most `limit` (0: all)."""
    smallest, *others = sorted(_distinct(sets), key=lambda one: one.size)
    # Only the first, which sees every member: there may be thousands of sets.
    others[:1] = [other.for_lookups(smallest.size) for other in others[:1]]
    found: list[bytes] = []
    for members in smallest.elements():
        for other in others:
            members = [member for member in members if other.has(member)]
            if not members:
                break
        found += members
        if 0 < limit <= len(found):
            return found[:limit]
    return found


def _union(sets: list[Set]) -> dict[bytes, None]:
    members: dict[bytes, None] = {}
    for one in _distinct(sets):
        for leaf in persistent_map.leaves(one.as_map()):
            members.update(leaf)
    return members


def _difference(sets: list[Set]) -> list[bytes]:
    members = sets[0].members()
    others = _distinct(sets[1:])
    # Build the union of the other sets or probe each of them, whichever takes fewer steps.
    if sum(other.size for other in others) < len(members) * len(others):
        unwanted = _union(others)
        return [member for member in members if member not in unwanted]
    for other in others:
        probed = other.for_lookups(len(members))
        members = [member for member in members if not probed.has(member)]
    return members


def _distinct(sets: list[Set]) -> list[Set]:
    """Return each set once; a request may name the same key any number of times."""
    return list(dict_from_keys(sets))


def _sets(keyspace: Keyspace, keys: Iterable[bytes]) -> list[Set]:
    """Return the sets at several keys, all of which must be sets or missing."""
    return [set_of(keyspace.find(key)) for key in keys]


def sinter(keyspace: Keyspace, command: Command) -> object:
    """Execute SINTER. Operands: key, ..."""
    return _members(keyspace, _intersection(_sets(keyspace, command[1:])))


def sunion(keyspace: Keyspace, command: Command) -> object:
    """Execute SUNION. Operands: key, ..."""
    return _members(keyspace, list(_union(_sets(keyspace, command[1:]))))


def sdiff(keyspace: Keyspace, command: Command) -> object:
    """Execute SDIFF. Operands: key, ..."""
    return _members(keyspace, _difference(_sets(keyspace, command[1:])))


def _members(keyspace: Keyspace, members: list[bytes]) -> Members:
    charge(keyspace, len(members), sum(map(len, members)))
    return Members(members)


def parse_sintercard(arguments: list[bytes], limits: Limits) -> Command:
    """SINTERCARD numkeys key ... [LIMIT limit]"""
    keys, position = counted_keys(arguments, 1, limits)
    limit = 0
    while position < len(arguments):
        if arguments[position].upper() != b"LIMIT" or position + 1 >= len(arguments):
            raise CommandError(SYNTAX_ERROR)
        limit = not_negative(arguments[position + 1], NEGATIVE_LIMIT)
        position += 2
    return (int(Opcode.SINTERCARD), limit, *keys)


def sintercard(keyspace: Keyspace, command: Command) -> object:
    """Execute SINTERCARD. Operands: limit or 0, key, ..."""
    return len(_intersection(_sets(keyspace, command[2:]), command[1]))


def sinterstore(keyspace: Keyspace, command: Command) -> object:
    """Execute SINTERSTORE. Operands: target, key, ..."""
    members = _intersection(_sets(keyspace, command[2:]))
    return store_result(keyspace, command[1], Set.of(members))


def sunionstore(keyspace: Keyspace, command: Command) -> object:
    """Execute SUNIONSTORE. Operands: target, key, ..."""
    members = _union(_sets(keyspace, command[2:]))
    return store_result(keyspace, command[1], Set.of(members))


def sdiffstore(keyspace: Keyspace, command: Command) -> object:
    """Execute SDIFFSTORE. Operands: target, key, ..."""
    members = _difference(_sets(keyspace, command[2:]))
    return store_result(keyspace, command[1], Set.of(members))


def _smove_events(_command: Command, result: Any, effects: list[Effect]) -> Events:
    source, target = effects
    if result and source.key != target.key:
        yield from key_events(source, "s", b"srem")
        if size_of(target.after) > size_of(target.before):
            yield from key_events(target, "s", b"sadd")


OPERATIONS: Final = {
    Opcode.SADD: Operation(sadd, ONE_KEY, Cost.PLAIN | Cost.MAP, emits("s", b"sadd")),
    Opcode.SREM: Operation(srem, ONE_KEY, Cost.PLAIN | Cost.MAP, emits("s", b"srem")),
    Opcode.SPOP: Operation(spop, ONE_KEY, Cost.MAP, emits("s", b"spop"), limit_at=2),
    Opcode.SMOVE: Operation(smove, TWO_KEYS, Cost.SMALL | Cost.MAP, _smove_events),
    Opcode.SINTERSTORE: Operation(
        sinterstore, ALL_KEYS, events=emits_for_target("s", b"sinterstore")
    ),
    Opcode.SUNIONSTORE: Operation(
        sunionstore, ALL_KEYS, events=emits_for_target("s", b"sunionstore")
    ),
    Opcode.SDIFFSTORE: Operation(sdiffstore, ALL_KEYS, events=emits_for_target("s", b"sdiffstore")),
    Opcode.SISMEMBER: Operation(sismember, ONE_KEY, Cost.SMALL),
    Opcode.SMISMEMBER: Operation(smismember, ONE_KEY, Cost.SMALL),
    Opcode.SMEMBERS: Operation(smembers, ONE_KEY, Cost.LINEAR),
    Opcode.SCARD: Operation(scard, ONE_KEY, Cost.SMALL),
    Opcode.SRANDMEMBER: Operation(srandmember, ONE_KEY),
    Opcode.SSCAN: Operation(sscan, ONE_KEY),
    Opcode.SINTER: Operation(sinter, ALL_KEYS),
    Opcode.SUNION: Operation(sunion, ALL_KEYS),
    Opcode.SDIFF: Operation(sdiff, ALL_KEYS),
    Opcode.SINTERCARD: Operation(sintercard, Keys(2, -1)),
}
PARSERS: Final[dict[bytes, Parser]] = {
    b"SADD": parse_key_and_elements(Opcode.SADD),
    b"SREM": parse_key_and_elements(Opcode.SREM),
    b"SPOP": parse_spop,
    b"SMOVE": parse_smove,
    b"SISMEMBER": parse_key_and_elements(Opcode.SISMEMBER),
    b"SMISMEMBER": parse_key_and_elements(Opcode.SMISMEMBER),
    b"SMEMBERS": parse_key(Opcode.SMEMBERS),
    b"SCARD": parse_key(Opcode.SCARD),
    b"SRANDMEMBER": parse_random(Opcode.SRANDMEMBER, None),
    b"SSCAN": parse_element_scan(Opcode.SSCAN),
    b"SINTER": parse_keys(Opcode.SINTER),
    b"SUNION": parse_keys(Opcode.SUNION),
    b"SDIFF": parse_keys(Opcode.SDIFF),
    b"SINTERCARD": parse_sintercard,
    b"SINTERSTORE": parse_keys(Opcode.SINTERSTORE),
    b"SUNIONSTORE": parse_keys(Opcode.SUNIONSTORE),
    b"SDIFFSTORE": parse_keys(Opcode.SDIFFSTORE),
}
