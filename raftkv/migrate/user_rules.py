"""Translates a line of Redis' ACL LIST into rules that give no more rights in raftkv.

The same rules can allow more here: a category may hold other commands, and raftkv has commands that
no rule of the source could deny, such as KV GET beside `+@all -get`. So each selector is evaluated
with the source's own catalog, and ends with a denial of whatever it would gain.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from raftkv.encoding.text import printable
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.command_sets import CATEGORIES_OF, CONTAINERS
from raftkv.kv.acl.selectors import RuleError, Selector, SelectorDraft
from raftkv.kv.acl.users import User, UserDraft, wrong_rule
from raftkv.kv.catalog.databases import DATABASES

_PASSWORD_SIGNS: Final = (b"#", b"$")
_COMMAND_SIGNS: Final = (b"+", b"-")


class SourceCatalog:
    """The commands of the source, in lower case; a subcommand is `container|subcommand`."""

    def __init__(self, categories: Mapping[str, Sequence[str]], enabled: Iterable[str]) -> None:
        """Take the commands of each category, and those that `rename-command` has not removed."""
        self._enabled = set(enabled)
        self._covered: dict[str, set[str]] = {}
        names = self._enabled.union(*categories.values())
        for name in names:
            for operand in (name, name.partition("|")[0]):
                self._covered.setdefault(operand, set()).add(name)
        for category, members in categories.items():
            self._covered[f"@{category}"] = set().union(*map(self._covers, members))
        self._covered["@all"] = names

    def _covers(self, operand: str) -> set[str]:
        return self._covered.get(operand, set())

    def gains(self, rules: Iterable[bytes], allowed: Iterable[str]) -> list[str]:
        """Return those of raftkv's `allowed` commands that go beyond these rules in the source."""
        had: set[str] = set()
        for rule in rules:
            covered = self._covers(rule[1:].decode(errors="replace").lower())
            had = had | covered if rule.startswith(b"+") else had - covered
        had &= self._enabled
        return sorted(one for one in allowed if one not in CONTAINERS and self._needs(one) - had)

    def _needs(self, name: str) -> set[str]:
        """Return the command itself or, if the source lacks it, all those that it may stand for."""
        if name in self._covered:
            return self._covered[name]
        categories = CATEGORIES_OF[name] | ({"read"} if name == "kv|watch" else set())
        needed = set().union(*(self._covers(f"@{one}") for one in categories & {"read", "write"}))
        needed -= self._covers("@dangerous")
        if "admin" in categories:
            needed |= self._covers("@admin")
        return needed & self._enabled


class Translated(NamedTuple):
    """A user of the source, as raftkv would hold it.

    Attributes:
        user: Its state and rights, without passwords.
        rules: The arguments of ACL SETUSER that give these rights.
        passwords: The rules that add its passwords. They are secret.
        was_open: The source lets it in without a password. `user` is then off.
        dropped: Grants of commands and categories that raftkv does not know.
    """

    user: User
    rules: list[bytes]
    passwords: list[bytes]
    was_open: bool
    dropped: list[str]


def name_in(line: bytes) -> bytes:
    """Return the name of the user in a line of ACL LIST."""
    return line.split(b" ")[1]


def _selectors_in(line: bytes) -> list[list[bytes]]:
    # A pattern may end in a parenthesis, but only a selector begins with one.
    root, *others = line.split(b" (")
    return [root.split()[2:], *(one.removesuffix(b")").split() for one in others)]


def _joined(selectors: Sequence[Sequence[bytes]]) -> list[bytes]:
    return [*selectors[0], *(b"(%b)" % b" ".join(one) for one in selectors[1:])]


def _user_of(rules: Iterable[bytes]) -> User:
    draft = UserDraft(User(0))
    for rule in rules:
        try:
            draft.add(rule, checks_names=False)
        except RuleError as error:
            raise wrong_rule(rule, error) from None
    return draft.finished()


def cluster_user(line: bytes) -> User:
    """Parse a line of raftkv's own ACL LIST."""
    return _user_of(_joined(_selectors_in(line)))


def translate(line: bytes, catalog: SourceCatalog) -> Translated:
    """Translate a line of the source's ACL LIST. The result never has `nopass`.

    Raises:
        CommandError: raftkv refuses a rule that is not about commands, and might be a restriction.
    """
    root, *others = _selectors_in(line)
    passwords = [rule for rule in root if rule.startswith(_PASSWORD_SIGNS)]
    was_open = b"nopass" in root and b"on" in root
    root = [b"off" if rule == b"nopass" else rule for rule in root if rule not in passwords]
    selectors: list[list[bytes]] = []
    dropped: list[str] = []
    for given in (root, *others):
        commands = [rule for rule in given if rule.startswith(_COMMAND_SIGNS)]
        unknown = [rule for rule in commands if not _is_known(rule)]
        dropped += [printable(rule) for rule in unknown if rule.startswith(b"+")]
        kept = [rule for rule in given if rule not in unknown]
        allowed, _ = _user_of(kept).selectors[0].allowed()
        selectors.append(kept + [f"-{name}".encode() for name in catalog.gains(commands, allowed)])
    rules = _joined(_confined(selectors))
    return Translated(_user_of(rules), rules, passwords, was_open, dropped)


def _confined(selectors: list[list[bytes]]) -> list[list[bytes]]:
    """Bind a user to the databases that it may select. Commands such as KV EVAL need no SELECT."""
    checker = AclChecker(_user_of(_joined(selectors)))
    reached = {0} | {
        one for one in range(DATABASES) if checker.refusal((b"SELECT", b"%d" % one)) is None
    }
    if len(reached) == DATABASES:
        return selectors
    confined = []
    for rules in selectors:
        own = _user_of(rules).selectors[0].databases
        numbers = b",".join(
            b"%d" % one for one in sorted(reached if own is None else reached & {*own})
        )
        confined.append([*rules, b"db=" + numbers if numbers else b"resetdbs"])
    return confined


def _is_known(rule: bytes) -> bool:
    try:
        SelectorDraft(Selector()).add(rule, checks_names=True)
    except RuleError:
        return False
    return True
