"""Checks a request against a user's permissions, and produces Redis' error for a denial.

An `AclChecker` is built each time a user changes. It precomputes the commands whose arguments need
no check. Other requests are analyzed by `requests_in` and `key_uses`, which follow the command
table, so a new command is checked without further code.

KEYS and SCAN name no keys in the request, so their results are filtered to the keys that the user
may read. Other requests that can reveal keys (KV RANGE, a watch on a prefix) must be covered
entirely by one key pattern.

A selector's permissions are the same in each of its databases. Requests hold stored names, which
include the database, so the check needs nothing from the connection (see `databases`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from raftkv.kv.acl.command_sets import NAMES, covered_by
from raftkv.kv.acl.databases import (
    NAMING_A_DATABASE,
    database_of_channel,
    database_of_key,
    database_uses,
)
from raftkv.kv.acl.equivalents import with_implied_denials, with_implied_grants
from raftkv.kv.acl.key_flags import USES_OF_ONE_KEY, KeyUse, key_uses
from raftkv.kv.acl.requests import (
    CHANNELS,
    MALFORMED,
    PATTERNS,
    WITHOUT_LOGIN,
    ReadByStoredName,
    read_ranges,
    requests_in,
    rule_name_of,
)
from raftkv.kv.acl.selectors import Selector, Use
from raftkv.kv.acl.users import NO_USERS, User, Users
from raftkv.kv.algorithms.glob_match import Matcher, compile_pattern
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import DATABASE_DENIED, DATABASES, MARK, client_name, prefix_of
from raftkv.kv.catalog.key_specs import name_of

AUTH: Final = "auth"
COMMAND: Final = "command"
KEY: Final = "key"
CHANNEL: Final = "channel"
DATABASE: Final = "database"
# Reasons for denials that only the store raises, with its own error texts.
SESSION: Final = "session"
LEASE: Final = "lease"
# If several selectors deny a request, Redis reports the reason that comes last here.
_ORDER: Final = (DATABASE, COMMAND, KEY, CHANNEL)
_TEXTS: Final = {
    AUTH: "NOAUTH Authentication required.",
    KEY: "NOPERM this user has no permissions to access one of the keys used as arguments",
    CHANNEL: "NOPERM this user has no permissions to access one of the channels used as arguments",
    DATABASE: DATABASE_DENIED,
}
# These commands return key names, which are filtered to those that the user may read.
FILTERED: Final = frozenset((b"KEYS", b"SCAN"))
_SORTS: Final = frozenset((b"SORT", b"SORT_RO"))
_SPECIAL: Final = frozenset(b"*?[\\")


class AclRefusal(NamedTuple):
    """The reason why a request is denied.

    Attributes:
        reason: `command`, `key`, `channel` or `database`; `auth` if the client has not logged in.
        subject: The name of the denied command, key or channel. For a database, its index if
            SELECT, SWAPDB or MOVE names it, or else the command.
        option: The SORT option (BY or GET) that could read any key, if that is the cause.
        stage: Where the store denied an index: in a `read`, or in `apply`.
    """

    reason: str
    subject: bytes
    option: str = ""
    stage: str = ""

    @property
    def message(self) -> str:
        """The error text, as in Redis."""
        if self.option:
            return f"ERR {self.option} option of SORT denied due to insufficient ACL permissions."
        if self.reason != COMMAND:
            return _TEXTS[self.reason]
        shown = self.subject.decode("utf-8", "surrogateescape")
        return f"NOPERM this user has no permissions to run the '{shown}' command"

    def explanation(self, user: bytes) -> bytes:
        """Return the reply of ACL DRYRUN."""
        if self.reason == DATABASE:
            return b"User %b has no permissions to access database %b" % (user, self.subject)
        if self.reason == COMMAND:
            return b"This user has no permissions to run the '%b' command" % self.subject
        kind = self.reason.encode()
        return b"This user has no permissions to access the '%b' %b" % (self.subject, kind)


class KeyRules(NamedTuple):
    """The functions with which a checker finds the keys of a command.

    Attributes:
        uses: See `key_uses`.
        ranges: See `read_ranges`.
        name: Converts a stored key to the name that is matched against patterns.
    """

    uses: Callable[[bytes, Sequence[bytes]], Iterable[KeyUse]]
    ranges: Callable[[bytes, Sequence[bytes]], Iterable[tuple[bytes, bytes]]]
    name: Callable[[bytes], bytes]


_KEY_RULES: Final = KeyRules(key_uses, read_ranges, client_name)


class CommandRules(NamedTuple):
    """The functions with which a checker matches commands to rules.

    Attributes:
        expand: See `covered_by`.
        name: See `rule_name_of`.
    """

    expand: Callable[[str], frozenset[str]]
    name: Callable[[bytes, Sequence[bytes]], bytes]


COMMAND_RULES: Final = CommandRules(covered_by, rule_name_of)
_KNOWN: Final = frozenset(name.upper().encode() for name in NAMES)


class _Denial(NamedTuple):
    """The reason why one ACL selector denies a request, ranked by kind and argument position."""

    order: int
    position: int
    refusal: AclRefusal


class _CompiledSelector:
    """An ACL selector, compiled for fast permission checks."""

    __slots__ = (
        "_channels",
        "_first_args",
        "_keys",
        "_literals",
        "_patterns",
        "_prefixes",
        "commands",
        "databases",
        "has_all_channels",
        "has_all_keys",
    )

    def __init__(self, selector: Selector, rules: CommandRules) -> None:
        names, first_args = selector.allowed(rules.expand)
        self.commands = frozenset(name.upper().encode() for name in names) | WITHOUT_LOGIN
        self._first_args = {name.upper().encode(): args for name, args in first_args.items()}
        self.databases = None if selector.databases is None else frozenset(selector.databases)
        self.has_all_keys = selector.has_all_keys
        self.has_all_channels = selector.has_all_channels
        self._keys: list[tuple[Matcher, int]] = [
            (_matcher(pattern), uses) for pattern, uses in selector.keys
        ]
        self._channels = [_matcher(pattern) for pattern in selector.channels]
        self._patterns = frozenset(selector.channels)
        # Prefixes from patterns of the form `prefix*`, each with its allowed uses.
        self._prefixes = [
            (pattern[:-1], uses)
            for pattern, uses in selector.keys
            if pattern.endswith(b"*") and _SPECIAL.isdisjoint(pattern[:-1])
        ]
        # The prefixes under which every key may be read.
        self._literals = [literal for literal, uses in self._prefixes if uses & Use.READ]

    def allows_command(self, name: bytes, args: Sequence[bytes]) -> bool:
        """Whether the command is allowed, either in general or with this first argument."""
        if name in self.commands:
            return True
        first_args = self._first_args.get(name)
        return first_args is not None and len(args) > 1 and args[1].lower() in first_args

    def allows_key(self, key: bytes, uses: int) -> bool:
        """Whether a single key pattern grants all the access in `uses` (read, write) to the key."""
        return self.has_all_keys or any(
            allowed & uses == uses and matches(key) for matches, allowed in self._keys
        )

    def allows_database(self, database: int) -> bool:
        return self.databases is None or database in self.databases

    def may_read(self, key: bytes) -> bool:
        """Whether the key with this stored name may be read."""
        databases = self.databases
        if databases is not None and database_of_key(key) not in databases:
            return False
        return self.allows_key(client_name(key), Use.READ)

    def key_prefixes(self, name: bytes, uses: int) -> list[bytes]:
        """Return prefixes of stored names with which a command gets all the access in `uses`."""
        if self.has_all_keys and self.databases is None:
            return [b""]
        if self.databases is not None and name in NAMING_A_DATABASE:
            return []
        literals = [one for one, allowed in self._prefixes if allowed & uses == uses]
        found = [
            prefix_of(database) + literal
            for database in self.databases or ()
            if 0 < database < DATABASES
            for literal in ([b""] if self.has_all_keys else literals)
        ]
        if self.allows_database(0):
            # The prefix of another database must never count as a match.
            found += [one for one in literals if not MARK.startswith(one[: len(MARK)])]
        return found

    def allows_prefix(self, prefix: bytes, uses: int) -> bool:
        """Whether one pattern grants all the access in `uses` to every key with this prefix."""
        return self.has_all_keys or any(
            allowed & uses == uses and prefix.startswith(one) for one, allowed in self._prefixes
        )

    def allows_range(self, start: bytes, end: bytes) -> bool:
        """Whether all keys from `start` up to `end` may be read; an empty `end` means no limit."""
        return self.has_all_keys or any(
            start.startswith(literal) and _ends_inside(end, prefix_end(literal))
            for literal in self._literals
        )

    def denied_channel(self, name: bytes, args: Sequence[bytes]) -> int | None:
        """Return the position of the first denied channel, or None."""
        if self.has_all_channels:
            return None
        positions = CHANNELS.get(name, slice(0))
        for position in range(len(args))[positions]:
            arg = args[position]
            if name in PATTERNS:
                allowed = arg in self._patterns
            else:
                allowed = any(matches(arg) for matches in self._channels)
            if not allowed:
                return position
        return None


def _matcher(pattern: bytes) -> Matcher:
    """Compile an ACL pattern. A lone `*` does not match the empty name."""
    return bool if pattern == b"*" else compile_pattern(pattern)


def may_write_all(user: User, keys: Iterable[bytes]) -> bool:
    """Whether a user's rules allow writing each of these stored keys; part of the log format."""
    if not user.is_bound:
        return _allow_writing(user.selectors, keys)
    by_database: dict[int, list[bytes]] = {}
    for key in keys:
        by_database.setdefault(database_of_key(key), []).append(key)
    return all(
        _allow_writing(
            [one for one in user.selectors if one.databases is None or database in one.databases],
            names,
        )
        for database, names in by_database.items()
    )


def _allow_writing(selectors: Sequence[Selector], keys: Iterable[bytes]) -> bool:
    if any(selector.has_all_keys for selector in selectors):
        return True
    matchers = [
        _matcher(pattern)
        for selector in selectors
        for pattern, uses in selector.keys
        if uses & Use.WRITE
    ]
    return all(any(matches(name) for matches in matchers) for name in map(client_name, keys))


def _ends_inside(end: bytes, last: bytes) -> bool:
    """Whether the exclusive bound `end` is at most `last`; an empty bound means no limit."""
    return not last or b"" < end <= last


def _is_unlimited(selector: Selector) -> bool:
    """Whether a selector allows its commands with any arguments."""
    return selector.has_all_keys and selector.has_all_channels and selector.databases is None


def _databases_with_keys(user: User) -> frozenset[int] | None:
    """Return the databases of a bound user's selectors that allow any key; None for all."""
    lists = [one.databases for one in user.selectors if one.has_all_keys or one.keys]
    if not user.is_bound or None in lists:
        return None
    return frozenset(database for one in lists for database in one or ())


class AclChecker:
    """Checks requests against the permissions of one user.

    Attributes:
        is_free: The user may do everything.
        key_prefixes: Maps each command whose only key is its first argument to allowed key
            prefixes. A request that matches is allowed; any other must go through `refusal`.
        databases: The databases in which the user may access any key; None for all of them.
    """

    __slots__ = (
        "_command_rules",
        "_key_rules",
        "_plain",
        "_selectors",
        "databases",
        "is_free",
        "key_prefixes",
    )

    def __init__(
        self,
        user: User,
        key_rules: KeyRules = _KEY_RULES,
        command_rules: CommandRules = COMMAND_RULES,
    ) -> None:
        self._command_rules = command_rules
        self._key_rules = key_rules
        own = user.selectors[0]
        self.is_free = own.commands == (b"+@all",) and _is_unlimited(own)
        self.databases = _databases_with_keys(user)
        self._selectors = [_CompiledSelector(one, command_rules) for one in user.selectors]
        self.key_prefixes: dict[bytes, tuple[bytes, ...]] = {}
        for name, uses in USES_OF_ONE_KEY.items():
            allowing = [one for one in self._selectors if name in one.commands]
            found = tuple(literal for one in allowing for literal in one.key_prefixes(name, uses))
            if found:
                self.key_prefixes[name] = self.key_prefixes[name.lower()] = found
        # Commands that are allowed with any arguments.
        self._plain: frozenset[bytes] = frozenset()
        for selector, compiled in zip(user.selectors, self._selectors, strict=True):
            if _is_unlimited(selector):
                self._plain |= compiled.commands

    def deny_commands(self, names: frozenset[bytes]) -> None:
        """Deny these commands, as a release that lacks them does."""
        for name in names:
            self.key_prefixes.pop(name, None)
        self._plain -= names
        for selector in self._selectors:
            selector.commands -= names

    def refusal(self, args: Sequence[bytes]) -> AclRefusal | None:
        """Return why a request is denied; None if it is allowed or too malformed to check.

        Args:
            args: A request for a known command, with the stored names of its keys.
        """
        name = name_of(args)
        if name in WITHOUT_LOGIN:
            return None
        for inner_name, inner in requests_in(name, args):
            allowed = self.key_prefixes.get(inner_name)
            if allowed and len(inner) > 1 and inner[1].startswith(allowed):
                continue
            checked = inner_name
            if inner_name == b"COMMAND":
                # An unknown subcommand is left to the error of COMMAND itself.
                whole = self._command_rules.name(inner_name, inner)
                checked = whole if whole in _KNOWN else inner_name
            if checked not in self._plain:
                refusal = self._refusal_of(checked, inner)
                if refusal is not None:
                    return refusal
        if type(args) is ReadByStoredName and not self.may_read_all_keys:
            return AclRefusal(KEY, b"*")
        return None

    def _refusal_of(self, name: bytes, args: Sequence[bytes]) -> AclRefusal | None:
        if name == MALFORMED:
            return None
        worst = None
        for compiled in self._selectors:
            found = _check_selector(compiled, self._key_rules, name, args)
            if found is None:
                return None
            if worst is None or found[:2] > worst[:2]:
                worst = found
        assert worst is not None
        return worst.refusal

    # ------------------------------------------------------------ results

    def shown_keys(self, name: bytes) -> Callable[[bytes], bool] | None:
        """Return a filter that hides unreadable keys in the result of command `name`, or None.

        `name` must be in upper case.
        """
        if name not in FILTERED or name in self._plain:
            return None
        compiled = [one for one in self._selectors if name in one.commands]
        return lambda key: any(one.may_read(key) for one in compiled)

    def shown_channels(self, channels: list[bytes]) -> list[bytes]:
        """Filter the result of PUBSUB CHANNELS, where a channel may name another database's key."""
        databases = self.databases
        if databases is None:
            return channels
        shown = {None, *databases}
        return [one for one in channels if database_of_channel(one) in shown]

    def index_refusal(
        self, name: bytes, index: bytes, prefixes: Sequence[bytes], *, deletes: bool = False
    ) -> AclRefusal | None:
        """Check a command on a search index; part of the log format.

        One selector must allow the command, database 0, and reading under all prefixes. If it
        `deletes`, that one must also allow writing there, and DEL.
        """
        uses = int(Use.READ | Use.WRITE if deletes else Use.READ)
        refusal = AclRefusal(COMMAND, name.lower())
        for one in self._selectors:
            if not one.allows_database(0) or not one.allows_command(name, (name, index)):
                continue
            if denied := [start for start in prefixes if not one.allows_prefix(start, uses)]:
                refusal = AclRefusal(KEY, denied[0] + b"*")
            elif deletes and b"DEL" not in one.commands:
                refusal = AclRefusal(COMMAND, b"del")
            else:
                return None
        return refusal

    def may_read(self, key: bytes) -> bool:
        """Whether the user may read a key, whose name includes any database prefix."""
        return any(one.may_read(key) for one in self._selectors)

    @property
    def may_read_all_keys(self) -> bool:
        """Whether a single selector allows reading every key of every database."""
        return any(one.databases is None and one.allows_range(b"", b"") for one in self._selectors)


class UnauthenticatedChecker(AclChecker):
    """The checker for a client that must log in and has not done so."""

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(User(0))

    def refusal(self, args: Sequence[bytes]) -> AclRefusal | None:
        """Deny every command except those flagged `no_auth`, such as AUTH and QUIT."""
        return None if name_of(args) in WITHOUT_LOGIN else AclRefusal(AUTH, b"")


def _check_selector(
    compiled: _CompiledSelector, rules: KeyRules, name: bytes, args: Sequence[bytes]
) -> _Denial | None:
    """Return why one selector denies a request, or None if it allows it."""
    databases = compiled.databases
    if databases is not None:
        for database, position in database_uses(name, args):
            if database not in databases:
                subject = args[position] if position else name.lower()
                return _Denial(_ORDER.index(DATABASE), position, AclRefusal(DATABASE, subject))
    if not compiled.allows_command(name, args):
        return _Denial(_ORDER.index(COMMAND), 0, AclRefusal(COMMAND, name.lower()))
    if not compiled.has_all_keys:
        for position, uses in rules.uses(name, args):
            if position >= len(args):
                break  # Too few arguments: the parser reports that.
            key = rules.name(args[position])
            if not compiled.allows_key(key, uses):
                return _Denial(_ORDER.index(KEY), position, AclRefusal(KEY, key))
        for start, end in rules.ranges(name, args):
            if not compiled.allows_range(start, end):
                return _Denial(_ORDER.index(KEY), 0, AclRefusal(KEY, start or b"*"))
        if name in _SORTS and not compiled.allows_range(b"", b""):
            for position in range(2, len(args) - 1):
                option, pattern = args[position].upper(), args[position + 1]
                if option == b"GET" or (option == b"BY" and b"*" in pattern):
                    refusal = AclRefusal(KEY, pattern, option.decode())
                    return _Denial(_ORDER.index(KEY), position, refusal)
    channel_at = compiled.denied_channel(name, args)
    if channel_at is not None:
        subject = args[channel_at]
        return _Denial(_ORDER.index(CHANNEL), channel_at, AclRefusal(CHANNEL, subject))
    return None


class CheckerCache:
    """Caches the ACL checker of each user, by user number, from that user's first request.

    The server has one cache for its clients, and each store has one for its scripts.

    Attributes:
        users: The users from which the checkers are built.
    """

    def __init__(self) -> None:
        self.users = NO_USERS
        self._checkers: dict[int, AclChecker] = {}

    def follow(self, users: Users) -> bool:
        """Adopt the current `users`; if they changed, clear the cache and return True."""
        if users is self.users:
            return False
        self.users = users
        self._checkers = {}
        return True

    def name_of(self, number: int) -> bytes | None:
        """Return a user's name, or None if the user was deleted."""
        return self.users.names.get(number)

    def find(self, number: int) -> AclChecker | None:
        """Return a user's checker, or None if the user was deleted."""
        if number not in self._checkers:
            name = self.users.names.get(number)
            if name is None:
                return None
            user = with_implied_denials(self.users.by_name[name])
            self._checkers[number] = AclChecker(with_implied_grants(user))
        return self._checkers[number]
