"""Whether a user may do what a request asks for, and if not, in which words Redis says so.

A `Judge` is made once for each change of a user. It knows the commands that need no look at their
words; others are taken apart by `requests_in` and `key_uses`, so that a command that is added to
the catalogue is judged from its first day on.

Where a request names no keys, but its answer does (`KEYS`, `SCAN`), only those are found that may
be read. What
could tell of keys in another way (`KV RANGE`, a watch of a prefix) has to be covered by a pattern.
Rights are the same in all databases.

Pure. Callers: the server, `scripting`, and ACL DRYRUN. Tests: tests/unit/kv/test_acl.py,
tests/differential/test_access.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from raftkv.kv.acl.key_flags import USES_OF_ONE_KEY, KeyUse, key_uses
from raftkv.kv.acl.requests import (
    CHANNELS,
    MALFORMED,
    PATTERNS,
    WITHOUT_LOGIN,
    ReadByStoredName,
    requests_in,
    wide_reads,
)
from raftkv.kv.acl.selectors import Selector, Use
from raftkv.kv.acl.users import User
from raftkv.kv.algorithms.glob_match import Matcher, compile_pattern
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import MARK, client_name
from raftkv.kv.catalog.key_specs import name_of

AUTH: Final = "auth"
COMMAND: Final = "command"
KEY: Final = "key"
CHANNEL: Final = "channel"
# Only the store refuses these, with errors of its own.
SESSION: Final = "session"
LEASE: Final = "lease"
# In the order in which Redis prefers them, where several selectors refuse a request.
_ORDER: Final = (COMMAND, KEY, CHANNEL)
_TEXTS: Final = {
    AUTH: "NOAUTH Authentication required.",
    KEY: "NOPERM this user has no permissions to access one of the keys used as arguments",
    CHANNEL: "NOPERM this user has no permissions to access one of the channels used as arguments",
}
# Their answers are names of keys, of which only those are returned that may be read.
FILTERED: Final = frozenset((b"KEYS", b"SCAN"))
_SORTS: Final = frozenset((b"SORT", b"SORT_RO"))
_SPECIAL: Final = frozenset(b"*?[\\")


class Refusal(NamedTuple):
    """Why a request is not carried out.

    Attributes:
        reason: `command`, `key` or `channel`, or `auth` where nobody has logged in.
        subject: The name of what may not be used.
        option: Of SORT, which would read any key.
    """

    reason: str
    subject: bytes
    option: str = ""

    @property
    def message(self) -> str:
        """Redis' error."""
        if self.option:
            return f"ERR {self.option} option of SORT denied due to insufficient ACL permissions."
        if self.reason != COMMAND:
            return _TEXTS[self.reason]
        shown = self.subject.decode("utf-8", "surrogateescape")
        return f"NOPERM this user has no permissions to run the '{shown}' command"

    @property
    def explanation(self) -> bytes:
        """What ACL DRYRUN says."""
        if self.reason == COMMAND:
            return b"This user has no permissions to run the '%b' command" % self.subject
        kind = self.reason.encode()
        return b"This user has no permissions to access the '%b' %b" % (self.subject, kind)


class KeyRules(NamedTuple):
    """How a judge finds the keys of a command.

    Attributes:
        uses: See `key_uses`.
        ranges: See `wide_reads`.
        name: Gives the name by which a stored key is matched against patterns.
    """

    uses: Callable[[bytes, Sequence[bytes]], Iterable[KeyUse]]
    ranges: Callable[[bytes, Sequence[bytes]], Iterable[tuple[bytes, bytes]]]
    name: Callable[[bytes], bytes]


_KEY_RULES: Final = KeyRules(key_uses, wide_reads, client_name)


class _Found(NamedTuple):
    """Where one selector stopped."""

    order: int
    place: int
    refusal: Refusal


class _Rights:
    """One selector, made ready."""

    __slots__ = (
        "_beginnings",
        "_channels",
        "_first_words",
        "_keys",
        "_literals",
        "_patterns",
        "commands",
        "has_all_channels",
        "has_all_keys",
    )

    def __init__(self, selector: Selector) -> None:
        names, first_words = selector.allowed()
        self.commands = frozenset(name.upper().encode() for name in names) | WITHOUT_LOGIN
        self._first_words = {name.upper().encode(): words for name, words in first_words.items()}
        self.has_all_keys = selector.has_all_keys
        self.has_all_channels = selector.has_all_channels
        self._keys: list[tuple[Matcher, int]] = [
            (_matcher(pattern), uses) for pattern, uses in selector.keys
        ]
        self._channels = [_matcher(pattern) for pattern in selector.channels]
        self._patterns = frozenset(selector.channels)
        # What keys begin with of which all may be used, and for what.
        self._beginnings = [
            (pattern[:-1], uses)
            for pattern, uses in selector.keys
            if pattern.endswith(b"*") and _SPECIAL.isdisjoint(pattern[:-1])
        ]
        # Of which all may be read.
        self._literals = [literal for literal, uses in self._beginnings if uses & Use.READ]

    def allows_command(self, name: bytes, words: Sequence[bytes]) -> bool:
        """Whether a command may be used at all, or with this first argument."""
        if name in self.commands:
            return True
        first_words = self._first_words.get(name)
        return first_words is not None and len(words) > 1 and words[1].lower() in first_words

    def allows_key(self, key: bytes, uses: int) -> bool:
        """Whether all of that may be done to a key."""
        return self.has_all_keys or any(
            allowed & uses == uses and matches(key) for matches, allowed in self._keys
        )

    def beginnings(self, uses: int) -> list[bytes]:
        """Return what keys may begin with for all of that, as far as it is so simple."""
        if self.has_all_keys:
            return [b""]
        # Requests hold stored names, and a database prefix must not pass for a match.
        return [
            one
            for one, allowed in self._beginnings
            if allowed & uses == uses and not MARK.startswith(one[: len(MARK)])
        ]

    def allows_range(self, start: bytes, end: bytes) -> bool:
        """Whether every key may be read from one up to another, or to the last if it is empty."""
        return self.has_all_keys or any(
            start.startswith(literal) and _ends_inside(end, prefix_end(literal))
            for literal in self._literals
        )

    def refused_channel(self, name: bytes, words: Sequence[bytes]) -> int | None:
        """Return the place of the first channel that may not be used."""
        if self.has_all_channels:
            return None
        places = CHANNELS.get(name, slice(0))
        for place in range(len(words))[places]:
            word = words[place]
            if name in PATTERNS:
                allowed = word in self._patterns
            else:
                allowed = any(matches(word) for matches in self._channels)
            if not allowed:
                return place
        return None


def _matcher(pattern: bytes) -> Matcher:
    """Return what finds the names that a pattern allows; a star alone allows no empty one."""
    return bool if pattern == b"*" else compile_pattern(pattern)


def may_write_all(user: User, keys: Iterable[bytes]) -> bool:
    """Whether a user's rules allow writing each of these stored keys; part of the log format."""
    if any(selector.has_all_keys for selector in user.selectors):
        return True
    matchers = [
        _matcher(pattern)
        for selector in user.selectors
        for pattern, uses in selector.keys
        if uses & Use.WRITE
    ]
    return all(any(matches(name) for matches in matchers) for name in map(client_name, keys))


def _ends_inside(end: bytes, last: bytes) -> bool:
    """Whether a range ends in front of a key; both are empty for no end."""
    return not last or b"" < end <= last


class Judge:
    """What one user may do.

    Attributes:
        is_free: Everything.
        beginnings: By the name of a command whose first argument is its only key: what that
            may begin with. A request that fits is allowed; all others need `refusal`.
    """

    __slots__ = ("_key_rules", "_plain", "_rights", "beginnings", "is_free")

    def __init__(self, user: User, key_rules: KeyRules = _KEY_RULES) -> None:
        """Make the tables of a user."""
        self._key_rules = key_rules
        own = user.selectors[0]
        self.is_free = own.commands == (b"+@all",) and own.has_all_keys and own.has_all_channels
        self._rights = [_Rights(selector) for selector in user.selectors]
        self.beginnings: dict[bytes, tuple[bytes, ...]] = {}
        for name, uses in USES_OF_ONE_KEY.items():
            allowing = [one for one in self._rights if name in one.commands]
            found = tuple(literal for one in allowing for literal in one.beginnings(uses))
            if found:
                self.beginnings[name] = self.beginnings[name.lower()] = found
        # Commands that may be used with any words.
        self._plain = frozenset().union(
            *(one.commands for one in self._rights if one.has_all_keys and one.has_all_channels)
        )

    def refusal(self, words: Sequence[bytes]) -> Refusal | None:
        """Return why a request is not allowed; None if it is, or if it is no request at all.

        Args:
            words: Of a known command. Keys of other databases have their marks.
        """
        name = name_of(words)
        if name in WITHOUT_LOGIN:
            return None
        for inner_name, inner in requests_in(name, words):
            allowed = self.beginnings.get(inner_name)
            if allowed and len(inner) > 1 and inner[1].startswith(allowed):
                continue
            if inner_name not in self._plain:
                refusal = self._refusal_of(inner_name, inner)
                if refusal is not None:
                    return refusal
        if type(words) is ReadByStoredName and not self.may_read_all_keys:
            return Refusal(KEY, b"*")
        return None

    def _refusal_of(self, name: bytes, words: Sequence[bytes]) -> Refusal | None:
        if name == MALFORMED:
            return None
        worst = None
        for rights in self._rights:
            found = _stopped_by(rights, self._key_rules, name, words)
            if found is None:
                return None
            if worst is None or found[:2] > worst[:2]:
                worst = found
        assert worst is not None
        return worst.refusal

    # ------------------------------------------------------------ answers

    def shown_keys(self, name: bytes) -> Callable[[bytes], bool] | None:
        """Return which keys the answer to a command may name; None for all of them.

        Args:
            name: Of the command in capitals.
        """
        if name not in FILTERED or name in self._plain:
            return None
        rights = [one for one in self._rights if name in one.commands]
        return lambda key: any(one.allows_key(client_name(key), Use.READ) for one in rights)

    def may_read(self, key: bytes) -> bool:
        """Whether a key, given by its stored name, may be read by some command."""
        return any(one.allows_key(client_name(key), Use.READ) for one in self._rights)

    @property
    def may_read_all_keys(self) -> bool:
        """Whether one selector covers reading every key."""
        return any(one.allows_range(b"", b"") for one in self._rights)

    def may_hear(self, name: bytes, channel: bytes) -> bool:
        """Whether a subscription, made by this command, is allowed."""
        return self._refusal_of(name, (name, channel)) is None


class Stranger(Judge):
    """What somebody may do who has not logged in, and has to."""

    __slots__ = ()

    def __init__(self) -> None:
        """Allow nothing."""
        super().__init__(User(0))

    def refusal(self, words: Sequence[bytes]) -> Refusal | None:
        """Return Redis' error for everything but what logs in or leaves."""
        return None if name_of(words) in WITHOUT_LOGIN else Refusal(AUTH, b"")


def _stopped_by(
    rights: _Rights, rules: KeyRules, name: bytes, words: Sequence[bytes]
) -> _Found | None:
    """Return where a selector refuses a request."""
    if not rights.allows_command(name, words):
        return _Found(0, 0, Refusal(COMMAND, name.lower()))
    if not rights.has_all_keys:
        for place, uses in rules.uses(name, words):
            if place >= len(words):
                break  # Too few words: the parser says so.
            key = rules.name(words[place])
            if not rights.allows_key(key, uses):
                return _Found(_ORDER.index(KEY), place, Refusal(KEY, key))
        for start, end in rules.ranges(name, words):
            if not rights.allows_range(start, end):
                return _Found(_ORDER.index(KEY), 0, Refusal(KEY, start or b"*"))
        if name in _SORTS and not rights.allows_range(b"", b""):
            for place in range(2, len(words) - 1):
                option, pattern = words[place].upper(), words[place + 1]
                if option == b"GET" or (option == b"BY" and b"*" in pattern):
                    refusal = Refusal(KEY, pattern, option.decode())
                    return _Found(_ORDER.index(KEY), place, refusal)
    place_refused = rights.refused_channel(name, words)
    if place_refused is not None:
        subject = words[place_refused]
        return _Found(_ORDER.index(CHANNEL), place_refused, Refusal(CHANNEL, subject))
    return None
