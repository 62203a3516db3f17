"""Turns the nodes' replies to RAFT TOP into rates for the whole cluster. No I/O.

All rates are per second. The field names are those of the JSON output.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from raftkv.errors import ProtocolError
from raftkv.types import DatabaseStatus


class _Traffic(msgspec.Struct, kw_only=True):
    commands: int
    bytes_in: int
    bytes_out: int


class _ClientTraffic(_Traffic):
    id: int
    addr: bytes
    name: bytes
    user: bytes
    cmd: bytes
    gateway: bytes = b""


class _Source(_Traffic):
    host: bytes
    name: bytes
    user: bytes
    connections: int
    gateway: bytes = b""


class _Key(msgspec.Struct):
    db: int
    key: bytes | None
    key_bytes: int
    reads: int
    writes: int


class TopReply(_Traffic):
    """One node's reply to RAFT TOP; docs/reference/top.md describes the fields."""

    span_ms: int
    connections: int
    role: bytes
    clients: list[_ClientTraffic]
    sources: list[_Source]
    keys: list[_Key]
    sampled: int
    databases: list[DatabaseStatus] = []


def fields_of(reply: Any) -> dict[str, Any]:
    """Convert a map in RESP2 or RESP3, leaving its values as they are.

    Raises:
        ProtocolError: The reply is not a map.
    """
    try:
        is_flat = isinstance(reply, list)
        pairs = zip(reply[::2], reply[1::2], strict=True) if is_flat else reply.items()
        return {name.decode(): value for name, value in pairs}
    except AttributeError, ValueError:
        raise ProtocolError(f"expected a map, got {reply!r:.200}") from None


def sample_of(reply: object) -> TopReply:
    """Check and convert a reply to RAFT TOP.

    Raises:
        ProtocolError: It has another form.
    """
    fields = fields_of(reply)
    try:
        for name in ("clients", "sources", "keys"):
            fields[name] = [fields_of(row) for row in fields[name]]
        fields["databases"] = [fields_of(row) for row in fields.get("databases", ())]
        return msgspec.convert(fields, TopReply)
    except (KeyError, TypeError, msgspec.ValidationError) as error:
        raise ProtocolError(f"unexpected reply to RAFT TOP: {error}") from None


@dataclass(frozen=True, slots=True)
class Answer:
    """What is known of one member.

    Attributes:
        error: Why there is no sample.
        info: Its INFO fields, if it gave those but no sample.
    """

    node: str
    sample: TopReply | None = None
    error: str = ""
    info: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_measuring(self) -> bool:
        """Whether the node has only just begun to count."""
        return self.sample is not None and not self.sample.span_ms


@dataclass(slots=True, kw_only=True)
class ClientRates:
    """The traffic of one connection, or of several."""

    commands: float = 0.0
    bytes_in: float = 0.0
    bytes_out: float = 0.0

    def add(self, traffic: _Traffic, scale: float) -> None:
        self.commands += traffic.commands * scale
        self.bytes_in += traffic.bytes_in * scale
        self.bytes_out += traffic.bytes_out * scale


@dataclass(slots=True, kw_only=True)
class NodeRow:
    """A member; what it has not reported is None."""

    node: str
    role: str | None = None
    connections: int | None = None
    commands: float | None = None
    bytes_in: float | None = None
    bytes_out: float | None = None
    error: str | None = None


@dataclass(slots=True, kw_only=True)
class ClientRow(ClientRates):
    """The connections that have the same host, name, user and gateway, on all nodes."""

    host: bytes
    name: bytes
    user: bytes
    gateway: bytes = b""
    connections: int = 0
    nodes: list[str] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class ConnectionRow(ClientRates):
    """An open connection; `id` is its CLIENT ID on its node."""

    node: str
    id: int
    address: bytes
    name: bytes
    user: bytes
    last_command: bytes
    gateway: bytes = b""


@dataclass(slots=True, kw_only=True)
class KeyRow:
    """A key; `key` is None if the user may not read it, and may be shorter than `key_bytes`."""

    db: int
    key: bytes | None
    key_bytes: int
    reads: float = 0.0
    writes: float = 0.0


@dataclass(frozen=True, slots=True)
class Figures:
    """The activity of a cluster; clients, connections and keys have the busiest first.

    Attributes:
        databases: The largest first, as the leader counts them, or else another node.
        sampled: The rates of keys are estimates.
    """

    nodes: list[NodeRow]
    clients: list[ClientRow]
    connections: list[ConnectionRow]
    keys: list[KeyRow]
    sampled: bool
    databases: list[DatabaseStatus]


def figures_of(answers: Sequence[Answer]) -> Figures:
    """Add up the samples of all nodes."""
    clients: dict[tuple[bytes, ...], ClientRow] = {}
    connections: list[ConnectionRow] = []
    keys: dict[object, KeyRow] = {}
    for answer in answers:
        sample = answer.sample
        if sample is None or not sample.span_ms:
            continue
        scale = 1000 / sample.span_ms
        for source in sample.sources:
            fresh = ClientRow(
                host=source.host, name=source.name, user=source.user, gateway=source.gateway
            )
            client = clients.setdefault(
                (source.host, source.name, source.user, source.gateway), fresh
            )
            client.add(source, scale)
            client.connections += source.connections
            client.nodes.append(answer.node)
        connections += (_connection(answer.node, one, scale) for one in sample.clients)
        for position, key in enumerate(sample.keys):
            # Without its whole name, a key cannot be told from another.
            is_whole = key.key is not None and len(key.key) == key.key_bytes
            identity = (key.db, key.key) if is_whole else (answer.node, position)
            row = keys.setdefault(identity, KeyRow(db=key.db, key=key.key, key_bytes=key.key_bytes))
            row.reads += key.reads * scale
            row.writes += key.writes * scale
    return Figures(
        [_node(answer) for answer in answers],
        sorted(clients.values(), key=lambda row: -row.commands),
        sorted(connections, key=lambda row: -row.commands),
        sorted(keys.values(), key=lambda row: -row.reads - row.writes),
        any(answer.sample.sampled for answer in answers if answer.sample),
        _databases([answer.sample for answer in answers if answer.sample]),
    )


def _databases(samples: Sequence[TopReply]) -> list[DatabaseStatus]:
    best = max(samples, key=lambda one: (one.role == b"leader", bool(one.databases)), default=None)
    return sorted(best.databases, key=lambda row: -row.used_bytes) if best else []


def _connection(node: str, client: _ClientTraffic, scale: float) -> ConnectionRow:
    row = ConnectionRow(
        node=node, id=client.id, address=client.addr, name=client.name, user=client.user,
        last_command=client.cmd, gateway=client.gateway,
    )  # fmt: skip
    row.add(client, scale)
    return row


def _node(answer: Answer) -> NodeRow:
    sample, info = answer.sample, answer.info
    row = NodeRow(node=answer.node, error=answer.error or None)
    if sample is not None:
        row.role, row.connections = sample.role.decode("ascii", "replace"), sample.connections
        if sample.span_ms:
            row.commands = sample.commands * 1000 / sample.span_ms
            row.bytes_in = sample.bytes_in * 1000 / sample.span_ms
            row.bytes_out = sample.bytes_out * 1000 / sample.span_ms
    elif info:
        row.role = info.get("raft_role")
        row.connections = int(_number(info, "connected_clients"))
        row.commands = _number(info, "instantaneous_ops_per_sec")
        row.bytes_in = _number(info, "instantaneous_input_kbps") * 1024
        row.bytes_out = _number(info, "instantaneous_output_kbps") * 1024
    return row


def _number(info: Mapping[str, str], name: str) -> float:
    text = info.get(name, "")
    return float(text) if text.replace(".", "", 1).isdecimal() else 0.0
