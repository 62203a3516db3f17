"""ACL selectors: sets of commands, keys, channels and databases that are allowed together.

Each user has a root selector and may have more in parentheses. A request is allowed if one selector
allows all of it. A `SelectorDraft` applies rules of Redis 7, such as `+@read` or `~cache:*`, and
those of Valkey 9.1 on databases, such as `db=3,5`.

Command rules are stored as given, in order. Each node expands them itself (`allowed`), so that
nodes of different releases hold the same state.

Selectors are immutable and part of the log format.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.acl.command_sets import ABSENT, CONTAINERS, NAMES, covered_by
from raftkv.kv.algorithms.glob_match import check_pattern

_UNKNOWN: Final = "Unknown command or category name in ACL"
SYNTAX: Final = "Syntax error"
_AFTER_ALL: Final = (
    "Adding a pattern after the * pattern (or the 'all{0}' flag) is not valid and does not have "
    "any effect. Try 'reset{0}' to start with an empty list of {1}"
)
_AFTER_ALL_KEYS: Final = _AFTER_ALL.format("keys", "patterns")
_AFTER_ALL_CHANNELS: Final = _AFTER_ALL.format("channels", "channels")
_FIRST_ARG_OF_SUBCOMMAND: Final = "Allowing first-arg of a subcommand is not supported"
_ALL: Final = b"+@all"
_NONE: Final = b"-@all"
_ALIASES: Final = {
    b"allkeys": b"~*",
    b"allchannels": b"&*",
    b"allcommands": _ALL,
    b"nocommands": _NONE,
}
_BLANK: Final = re.compile(rb"[\s\0]")
_DATABASE_RULE: Final = re.compile(rb"db=.*|alldbs|resetdbs", re.IGNORECASE | re.DOTALL)
# Valkey's limits: a rule may name a database that the server does not have.
_DATABASE_ID: Final = re.compile(rb"\s*([+-]?)([0-9]+)")
_DATABASE_ID_MAX: Final = 2**31 - 1
_DATABASE_OUT_OF_RANGE: Final = "The provided database ID is out of range"


class RuleError(CommandError):
    """A rule is invalid or conflicts with earlier rules. The message gives only the reason."""


class Use(enum.IntFlag):
    """The access that a request needs or a key pattern grants; part of the log format."""

    READ = 1
    WRITE = 2


_BOTH: Final = int(Use.READ | Use.WRITE)
_PREFIXES: Final = {_BOTH: b"~", int(Use.READ): b"%R~", int(Use.WRITE): b"%W~", 0: b"%~"}


class KeyPattern(NamedTuple):
    """A key pattern and the access that it grants.

    Attributes:
        pattern: A glob pattern, as for KEYS.
        uses: `Use` bits.
    """

    pattern: bytes
    uses: int


class Selector(NamedTuple):
    """Commands, keys, channels and databases that are allowed together.

    Attributes:
        commands: The command rules, in order; the first is `+@all` or `-@all`.
        keys: Allowed key patterns.
        has_all_keys: Every key is allowed; `keys` is then empty.
        channels: Allowed channel patterns.
        has_all_channels: Every channel is allowed; `channels` is then empty.
        databases: Allowed databases, in ascending order; None for all of them.
    """

    commands: tuple[bytes, ...] = (_NONE,)
    keys: tuple[KeyPattern, ...] = ()
    has_all_keys: bool = False
    channels: tuple[bytes, ...] = ()
    has_all_channels: bool = False
    databases: tuple[int, ...] | None = None

    def allowed(
        self, expand: Callable[[str], frozenset[str]] = covered_by
    ) -> tuple[frozenset[str], Mapping[str, frozenset[bytes]]]:
        """Expand the command rules into the allowed commands that this release knows.

        Args:
            expand: See `covered_by`.

        Returns:
            The allowed command names, and the allowed first arguments of commands that are
            restricted to those. All are in lower case.
        """
        names: set[str] = set()
        first_args: dict[str, set[bytes]] = {}
        for rule in self.commands:
            operand = rule[1:].decode("utf-8", "replace")
            container, _, first_arg = operand.partition("|")
            if rule == _ALL:
                names = set(NAMES)
            elif rule == _NONE:
                names = set()
            elif first_arg and container not in CONTAINERS:
                first_args.setdefault(container, set()).add(rule[1:].partition(b"|")[2])
            else:
                covered = expand(operand)
                names = names | covered if rule.startswith(b"+") else names - covered
                for name in covered & first_args.keys():
                    del first_args[name]
        return frozenset(names), {name: frozenset(args) for name, args in first_args.items()}

    def shown_keys(self) -> bytes:
        """Return the key rules as text."""
        if self.has_all_keys:
            return b"~*"
        return b" ".join(_PREFIXES[uses] + pattern for pattern, uses in self.keys)

    def shown_channels(self) -> bytes:
        """Return the channel rules as text."""
        if self.has_all_channels:
            return b"&*"
        return b" ".join(b"&" + pattern for pattern in self.channels)

    def shown_databases(self) -> bytes:
        """Return the database rule as text; empty if no database is allowed."""
        if self.databases is None:
            return b"alldbs"
        return b"db=" + b",".join(b"%d" % one for one in self.databases) if self.databases else b""

    def rules(self, *, with_databases: bool) -> bytes:
        """Return the rules that recreate this selector, as text."""
        channels = self.shown_channels()
        if not self.has_all_channels:
            channels = b" ".join((b"resetchannels", *(b"&" + one for one in self.channels)))
        keys = self.shown_keys()
        databases = [self.shown_databases() or b"resetdbs"] if with_databases else []
        return b" ".join((*([keys] if keys else []), channels, *databases, *self.commands))


class SelectorDraft:
    """A selector while rules are applied to it, each at a cost that does not depend on the rest."""

    def __init__(self, selector: Selector) -> None:
        self._first, *others = selector.commands
        # The other command rules by their operand, and those operands by their command.
        self._commands: dict[bytes, bytes] = {}
        self._below: dict[bytes, set[bytes]] = {}
        for rule in others:
            self._add_command(rule)
        self._keys, self._has_all_keys = dict(selector.keys), selector.has_all_keys
        self._channels = dict.fromkeys(selector.channels)
        self._has_all_channels = selector.has_all_channels
        self._databases = selector.databases

    def finished(self) -> Selector:
        return Selector(
            (self._first, *self._commands.values()),
            tuple(map(KeyPattern._make, self._keys.items())),
            self._has_all_keys,
            tuple(self._channels),
            self._has_all_channels,
            self._databases,
        )

    def add(self, rule: bytes, *, checks_names: bool) -> None:
        """Apply one more rule.

        Args:
            rule: A rule on commands, keys, channels or databases.
            checks_names: Reject commands and categories that neither raftkv nor Redis has. Off for
                rules from the log, which were already validated, possibly by a newer release.

        Raises:
            RuleError: The rule is invalid, or has no effect.
        """
        rule = _ALIASES.get(rule.lower(), rule)
        lower, sign = rule.lower(), rule[:1]
        if lower in (b"~*", b"resetkeys"):
            self._keys, self._has_all_keys = {}, lower == b"~*"
        elif lower in (b"&*", b"resetchannels"):
            self._channels, self._has_all_channels = {}, lower == b"&*"
        elif is_database_rule(rule):
            self._databases = _databases_in(lower)
        elif lower in (_ALL, _NONE):
            self._first, self._commands, self._below = lower, {}, {}
        elif sign in (b"+", b"-"):
            if checks_names:
                _check_name(lower)
            self._add_command(lower)
        elif sign in (b"~", b"%"):
            self._add_keys(rule)
        elif sign == b"&":
            if self._has_all_channels:
                raise RuleError(_AFTER_ALL_CHANNELS)
            _check_pattern(rule[1:])
            self._channels[rule[1:]] = None
        else:
            raise RuleError(SYNTAX)

    def _add_command(self, rule: bytes) -> None:
        operand = rule[1:]
        # This rule overrides earlier rules on the same commands, so drop those.
        for earlier in (operand, *self._below.pop(operand, ())):
            self._commands.pop(earlier, None)
        self._commands[operand] = rule
        # A valid operand has one bar at most.
        command, bar, _ = operand.partition(b"|")
        if bar:
            self._below.setdefault(command, set()).add(operand)

    def _add_keys(self, rule: bytes) -> None:
        if self._has_all_keys:
            raise RuleError(_AFTER_ALL_KEYS)
        uses, pattern = _BOTH, rule[1:]
        if rule.startswith(b"%"):
            letters, _, pattern = rule[1:].partition(b"~")
            if letters.upper() not in (b"R", b"W", b"RW", b"WR"):
                raise RuleError(SYNTAX)
            uses = sum(Use.READ if letter in b"Rr" else Use.WRITE for letter in letters)
        _check_pattern(pattern)
        self._keys[pattern] = self._keys.get(pattern, 0) | int(uses)


def is_database_rule(rule: bytes) -> bool:
    return _DATABASE_RULE.fullmatch(rule) is not None


def _databases_in(rule: bytes) -> tuple[int, ...] | None:
    """Return the databases that a rule in lower case allows. It replaces any earlier list."""
    if rule in (b"alldbs", b"resetdbs"):
        return None if rule == b"alldbs" else ()
    if rule.endswith(b","):
        raise RuleError(SYNTAX)
    return tuple(sorted({_database_id(one) for one in rule.removeprefix(b"db=").split(b",")}))


def _database_id(text: bytes) -> int:
    found = _DATABASE_ID.fullmatch(text)
    if found is None:
        raise RuleError(SYNTAX)
    # Eleven digits are out of range already, and `int` refuses thousands of them.
    number = int(found[1] + (found[2].lstrip(b"0")[:11] or b"0"))
    if not 0 <= number <= _DATABASE_ID_MAX:
        raise RuleError(_DATABASE_OUT_OF_RANGE)
    return number


def _check_name(rule: bytes) -> None:
    """Raise `RuleError` for an unknown command or category, checking in Redis' order."""
    name = rule[1:].decode("utf-8", "replace")
    if covered_by(name) or name in ABSENT:
        return
    command, bar, first_arg = name.rpartition("|")
    if rule.startswith(b"+") and bar and (command in NAMES or command in ABSENT):
        if "|" in command:
            raise RuleError(_FIRST_ARG_OF_SUBCOMMAND)
        if not first_arg:
            raise RuleError(SYNTAX)
        if command not in CONTAINERS:
            return
    raise RuleError(_UNKNOWN)


def _check_pattern(pattern: bytes) -> None:
    """Raise `RuleError` if a pattern is too long, or contains whitespace or NUL.

    Such characters would make a list of rules ambiguous.
    """
    if _BLANK.search(pattern):
        raise RuleError(SYNTAX)
    try:
        check_pattern(pattern)
    except CommandError as error:
        raise RuleError(error.message.removeprefix("ERR ")) from None
