"""Typed builders for string, key and server commands; each returns a `Call`.

A builder `build_x` becomes the method `x` of both clients and of pipelines, with the same
parameters and docstring.

Builders raise only for input that cannot be sent at all. The server rejects conflicting options,
with Redis' error texts.

Source: names, arguments and replies are documented at redis.io/commands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from raftkv.client.calls import Call, request_of
from raftkv.client.protocol import Argument, encode_argument, encode_arguments
from raftkv.client.redis_py import NO_SUBSCRIPTIONS
from raftkv.client.replies import (
    to_bool,
    to_bytes,
    to_decimal,
    to_info,
    to_integer,
    to_list,
    to_name,
    to_nothing,
    to_optional,
    to_optional_integer,
    to_optional_list,
    to_page,
    to_seconds,
    to_was_set,
)
from raftkv.errors import DefiniteError

Text = bytes | bytearray | memoryview | str
Duration = int | timedelta
Moment = int | datetime

_SECOND = timedelta(seconds=1)
_MILLISECOND = timedelta(milliseconds=1)
_EPOCH = datetime.fromtimestamp(0, UTC)
_SINGLE = (bytes, str, int, float, bytearray, memoryview)
# These are answered with push messages only, so a call would wait until its deadline.
_SUBSCRIBING = frozenset(
    kind + name for kind in (b"", b"P", b"S") for name in (b"SUBSCRIBE", b"UNSUBSCRIBE")
)


def make_call[T](
    convert: Callable[[Any], T], *arguments: Argument, holds_text: bool = False
) -> Call[T]:
    """Build a `Call` from a command's arguments; see `Call` for `convert` and `holds_text`."""
    return Call(request_of(encode_arguments(arguments)), convert, holds_text)


def unpacked(items: tuple[Any, ...]) -> tuple[Any, ...]:
    """Flatten variadic arguments whose first item may be a list, as redis-py allows."""
    if items and not isinstance(items[0], _SINGLE) and isinstance(items[0], Iterable):
        return (*items[0], *items[1:])
    return items


def _count(time: Duration | Moment, unit: timedelta) -> int:
    """Return a TTL as a number of units, rounded up so that no key expires early."""
    if isinstance(time, datetime):
        raise TypeError(f"a TTL must be an integer or a timedelta, got {time!r}")
    return -(-time // unit) if isinstance(time, timedelta) else time


def _unix_time(time: Duration | Moment, unit: timedelta) -> int:
    """Return a point in time as a number of units since 1970, rounded up."""
    if isinstance(time, timedelta):
        raise TypeError(f"an expiry time must be an integer or a datetime, got {time!r}")
    return _count(time.astimezone(UTC) - _EPOCH, unit) if isinstance(time, datetime) else time


def _keys(name: str, keys: tuple[Text, ...]) -> tuple[Argument, ...]:
    if not keys:
        raise ValueError(f"{name} needs at least one key")
    return (name, *keys)


# ------------------------------------------------------------ any command


def _same(reply: Any) -> Any:
    return reply


def build_execute(*arguments: Argument) -> Call[Any]:
    """Send any command and return its raw reply.

    Args:
        arguments: Command name and arguments. An unknown command is treated as a write and never
            sent twice.

    Raises:
        DefiniteError: The command gets no reply, as SUBSCRIBE does; it was not sent.
    """
    if not arguments:
        raise ValueError("a command name is required")
    call = make_call(_same, *arguments, holds_text=True)
    words = call.request.arguments
    name = words[0].upper()
    if name in _SUBSCRIBING:
        raise DefiniteError(f"{name.decode()} is not supported here; {NO_SUBSCRIPTIONS}")
    if name == b"CLIENT" and b" ".join(words[1:]).upper() in (b"REPLY OFF", b"REPLY SKIP"):
        raise DefiniteError("CLIENT REPLY is not supported here; this client needs every reply")
    return call


def build_execute_command(name: Text, *arguments: Argument) -> Call[Any]:
    """Send any command like `execute`; as in redis-py, `name` may be several words."""
    return build_execute(*encode_argument(name).split(), *arguments)


# ---------------------------------------------------------------- strings


def _expiry(
    ex: Duration | None, px: Duration | None, exat: Moment | None, pxat: Moment | None
) -> list[Argument]:
    """Return the TTL options; the server rejects more than one."""
    options: list[Argument] = []
    for name, value in (("EX", ex), ("PX", px), ("EXAT", exat), ("PXAT", pxat)):
        if value is not None:
            convert = _unix_time if name.endswith("AT") else _count
            options += [name, convert(value, _MILLISECOND if name[0] == "P" else _SECOND)]
    return options


def _set_options(
    ex: Duration | None, px: Duration | None, exat: Moment | None, pxat: Moment | None,
    nx: bool, xx: bool, keepttl: bool, ifeq: Argument | None, ifne: Argument | None,
) -> list[Argument]:  # fmt: skip
    flags = (("NX", nx), ("XX", xx), ("KEEPTTL", keepttl))
    options = _expiry(ex, px, exat, pxat) + [name for name, wanted in flags if wanted]
    return options + _condition(ifeq, ifne)


def _condition(ifeq: Argument | None, ifne: Argument | None) -> list[Argument]:
    options: list[Argument] = []
    for name, value in (("IFEQ", ifeq), ("IFNE", ifne)):
        if value is not None:
            options += [name, value]
    return options


def build_set(
    key: Text, value: Argument, *,
    ex: Duration | None = None, px: Duration | None = None,
    exat: Moment | None = None, pxat: Moment | None = None,
    nx: bool = False, xx: bool = False, keepttl: bool = False,
    ifeq: Argument | None = None, ifne: Argument | None = None, lease: int | None = None,
) -> Call[bool]:  # fmt: skip
    """Set a key to a value.

    Args:
        key: Name of the key.
        value: Bytes, a string or a number.
        ex: TTL in seconds, or a `timedelta`.
        px: TTL in milliseconds, or a `timedelta`.
        exat: Expiry as a Unix time in seconds, or a `datetime`.
        pxat: Expiry as a Unix time in milliseconds, or a `datetime`.
        nx: Only if the key does not exist.
        xx: Only if the key exists.
        keepttl: Keep the key's current TTL.
        ifeq: Only if the current value equals this.
        ifne: Only if the current value differs from this, or the key does not exist.
        lease: Id of a lease to attach the key to.

    Returns:
        False if a condition was not met.
    """
    options = _set_options(ex, px, exat, pxat, nx, xx, keepttl, ifeq, ifne)
    if lease is not None:
        return make_call(to_was_set, "KV", "SET", key, value, "LEASE", lease, *options)
    return make_call(to_was_set, "SET", key, value, *options)


def build_set_get(
    key: Text, value: Argument, *,
    ex: Duration | None = None, px: Duration | None = None,
    exat: Moment | None = None, pxat: Moment | None = None,
    nx: bool = False, xx: bool = False, keepttl: bool = False,
    ifeq: Argument | None = None, ifne: Argument | None = None,
) -> Call[bytes | None]:  # fmt: skip
    """Set a key like `set` and return its previous value, or None (SET with GET)."""
    options = _set_options(ex, px, exat, pxat, nx, xx, keepttl, ifeq, ifne)
    return make_call(to_optional, "SET", key, value, *options, "GET", holds_text=True)


def build_get(key: Text) -> Call[bytes | None]:
    """Return the value of a key, or None."""
    return make_call(to_optional, "GET", key, holds_text=True)


def build_getdel(key: Text) -> Call[bytes | None]:
    """Return the value of a key and delete it."""
    return make_call(to_optional, "GETDEL", key, holds_text=True)


def build_getex(
    key: Text, *,
    ex: Duration | None = None, px: Duration | None = None,
    exat: Moment | None = None, pxat: Moment | None = None, persist: bool = False,
) -> Call[bytes | None]:  # fmt: skip
    """Return the value of a key and change its TTL; see `set` for the options."""
    options = _expiry(ex, px, exat, pxat) + (["PERSIST"] if persist else [])
    return make_call(to_optional, "GETEX", key, *options, holds_text=True)


def build_getset(key: Text, value: Argument) -> Call[bytes | None]:
    """Set a key and return its previous value."""
    return make_call(to_optional, "GETSET", key, value, holds_text=True)


def build_setnx(key: Text, value: Argument) -> Call[bool]:
    """Set a key only if it does not exist; return whether it was set."""
    return make_call(to_bool, "SETNX", key, value)


def build_setex(key: Text, seconds: Duration, value: Argument) -> Call[None]:
    """Set a key with a TTL in seconds."""
    return make_call(to_nothing, "SETEX", key, _count(seconds, _SECOND), value)


def build_psetex(key: Text, milliseconds: Duration, value: Argument) -> Call[None]:
    """Set a key with a TTL in milliseconds."""
    return make_call(to_nothing, "PSETEX", key, _count(milliseconds, _MILLISECOND), value)


def build_mget(*keys: Text | Iterable[Text]) -> Call[list[bytes | None]]:
    """Read several keys atomically and return their values, with None for missing keys."""
    return make_call(to_optional_list, *_keys("MGET", unpacked(keys)), holds_text=True)


def _pairs(name: str, mapping: Mapping[Any, Argument]) -> list[Argument]:
    if not mapping:
        raise ValueError(f"{name} needs at least one key")
    arguments: list[Argument] = [name]
    for key, value in mapping.items():
        arguments += [key, value]
    return arguments


def build_mset(mapping: Mapping[Any, Argument]) -> Call[None]:
    """Set several keys atomically."""
    return make_call(to_nothing, *_pairs("MSET", mapping))


def build_msetnx(mapping: Mapping[Any, Argument]) -> Call[bool]:
    """Set several keys atomically, only if none of them exists."""
    return make_call(to_bool, *_pairs("MSETNX", mapping))


def build_strlen(key: Text) -> Call[int]:
    """Return the size of a value in bytes; 0 for a missing key."""
    return make_call(to_integer, "STRLEN", key)


def build_append(key: Text, value: Argument) -> Call[int]:
    """Append to a value and return its new size in bytes."""
    return make_call(to_integer, "APPEND", key, value)


def build_getrange(key: Text, first: int, last: int) -> Call[bytes]:
    """Return the bytes from `first` to `last` inclusive; negative offsets count from the end."""
    return make_call(to_bytes, "GETRANGE", key, first, last, holds_text=True)


def build_substr(key: Text, first: int, last: int) -> Call[bytes]:
    """Older name of `getrange`."""
    return make_call(to_bytes, "SUBSTR", key, first, last, holds_text=True)


def build_setrange(key: Text, position: int, value: Argument) -> Call[int]:
    """Overwrite a value starting at `position` and return its new size in bytes."""
    return make_call(to_integer, "SETRANGE", key, position, value)


def build_incr(key: Text, amount: int = 1) -> Call[int]:
    """Add `amount` to an integer and return the new value; a missing key counts as 0."""
    if amount == 1:
        return make_call(to_integer, "INCR", key)
    return make_call(to_integer, "INCRBY", key, amount)


def build_decr(key: Text, amount: int = 1) -> Call[int]:
    """Subtract `amount` from an integer and return the new value; a missing key counts as 0."""
    if amount == 1:
        return make_call(to_integer, "DECR", key)
    return make_call(to_integer, "DECRBY", key, amount)


def build_incrby(key: Text, amount: int) -> Call[int]:
    """Add `amount` to an integer and return the new value."""
    return make_call(to_integer, "INCRBY", key, amount)


def build_decrby(key: Text, amount: int) -> Call[int]:
    """Subtract `amount` from an integer and return the new value."""
    return make_call(to_integer, "DECRBY", key, amount)


def build_incrbyfloat(key: Text, amount: float | str) -> Call[float]:
    """Add `amount` to a floating-point number and return the new value."""
    return make_call(to_decimal, "INCRBYFLOAT", key, amount)


# --------------------------------------------------------------- any key


def build_delete(*keys: Text) -> Call[int]:
    """Delete keys and return how many existed (DEL)."""
    return make_call(to_integer, *_keys("DEL", keys))


def build_delex(
    key: Text, *, ifeq: Argument | None = None, ifne: Argument | None = None
) -> Call[bool]:
    """Delete a key if its value equals `ifeq` or differs from `ifne`; return True if deleted."""
    return make_call(to_bool, "DELEX", key, *_condition(ifeq, ifne))


def build_unlink(*keys: Text) -> Call[int]:
    """Delete keys and return how many existed; memory is freed incrementally."""
    return make_call(to_integer, *_keys("UNLINK", keys))


def build_exists(*keys: Text) -> Call[int]:
    """Return how many of the keys exist; a key listed twice counts twice."""
    return make_call(to_integer, *_keys("EXISTS", keys))


def build_touch(*keys: Text) -> Call[int]:
    """Return how many of the keys exist."""
    return make_call(to_integer, *_keys("TOUCH", keys))


def _expire(
    name: str, key: Text, amount: int, conditions: tuple[bool, bool, bool, bool]
) -> Call[bool]:
    flags = [
        flag for flag, wanted in zip(("NX", "XX", "GT", "LT"), conditions, strict=True) if wanted
    ]
    return make_call(to_bool, name, key, amount, *flags)


def build_expire(
    key: Text, seconds: Duration, *,
    nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
) -> Call[bool]:  # fmt: skip
    """Set a key's TTL in seconds.

    Args:
        key: Name of the key.
        seconds: New TTL; zero or less deletes the key immediately.
        nx: Only if the key has no TTL.
        xx: Only if the key has a TTL.
        gt: Only if the new TTL is longer than the current one.
        lt: Only if the new TTL is shorter than the current one.

    Returns:
        False if the key does not exist or the condition is not met.
    """
    return _expire("EXPIRE", key, _count(seconds, _SECOND), (nx, xx, gt, lt))


def build_pexpire(
    key: Text, milliseconds: Duration, *,
    nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
) -> Call[bool]:  # fmt: skip
    """Set a key's TTL in milliseconds; see `expire` for the conditions."""
    return _expire("PEXPIRE", key, _count(milliseconds, _MILLISECOND), (nx, xx, gt, lt))


def build_expireat(
    key: Text, unix_seconds: Moment, *,
    nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
) -> Call[bool]:  # fmt: skip
    """Make a key expire at a Unix time in seconds; see `expire` for the conditions."""
    return _expire("EXPIREAT", key, _unix_time(unix_seconds, _SECOND), (nx, xx, gt, lt))


def build_pexpireat(
    key: Text, unix_milliseconds: Moment, *,
    nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
) -> Call[bool]:  # fmt: skip
    """Make a key expire at a Unix time in milliseconds; see `expire` for the conditions."""
    return _expire("PEXPIREAT", key, _unix_time(unix_milliseconds, _MILLISECOND), (nx, xx, gt, lt))


def build_ttl(key: Text) -> Call[int]:
    """Return a key's remaining TTL in seconds; -1 if it has none, -2 if the key is missing."""
    return make_call(to_integer, "TTL", key)


def build_pttl(key: Text) -> Call[int]:
    """Return a key's remaining TTL in ms; -1 if it has none, -2 if the key is missing."""
    return make_call(to_integer, "PTTL", key)


def build_expiretime(key: Text) -> Call[int]:
    """Return a key's expiry in Unix seconds; -1 if it has none, -2 if the key is missing."""
    return make_call(to_integer, "EXPIRETIME", key)


def build_pexpiretime(key: Text) -> Call[int]:
    """Return a key's expiry in Unix milliseconds; -1 if it has none, -2 if the key is missing."""
    return make_call(to_integer, "PEXPIRETIME", key)


def build_persist(key: Text) -> Call[bool]:
    """Remove a key's TTL; return False if the key is missing or has no TTL."""
    return make_call(to_bool, "PERSIST", key)


def build_type(key: Text) -> Call[str]:
    """Return the type of a key's value, or `none` if the key is missing."""
    return make_call(to_name, "TYPE", key)


def build_keys(pattern: Text = "*") -> Call[list[bytes]]:
    """Return all keys that match a pattern, atomically; prefer `scan` for large databases."""
    return make_call(to_list, "KEYS", pattern, holds_text=True)


def build_scan(
    cursor: int = 0, *, match: Text | None = None, count: int | None = None,
    kind: str | None = None,
) -> Call[tuple[int, list[bytes]]]:  # fmt: skip
    """Return one page of keys; `scan_iter` iterates over all pages.

    Args:
        cursor: 0 for the first page, then the cursor returned with the previous page.
        match: Glob pattern that keys must match.
        count: Approximate number of keys to examine.
        kind: Only keys of this type, such as `string`.

    Returns:
        The next cursor (0 at the end) and the keys of this page.
    """
    options: list[Argument] = []
    if match is not None:
        options += ["MATCH", match]
    if count is not None:
        options += ["COUNT", count]
    if kind is not None:
        options += ["TYPE", kind]
    return make_call(to_page, "SCAN", cursor, *options, holds_text=True)


def build_randomkey() -> Call[bytes | None]:
    """Return a random key, or None if the database is empty."""
    return make_call(to_optional, "RANDOMKEY", holds_text=True)


def build_rename(source: Text, target: Text) -> Call[None]:
    """Rename a key, overwriting `target` if it exists."""
    return make_call(to_nothing, "RENAME", source, target)


def build_renamenx(source: Text, target: Text) -> Call[bool]:
    """Rename a key only if `target` does not exist."""
    return make_call(to_bool, "RENAMENX", source, target)


def build_copy(source: Text, target: Text, *, replace: bool = False) -> Call[bool]:
    """Copy a key with its TTL; an existing `target` is overwritten only with `replace`."""
    return make_call(to_bool, "COPY", source, target, *(["REPLACE"] if replace else []))


def build_staleness() -> Call[int | None]:
    """Return an upper bound on the node's staleness in ms, or None if it is unknown.

    In a pipeline of `reading(level)`, the bound applies to the reads that follow it.
    """
    return make_call(to_optional_integer, "RAFT", "STALENESS")


def build_dbsize() -> Call[int]:
    """Return the number of keys."""
    return make_call(to_integer, "DBSIZE")


def build_flushdb() -> Call[None]:
    """Delete all keys in the selected database."""
    return make_call(to_nothing, "FLUSHDB")


def build_flushall() -> Call[None]:
    """Delete all keys in all databases."""
    return make_call(to_nothing, "FLUSHALL")


# ---------------------------------------------------------------- server


def build_ping(message: Text | None = None) -> Call[bytes]:
    """Ping a node and return `PONG`, or `message` if given."""
    return make_call(to_bytes, "PING", *(() if message is None else (message,)),
                 holds_text=True)  # fmt: skip


def build_echo(message: Text) -> Call[bytes]:
    """Return the message."""
    return make_call(to_bytes, "ECHO", message, holds_text=True)


def build_time() -> Call[float]:
    """Return the wall clock of a node in seconds since the Unix epoch."""
    return make_call(to_seconds, "TIME")


def build_info(section: str | None = None) -> Call[dict[str, str]]:
    """Return the fields of one INFO section, or of the default sections."""
    return make_call(to_info, "INFO", *(() if section is None else (section,)))
