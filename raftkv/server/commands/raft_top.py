"""RAFT TOP: this node's busiest clients and hottest keys, as `diagnostics.activity` counts them."""

from __future__ import annotations

from itertools import islice
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.databases import prefix_of
from raftkv.server.client_control import ClientHandle
from raftkv.server.clients.visibility import may_see_key
from raftkv.server.command_table import printable
from raftkv.server.commands.context import CommandContext
from raftkv.server.diagnostics.activity import NAME_BYTES_MAX, ROWS_MAX, Source, Traffic
from raftkv.server.diagnostics.hot_keys import KeyCount, KeyName
from raftkv.types import MemberRole, Status

_COUNT: Final = 20

Fields = dict[bytes, object]


def handle_top(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT TOP [count]"""
    if len(arguments) > 3:
        raise CommandError("ERR wrong number of arguments for 'raft|top' command")
    count = parse_integer(arguments[2]) if len(arguments) == 3 else _COUNT
    if count is None or not 1 <= count <= ROWS_MAX:
        raise CommandError(f"ERR count must be 1 to {ROWS_MAX}, got '{printable(arguments[2])}'")
    node = context.node
    report, status = node.activity.report(), context.shown_status()
    clients = (
        _client(client, traffic)
        for number, traffic in report.clients
        if (client := node.clients.find(number)) is not None
    )
    acl_checker = context.client.settings.acl_checker
    keys = [row for row in report.keys if context.may_see_database(row[0].database)]
    return {
        b"span_ms": report.span_ms,
        **_traffic(report.total),
        b"connections": node.info.client_gauges().connected,
        b"role": _role(status).encode(),
        b"clients": list(islice(clients, count)),
        b"sources": [_source(*row) for row in report.sources[:count]],
        b"keys": [_key(*row, acl_checker) for row in keys[:count]],
        b"sampled": int(report.is_sampled),
        b"databases": [
            {b"db": one.db, b"used_bytes": one.used_bytes, b"bytes_max": one.bytes_max}
            for one in status.databases
        ],
    }


def _traffic(traffic: Traffic) -> Fields:
    return {
        b"commands": traffic.commands,
        b"bytes_in": traffic.bytes_in,
        b"bytes_out": traffic.bytes_out,
    }


def _role(status: Status) -> str:
    """Return the role as `raftkv status` shows it."""
    is_special = status.member_role in (MemberRole.OBSERVER, MemberRole.WITNESS)
    return status.member_role.value if is_special else status.role.value


def _client(client: ClientHandle, traffic: Traffic) -> Fields:
    return {
        b"id": client.id,
        b"addr": client.address.encode(),
        b"name": client.settings.name[:NAME_BYTES_MAX],
        b"user": client.settings.user[:NAME_BYTES_MAX],
        b"cmd": client.last_command,
        b"gateway": client.settings.gateway.encode(),
        **_traffic(traffic),
    }


def _source(source: Source, traffic: Traffic) -> Fields:
    return {
        b"host": source.host.encode(),
        b"name": source.name,
        b"user": source.user,
        b"gateway": source.gateway.encode(),
        b"connections": traffic.connections,
        **_traffic(traffic),
    }


def _key(name: KeyName, count: KeyCount, acl_checker: AclChecker | None) -> Fields:
    is_shown = may_see_key(
        acl_checker, prefix_of(name.database) + name.start, is_whole=name.size == len(name.start)
    )
    return {
        b"db": name.database,
        b"key": name.start if is_shown else None,
        b"key_bytes": name.size if is_shown else 0,
        b"reads": count.reads,
        b"writes": count.writes,
    }


HANDLERS = {"raft|top": handle_top}
