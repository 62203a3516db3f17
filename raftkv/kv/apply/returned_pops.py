"""Undoes a blocking pop whose reply has reached nobody, from cluster version 9.

A pop's *origin* says where its elements go back to. A session keeps it beside the result, and
SESSION_RETURN uses it at most once. For a pop without a number, POP_TRACED tells the origin to the
node that has proposed it, and that node may have one POP_RETURN committed.

A return is a push: it has the same events, wakes blocked clients, and takes a revision. But no
limit on memory and no permission applies to it, because it adds only what a pop has removed.

Design: docs/adr/0102-returned-pops.md.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.kv.apply.event_recording import RECORDING
from raftkv.kv.catalog.cluster_version import RETURNED_POPS
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in, prefix_of
from raftkv.kv.catalog.opcodes import Command, Opcode, ZaddFlag
from raftkv.kv.commands.lists import List
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.commands.sorted_set_value import SortedSet
from raftkv.kv.guard import uninterruptible
from raftkv.kv.state.entries import DEADLINE, VALUE
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.sessions import KeptPop, Origin

_LIST_POP_FIRST: Final = int(Opcode.LIST_POP_FIRST)
_LMPOP: Final = int(Opcode.LMPOP)
_ZPOP_FIRST: Final = int(Opcode.ZPOP_FIRST)
_ZMPOP: Final = int(Opcode.ZMPOP)
_POP_RETURN: Final = int(Opcode.POP_RETURN)
_LIST_PUSH: Final = int(Opcode.LIST_PUSH)
_ZADD: Final = int(Opcode.ZADD)
_NX: Final = int(ZaddFlag.NX)
# The position of the first key in each pop that can be returned.
_KEYS_AT: Final = {_LIST_POP_FIRST: 2, _ZPOP_FIRST: 2, _LMPOP: 3, _ZMPOP: 3}


def is_returnable(command: Command, version: int) -> bool:
    """Whether the attempts of a blocking command can be undone at a cluster version."""
    return command[0] in _KEYS_AT and version >= RETURNED_POPS


def origin_of(keyspace: Keyspace, command: Command) -> Origin | None:
    """Return where a command is about to pop from; None if it pops nothing that can be returned."""
    if is_returnable(command, keyspace.rules.cluster_version):
        for key in command[_KEYS_AT[command[0]] :]:
            entry = keyspace.peek(key)
            if entry is not None:
                generation = keyspace.system.generations[database_of(key) if prefix_in(key) else 0]
                lease_id = keyspace.lease_of(key) if keyspace.leases.bound else 0
                return command[0], command[1], key, generation, entry[DEADLINE], lease_id
    return None


def return_command(origin: Any, result: Any) -> Command:
    """Return the POP_RETURN that undoes a pop with this origin and result."""
    opcode = origin[0]
    if opcode in (_LIST_POP_FIRST, _LMPOP):
        # The element that was popped last is pushed first.
        elements = result[1:] if opcode == _LIST_POP_FIRST else result[1][::-1]
        return (_POP_RETURN, *origin, *elements)
    operands: list[bytes] = []
    for member, score in [result[1:]] if opcode == _ZPOP_FIRST else result[1]:
        # A result that was read from RESP2 has the text.
        operands += (score if type(score) is bytes else repr(score).encode(), member)
    return (_POP_RETURN, *origin, *operands)


def return_kept(keyspace: Keyspace, kept: KeptPop) -> object:
    """Undo a pop that a session has kept; return the number of elements that came back."""
    return put_back(keyspace, return_command(kept.origin, kept.result))


def traced_pop(keyspace: Keyspace, command: Command) -> object:
    """Execute a blocking pop. If it takes something, return its result and its origin.

    Operands: opcode, argument, ...
    """
    inner = command[1:]
    if inner[0] not in _KEYS_AT:
        raise TypeError("this command is not allowed in POP_TRACED")
    origin = origin_of(keyspace, inner)
    result = _execute(keyspace, inner)
    return result if origin is None else [result, list(origin)]


@uninterruptible
def put_back(keyspace: Keyspace, command: Command) -> object:
    """Undo a blocking pop; return the number of elements that came back.

    Operands: an optional marker, the six fields of an origin, then the operands of a push:
    elements, or scores as text and members.
    """
    if type(command[1]) is bytes:
        # A MARK would not do, because an entry can end between two commands.
        keyspace.local.forward_markers.append(command[1])
        command = (command[0], *command[2:])
    _, opcode, end, popped_key, generation, deadline_ms, lease_id = command[:7]
    key = place_of(keyspace, popped_key, generation)
    if key is None:
        return 0
    is_list = opcode in (_LIST_POP_FIRST, _LMPOP)
    entry = keyspace.find_for_write(key)
    if entry is None:
        if has_expired(keyspace, deadline_ms, lease_id):
            return 0
    elif type(entry[VALUE]) is not (List if is_list else SortedSet):
        return 0
    if is_list:
        _execute(keyspace, (_LIST_PUSH, key, end, 0, *command[7:]))
        count: object = len(command) - 7
    else:
        # A member that was added again keeps its newer score.
        count = _execute(keyspace, (_ZADD, key, _NX, *command[7:]))
    if entry is None:
        restore_lifetime(keyspace, key, deadline_ms, lease_id)
    return count


def place_of(keyspace: Keyspace, key: bytes, generation: int) -> bytes | None:
    """Return the stored name that a popped key has now; None if its database was flushed."""
    generations = keyspace.system.generations
    if generation not in generations:
        return None
    name = prefix_of(generations.index(generation)) + client_name(key)
    # After a swap into database 0, a reserved name would belong to another database.
    return name if client_name(name) == client_name(key) else None


def has_expired(keyspace: Keyspace, deadline_ms: int, lease_id: int) -> bool:
    """Whether a key would be gone by now, even if nothing had been popped from it."""
    if lease_id and keyspace.leases.find(lease_id, keyspace.lease_time_ms) is None:
        return True
    return 0 < deadline_ms <= keyspace.log_time_ms


def restore_lifetime(keyspace: Keyspace, key: bytes, deadline_ms: int, lease_id: int) -> None:
    """Give a key that a return has just created the deadline and the lease that it had."""
    entry = keyspace.held(key)
    assert entry is not None
    if deadline_ms:
        keyspace.put(key, entry[VALUE], deadline_ms, keyspace.revision, shares=True)
    if lease_id:
        keyspace.bind(key, lease_id)


def _execute(keyspace: Keyspace, command: Command) -> object:
    handlers = keyspace.handlers if keyspace.local.events is None else RECORDING
    return handlers[command[0]](keyspace, command)


OPERATIONS: Final = {
    # `small_commands` takes the cost of the command inside.
    Opcode.POP_TRACED: Operation(traced_pop, NO_KEYS),
    Opcode.POP_RETURN: Operation(put_back, NO_KEYS, Cost.SMALL | Cost.MAP),
}
