"""Redis protocol as a client speaks it: requests to bytes, bytes to replies.

Owns the encoding of arguments, the incremental reader of replies (over hiredis)
and the table from error texts to the types of `raftkv.errors`. Owns no socket,
no retry and no knowledge of single commands.

Invariants: a request is an array of bulk strings; an error reply is a value,
never raised here, so that one failed command of a pipeline does not hide the
others; text is UTF-8 with surrogate escapes both ways, so that a key which is
not text survives being read and written back.

Users: client.policy, the connections of both clients, the CLI.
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

# What `ReplyReader.next_reply` returns while the bytes of a reply are incomplete.
NOT_READY: Any = object()


def encode_text(text: str) -> bytes:
    """Return the bytes of a text; the inverse of `decode_text` for any bytes."""
    return text.encode("utf-8", "surrogateescape")


def decode_text(data: bytes) -> str:
    """Return the text of bytes; what is not UTF-8 becomes surrogate escapes."""
    return data.decode("utf-8", "surrogateescape")


def encode_argument(value: Argument) -> bytes:
    """Return the bytes that stand for one argument of a request.

    Raises:
        TypeError: The type has no obvious bytes. A bool is refused because Redis
            has none and `True` would silently become `1`.
    """
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return encode_text(value)
    if isinstance(value, bool):
        raise TypeError("a bool is no argument; write 0, 1 or a text")
    if isinstance(value, int):
        return b"%d" % value
    if isinstance(value, float):
        return repr(value).encode()
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"an argument is bytes, str, int or float, not {type(value).__name__}")


def encode_arguments(values: Iterable[Argument]) -> tuple[bytes, ...]:
    """Return the bytes of every argument of a request."""
    return tuple([encode_argument(value) for value in values])


def encode_request(arguments: Sequence[bytes]) -> bytes:
    """Return one request as an array of bulk strings."""
    parts = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        parts.append(b"$%d\r\n%b\r\n" % (len(argument), argument))
    return b"".join(parts)


def _not_leader(text: str) -> RequestError:
    """Read `MOVED <slot> <host>:<port>`, where an IPv6 host has no brackets."""
    words = text.split(" ")
    if len(words) < 3:
        return CommandError(text)
    host, colon, port = words[2].rpartition(":")
    bare = ":" in host and not host.startswith("[")
    return NotLeaderError(f"[{host}]{colon}{port}" if bare else words[2])


def _after_code(text: str) -> str:
    """Return the reason that follows the code word."""
    return text.partition(" ")[2] or text


_ERROR_TYPES: dict[str, Callable[[str], RequestError]] = {
    "MOVED": _not_leader,
    "CLUSTERDOWN": lambda text: NoLeaderError(_after_code(text)),
    "NOTAPPLIED": lambda text: NotAppliedError(_after_code(text)),
    "UNKNOWN": lambda text: OutcomeUnknownError(_after_code(text)),
}


def error_from_text(text: str) -> RequestError:
    """Return the error that an error reply stands for.

    Args:
        text: The reply without its leading `-`. The first word decides the type;
            any word that is not in the table makes a `CommandError`.
    """
    make = _ERROR_TYPES.get(text.partition(" ")[0])
    return make(text) if make else CommandError(text)


class ReplyReader:
    """Incremental reader of the replies of one connection.

    Bulk and simple strings become bytes, numbers int or float, nil None, arrays
    and sets list, maps dict, errors `RequestError` values. Messages that the
    server pushes unasked are dropped, since they answer nothing, unless they are
    what the user waits for.
    """

    def __init__(self, *, keeps_pushes: bool = False) -> None:
        self._keeps_pushes = keeps_pushes
        self._reader = hiredis.Reader(
            protocolError=ProtocolError, replyError=error_from_text, notEnoughData=NOT_READY
        )

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Take bytes as they came from the network."""
        self._reader.feed(bytes(data))

    def next_reply(self) -> Any:
        """Return the next whole reply, or `NOT_READY`.

        Raises:
            ProtocolError: The bytes are no reply; the connection is useless.
        """
        while True:
            try:
                reply = self._reader.gets()
            except (TypeError, UnicodeDecodeError) as error:
                # A map whose key is itself a list cannot be a dict.
                raise ProtocolError(f"a reply that cannot be represented: {error}") from error
            if self._keeps_pushes or not isinstance(reply, hiredis.PushNotification):
                return reply


def split_address(address: str) -> tuple[str, int]:
    """Return host and port of `host:port`; an IPv6 host may stand in brackets.

    Raises:
        ValueError: There is no port from 1 to 65535, or no host.
    """
    host, _, port_text = address.strip().rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    port = int(port_text) if port_text.isascii() and port_text.isdigit() else 0
    if not host or not 1 <= port <= 65535:
        raise ValueError(f"{address!r} is not host:port")
    return host, port


class Login(NamedTuple):
    """Who logs in, and with what."""

    user: bytes
    password: bytes


def parse_login(
    nodes: str | Iterable[str], user: str | None = None, password: str | None = None
) -> Login | None:
    """Return who is to log in; None for nobody.

    Args:
        nodes: Of which `redis://user:password@host:port` may say it.
        user: Who; the first user of every cluster if only a password is given.
        password: Instead of the one in the URLs.

    Raises:
        ValueError: The URLs name several, or a user has no password.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    named = {_login_in(part) for part in listed if "://" in part} - {("", "")}
    if len(named) > 1:
        raise ValueError("the addresses name several users or passwords")
    own_user, own_password = named.pop() if named else ("", "")
    user, password = user or own_user, password or own_password
    if not user and not password:
        return None
    if not password:
        raise ValueError(f"there is no password for the user {user!r}")
    return Login(encode_text(user or "default"), encode_text(password))


def _login_in(text: str) -> tuple[str, str]:
    """Return user and password of a URL; characters such as `@` and `,` are written as %40."""
    place = text.partition("://")[2].partition("?")[0].rpartition("@")[0]
    user, _, password = place.partition(":")
    return unquote(user.strip()), unquote(password)


def _from_url(text: str, *, allows_database: bool) -> str:
    """Return the address in a URL as clients of Redis take it; anything else as it is.

    Raises:
        ValueError: It asks for what there is not.
    """
    scheme, found, rest = text.partition("://")
    if not found:
        return text
    user, _, address = rest.partition("?")[0].rpartition("@")
    address, _, database = address.partition("/")
    for wrong, problem in (
        (scheme.lower() not in ("redis", "rediss"), "is neither host:port nor redis://host:port"),
        (not allows_database and database not in ("", "0"), f"asks for database {database}"),
    ):
        if wrong:
            shown = f"{scheme}://{address}" if user else text
            raise ValueError(f"{shown} {problem}")
    return address


def asks_for_tls(nodes: str | Iterable[str]) -> bool:
    """Whether the URLs of nodes begin with `rediss://`.

    Raises:
        ValueError: Only some of them do.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    schemes = {part.strip().partition("://")[0].lower() for part in listed if "://" in part}
    if {"redis", "rediss"} <= schemes:
        raise ValueError("some addresses are with TLS (rediss://), others without")
    return "rediss" in schemes


def parse_database(nodes: str | Iterable[str]) -> int:
    """Return the database that the URLs of nodes name, 0 where none does.

    Raises:
        ValueError: They name several, or what is no number from 0 to 15.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    rests = (part.partition("://")[2].partition("?")[0].rpartition("@")[2] for part in listed)
    named = {rest.partition("/")[2] for rest in rests} - {""}
    if len(named) > 1:
        raise ValueError("the addresses name several databases")
    text = named.pop() if named else "0"
    if not text.isascii() or not text.isdigit() or int(text) >= DATABASES:
        raise ValueError(f"there is no database {text!r}: they are 0 to {DATABASES - 1}")
    return int(text)


def parse_addresses(
    nodes: str | Iterable[str], *, allows_database: bool = False
) -> tuple[str, ...]:
    """Return the addresses of a list, or of one text with commas, without repeats.

    Args:
        nodes: `host:port`, `redis://host:port` or `rediss://host:port` each. What stands in
            front of an `@` is for `parse_login`.
        allows_database: URLs may name one, which `parse_database` returns.

    Raises:
        ValueError: One is neither, or there is none.
    """
    listed = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    named = (part.strip() for part in listed if part.strip())
    addresses = tuple(
        dict.fromkeys(_from_url(part, allows_database=allows_database) for part in named)
    )
    for address in addresses:
        split_address(address)
    if not addresses:
        raise ValueError("at least one node is needed, as host:port")
    return addresses


def unreachable(address: str, error: Exception) -> str:
    """Return what people are told about a connection that failed."""
    reason = getattr(error, "strerror", None) or str(error) or "no answer in time"
    return reason if reason.startswith(f"{address}: ") else f"{address}: {reason}"
