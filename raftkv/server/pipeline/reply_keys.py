"""Removes database prefixes from the keys in command results.

The node that encodes the results converts them first. Only during an upgrade to cluster version 4
does a leader send encoded replies with prefixes; those are decoded and converted here.
"""

from __future__ import annotations

from typing import Any

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import MARK
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.catalog.result_keys import client_result, may_hold_keys, of_unknown_command
from raftkv.resp.elements import split_values
from raftkv.resp.encoder import encode
from raftkv.server.clients.runs import Run


def remove_prefixes(run: Run, version: int) -> None:
    """Strip the database prefix from the keys in the results or replies, for databases 1 to 15."""
    if run.results is not None:
        if may_hold_keys(run.results):
            run.results = [
                _converted(args, result, run.database, version)
                for args, result in zip(run.requests[run.first : run.end], run.results, strict=True)
            ]
    elif run.has_stored_names and run.replies and MARK in (data := b"".join(run.replies)):
        requests = run.requests[run.first : run.end]
        run.replies = [
            _encoded(
                _converted(args, _decoded(reply, 0)[0], run.database, cluster_version.DATABASES)
            )
            if MARK in reply
            else reply
            for args, reply in zip(requests, split_values(data), strict=False)
        ]


def _converted(args: list[bytes], result: Any, database: int, version: int) -> Any:
    result = client_result(args, result, database)
    if version < cluster_version.UNPREFIXED_RESULTS and name_of(args) == b"KV|OUTCOME":
        return of_unknown_command(result, database)
    return result


class _Aggregate(list[Any]):
    """A decoded array, set or map, with its RESP type byte."""

    kind = b"*"


class _Encoded(bytes):
    """A value that is kept in its encoded form."""

    __slots__ = ()


def _decoded(data: bytes, position: int) -> tuple[Any, int]:
    """Decode a RESP value losslessly (see `_encoded`); return it and its end position."""
    end = data.index(b"\r\n", position)
    kind, line = data[position : position + 1], data[position + 1 : end]
    end += 2
    if kind == b"-":
        return ErrorReply(line.decode("utf-8", "surrogateescape")), end
    if kind == b":":
        return int(line), end
    if kind not in b"$=*~%" or line == b"-1":
        return _Encoded(data[position:end]), end
    size = int(line)
    if kind in b"$=":
        value = (
            data[end : end + size] if kind == b"$" else _Encoded(data[position : end + size + 2])
        )
        return value, end + size + 2
    elements = _Aggregate()
    elements.kind = kind
    for _ in range(2 * size if kind == b"%" else size):
        element, end = _decoded(data, end)
        elements.append(element)
    return elements, end


def _encoded(value: Any) -> bytes:
    if isinstance(value, _Aggregate):
        size = len(value) // 2 if value.kind == b"%" else len(value)
        return b"%b%d\r\n%b" % (value.kind, size, b"".join(map(_encoded, value)))
    return bytes(value) if isinstance(value, _Encoded) else encode(value, 2)
