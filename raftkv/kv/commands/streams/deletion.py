"""XDELEX and XACKDEL: deleting entries by id with a `RefPolicy`, as in Redis 8.8."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, Parser, check_key
from raftkv.kv.catalog.opcodes import Command, Opcode, RefPolicy
from raftkv.kv.commands.events import Effect, Events
from raftkv.kv.commands.operation import ONE_KEY, Operation
from raftkv.kv.commands.streams.entries import ids_of, paired
from raftkv.kv.commands.streams.group_rules import pending_among
from raftkv.kv.commands.streams.packing import Id
from raftkv.kv.commands.streams.references import POLICIES, pending_by_group, referenced
from raftkv.kv.commands.streams.value import Stream, joined, stream_of
from raftkv.kv.state.collection import change
from raftkv.kv.state.entries import VALUE
from raftkv.kv.state.history.edits import Edit
from raftkv.kv.state.keyspace import Keyspace

BAD_ID_COUNT: Final = "ERR Number of IDs must be a positive integer"
TOO_FEW_IDS: Final = "ERR The `numids` parameter must match the number of arguments"

# The result for one id.
_MISSING: Final = -1
_DELETED: Final = 1
_REFERENCED: Final = 2


def _policy_and_ids(args: list[bytes]) -> list[int]:
    """Parse `[KEEPREF|DELREF|ACKED] IDS numids id ...`, in either order, into operands."""
    policy: int | None = None
    ids: list[bytes] = []
    position = 0
    while position < len(args):
        option = args[position].upper()
        position += 1
        if option in POLICIES and policy is None:
            policy = POLICIES[option]
        elif option == b"IDS" and position < len(args):
            count = parse_integer(args[position]) or 0
            if count < 1:
                raise CommandError(BAD_ID_COUNT)
            ids = args[position + 1 : position + 1 + count]
            if len(ids) < count:
                raise CommandError(TOO_FEW_IDS)
            position += 1 + count
        else:
            raise CommandError(SYNTAX_ERROR)
    return [int(RefPolicy.KEEPREF) if policy is None else policy, *ids_of(ids)]


def _delete(
    stream: Stream, policy: int, ids: list[Id]
) -> tuple[Stream, list[Edit | None], set[Id]]:
    """Delete entries; return the new stream, an edit per change, and the ids that ACKED kept."""
    edits: list[Edit | None] = []
    kept = referenced(stream, ids) if policy == RefPolicy.ACKED else set()
    if policy == RefPolicy.DELREF and (pending := pending_by_group(stream, ids)):
        stream, edit = stream.without_pending(pending)
        edits.append(edit)
    if gone := stream.find([id_ for id_ in ids if id_ not in kept]):
        stream, edit = stream.without(gone)
        edits.append(edit)
    return stream, edits, kept


def _deletion_events(_command: Command, _result: object, effects: list[Effect]) -> Events:
    ((key, before, after),) = effects
    if before and after and after[VALUE].length < before[VALUE].length:
        yield "t", b"xdel", key


def parse_xdelex(arguments: list[bytes], limits: Limits) -> Command:
    """XDELEX key [KEEPREF|DELREF|ACKED] IDS numids id [id ...]"""
    check_key(arguments[1], limits)
    return (int(Opcode.XDELEX), arguments[1], *_policy_and_ids(arguments[2:]))


def xdelex(keyspace: Keyspace, command: Command) -> object:
    """Execute XDELEX. Operands: key, RefPolicy, ids."""
    _, key, policy, *numbers = command
    ids = paired(numbers)
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        return [_MISSING] * len(ids)
    # An id that is repeated finds its entry only once.
    results = dict.fromkeys(stream.entries(ids), _DELETED)
    stream, edits, kept = _delete(stream, policy, ids)
    if edits:
        change(keyspace, key, entry, stream, edit=joined(edits))
    return [_REFERENCED if id_ in kept else results.pop(id_, _MISSING) for id_ in ids]


def parse_xackdel(arguments: list[bytes], limits: Limits) -> Command:
    """XACKDEL key group [KEEPREF|DELREF|ACKED] IDS numids id [id ...]"""
    check_key(arguments[1], limits)
    return (int(Opcode.XACKDEL), *arguments[1:3], *_policy_and_ids(arguments[3:]))


def xackdel(keyspace: Keyspace, command: Command) -> object:
    """Execute XACKDEL. Operands: key, group, RefPolicy, ids.

    An id counts as missing unless it is pending in the group, whether or not it has an entry.
    """
    _, key, name, policy, *numbers = command
    ids = paired(numbers)
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    group = None if stream is None else stream.groups.get(name)
    if stream is None or group is None or not (done := pending_among(group, ids)):
        return [_MISSING] * len(ids)
    acknowledged = [one[:2] for one in done]
    stream, edit = stream.without_pending({name: done})
    stream, edits, kept = _delete(stream, policy, acknowledged)
    change(keyspace, key, entry, stream, edit=joined([edit, *edits]))
    results = {id_: _REFERENCED if id_ in kept else _DELETED for id_ in acknowledged}
    return [results.pop(id_, _MISSING) for id_ in ids]


PARSERS: Final[dict[bytes, Parser]] = {
    b"XDELEX": parse_xdelex,
    b"XACKDEL": parse_xackdel,
}

OPERATIONS: Final = {
    Opcode.XDELEX: Operation(xdelex, ONE_KEY, events=_deletion_events),
    Opcode.XACKDEL: Operation(xackdel, ONE_KEY, events=_deletion_events),
}
