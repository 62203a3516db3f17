"""The users of a cluster as an immutable value, and the ACL rules that change them.

The log holds ACL SETUSER rules in the language of Redis 7, except that passwords are replaced by
records (see `passwords`): `$record` adds one and `!$record` removes it. `setuser` converts a
client's rules into this form.

The behavior of this module is part of the log format.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

import msgspec

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.acl.passwords import is_record
from raftkv.kv.acl.selectors import SYNTAX, RuleError, Selector, SelectorDraft

DEFAULT: Final = b"default"
NO_SUCH_PASSWORD: Final = "The password you are trying to remove from the user does not exist"
# These limits determine results, so they are part of the log format.
USERS_MAX: Final = 10_000
RULES_BYTES_MAX: Final = 16 * 1024 * 1024
# Accounted size of a user, in addition to its name and rules.
_USER_BYTES: Final = 64
# Limits of `User.earlier`: its length, and the size of its rules.
EARLIER_MAX: Final = 16
_EARLIER_BYTES_MAX: Final = 64 * 1024
# Matches everything after a password sign, including inside parentheses.
_SECRET: Final = re.compile(rb"((?:^|[(\s])[<>#!$]).*", re.DOTALL)
# Accepted and ignored: RESTORE payloads are always validated here.
_PAYLOAD_RULES: Final = (b"sanitize-payload", b"skip-sanitize-payload")


class EarlierAccess(NamedTuple):
    """The permissions that a user had until they changed.

    Attributes:
        revision: The store's revision at the change.
        selectors: Those before the change, without channels; empty if it had no access at all.
    """

    revision: int
    selectors: tuple[Selector, ...]


class User(NamedTuple):
    """A user's credentials and permissions.

    Attributes:
        number: Unique and never reused, so that a connection can identify its user.
        is_on: The user may log in.
        needs_no_password: Any password is accepted.
        passwords: Password records; any one of them is accepted.
        selectors: The root selector, followed by those given in parentheses.
        earlier: Its latest changes of access, oldest first; see `past_access`.
    """

    number: int
    is_on: bool = False
    needs_no_password: bool = False
    passwords: tuple[bytes, ...] = ()
    selectors: tuple[Selector, ...] = (Selector(),)
    earlier: tuple[EarlierAccess, ...] = ()

    def with_rule(self, rule: bytes, *, checks_names: bool) -> User:
        """Return a copy of the user with one more rule; see `UserDraft.add`."""
        draft = UserDraft(self)
        draft.add(rule, checks_names=checks_names)
        return draft.finished()

    @property
    def is_bound(self) -> bool:
        """Whether any selector is limited to some databases."""
        return any(one.databases is not None for one in self.selectors)

    def flags(self) -> list[bytes]:
        """Return the `flags` field of ACL GETUSER."""
        return [b"on" if self.is_on else b"off", *([b"nopass"] if self.needs_no_password else [])]

    def rules(self) -> bytes:
        """Return the rules that recreate this user, as ACL LIST shows them."""
        passwords = (b"$" + record for record in self.passwords)
        is_bound = self.is_bound
        own, *others = (one.rules(with_databases=is_bound) for one in self.selectors)
        return b" ".join((*self.flags(), *passwords, own, *(b"(%b)" % one for one in others)))


class UserDraft:
    """A user while rules are applied to it, each at a cost that does not depend on the rest.

    Attributes:
        passwords: Its password records so far, in order.
    """

    def __init__(self, user: User) -> None:
        self._begin(user)

    def _begin(self, user: User) -> None:
        self._user = user
        self.passwords = dict.fromkeys(user.passwords)
        own, *self._others = user.selectors
        self._own = SelectorDraft(own)

    def finished(self) -> User:
        selectors = (self._own.finished(), *self._others)
        return self._user._replace(passwords=tuple(self.passwords), selectors=selectors)

    def add(self, rule: bytes, *, checks_names: bool) -> None:
        """Apply one more ACL rule; any password must already be hashed.

        Raises:
            RuleError: The rule is invalid, or has no effect.
        """
        keyword, user = rule.lower(), self._user
        if keyword in (b"on", b"off"):
            self._user = user._replace(is_on=keyword == b"on")
        elif keyword in (b"nopass", b"resetpass"):
            self._user, self.passwords = user._replace(needs_no_password=keyword == b"nopass"), {}
        elif keyword == b"reset":
            self._begin(User(user.number, earlier=user.earlier))
        elif keyword == b"clearselectors":
            self._others = []
        elif rule.startswith(b"(") and rule.endswith(b")"):
            selector = SelectorDraft(Selector())
            for inner in rule[1:-1].split():
                selector.add(inner, checks_names=checks_names)
            self._others.append(selector.finished())
        elif rule.startswith((b"$", b"!$")):
            self._change_password(rule)
        elif keyword not in (b"", *_PAYLOAD_RULES):
            self._own.add(rule, checks_names=checks_names)

    def _change_password(self, rule: bytes) -> None:
        record = rule.lstrip(b"!")[1:]
        if not is_record(record):
            raise RuleError(SYNTAX)
        is_added = rule.startswith(b"$")
        if not is_added and record not in self.passwords:
            raise RuleError(NO_SUCH_PASSWORD)
        self.passwords.pop(record, None)
        if is_added:
            self.passwords[record] = None
            self._user = self._user._replace(needs_no_password=False)


_OPEN: Final = User(
    0,
    is_on=True,
    needs_no_password=True,
    selectors=(Selector((b"+@all",), has_all_keys=True, has_all_channels=True),),
)


def _access_of(user: User) -> tuple[Selector, ...]:
    """Return the part of a user that decides which keys it can read."""
    selectors = user.selectors if user.is_on else ()
    return tuple(one._replace(channels=(), has_all_channels=False) for one in selectors)


def _with_earlier(user: User, before: User, revision: int) -> User:
    """Record a change of access. What exceeds the limits counts as no access at all."""
    old, new, earlier = _access_of(before), _access_of(user), before.earlier
    # Permissions that end at the revision at which they began cover no change of a key.
    if new == old or revision <= (earlier[-1].revision if earlier else 0):
        return user
    kept: list[EarlierAccess] = []
    size = 0
    for one in reversed((*earlier, EarlierAccess(revision, old))):
        size += sum(len(selector.rules(with_databases=True)) for selector in one.selectors)
        if not one.selectors or size > _EARLIER_BYTES_MAX or len(kept) == EARLIER_MAX - 1:
            kept.append(EarlierAccess(one.revision, ()))
            break
        kept.append(one)
    return user._replace(earlier=tuple(reversed(kept)))


def _size_of(name: bytes, user: User) -> int:
    return _USER_BYTES + len(name) + len(user.rules())


class Users(NamedTuple):
    """All users. Immutable: a change produces a new value.

    Attributes:
        by_name: Always includes `default`, which initially needs no password.
        last_number: The number of the most recently created user.
        size: Accounted size of all users.
        is_decided: A log entry has configured the `default` user.
        names: The name of each user by its number.
    """

    by_name: Mapping[bytes, User] = MappingProxyType({DEFAULT: _OPEN})
    last_number: int = 0
    size: int = _size_of(DEFAULT, _OPEN)
    is_decided: bool = False
    names: Mapping[int, bytes] = MappingProxyType({_OPEN.number: DEFAULT})

    def with_rules(self, name: bytes, rules: Iterable[bytes], revision: int = 0) -> Users:
        """Return the users with `rules` applied to user `name`, which is created if needed.

        Access that the user gains begins at `revision`; with 0, it covers the whole history.

        Raises:
            CommandError: A rule is invalid, or there are too many users or rules.
        """
        before = self.by_name.get(name)
        draft = UserDraft(User(self.last_number + 1) if before is None else before)
        for rule in rules:
            try:
                draft.add(rule, checks_names=False)
            except RuleError as error:
                raise wrong_rule(rule, error) from None
        user = _with_earlier(draft.finished(), before or User(0), revision)
        size = self.size + _size_of(name, user) - (0 if before is None else _size_of(name, before))
        if len(self.by_name) + (before is None) > USERS_MAX or size > RULES_BYTES_MAX:
            raise CommandError("ERR too many users, or too many rules")
        by_name = {**self.by_name, name: user}
        number = max(self.last_number, user.number)
        names = {**self.names, user.number: name}
        return Users(by_name, number, size, self.is_decided or name == DEFAULT, names)

    def without(self, names: Iterable[bytes]) -> Users:
        """Return a copy with the users in `names` removed.

        Raises:
            CommandError: One of the names is `default`.
        """
        gone = set(names)
        if DEFAULT in gone:
            raise CommandError("ERR The 'default' user cannot be removed")
        size = sum(_size_of(name, self.by_name[name]) for name in gone & self.by_name.keys())
        by_name = {name: user for name, user in self.by_name.items() if name not in gone}
        return self._with_table(by_name, self.size - size)

    def with_loaded(self, users: Iterable[tuple[bytes, User]]) -> Users:
        """Return a copy that also contains these users of a snapshot.

        Raises:
            ProtocolError: A name is a duplicate, or a number exceeds `last_number`.
        """
        by_name, size = dict(self.by_name), self.size
        for name, user in users:
            if name in by_name or not 0 <= user.number <= self.last_number:
                raise ProtocolError("duplicate user or invalid user number in snapshot")
            by_name[name] = user
            size += _size_of(name, user)
        return self._with_table(by_name, size)

    def _with_table(self, by_name: dict[bytes, User], size: int) -> Users:
        names = {user.number: name for name, user in by_name.items()}
        return self._replace(by_name=by_name, size=size, names=names)


def wrong_rule(rule: bytes, error: RuleError) -> CommandError:
    """Return Redis' error for an invalid rule."""
    return CommandError(f"ERR Error in ACL SETUSER modifier '{shown_rule(rule)}': {error.message}")


def shown_rule(rule: bytes) -> str:
    """Format a rule for an error, redacting anything that may be a password."""
    return _SECRET.sub(rb"\1(redacted)", rule).decode("utf-8", "surrogateescape")


def joined_selectors(rules: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the rules, joining those inside one pair of parentheses into a single rule.

    Raises:
        CommandError: A parenthesis is not closed.
    """
    first, inside = b"", []
    for rule in rules:
        if rule.startswith(b"(") and not rule.endswith(b")"):
            first, inside = rule, [rule]
        elif inside:
            inside.append(rule)
            if rule.endswith(b")"):
                yield b" ".join(inside)
                inside = []
        else:
            yield rule
    if inside:
        text = f"Unmatched parenthesis in acl selector starting at '{shown_rule(first)}'."
        raise CommandError(f"ERR {text}")


def pack_user(name: bytes, user: User) -> bytes:
    """Encode a user for a snapshot. A selector with all databases has the layout of version 3."""
    selectors = [one[:-1] if one.databases is None else one for one in user.selectors]
    earlier = [user.earlier] if user.earlier else []
    return msgspec.msgpack.encode((name, (*user[:-2], selectors, *earlier)))


NO_USERS: Final = Users({}, size=0, names={})

unpack_user: Final = msgspec.msgpack.Decoder(tuple[bytes, User]).decode
