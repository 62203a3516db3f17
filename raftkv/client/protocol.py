"""Client side of the Redis protocol: request encoding, reply parsing and node URLs.

Replies are parsed incrementally by hiredis, and error texts are mapped to the types in
`raftkv.errors`. No I/O.

Invariants: a request is an array of bulk strings. An error reply is returned, never raised, so one
failed command does not hide the other results of a pipeline. Text is UTF-8 with surrogate escapes
in both directions, so a binary key survives being read and written back.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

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

Argument = bytes | bytearray | memoryview | str | int | float

# Returned by `ReplyReader.next_reply` while a reply is incomplete.
NOT_READY: Any = object()

URL_PORT_DEFAULT = 6379
# Maps redis-py's URL parameters to the parameters of `Tls`.
TLS_PARAMETERS = {"ssl_ca_certs": "cacert", "ssl_certfile": "cert", "ssl_keyfile": "key"}
# The names under which any Redis client's URLs ask for TLS or for a check of the server.
_SECURITY_PARAMETER = re.compile(
    r"ssl|tls|cert|secure|encrypt|verif|trust|cipher|cluster.?id|^(ca|ca.?file|key|key.?file)$"
)
# Those that only ask for what TLS always does here, if their value is one of `_ON`.
_TLS_SWITCHES = ("ssl", "tls", "ssl_cert_reqs", "ssl_check_hostname")
_ON = ("1", "true", "yes", "on", "required", "cert_required")
_OFF = ("0", "false", "no", "off", "none", "cert_none")
LONE_WORD = (
    "a lone word before @ in a URL is a user name, and its password is missing; "
    "write redis://:PASSWORD@HOST or redis://USER:PASSWORD@HOST"
)
# Whether each URL scheme means TLS.
_SCHEMES = {"redis": False, "rediss": True, "valkey": False, "valkeys": True}
_MALFORMED = (
    "a node URL must be redis://[USER:PASSWORD@]HOST[:PORT][/DB] with a port from 1 to 65535; "
    "in a password, write , as %2C and ? as %3F"
)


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
    raise TypeError(
        f"an argument must be bytes, str, int or float, not {type(value).__name__}; "
        "serialize it, or unpack several arguments with *"
    )


def encode_arguments(values: Iterable[Argument]) -> tuple[bytes, ...]:
    return tuple([value if type(value) is bytes else encode_argument(value) for value in values])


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


class _Node(NamedTuple):
    """The components of `host:port` or a node URL; missing ones are empty."""

    address: str
    scheme: str = ""
    user: str = ""
    password: str = ""
    database: str = ""
    parameters: tuple[tuple[str, str], ...] = ()


def _parse_node(text: str) -> _Node:
    """Parse an address or URL. Error messages never include text that may be a password."""
    scheme, found, rest = text.partition("://")
    if not found:
        if "@" in text:
            raise ValueError(_MALFORMED)
        return _Node(text)
    rest, _, query = rest.partition("?")
    userinfo, _, place = rest.rpartition("@")
    address, _, database = place.partition("/")
    user, _, password = userinfo.partition(":")
    if any("@" in one.partition("=")[0] for one in query.split("&")):
        raise ValueError(_MALFORMED)
    if scheme.lower() not in _SCHEMES:
        shown = "" if "@" in query else address
        raise ValueError(f"{scheme}://{shown} is neither host:port nor redis://host:port")
    if address.endswith("]") or (address and ":" not in address):
        address += f":{URL_PORT_DEFAULT}"
    pairs = parse_qsl(query, keep_blank_values=True, errors="surrogateescape")
    parameters = dict(_checked_parameters(pairs, is_tls=_SCHEMES[scheme.lower()]))
    named = parameters.pop("db", "")
    if named and database and named != database:
        raise ValueError(f"the URL of {address} selects both /{database} and db={named}")
    other_user, other_password = parameters.pop("username", ""), parameters.pop("password", "")
    return _Node(
        address,
        scheme.lower(),
        unquote(user.strip()) or other_user,
        unquote(password) or other_password,
        database or named,
        tuple(parameters.items()),
    )


def _checked_parameters(pairs: list[tuple[str, str]], *, is_tls: bool) -> Iterator[tuple[str, str]]:
    """Yield a URL's parameters, except those that its scheme already fulfils.

    Raises:
        ValueError: One asks for security that the connection would not have.
    """
    for name, value in pairs:
        word = value.lower()
        if is_tls and name in TLS_PARAMETERS:
            if not value:
                raise ValueError(f"URL parameter {name!r} must name a file")
        elif is_tls and name.lower() in _TLS_SWITCHES and word in (*_ON, "optional"):
            continue
        elif _SECURITY_PARAMETER.search(name.lower()) and not _asks_for_less(name.lower(), word):
            files = f"rediss:// takes only the files {', '.join(TLS_PARAMETERS)}"
            advice = files if is_tls else "for TLS, write rediss:// in place of redis://"
            raise ValueError(f"URL parameter {name!r} would have no effect; {advice}")
        yield name, value


def _asks_for_less(name: str, value: str) -> bool:
    """Whether a security parameter turns a check off, so that ignoring it exposes nothing."""
    return value in (_ON if "insecure" in name or "skip" in name else _OFF)


def _parse_nodes(nodes: str | Iterable[str]) -> list[_Node]:
    listed = nodes.split(",") if isinstance(nodes, str) else nodes
    return [_parse_node(part.strip()) for part in listed if part.strip()]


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
    own_user, own_password = credentials_in(nodes)
    password = password or own_password
    if not password and own_user:
        raise ValueError(LONE_WORD)
    if not password and user:
        raise ValueError(f"a password is required for user {user!r}")
    if not password:
        return None
    return Login(encode_text(user or own_user or "default"), encode_text(password))


def credentials_in(nodes: str | Iterable[str]) -> tuple[str, str]:
    """Return the user and password of the node URLs; either may be empty.

    Raises:
        ValueError: The URLs have different credentials.
    """
    named = {(node.user, node.password) for node in _parse_nodes(nodes)} - {("", "")}
    if len(named) > 1:
        raise ValueError("all node URLs must use the same user and password")
    return named.pop() if named else ("", "")


def uses_tls_urls(nodes: str | Iterable[str]) -> bool:
    """Whether the node URLs use `rediss://` or `valkeys://`.

    Raises:
        ValueError: Only some of them do.
    """
    kinds = {_SCHEMES[node.scheme] for node in _parse_nodes(nodes) if node.scheme}
    if len(kinds) > 1:
        raise ValueError("node URLs must not mix rediss:// (TLS) and redis://")
    return True in kinds


def parse_parameters(nodes: str | Iterable[str]) -> tuple[dict[str, str], list[str]]:
    """Return the TLS files that the node URLs name, and a warning for each unknown parameter.

    Raises:
        ValueError: They name different files.
    """
    files: dict[str, str] = {}
    ignored: dict[str, None] = {}
    for node in _parse_nodes(nodes):
        for name, value in node.parameters:
            if name in TLS_PARAMETERS and _SCHEMES[node.scheme]:
                if files.setdefault(TLS_PARAMETERS[name], value) != value:
                    raise ValueError(f"all node URLs must have the same {name}")
            else:
                ignored[name] = None
    known = f"db, username, password and, with rediss://, {', '.join(TLS_PARAMETERS)}"
    return files, [f"URL parameter {name!r} is ignored; known are {known}" for name in ignored]


def named_database(nodes: str | Iterable[str]) -> str:
    """Return the database number in the node URLs as text, or an empty string if there is none.

    Raises:
        ValueError: They select different databases.
    """
    named = {node.database for node in _parse_nodes(nodes)} - {""}
    if len(named) > 1:
        raise ValueError("all node URLs must select the same database")
    return named.pop() if named else ""


def parse_database(nodes: str | Iterable[str]) -> int:
    """Return the database that the node URLs select with `/3` or `?db=3`; 0 by default.

    Raises:
        ValueError: They select different databases, or one that is not from 0 to 15.
    """
    from raftkv.kv.catalog.databases import DATABASES  # imported lazily, for a faster start

    text = named_database(nodes) or "0"
    if not text.isascii() or not text.isdigit() or int(text) >= DATABASES:
        raise ValueError(f"database must be from 0 to {DATABASES - 1}, got {text!r}")
    return int(text)


def parse_addresses(
    nodes: str | Iterable[str], *, allows_database: bool = False
) -> tuple[str, ...]:
    """Return the distinct addresses in a list or a comma-separated string.

    Args:
        nodes: Each is `host:port` or a URL. Credentials are left to `parse_login`.
        allows_database: Allow URLs to select a database; see `parse_database`.

    Raises:
        ValueError: An address is invalid, or there is none.
    """
    parsed = _parse_nodes(nodes)
    for node in parsed:
        try:
            split_address(node.address)
        except ValueError:
            # An unescaped character may have cut the URL within its password.
            if node.scheme and ":" in node.address:
                raise ValueError(_MALFORMED) from None
            raise
        if not allows_database and node.database not in ("", "0"):
            shown = f"{node.scheme}://{node.address}"
            raise ValueError(f"{shown} must not select database {node.database}")
    if not parsed:
        raise ValueError("at least one node address (host:port) is required")
    return tuple(dict.fromkeys(node.address for node in parsed))


def unreachable(address: str, error: Exception) -> str:
    """Return the error message for a failed connection."""
    reason = getattr(error, "strerror", None) or str(error) or "no answer in time"
    return reason if reason.startswith(f"{address}: ") else f"{address}: {reason}"
