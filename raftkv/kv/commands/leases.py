"""Lease commands: grant, renew and revoke leases, and attach keys to them.

Only lease time is used (see `state.expiry.leases`). Changing a lease or a binding creates no
revision; only the removal of keys does. Overwriting a whole key detaches it from its lease, as in
etcd, just as it clears the TTL. A partial update keeps the binding.

Limits are operands of the command, so that nodes with different settings compute the same result.

A lease belongs to no database. A user that is bound to databases may not renew or extend a lease
that has a key elsewhere, so its commands name the lease as `lease_in_databases` returns it.
"""

from __future__ import annotations

import struct
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import LEASE, AclRefusal, may_write_all
from raftkv.kv.acl.databases import database_of_key
from raftkv.kv.algorithms.prng import next_random
from raftkv.kv.catalog.databases import DATABASES, PREFIX_BYTES
from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY, Command, Opcode, ValueCondition
from raftkv.kv.commands.operation import ALL_KEYS, NO_KEYS, ONE_KEY, Cost, Keys, Operation
from raftkv.kv.commands.strings import set_events, set_if, set_with
from raftkv.kv.state.collection import charge
from raftkv.kv.state.expiry.leases import LEASE_ID_MAX, Lease
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.entry_memory import AbortError
from raftkv.kv.state.owners import NO_OWNER, logged_owner
from raftkv.system.fair_share import may_hold
from raftkv.types import NullArray, Pairs

NO_LEASE: Final = "NOLEASE no such lease"
MAY_NOT_REVOKE: Final = "NOPERM this user has no permissions to write one of the keys of the lease"
OF_OTHER_DATABASES: Final = "NOPERM the lease has a key in a database that this user may not access"
LEASE_EXISTS: Final = "ERR lease exists already"
TOO_MANY_LEASES: Final = "ERR there are too many leases (limits.leases_max)"
TOO_MANY_KEYS: Final = "ERR a lease has too many keys (limits.lease_keys_max)"
# The accounted size of a lease, and of a key's binding to one; part of the log format.
_LEASE_BYTES: Final = 500
_BINDING_BYTES: Final = 150
# A lease id, and one bit for each allowed database; part of the log format from cluster version 8.
_LEASE_IN_DATABASES: Final = struct.Struct(">QH")


def lease_in_databases(lease_id: int, databases: frozenset[int]) -> bytes:
    """Return the operand that names a lease, provided that its keys are in these databases."""
    bits = sum(1 << database for database in databases if database < DATABASES)
    return _LEASE_IN_DATABASES.pack(lease_id, bits)


def _allowed_id(keyspace: Keyspace, operand: Any) -> Any:
    """Return the lease id in an operand, which is an id or comes from `lease_in_databases`.

    Raises:
        CommandError: The lease has a key in another database.
    """
    if type(operand) is not bytes:
        return operand
    lease_id, bits = _LEASE_IN_DATABASES.unpack(operand)
    _require_lease(keyspace, lease_id)
    starts = {key[:PREFIX_BYTES] for key in keyspace.leases.keys_of(lease_id)}
    if not all(bits >> database_of_key(start) & 1 for start in starts):
        raise CommandError(OF_OTHER_DATABASES)
    return lease_id


def grant(keyspace: Keyspace, command: Command) -> object:
    """Create a lease. Operands: TTL in ms, lease id or nil, maximum number of leases.

    From cluster version 9, the owner may follow.

    Returns:
        The lease id, which is random if none was given.
    """
    _, ttl_ms, lease_id, leases_max = command[:4]
    owner = logged_owner(command[4]) if len(command) > 4 else NO_OWNER
    held = keyspace.leases.held
    if lease_id in held:
        raise CommandError(LEASE_EXISTS)
    owned = keyspace.leases.owned.get(owner, 0) + 1 if keyspace.rules.shares_budgets else 0
    if not may_hold(owned, len(held) + 1, leases_max):
        raise CommandError(TOO_MANY_LEASES)
    _check_room(keyspace, _LEASE_BYTES)
    if lease_id is None:
        lease_id = _free_id(keyspace)
    keyspace.leases.set(lease_id, Lease(ttl_ms, keyspace.lease_time_ms + ttl_ms, owner))
    return lease_id


def _free_id(keyspace: Keyspace) -> int:
    while True:
        keyspace.batch.random_state, number = next_random(keyspace.batch.random_state)
        lease_id = number % LEASE_ID_MAX + 1
        if lease_id not in keyspace.leases.held:
            return lease_id


def keep_alive(keyspace: Keyspace, command: Command) -> object:
    """Restart a lease's TTL. Operands: lease id.

    Returns:
        The remaining time in ms, which is the granted TTL again.
    """
    lease_id = _allowed_id(keyspace, command[1])
    lease = _require_lease(keyspace, lease_id)
    deadline_ms = keyspace.lease_time_ms + lease.ttl_ms
    if deadline_ms != lease.deadline_ms:
        keyspace.leases.set(lease_id, Lease(lease.ttl_ms, deadline_ms, lease.owner))
    return lease.ttl_ms


def revoke(keyspace: Keyspace, command: Command) -> object:
    """Revoke a lease. Operands: lease id, then optionally (from cluster version 4) a user name.

    The name is present if the user lacks write permission for some keys. The lease's keys expire
    immediately, and are removed like those of an expired lease.

    Returns:
        The number of keys that were attached.
    """
    lease_id = command[1]
    _require_lease(keyspace, lease_id)
    if len(command) > 2:
        user = keyspace.system.users.by_name.get(command[2])
        if user is None or not may_write_all(user, keyspace.leases.keys_of(lease_id)):
            keyspace.local.note_denied(command[2], AclRefusal(LEASE, b"%d" % lease_id))
            raise CommandError(MAY_NOT_REVOKE)
    keyspace.revoke(lease_id)
    return len(keyspace.leases.keys_of(lease_id))


def describe(keyspace: Keyspace, command: Command) -> object:
    """Execute KV LEASE TTL. Operands: lease id, KEYS flag (0 or 1)."""
    _, lease_id, with_keys = command
    lease = keyspace.leases.find(lease_id, keyspace.lease_time_ms)
    if lease is None:
        return NullArray()
    keys = keyspace.leases.keys_of(lease_id)
    fields: list[object] = [b"id", lease_id, b"ttl_ms", lease.ttl_ms]
    fields += [b"remaining_ms", lease.deadline_ms - keyspace.lease_time_ms]
    fields += [b"key_count", len(keys)]
    if with_keys:
        charge(keyspace, len(keys))
        fields += [b"keys", sorted(keys)]
    return Pairs(fields)


def describe_of_key(keyspace: Keyspace, command: Command) -> object:
    """Execute KV LEASED. Operands: key.

    The result omits the lease's id, with which a user who may only read the key could renew it.
    """
    key = command[1]
    if keyspace.find(key) is None or not (lease_id := keyspace.lease_of(key)):
        return NullArray()
    lease = keyspace.leases.held[lease_id]
    remaining_ms = lease.deadline_ms - keyspace.read_lease_time_ms
    return Pairs([b"ttl_ms", lease.ttl_ms, b"remaining_ms", remaining_ms])


def list_ids(keyspace: Keyspace, command: Command) -> object:
    """List the ids of live leases. Operands: lease id to start after, maximum number of ids."""
    _, after_id, count = command
    ids = keyspace.leases.ids_after(after_id, count, keyspace.lease_time_ms)
    charge(keyspace, len(ids))
    return ids


def attach(keyspace: Keyspace, command: Command) -> object:
    """Attach keys to a lease. Operands: lease id, maximum keys per lease, key, ...

    Returns:
        The number of keys that exist; these are now attached to the lease.
    """
    _, operand, keys_max, *keys = command
    lease_id = _allowed_id(keyspace, operand)
    _require_lease(keyspace, lease_id)
    existing = [key for key in dict.fromkeys(keys) if keyspace.find_for_write(key) is not None]
    _check_key_limit(keyspace, lease_id, existing, keys_max)
    _check_room(keyspace, _BINDING_BYTES * sum(not keyspace.lease_of(key) for key in existing))
    for key in existing:
        keyspace.bind(key, lease_id)
    keyspace.local.note_lease_changes(existing)
    return len(existing)


def detach(keyspace: Keyspace, command: Command) -> object:
    """Detach keys from their leases. Operands: one or more keys.

    Returns:
        The number of keys that were attached to a lease.
    """
    existing = [key for key in command[1:] if keyspace.find_for_write(key) is not None]
    before = keyspace.leases.bound
    for key in existing:
        keyspace.release(key)
    keyspace.local.note_lease_changes(existing)
    return before - keyspace.leases.bound


def set_leased(keyspace: Keyspace, command: Command) -> object:
    """Execute a SET and attach the key to a lease.

    Operands: lease id, maximum keys per lease, ValueCondition, value to compare with or nil, then
    the operands of SET_WITH.
    """
    opcode, operand, keys_max, condition, compared, *rest = command
    key, lease_id = rest[0], _allowed_id(keyspace, operand)
    _require_lease(keyspace, lease_id)
    keyspace.find_for_write(key)
    _check_key_limit(keyspace, lease_id, [key], keys_max)
    before = keyspace.revision
    if condition == ValueCondition.ALWAYS:
        result = set_with(keyspace, (opcode, *rest))
    else:
        result = set_if(keyspace, (opcode, condition, compared, *rest))
    if keyspace.revision != before and keyspace.find(key) is not None:
        keyspace.bind(key, lease_id)
    return result


def _require_lease(keyspace: Keyspace, lease_id: int) -> Lease:
    lease = keyspace.leases.find(lease_id, keyspace.lease_time_ms)
    if lease is None:
        raise CommandError(NO_LEASE)
    return lease


def _check_room(keyspace: Keyspace, added: int) -> None:
    """Raise `AbortError` if the ceiling leaves no room for more leases or bindings."""
    held = _LEASE_BYTES * len(keyspace.leases.held) + _BINDING_BYTES * keyspace.leases.bound
    if not keyspace.dataset.has_room_beside(held, added):
        raise AbortError(OUT_OF_MEMORY)


def _check_key_limit(keyspace: Keyspace, lease_id: int, keys: list[bytes], keys_max: int) -> None:
    bound = keyspace.leases.keys_of(lease_id)
    if len(bound) + sum(key not in bound for key in keys) > keys_max:
        raise CommandError(TOO_MANY_KEYS)


OPERATIONS: Final = {
    Opcode.LEASE_GRANT: Operation(grant, NO_KEYS, Cost.SMALL),
    Opcode.LEASE_KEEPALIVE: Operation(keep_alive, NO_KEYS, Cost.SMALL),
    Opcode.LEASE_REVOKE: Operation(revoke, NO_KEYS),
    Opcode.LEASE_TTL: Operation(describe, NO_KEYS),
    Opcode.LEASE_LIST: Operation(list_ids, NO_KEYS),
    Opcode.LEASE_ATTACH: Operation(attach, Keys(3, -1)),
    Opcode.LEASE_DETACH: Operation(detach, ALL_KEYS),
    Opcode.LEASE_SET: Operation(set_leased, Keys(5, 5), Cost.LINEAR, set_events(5)),
    Opcode.LEASED: Operation(describe_of_key, ONE_KEY, Cost.SMALL),
}
