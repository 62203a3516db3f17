"""A selector: commands, keys and channels that go together in the rights of a user.

Each user has one, and may have more in parentheses; a request is allowed if any of them allows
all of it. `with_rule` takes one rule of Redis 7, such as `+@read` or `~cache:*`.

The rules about commands are kept as they were given, in order. What they cover is found out by
each node (`allowed`), so that nodes of two versions hold the same state.

Pure and immutable; a part of the log format. Tests: tests/unit/kv/test_acl.py,
tests/differential/test_access.py.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.acl.command_sets import CONTAINERS, NAMES, covered_by
from raftkv.kv.algorithms.glob_match import compile_pattern

_UNKNOWN: Final = "Unknown command or category name in ACL"
SYNTAX: Final = "Syntax error"
_BEHIND_ALL: Final = (
    "Adding a pattern after the * pattern (or the 'all{0}' flag) is not valid and does not have "
    "any effect. Try 'reset{0}' to start with an empty list of {1}"
)
_BEHIND_ALL_KEYS: Final = _BEHIND_ALL.format("keys", "patterns")
_BEHIND_ALL_CHANNELS: Final = _BEHIND_ALL.format("channels", "channels")
_FIRST_WORD_INSIDE: Final = "Allowing first-arg of a subcommand is not supported"
_ALL: Final = b"+@all"
_NONE: Final = b"-@all"
_WORDS: Final = {
    b"allkeys": b"~*",
    b"allchannels": b"&*",
    b"allcommands": _ALL,
    b"nocommands": _NONE,
}
_BLANK: Final = re.compile(rb"[\s\0]")


class RuleError(CommandError):
    """A rule that is wrong, or does not fit those before it; the text says only why."""


class Use(enum.IntFlag):
    """What a request does to a key, and what a pattern of keys allows; part of the log format."""

    READ = 1
    WRITE = 2


_BOTH: Final = int(Use.READ | Use.WRITE)
_PREFIXES: Final = {_BOTH: b"~", int(Use.READ): b"%R~", int(Use.WRITE): b"%W~", 0: b"%~"}


class KeyPattern(NamedTuple):
    """Keys that may be used.

    Attributes:
        pattern: As KEYS takes it.
        uses: For what: a sum of `Use`.
    """

    pattern: bytes
    uses: int


class Selector(NamedTuple):
    """What is allowed together.

    Attributes:
        commands: The rules about commands, in order; the first is `+@all` or `-@all`.
        keys: Patterns.
        has_all_keys: Any key; there are no patterns then.
        channels: Patterns.
        has_all_channels: Any channel; there are no patterns then.
    """

    commands: tuple[bytes, ...] = (_NONE,)
    keys: tuple[KeyPattern, ...] = ()
    has_all_keys: bool = False
    channels: tuple[bytes, ...] = ()
    has_all_channels: bool = False

    def with_rule(self, rule: bytes, *, checks_names: bool) -> Selector:
        """Return the selector behind one more rule.

        Args:
            rule: About commands, keys or channels.
            checks_names: Refuse commands and categories that this version does not know. The
                log holds only what has been checked, maybe by a newer version.

        Raises:
            RuleError: It is wrong, or has no effect.
        """
        lower = rule.lower()
        rule = _WORDS.get(lower, rule)
        if rule == b"~*":
            return self._replace(keys=(), has_all_keys=True)
        if rule == b"&*":
            return self._replace(channels=(), has_all_channels=True)
        if lower == b"resetkeys":
            return self._replace(keys=(), has_all_keys=False)
        if lower == b"resetchannels":
            return self._replace(channels=(), has_all_channels=False)
        sign = rule[:1]
        if sign in (b"+", b"-"):
            return self._with_command(rule.lower(), checks_names=checks_names)
        if sign in (b"~", b"%"):
            return self._with_keys(rule)
        if sign == b"&":
            return self._with_channels(rule[1:])
        raise RuleError(SYNTAX)

    def _with_command(self, rule: bytes, *, checks_names: bool) -> Selector:
        if rule in (_ALL, _NONE):
            return self._replace(commands=(rule,))
        if checks_names:
            _check_name(rule)
        operand = rule[1:]
        # Whatever an earlier rule about the same commands said, this one says anew.
        first, *others = self.commands
        kept = [
            one for one in others if one[1:] != operand and not one[1:].startswith(operand + b"|")
        ]
        return self._replace(commands=(first, *kept, rule))

    def _with_keys(self, rule: bytes) -> Selector:
        if self.has_all_keys:
            raise RuleError(_BEHIND_ALL_KEYS)
        uses, pattern = _BOTH, rule[1:]
        if rule.startswith(b"%"):
            letters, _, pattern = rule[1:].partition(b"~")
            if letters.upper() not in (b"R", b"W", b"RW", b"WR"):
                raise RuleError(SYNTAX)
            uses = sum(Use.READ if letter in b"Rr" else Use.WRITE for letter in letters)
        _check_pattern(pattern)
        for place, known in enumerate(self.keys):
            if known.pattern == pattern:
                wider = known._replace(uses=known.uses | uses)
                return self._replace(keys=(*self.keys[:place], wider, *self.keys[place + 1 :]))
        return self._replace(keys=(*self.keys, KeyPattern(pattern, int(uses))))

    def _with_channels(self, pattern: bytes) -> Selector:
        if self.has_all_channels:
            raise RuleError(_BEHIND_ALL_CHANNELS)
        _check_pattern(pattern)
        if pattern in self.channels:
            return self
        return self._replace(channels=(*self.channels, pattern))

    # ------------------------------------------------------------ what it says

    def allowed(self) -> tuple[frozenset[str], Mapping[str, frozenset[bytes]]]:
        """Return the commands that this version knows and the rules allow.

        Returns:
            Names in small letters; and for commands that are allowed with certain first
            arguments only, these, in small letters.
        """
        names: set[str] = set()
        first_words: dict[str, frozenset[bytes]] = {}
        for rule in self.commands:
            operand = rule[1:].decode("utf-8", "replace")
            container, _, first_word = operand.partition("|")
            if rule == _ALL:
                names = set(NAMES)
            elif rule == _NONE:
                names = set()
            elif first_word and container not in CONTAINERS:
                known = first_words.get(container, frozenset())
                first_words[container] = known | {rule[1:].partition(b"|")[2]}
            else:
                covered = covered_by(operand)
                names = names | covered if rule.startswith(b"+") else names - covered
                for name in covered & first_words.keys():
                    del first_words[name]
        return frozenset(names), first_words

    def shown_keys(self) -> bytes:
        """Return the rules about keys."""
        if self.has_all_keys:
            return b"~*"
        return b" ".join(_PREFIXES[uses] + pattern for pattern, uses in self.keys)

    def shown_channels(self) -> bytes:
        """Return the rules about channels."""
        if self.has_all_channels:
            return b"&*"
        return b" ".join(b"&" + pattern for pattern in self.channels)

    def rules(self) -> bytes:
        """Return all rules, from which `with_rule` makes the same selector."""
        channels = self.shown_channels()
        if not self.has_all_channels:
            channels = b" ".join((b"resetchannels", *(b"&" + one for one in self.channels)))
        keys = self.shown_keys()
        return b" ".join((*([keys] if keys else []), channels, *self.commands))


def _check_name(rule: bytes) -> None:
    """Refuse a command or category that is not known, in the order in which Redis finds it.

    Raises:
        RuleError: That is so.
    """
    name = rule[1:].decode("utf-8", "replace")
    if covered_by(name):
        return
    command, bar, first_word = name.rpartition("|")
    if rule.startswith(b"+") and bar and not name.startswith("@") and command in NAMES:
        if "|" in command:
            raise RuleError(_FIRST_WORD_INSIDE)
        if not first_word:
            raise RuleError(SYNTAX)
        if command not in CONTAINERS:
            return
    raise RuleError(_UNKNOWN)


def _check_pattern(pattern: bytes) -> None:
    """Refuse a pattern that no list of rules could show, or that is too long.

    Raises:
        RuleError: That is so.
    """
    if _BLANK.search(pattern):
        raise RuleError(SYNTAX)
    try:
        compile_pattern(pattern)
    except CommandError as error:
        raise RuleError(error.message.removeprefix("ERR ")) from None
