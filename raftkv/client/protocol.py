"""Client side of the Redis protocol: request encoding, reply parsing and node URLs.

Replies are parsed incrementally by hiredis, and error texts are mapped to the types in
`raftkv.errors`. No I/O.

Invariants: a request is an array of bulk strings. An error reply is returned, never raised, so one
failed command does not hide the other results of a pipeline. Text is UTF-8 with surrogate escapes
in both directions, so a binary key survives being read and written back.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple
from urllib.parse import unquote

import hiredis

from raftkv.errors import (
    CommandError,
    NoLeaderError,
    NotAppliedError,
    NotLeaderError,
    OutcomeUnknownError,
    ProtocolError,
    RequestError,
)
from raftkv.kv.catalog.databases import DATABASES

Argument = bytes | bytearray | memoryview | str | int | float

# Returned by `ReplyReader.next_reply` while a reply is incomplete.
NOT_READY: Any = object()


def encode_text(text: str) -> bytes:
    """Encode as UTF-8; the inverse of `decode_text` for any bytes."""
    return text.encode("utf-8", "surrogateescape")


def decode_text(data: bytes) -> str:
    """Decode UTF-8; invalid bytes become surrogate escapes."""
    return data.decode("utf-8", "surrogateescape")


def encode_argument(value: Argument) -> bytes:
    """Encode one request argument.

    Raises:
        TypeError: The type is not supported. A bool is rejected because `True` would silently
            become `1`.
    """
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return encode_text(value)
    if isinstance(value, bool):
        raise TypeError("an argument must not be a bool; use 0, 1 or a string")
    if isinstance(value, int):
        return b"%d" % value
    if isinstance(value, float):
        return repr(value).encode()
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"an argument must be bytes, str, int or float, not {type(value).__name__}")


def encode_arguments(values: Iterable[Argument]) -> tuple[bytes, ...]:
    return tuple([encode_argument(value) for value in values])


def encode_request(arguments: Sequence[bytes]) -> bytes:
    """Encode a request as an array of bulk strings."""
    parts = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        parts.append(b"$%d\r\n%b\r\n" % (len(argument), argument))
    return b"".join(parts)


def _not_leader(text: str) -> RequestError:
    """Parse `MOVED <slot> <host>:<port>`, in which an IPv6 host has no brackets."""
    fields = text.split(" ")
    if len(fields) < 3:
        return CommandError(text)
    host, colon, port = fields[2].rpartition(":")
    bare = ":" in host and not host.startswith("[")
    return NotLeaderError(f"[{host}]{colon}{port}" if bare else fields[2])


def _after_code(text: str) -> str:
    """Return the text after the error code."""
    return text.partition(" ")[2] or text


_ERROR_TYPES: dict[str, Callable[[str], RequestError]] = {
    "MOVED": _not_leader,
    "CLUSTERDOWN": lambda text: NoLeaderError(_after_code(text)),
    "NOTAPPLIED": lambda text: NotAppliedError(_after_code(text)),
    "UNKNOWN": lambda text: OutcomeUnknownError(_after_code(text)),
}


def error_from_text(text: str) -> RequestError:
    """Return the exception for an error reply.

    Args:
        text: The reply without its leading `-`. The error code selects the type; the default is
            `CommandError`.
    """
    make = _ERROR_TYPES.get(text.partition(" ")[0])
    return make(text) if make else CommandError(text)


class ReplyReader:
    """Incremental reply parser for one connection.

    Strings become bytes, numbers int or float, nil None, arrays and sets list, maps dict, and
    errors `RequestError` values. Push messages are dropped unless `keeps_pushes` is set.
    """

    def __init__(self, *, keeps_pushes: bool = False) -> None:
        self._keeps_pushes = keeps_pushes
        self._reader = hiredis.Reader(
            protocolError=ProtocolError, replyError=error_from_text, notEnoughData=NOT_READY
        )

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        self._reader.feed(bytes(data))

    def next_reply(self) -> Any:
        """Return the next complete reply, or `NOT_READY`.

        Raises:
            ProtocolError: The data is malformed; the connection must be closed.
        """
        while True:
            try:
                reply = self._reader.gets()
            except (TypeError, UnicodeDecodeError) as error:
                # A map whose key is itself a list cannot be a dict.
                raise ProtocolError(f"cannot convert the reply: {error}") from error
            if self._keeps_pushes or not isinstance(reply, hiredis.PushNotification):
                return reply


def split_address(address: str) -> tuple[str, int]:
    """Split `host:port`; an IPv6 host may be in brackets.

    Raises:
        ValueError: The host is missing, or the port is not from 1 to 65535.
    """
    host, _, port_text = address.strip().rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    port = int(port_text) if port_text.isascii() and port_text.isdigit() else 0
    if not host or not 1 <= port <= 65535:
        raise ValueError(f"{address!r} is not host:port")
    return host, port


class Login(NamedTuple):
    """Credentials for AUTH."""

    user: bytes
    password: bytes


def parse_login(
    nodes: str | Iterable[str], user: str | None = None, password: str | None = None
) -> Login | None:
    """Return the credentials to log in with, or None.

    Args:
        nodes: Addresses, which may have the form `redis://user:password@host:port`.
        user: Overrides the user in the URLs. A password alone logs in as `default`.
        password: Overrides the password in the URLs.

    Raises:
        ValueError: The URLs have different credentials, or a user has no password.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    named = {_login_in(part) for part in listed if "://" in part} - {("", "")}
    if len(named) > 1:
        raise ValueError("all node URLs must use the same user and password")
    own_user, own_password = named.pop() if named else ("", "")
    user, password = user or own_user, password or own_password
    if not user and not password:
        return None
    if not password:
        raise ValueError(f"a password is required for user {user!r}")
    return Login(encode_text(user or "default"), encode_text(password))


def _login_in(text: str) -> tuple[str, str]:
    """Return the user and password of a URL, in which `@` and `,` must be percent-encoded."""
    userinfo = text.partition("://")[2].partition("?")[0].rpartition("@")[0]
    user, _, password = userinfo.partition(":")
    return unquote(user.strip()), unquote(password)


def _from_url(text: str, *, allows_database: bool) -> str:
    """Return the `host:port` of a Redis URL; return other text unchanged.

    Raises:
        ValueError: The scheme is unknown, or the URL selects a database where none is allowed.
    """
    scheme, found, rest = text.partition("://")
    if not found:
        return text
    user, _, address = rest.partition("?")[0].rpartition("@")
    address, _, database = address.partition("/")
    for wrong, problem in (
        (scheme.lower() not in ("redis", "rediss"), "is neither host:port nor redis://host:port"),
        (not allows_database and database not in ("", "0"), f"must not select database {database}"),
    ):
        if wrong:
            shown = f"{scheme}://{address}" if user else text
            raise ValueError(f"{shown} {problem}")
    return address


def uses_tls_urls(nodes: str | Iterable[str]) -> bool:
    """Whether the node URLs use `rediss://`.

    Raises:
        ValueError: They mix `redis://` and `rediss://`.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    schemes = {part.strip().partition("://")[0].lower() for part in listed if "://" in part}
    if {"redis", "rediss"} <= schemes:
        raise ValueError("node URLs must not mix rediss:// (TLS) and redis://")
    return "rediss" in schemes


def parse_database(nodes: str | Iterable[str]) -> int:
    """Return the database that the node URLs select; 0 by default.

    Raises:
        ValueError: They select different databases, or one that is not from 0 to 15.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    rests = (part.partition("://")[2].partition("?")[0].rpartition("@")[2] for part in listed)
    named = {rest.partition("/")[2] for rest in rests} - {""}
    if len(named) > 1:
        raise ValueError("all node URLs must select the same database")
    text = named.pop() if named else "0"
    if not text.isascii() or not text.isdigit() or int(text) >= DATABASES:
        raise ValueError(f"database must be from 0 to {DATABASES - 1}, got {text!r}")
    return int(text)


def parse_addresses(
    nodes: str | Iterable[str], *, allows_database: bool = False
) -> tuple[str, ...]:
    """Return the distinct addresses in a list or a comma-separated string.

    Args:
        nodes: Each is `host:port`, `redis://host:port` or `rediss://host:port`. Credentials are
            left to `parse_login`.
        allows_database: Allow URLs to select a database; see `parse_database`.

    Raises:
        ValueError: An address is invalid, or there is none.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    named = (part.strip() for part in listed if part.strip())
    addresses = tuple(
        dict.fromkeys(_from_url(part, allows_database=allows_database) for part in named)
    )
    for address in addresses:
        split_address(address)
    if not addresses:
        raise ValueError("at least one node address (host:port) is required")
    return addresses


def unreachable(address: str, error: Exception) -> str:
    """Return the error message for a failed connection."""
    reason = getattr(error, "strerror", None) or str(error) or "no answer in time"
    return reason if reason.startswith(f"{address}: ") else f"{address}: {reason}"
