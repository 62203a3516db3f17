"""KV WATCH, KV UNWATCH and KV PROGRESS: a connection's watches.

Any node with data serves them. `push.watch_messages` encodes the events, and
`push.key_watches` decides when to send them.
"""

from __future__ import annotations

from raftkv.errors import CommandError
from raftkv.kv.acl.past_access import oldest_readable
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, check_key
from raftkv.kv.commands.mvcc_reads import compacted_error
from raftkv.kv.state.history.history import CompactedError
from raftkv.server.command_table import printable
from raftkv.server.commands.context import CommandContext

_REVISION_MAX = 2**63 - 1


def _parse_revision(arg: bytes) -> int:
    if not arg.isdigit() or len(arg) > 19 or not 1 <= int(arg) <= _REVISION_MAX:
        raise CommandError(f"ERR revision must be a positive integer, got '{printable(arg)}'")
    return int(arg)


def handle_watch(context: CommandContext, arguments: list[bytes]) -> object:
    """KV WATCH KEY key | PREFIX prefix [FROM revision] [PREV]"""
    context.require_data()
    kind, key = arguments[2].upper(), arguments[3]
    if kind not in (b"KEY", b"PREFIX"):
        raise CommandError(SYNTAX_ERROR)
    check_key(key, context.node.config.limits)
    first_revision: int | None = None
    previous = False
    position = 4
    while position < len(arguments):
        option = arguments[position].upper()
        if option == b"PREV" and not previous:
            previous = True
            position += 1
        elif option == b"FROM" and first_revision is None and position + 1 < len(arguments):
            first_revision = _parse_revision(arguments[position + 1])
            position += 2
        else:
            raise CommandError(SYNTAX_ERROR)
    if first_revision is not None:
        store, user = context.node.leader_tracker.replica.store, context.client.settings.user
        oldest = oldest_readable(store.users, user, arguments, first_revision - 1)
        if oldest >= first_revision:
            raise compacted_error(first_revision, oldest + 1)
    try:
        number, revision = context.client.mailbox.begin_watch(
            key, is_prefix=kind == b"PREFIX", previous=previous, first_revision=first_revision
        )
    except CompactedError as error:
        raise compacted_error(first_revision or 0, error.oldest + 1) from None
    return {b"watch": number, b"revision": revision}


def _watch_ids(context: CommandContext, args: list[bytes]) -> list[int]:
    """Return the ids of the existing watches that a request names, or of all if it names none."""
    if not args:
        return list(context.client.mailbox.watches)
    for arg in args:
        if not arg.isdigit() or len(arg) >= 19:
            raise CommandError(f"ERR watch id must be a number, got '{printable(arg)}'")
    numbers = [number for number in map(int, args) if number in context.client.mailbox.watches]
    return list(dict.fromkeys(numbers))


def handle_unwatch(context: CommandContext, arguments: list[bytes]) -> object:
    """KV UNWATCH [number ...]"""
    return sum(map(context.client.mailbox.end_watch, _watch_ids(context, arguments[2:])))


def handle_progress(context: CommandContext, arguments: list[bytes]) -> object:
    """KV PROGRESS [number ...]"""
    numbers = _watch_ids(context, arguments[2:])
    for number in numbers:
        context.client.mailbox.send_progress(number)
    return len(numbers)


HANDLERS = {
    "kv|watch": handle_watch,
    "kv|unwatch": handle_unwatch,
    "kv|progress": handle_progress,
}
