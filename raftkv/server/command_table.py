"""One table of all commands: what each is called, takes, touches and does.

`CommandTable` joins the rows of `kv.catalog.table` with the parsers of the data
families and the handlers of the server's own families. The front-end looks a
command up here once a request; COMMAND, COMMAND DOCS, INFO commandstats, MOVED
and docs/reference/commands.md are made from the same rows.

Owns no state except the call counts of its rows, and does no I/O. Callers:
server.stream (lookup), handlers_command and handlers_info (listings).
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Mapping
from copy import copy
from typing import Any

from raftkv.errors import CommandError
from raftkv.kv.acl.audited_commands import acts_inside
from raftkv.kv.catalog.acl_categories import categories_of
from raftkv.kv.catalog.arguments import Parser, RunParser
from raftkv.kv.catalog.key_specs import ONCE_WORDS
from raftkv.kv.catalog.syntax import shape_of
from raftkv.kv.catalog.table import ROWS, Row

# Takes the client's connection and the words of the request.
Handler = Callable[[Any, list[bytes]], object]

_ARGUMENTS_MAX = 1 << 62
_TRANSACTIONS = frozenset(("kv|exec", "kv|txn"))
# Limit: Redis shows this much of an unknown command and of its arguments.
_SHOWN_BYTES_MAX = 128


class Kind(enum.IntEnum):
    """How the front-end carries a command out."""

    LOCAL = 0  # answered by the server itself
    READ = 1
    WRITE = 2
    SLICED = 3  # a read of the whole store, in slices
    ALONE = 4  # a read that takes milliseconds: one at a time on each connection
    WATCH = 5  # reads revisions, for the connection instead of the client
    BLOCKING = 6  # a write that is tried again and again while it finds nothing


# Of these it is decided when they are applied: one inside may grow, or an option make it so.
_GROWING_PERHAPS = frozenset(("outside", "may_grow"))
_KINDS = {
    "sliced": Kind.SLICED,
    "alone": Kind.ALONE,
    "watch": Kind.WATCH,
}


class RefusedRequest(list[bytes]):
    """Stands for a request that is refused before it is looked at, in its place among others.

    Attributes:
        error: What its client is told.
    """

    __slots__ = ("error",)

    def __init__(self, error: str) -> None:
        """Be no command."""
        super().__init__([b""])
        self.error = error


class CommandSpec:
    """One command or subcommand.

    Attributes:
        name: Lower case; a subcommand is `container|subcommand`.
        arity: As in Redis: exact, or at least when negative; includes the name.
        low: Smallest number of words.
        high: Greatest number of words; 0 in a container, so that the range
            check of the hot path fails and `CommandTable.resolve` decides.
        kind: How it is carried out; plain int for speed.
        grows: It is refused while the dataset exceeds its limit.
        ordered: A local one that waits for the answers to those before it.
        first_key: Position of the first key, 0 without keys.
        last_key: Position of the last key; -1 is the last word.
        key_step: Distance between keys.
        key_count_at: Position of the word that says how many keys follow it, or 0.
        categories: Those of access rules.
        traits: What the catalogue calls `own`.
        is_audited: Who does it is noted, with the result: it is in no run.
        parse: For the store's commands: words -> command.
        parse_run: For the most frequent ones, in their shortest form: the same for many
            requests in a row.
        handle: For local ones: does it and returns the reply.
        long_form: The same command with more words than it needs, where that is carried
            out in another way.
        once_form: `KV ONCE` with this command inside, so that it is counted here.
        audited_form: The same command with others inside of which one is audited.
        calls, rejected: Counters for INFO commandstats: carried out, and refused
            because of their words.
    """

    __slots__ = (
        "arity",
        "audited_form",
        "calls",
        "categories",
        "complexity",
        "first_key",
        "flags",
        "group",
        "grows",
        "handle",
        "high",
        "is_audited",
        "key_count_at",
        "key_flags",
        "key_step",
        "kind",
        "last_key",
        "long_form",
        "low",
        "name",
        "once_form",
        "ordered",
        "parse",
        "parse_run",
        "rejected",
        "since",
        "subcommands",
        "summary",
        "syntax",
        "traits",
    )

    parse: Parser
    handle: Handler

    def __init__(self, row: Row) -> None:
        """Take over one row of the catalogue."""
        self.name = row.name.lower()
        shape = shape_of(row)
        self.arity = shape.arity
        self.low = abs(self.arity)
        self.high = self.low if self.arity > 0 else _ARGUMENTS_MAX
        self.first_key, self.last_key, self.key_step = shape[1:4]
        self.key_count_at = shape.key_count_at
        self.syntax = row.syntax
        self.flags = row.flags
        self.group = row.group
        self.since = row.since
        self.complexity = row.complexity
        self.key_flags = row.key_flags
        self.summary = row.summary
        self.categories = categories_of(row)
        self.traits = row.traits
        self.is_audited = "audited" in row.traits
        self.kind = int(_kind_of(row))
        self.ordered = "ordered" in row.traits
        self.grows = "denyoom" in row.flags and row.traits.isdisjoint(_GROWING_PERHAPS)
        self.subcommands: dict[bytes, CommandSpec] = {}
        self.calls = self.rejected = 0
        self.parse_run: RunParser | None = None
        self.long_form: CommandSpec | None = None
        self.once_form: CommandSpec | None = None
        self.audited_form: CommandSpec | None = None

    @property
    def total_calls(self) -> int:
        """How often it was carried out, in any form."""
        calls = self.calls
        if self.long_form is not None:
            calls += self.long_form.calls
        if self.once_form is not None:
            calls += self.once_form.calls
        if self.audited_form is not None:
            calls += self.audited_form.total_calls
        return calls

    def make_long_form(self) -> None:
        """Let it be a sliced read where it has more words than it needs."""
        self.long_form = copy(self)
        self.long_form.kind = int(Kind.SLICED)

    def refuse_arity(self) -> CommandError:
        """Return Redis' error for a wrong number of words."""
        text = f"wrong number of arguments for '{self.name}' command"
        if self.name == "exec":
            return CommandError(f"EXECABORT Transaction discarded because of: {text}")
        return CommandError(f"ERR {text}")


def _kind_of(row: Row) -> Kind:
    for trait, kind in _KINDS.items():
        if trait in row.traits:
            return kind
    if "blocking" in row.flags:
        return Kind.BLOCKING
    if row.logged:
        return Kind.WRITE
    return Kind.READ if "readonly" in row.flags or "read" in row.traits else Kind.LOCAL


def check_inside(spec: CommandSpec) -> None:
    """Refuse a command that no transaction takes.

    Those of the server's own have nothing to do with the log, and those that look at
    many keys would hold up every node.

    Raises:
        CommandError: Redis' text for such a command.
    """
    if spec.kind in (Kind.READ, Kind.WRITE, Kind.BLOCKING):
        if "outside" not in spec.traits:
            return
    elif "inside" in spec.traits:
        return
    raise CommandError("ERR Command not allowed inside a transaction")


# Stands for a request that cannot be carried out, where an error would be in the way.
WRONG = CommandSpec(ROWS[0]._replace(name="WRONG", flags=(), logged=(), arity=-1))


class CommandTable:
    """All commands of one server, with their parsers and handlers.

    Attributes:
        by_word: First word of a request, in upper and in lower case -> row. Other
            spellings go through `resolve`.
        in_runs: The same without those that are audited.
        top: Commands that are not subcommands, in the order of the table.
    """

    def __init__(
        self,
        parsers: Mapping[bytes, Parser],
        handlers: Mapping[str, Handler],
        run_parsers: Mapping[bytes, RunParser],
    ) -> None:
        """Join the rows with what carries them out.

        Args:
            parsers: By upper-case name; a container's parser takes all of its
                subcommands. Commands of the store without one are left out.
            handlers: By lower-case name (`client|id`).
            run_parsers: By upper-case name, for some of `parsers`.
        """
        self.by_word: dict[bytes, CommandSpec] = {}
        self.top: list[CommandSpec] = []
        # Containers in front of their subcommands.
        for row in sorted(ROWS, key=lambda row: "|" in row.name):
            spec = CommandSpec(row)
            if spec.name in handlers:
                # Also what Redis calls a read: it says so of things that are in no store.
                spec.kind = int(Kind.LOCAL)
                spec.handle = handlers[spec.name]
            elif spec.kind != Kind.LOCAL or row.name.encode() in parsers:
                parser = parsers.get(row.name.split("|")[0].encode())
                if parser is None:
                    continue
                spec.parse = parser
                if "sliced_when_long" in row.traits:
                    spec.make_long_form()
            self._add(spec)
        self._once = self.find([b"kv", b"once"])
        self.in_runs = {word: spec for word, spec in self.by_word.items() if not spec.is_audited}
        for word, run_parser in run_parsers.items():
            self.by_word[word].parse_run = run_parser

    def _add(self, spec: CommandSpec) -> None:
        container, _, subcommand = spec.name.partition("|")
        if subcommand:
            parent = self.by_word[container.encode()]
            parent.subcommands[subcommand.encode()] = spec
            parent.high = 0
        else:
            self.top.append(spec)
            self.by_word[container.encode()] = spec
            self.by_word[container.upper().encode()] = spec

    def find(self, words: list[bytes]) -> CommandSpec | None:
        """Return the row for the first word, or first two, whatever their number."""
        spec = self.by_word.get(words[0].lower())
        if spec is not None and spec.subcommands and len(words) > 1:
            return spec.subcommands.get(words[1].lower())
        return spec

    def resolve(self, arguments: list[bytes]) -> CommandSpec:
        """Return the row of a request that the plain lookup did not settle.

        Raises:
            CommandError: Redis' text for an unknown command or subcommand, or
                for a wrong number of words.
        """
        word = arguments[0].lower()
        spec = self.by_word.get(word)
        if spec is None:
            raise CommandError(_unknown_command(arguments))
        if spec.subcommands:
            if len(arguments) == 1 and spec.arity == -1:
                return spec
            if len(arguments) == 1:
                raise spec.refuse_arity()
            subcommand = spec.subcommands.get(arguments[1].lower())
            if subcommand is None:
                shown = printable(arguments[1], _SHOWN_BYTES_MAX)
                name = spec.name.upper()
                raise CommandError(f"ERR unknown subcommand '{shown}'. Try {name} HELP.")
            spec = subcommand
        if not spec.low <= len(arguments) <= spec.high:
            raise spec.refuse_arity()
        if spec.long_form is not None and len(arguments) > spec.low:
            return spec.long_form
        if spec is self._once:
            return self._once_form(spec, arguments)
        return _audited_form(spec, arguments) if spec.name in _TRANSACTIONS else spec

    def _once_form(self, once: CommandSpec, arguments: list[bytes]) -> CommandSpec:
        """Return the row of `KV ONCE` that counts for the command inside."""
        inner = self.by_word.get(arguments[ONCE_WORDS])
        if inner is None or inner.subcommands:
            inner = self.find(arguments[ONCE_WORDS:])
            if inner is None:
                return once
            if inner.name in _TRANSACTIONS:
                inner = _audited_form(inner, arguments[ONCE_WORDS:])
        if inner.once_form is None:
            inner.once_form = copy(once)
            inner.once_form.calls = 0
            inner.once_form.is_audited = inner.is_audited
        return inner.once_form

    def count(self, requests: list[list[bytes]]) -> None:
        """Count the commands of a transaction that is carried out; all of them are known."""
        for words in requests:
            spec = self.by_word.get(words[0])
            if spec is None or spec.subcommands:
                spec = self.find(words)
            if spec is not None:
                spec.calls += 1

    def all(self) -> Iterator[CommandSpec]:
        """Every row: each command followed by its subcommands."""
        for spec in self.top:
            yield spec
            yield from spec.subcommands.values()

    def reset_counters(self) -> None:
        """Set all counters to zero (CONFIG RESETSTAT)."""
        for spec in self.all():
            spec.rejected = 0
            for one in (spec, spec.audited_form):
                for form in () if one is None else (one, one.long_form, one.once_form):
                    if form is not None:
                        form.calls = 0


def _audited_form(spec: CommandSpec, arguments: list[bytes]) -> CommandSpec:
    """Return the row of a transaction as a client writes it, which may hold an audited command.

    One that EXEC has made knows what it holds, and is no plain list.
    """
    if type(arguments) is not list or not acts_inside(arguments):
        return spec
    if spec.audited_form is None:
        form = copy(spec)
        form.is_audited = True
        form.calls = 0
        form.once_form = None
        spec.audited_form = form
    return spec.audited_form


def printable(word: bytes, size_max: int = _SHOWN_BYTES_MAX) -> str:
    """Show a word in an error as Redis does: cut, up to a NUL, on one line."""
    return word.split(b"\0", 1)[0][:size_max].decode("utf-8", "surrogateescape")


def _unknown_command(arguments: list[bytes]) -> str:
    if isinstance(arguments, RefusedRequest):
        return arguments.error
    shown = ""
    for argument in arguments[1:]:
        if len(shown) >= _SHOWN_BYTES_MAX:
            break
        shown += f"'{printable(argument, _SHOWN_BYTES_MAX - len(shown))}' "
    name = printable(arguments[0], _SHOWN_BYTES_MAX)
    return f"ERR unknown command '{name}', with args beginning with: {shown}"
