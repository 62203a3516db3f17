"""XGROUP: creating and removing consumer groups and their consumers."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import (
    Parser,
    check_consumer_name,
    check_key,
    check_value,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import OK, Command, InfoKind, Opcode
from raftkv.kv.commands.events import always_emits, consumer_events, emits_unless_zero
from raftkv.kv.commands.operation import ONE_KEY, Operation
from raftkv.kv.commands.streams.entries import parse_id
from raftkv.kv.commands.streams.group_rules import (
    GROUP_RULES,
    GroupRules,
    named_group,
    store_group,
    unknown_option,
)
from raftkv.kv.commands.streams.group_value import Group
from raftkv.kv.commands.streams.packing import HIGHEST, LOWEST
from raftkv.kv.commands.streams.value import Stream, stream_of
from raftkv.kv.state.collection import change
from raftkv.kv.state.keyspace import Keyspace

GROUP_EXISTS: Final = "BUSYGROUP Consumer Group name already exists"
NO_STREAM: Final = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use "
    "the MKSTREAM option to create an empty stream automatically."
)
BAD_READ_COUNT: Final = "ERR value for ENTRIESREAD must be positive or -1"


def _parse_id_or_last(text: bytes) -> tuple[int | None, int | None]:
    return (None, None) if text == b"$" else parse_id(text)


def _read_count(text: bytes) -> int | None:
    """Parse the value of ENTRIESREAD; None means unknown."""
    count = integer_argument(text)
    if count < -1:
        raise CommandError(BAD_READ_COUNT)
    return None if count < 0 else count


def parse_xgroup(arguments: list[bytes], limits: Limits) -> Command:
    """XGROUP CREATE | SETID | DESTROY | CREATECONSUMER | DELCONSUMER | HELP"""
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return (int(Opcode.STREAM_HELP), int(InfoKind.GROUPS))
    key, name, *args = arguments[2:]
    check_key(key, limits)
    check_value(name, limits)
    opcode = int(Opcode[f"XGROUP_{subcommand.decode()}"])
    if subcommand.startswith(b"CREATE"):
        check_consumer_name(name if subcommand == b"CREATE" else args[0], limits)
    if subcommand == b"DESTROY":
        return (opcode, key, name)
    if subcommand in (b"CREATECONSUMER", b"DELCONSUMER"):
        check_value(args[0], limits)
        return (opcode, key, name, args[0])
    read: int | None = None
    makes_stream = 0
    options = args[1:]
    position = 0
    while position < len(options):
        option = options[position].upper()
        if option == b"MKSTREAM" and subcommand == b"CREATE":
            makes_stream = 1
        elif option == b"ENTRIESREAD" and position + 1 < len(options):
            position += 1
            read = _read_count(options[position])
        else:
            raise unknown_option(arguments)
        position += 1
    if subcommand == b"CREATE":
        return (opcode, key, name, *_parse_id_or_last(args[0]), read, makes_stream)
    last = {b"-": LOWEST, b"+": HIGHEST}.get(args[0]) or _parse_id_or_last(args[0])
    return (opcode, key, name, *last, read)


def _stream_for(keyspace: Keyspace, key: bytes) -> Stream:
    """Return the stream at `key`, which must exist."""
    stream = stream_of(keyspace.find_for_write(key))
    if stream is None:
        raise CommandError(NO_STREAM)
    return stream


def xgroup_create(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP CREATE.

    Operands: key, group, id (nil for `$`), ENTRIESREAD or nil, MKSTREAM (0 or 1).
    """
    _, key, name, ms, number, read, makes_stream = command
    entry = keyspace.find_for_write(key)
    stream = stream_of(entry)
    if stream is None:
        if not makes_stream:
            raise CommandError(NO_STREAM)
        stream = Stream.empty()
    if name in stream.groups:
        raise CommandError(GROUP_EXISTS)
    last = stream.last if ms is None else (ms, number)
    stream, edit = stream.with_new_group(name, Group.of(last, read, [], {}))
    change(keyspace, key, entry, stream, edit=edit)
    return OK


def xgroup_setid(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP SETID. Operands: key, group, id (nil for `$`), ENTRIESREAD or nil."""
    _, key, name, ms, number, read = command
    stream = _stream_for(keyspace, key)
    group = named_group(keyspace, stream, key, name)
    last = stream.last if ms is None else (ms, number)
    store_group(keyspace, key, stream.with_group(name, group.moved(last, read), (), (), ()))
    return OK


def xgroup_destroy(keyspace: Keyspace, command: Command) -> object:
    """Execute XGROUP DESTROY. Operands: key, group."""
    _, key, name = command
    stream = _stream_for(keyspace, key)
    if name not in stream.groups:
        return 0
    store_group(keyspace, key, stream.without_group(name))
    return 1


def xgroup_createconsumer(
    keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES
) -> object:
    """Execute XGROUP CREATECONSUMER. Operands: key, group, consumer."""
    _, key, name, consumer = command
    stream = _stream_for(keyspace, key)
    group = named_group(keyspace, stream, key, name)
    if consumer in group.consumers:
        return 0
    group = rules.with_seen(group, consumer, keyspace.log_time_ms, is_active=False)
    store_group(keyspace, key, stream.with_group(name, group, (consumer,), (), ()))
    return 1


def xgroup_delconsumer(
    keyspace: Keyspace, command: Command, rules: GroupRules = GROUP_RULES
) -> object:
    """Execute XGROUP DELCONSUMER. Operands: key, group, consumer."""
    _, key, name, consumer = command
    stream = _stream_for(keyspace, key)
    group = named_group(keyspace, stream, key, name)
    if consumer not in group.consumers:
        return 0
    owned = group.deliveries_of(consumer)
    group = group.without_consumer(consumer, owned, rules.update)
    store_group(keyspace, key, stream.with_group(name, group, (consumer,), owned, ()))
    return len(owned)


PARSERS: Final[dict[bytes, Parser]] = {
    b"XGROUP": parse_xgroup,
}

OPERATIONS: Final = {
    Opcode.XGROUP_CREATE: Operation(
        xgroup_create, ONE_KEY, events=always_emits("t", b"xgroup-create")
    ),
    Opcode.XGROUP_SETID: Operation(
        xgroup_setid, ONE_KEY, events=always_emits("t", b"xgroup-setid")
    ),
    Opcode.XGROUP_DESTROY: Operation(
        xgroup_destroy, ONE_KEY, events=emits_unless_zero(b"xgroup-destroy")
    ),
    Opcode.XGROUP_CREATECONSUMER: Operation(
        xgroup_createconsumer, ONE_KEY, events=consumer_events(2)
    ),
    Opcode.XGROUP_DELCONSUMER: Operation(xgroup_delconsumer, ONE_KEY, events=consumer_events(2)),
}
