"""TIME, KEYS and SCAN as they run inside a transaction, from cluster version 4.

Their results are hashed, so they depend on replicated state only: on log time and the user's rules,
but neither on the order in which a node stores keys nor on what it has cached. Unlike KEYS outside
a transaction, they cannot run incrementally, so the work per log entry is limited.

The operands in the handlers' docstrings are part of the log format.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.catalog.databases import client_name, prefix_in
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands import scan
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.database_counts import stored_count
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.wall_time import to_wall_time

# The commands that list keys. Their last operand is a user name if that user may not see all keys.
LISTING_OPCODES: Final = frozenset(map(int, (Opcode.EXEC_KEYS, Opcode.EXEC_SCAN)))
# Limit: keys that one log entry examines, unless its first command alone needs more.
EXAMINED_KEYS_MAX: Final = 1_000_000
TOO_MANY_EXAMINED: Final = (
    f"ERR KEYS and SCAN in concurrent transactions may examine {EXAMINED_KEYS_MAX} keys in all; "
    "send them outside MULTI"
)
# Limit: bytes of the names that one log entry lists, unless the first listing alone has more.
LISTED_BYTES_MAX: Final = 64 * 1024 * 1024
TOO_MUCH_LISTED: Final = (
    "ERR KEYS and SCAN in concurrent transactions may return 64 MiB of names in all; "
    "send them outside MULTI"
)


def time(keyspace: Keyspace, _command: Command) -> object:
    """Execute TIME inside a transaction or a script. Operands: none."""
    now_ms = to_wall_time(keyspace.read_time_ms, keyspace.wall_offset_ms)
    seconds, milliseconds = divmod(now_ms, 1000)
    return [b"%d" % seconds, b"%d" % (milliseconds * 1000)]


def keys(keyspace: Keyspace, command: Command) -> object:
    """Execute KEYS inside a transaction. Operands: pattern, then optionally a user name."""
    _charge(keyspace, _listed_count(keyspace, command[1]))
    steps = scan.keys(keyspace, (*command[:2], *_filters(keyspace, b"KEYS", command[2:])))
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            _charge_names(keyspace, stop.value)
            return in_order(stop.value)


def scan_page(keyspace: Keyspace, command: Command) -> object:
    """Execute SCAN inside a transaction. Operands: those of SCAN, then optionally a user name."""
    # A page ends in the bucket in which it reaches this many keys.
    bucket_keys = _listed_count(keyspace, command[2]) // BUCKET_COUNT
    _charge(keyspace, scan.SCAN_HASHED_KEYS_MAX + bucket_keys)
    filters = _filters(keyspace, b"SCAN", command[5:])
    page: Any = scan.scan(keyspace, (*command[:5], *filters), is_logged=True)
    _charge_names(keyspace, page[1])
    return page


def _listed_count(keyspace: Keyspace, pattern: bytes | None) -> int:
    """Return the number of keys that a whole listing with this pattern examines."""
    return stored_count(keyspace, scan.listed_database(keyspace, pattern))


def _charge(keyspace: Keyspace, key_count: int) -> None:
    """Count the keys and buckets that a command examines, expired keys included.

    Raises:
        CommandError: The entry has examined too many.
    """
    usage, cost = keyspace.batch.usage, key_count + BUCKET_COUNT
    if usage.examined and usage.examined + cost > EXAMINED_KEYS_MAX:
        raise CommandError(TOO_MANY_EXAMINED)
    usage.examined += cost


def _charge_names(keyspace: Keyspace, names: list[bytes]) -> None:
    """Count listed names, which the client's node copies to remove their database prefix.

    Raises:
        CommandError: The entry has listed too much.
    """
    usage, size = keyspace.batch.usage, sum(map(len, names))
    if usage.listed and size and usage.listed + size > LISTED_BYTES_MAX:
        raise CommandError(TOO_MUCH_LISTED)
    usage.listed += size


def _filters(keyspace: Keyspace, name: bytes, users: Command) -> list[Callable[[bytes], bool]]:
    """Return the ACL filter for the keys that a user may see; an empty list if all are visible."""
    if not users:
        return []
    user = keyspace.system.users.by_name.get(users[0])
    if user is None:
        raise CommandError("NOAUTH Authentication required.")
    shown = AclChecker(user).shown_keys(name)
    return [] if shown is None else [shown]


def rename_listed(command: Command, result: list[Any], *, to_stored: bool) -> list[Any]:
    """Remove or restore the database prefix of the keys in a KEYS or SCAN result."""
    is_page = command[0] == Opcode.EXEC_SCAN
    prefix = prefix_in(command[2 if is_page else 1] or b"")

    def renamed(found: Any) -> Any:
        # A retry may get the result of another command, so this may have any shape.
        if not isinstance(found, list) or not all(type(key) is bytes for key in found):
            return found
        return [prefix + key if to_stored else client_name(key) for key in found]

    if not prefix:
        return result
    return [*result[:-1], renamed(result[-1])] if is_page else list(renamed(result))


OPERATIONS: Final = {
    Opcode.EXEC_TIME: Operation(time, NO_KEYS, Cost.SMALL),
    Opcode.EXEC_KEYS: Operation(keys, NO_KEYS),
    Opcode.EXEC_SCAN: Operation(scan_page, NO_KEYS),
}
