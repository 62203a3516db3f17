"""Finds the expiry times in write commands, and detects commands that use expired keys.

Redis lets nothing expire while it loads an append-only file, because a later command may extend a
deadline that has passed by now, or may rely on the key's earlier value.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.key_specs import key_positions
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.commands.hash_expire import with_options_first
from raftkv.migrate.redis_records import Command

# For each way to give a time: its unit in milliseconds, and whether it is a Unix time.
_OPTIONS: Final = {b"EX": (1000, False), b"PX": (1, False), b"EXAT": (1000, True),
                   b"PXAT": (1, True)}  # fmt: skip
_EXPIRES: Final = {b"EXPIRE": b"EX", b"PEXPIRE": b"PX", b"EXPIREAT": b"EXAT", b"PEXPIREAT": b"PXAT"}
_SETS: Final = {b"SETEX": b"EX", b"PSETEX": b"PX"}
# For the commands that take one of `_OPTIONS`: the distance from the last key to the first option.
_TO_OPTIONS: Final = {
    row.name.encode(): len(row.syntax.removeprefix("numkeys").partition("[")[0].split())
    for row in ROWS
    if "PXAT" in row.syntax
}
_COMPARISONS: Final = frozenset((b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"))
# Limit: keys whose deadlines an `ExpiryWatch` remembers.
_WATCHED_MAX: Final = 1_000_000


class Timed(NamedTuple):
    """A command that sets a deadline, rewritten to take it as a Unix time in milliseconds.

    Attributes:
        before: The arguments before the time.
        time_ms: The time as the command gave it.
        after: The arguments after the time.
        is_absolute: `time_ms` is a Unix time, not a TTL.
    """

    before: Command
    time_ms: int
    after: Command
    is_absolute: bool

    def at(self, deadline_ms: int) -> Command:
        """Return the command rewritten to use the given absolute expiry time."""
        return (*self.before, b"%d" % deadline_ms, *self.after)


def timed(command: Command) -> Timed | None:
    """Return the deadline that a command sets; None if it sets none, or is malformed."""
    name = command[0].upper()
    if len(command) < 3:
        return None
    key, time, after = command[1], command[2], command[3:]
    if option := _EXPIRES.get(name.removeprefix(b"H")):
        ours = b"HPEXPIREAT" if name.startswith(b"H") else b"PEXPIREAT"
        return _timed((ours, key), option, time, after)
    if name in _SETS:
        return _timed((b"SET", key, *after, b"PXAT"), _SETS[name], time, ())
    if name == b"RESTORE" and time != b"0":
        is_absolute = b"ABSTTL" in map(bytes.upper, after[1:])
        return _timed((name, key), b"PXAT" if is_absolute else b"PX", time, (*after, b"ABSTTL"))
    if name in (b"HSETEX", b"HGETEX"):
        command = tuple(with_options_first(list(command)))
    keys = key_positions(command) if name in _TO_OPTIONS else []
    position = keys[-1] + _TO_OPTIONS[name] if keys else len(command)
    while position < len(command) - 1 and (option := command[position].upper()) != b"FIELDS":
        if option in _OPTIONS:
            before = (*command[:position], b"PXAT")
            return _timed(before, option, command[position + 1], command[position + 2 :])
        position += 2 if option in _COMPARISONS else 1
    return None


def _timed(before: Command, option: bytes, time: bytes, after: Command) -> Timed | None:
    unit_ms, is_absolute = _OPTIONS[option]
    number = parse_integer(time)
    return None if number is None else Timed(before, number * unit_ms, after, is_absolute)


def replaced_keys(command: Command) -> Command:
    """Return the keys that a command deletes or overwrites regardless of their old value."""
    name = command[0].upper()
    if name in (b"DEL", b"UNLINK"):
        return command[1:]
    is_plain = len(command) == 3 or (len(command) == 5 and command[3].upper() in _OPTIONS)
    return command[1:2] if name in _SETS or (name == b"SET" and is_plain) else ()


class ExpiryWatch:
    """Detects commands that use a key or field whose absolute expiry time has already passed."""

    def __init__(self) -> None:
        # By database and key: the deadline of each hash field, and under None that of the key.
        self._deadlines: dict[tuple[int, bytes], dict[bytes | None, int]] = {}
        self._count = 0

    def expired_key(self, command: Command, database: int, now_ms: int) -> bytes | None:
        """Process the next command; return a key that it needs but that expired by `now_ms`."""
        found = None
        if self._deadlines:
            for key in replaced_keys(command):
                self._count -= len(self._deadlines.pop((database, key), ()))
            for position in key_positions(command):
                known = self._deadlines.get((database, command[position]))
                if known and _has_passed(known, command, now_ms):
                    found = command[position]
        time = timed(command)
        if time is not None and time.is_absolute and self._count < _WATCHED_MAX:
            for position in key_positions(command):
                known = self._deadlines.setdefault((database, command[position]), {})
                self._count -= len(known)
                known.update(dict.fromkeys(_fields(command) or (None,), time.time_ms))
                self._count += len(known)
        return found


def _has_passed(deadlines: dict[bytes | None, int], command: Command, now_ms: int) -> bool:
    """Whether the key, or a hash field that the command relies on, has expired."""
    names = command[2:3] if command[0].upper() == b"HINCRBY" else _fields(command)
    return any(deadlines.get(name, now_ms + 1) <= now_ms for name in (None, *names))


def _fields(command: Command) -> Command:
    """Return the hash fields that a command lists after FIELDS."""
    name = command[0].upper()
    if not name.startswith(b"H"):
        return ()
    command = tuple(with_options_first(list(command)))
    words = [word.upper() for word in command[2:8]]
    if b"FIELDS" not in words:
        return ()
    return command[words.index(b"FIELDS") + 4 :: 2 if name == b"HSETEX" else 1]
