"""The server's command table: each command's name, arity, keys and implementation.

`CommandTable` joins the rows of `kv.catalog.table` with the store's parsers and the server's
handlers. Every request is looked up here once. COMMAND, COMMAND DOCS, INFO commandstats, MOVED and
docs/reference/commands.md use the same rows.

The only state is the call counters of each row, and whether messages are writes.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Iterator, Mapping
from copy import copy
from operator import attrgetter
from typing import Any, ClassVar, Final

from raftkv.errors import CommandError
from raftkv.kv.acl.audited_commands import nested_audited_commands
from raftkv.kv.catalog.acl_categories import categories_of
from raftkv.kv.catalog.arguments import Parser, RunParser
from raftkv.kv.catalog.key_specs import ONCE_ARGS, block_position, transaction_parts
from raftkv.kv.catalog.redis_modules import with_module_hint
from raftkv.kv.catalog.syntax import shape_of
from raftkv.kv.catalog.table import ROWS, Row

# Takes a `commands.context.CommandContext` (a higher layer) and the request's arguments.
Handler = Callable[[Any, list[bytes]], object]

NOT_ONCE: Final = "ERR KV ONCE must wrap a write to keys or leases, got '{}'"
_ARGUMENTS_MAX: Final = 1 << 62
_TRANSACTIONS: Final = frozenset(("kv|exec", "kv|txn"))
# Limit: Redis shows this much of an unknown command and of its arguments.
_SHOWN_BYTES_MAX: Final = 128


class Kind(enum.IntEnum):
    """How the server executes a command."""

    LOCAL = 0  # executed by a handler on this node
    READ = 1
    WRITE = 2
    SLICED = 3  # an incremental read of the whole store
    ALONE = 4  # a read that takes milliseconds: one at a time on each connection
    WATCH = 5  # reads revisions and stores them in the connection
    BLOCKING = 6  # a write that is retried until it finds data


# Plain integers, like `CommandSpec.kind`: looking up an enum member is slow.
_BLOCKING: Final = int(Kind.BLOCKING)
_DATA_KINDS: Final = (int(Kind.READ), int(Kind.WRITE), _BLOCKING)
# These are checked against maxmemory when applied: growth depends on inner commands or options.
_GROWING_PERHAPS: Final = frozenset(("outside", "may_grow"))
_KINDS: Final = {
    "sliced": Kind.SLICED,
    "alone": Kind.ALONE,
    "watch": Kind.WATCH,
}


class RefusedRequest(list[bytes]):
    """Placeholder that keeps an already rejected request in its position in the pipeline.

    Attributes:
        error: The error to reply.
    """

    __slots__ = ("error",)

    def __init__(self, error: str) -> None:
        super().__init__([b""])
        self.error = error


class ArgumentError(CommandError):
    """A command's parser rejected its arguments, which Redis counts as a failed call."""


class CommandSpec:
    """One command or subcommand. Argument counts and positions include the command name.

    Attributes:
        name: Lower case; a subcommand is `container|subcommand`.
        arity: As in Redis: the exact count, or the minimum if negative.
        low: Minimum number of arguments.
        high: Maximum number of arguments. It is 0 for a container, so that the hot path's range
            check fails and `CommandTable.resolve` finds the subcommand.
        kind: A `Kind`, as a plain int for speed.
        grows: Rejected while the dataset exceeds its limit.
        ordered: A local command that waits for all earlier replies.
        first_key: Position of the first key, or 0 if there are none.
        last_key: Position of the last key; -1 is the last argument.
        key_step: Distance between keys.
        key_count_at: Position of the `numkeys` argument, or 0.
        counted_step: Distance between the keys after it.
        categories: ACL categories.
        traits: The `own` field of the catalog row.
        is_audited: Logged with its user and result, and therefore never grouped with others.
        is_message: PUBLISH or SPUBLISH, whose `kind` depends on `durable-pubsub`.
        names_index: Reads or changes a search index; see `pipeline.search_commands`.
        parse: Converts the arguments of a store command to a `Command`.
        parse_run: Parses many consecutive requests at once; only for the shortest form of the most
            frequent commands.
        handle: Executes a local command and returns its result.
        long_form: The variant used with optional arguments, if that is executed differently.
        once_form: The `KV ONCE` variant that wraps this command, so that it is counted here.
        audited_form: The variant for a transaction that contains an audited command.
        read_form: The variant for a transaction that a follower serves like a read.
        search_form: The variant for a transaction that reads an index. No other parses a search.
        internal_form: The write that a local command is when a node submits or forwards it.
        calls: Executions, for INFO commandstats.
        failed: Executions that ended with an error, for INFO commandstats.
        rejected: Requests rejected for their arity, permissions or context, likewise.
    """

    __slots__ = (
        "arity",
        "audited_form",
        "calls",
        "categories",
        "complexity",
        "counted_step",
        "failed",
        "first_key",
        "flags",
        "group",
        "grows",
        "handle",
        "high",
        "internal_form",
        "is_audited",
        "is_message",
        "key_count_at",
        "key_flags",
        "key_step",
        "kind",
        "last_key",
        "long_form",
        "low",
        "name",
        "names_index",
        "once_form",
        "ordered",
        "parse",
        "parse_run",
        "read_form",
        "rejected",
        "search_form",
        "since",
        "subcommands",
        "summary",
        "syntax",
        "traits",
    )

    parse: Parser
    handle: Handler

    def __init__(self, row: Row) -> None:
        self.name = row.name.lower()
        shape = shape_of(row)
        self.arity = shape.arity
        self.low = abs(self.arity)
        self.high = self.low if self.arity > 0 else _ARGUMENTS_MAX
        self.first_key, self.last_key, self.key_step = shape[1:4]
        self.key_count_at, self.counted_step = shape.key_count_at, shape.counted_step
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
        self.is_message = self.name in ("publish", "spublish")
        self.names_index = "index" in row.traits
        self.kind = int(_kind_of(row))
        self.ordered = "ordered" in row.traits
        self.grows = "denyoom" in row.flags and row.traits.isdisjoint(_GROWING_PERHAPS)
        self.subcommands: dict[bytes, CommandSpec] = {}
        self.calls = self.failed = self.rejected = 0
        self.parse_run: RunParser | None = None
        self.long_form: CommandSpec | None = None
        self.once_form: CommandSpec | None = None
        self.audited_form: CommandSpec | None = None
        self.read_form: CommandSpec | None = None
        self.search_form: CommandSpec | None = None
        self.internal_form: CommandSpec | None = None

    @property
    def total_calls(self) -> int:
        """Number of executions, including all variants."""
        calls = self.calls
        if self.long_form is not None:
            calls += self.long_form.calls
        if self.once_form is not None:
            calls += self.once_form.calls
        if self.audited_form is not None:
            calls += self.audited_form.total_calls
        if self.read_form is not None:
            calls += self.read_form.calls
        if self.search_form is not None:
            calls += self.search_form.calls
        return calls

    def make_long_form(self) -> None:
        """Add a variant of the command that runs incrementally when given optional arguments."""
        self.long_form = copy(self)
        self.long_form.kind = int(Kind.SLICED)

    def make_read_form(self) -> None:
        """Add the variant of a transaction that bypasses the log."""
        form = copy(self)
        form.kind = int(Kind.READ)
        self.read_form = form

    def make_internal_form(self, parser: Parser) -> None:
        """Add the variant of a local command that goes through the log."""
        self.internal_form = copy(self)
        self.internal_form.kind = int(Kind.WRITE)
        self.internal_form.parse = parser

    def may_block(self, arguments: list[bytes]) -> bool:
        """Whether a request may wait for data; a stream read does so only with BLOCK."""
        return self.kind == _BLOCKING and (self.group != "stream" or block_position(arguments) > 0)

    @property
    def reads_index(self) -> bool:
        """Whether it reads an index, or is a transaction that does."""
        return self.names_index and self.kind == Kind.SLICED

    @property
    def is_search(self) -> bool:
        """Whether it reads an index, and may do so in a transaction that only reads."""
        return self.group == "search" and self.reads_index and self.name != "ft.cursor"

    def refuse_arity(self) -> CommandError:
        """Return Redis' error for a wrong number of arguments."""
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


def check_allowed_in_transaction(spec: CommandSpec) -> None:
    """Reject a command that is not allowed in a transaction.

    Node-local commands do not go through the log, and commands that scan many keys would stall
    every node. Commands marked `inside` in the catalog are allowed: they have a special form for
    transactions.

    Raises:
        CommandError: With Redis' text for such a command.
    """
    if spec.kind in _DATA_KINDS:
        if "outside" not in spec.traits:
            return
    elif "inside" in spec.traits or (spec.is_message and spec.internal_form is not None):
        return
    raise CommandError("ERR Command not allowed inside a transaction")


# Sentinel for an invalid request, used where raising an error would be inconvenient.
INVALID_SPEC: Final = CommandSpec(ROWS[0]._replace(name="WRONG", flags=(), logged=(), arity=-1))


class ErrorCounts:
    """Error replies by their first word, for INFO errorstats.

    Scripts choose their own codes, so odd ones and those beyond a limit count as `ERR`.
    """

    CODES_MAX: ClassVar[int] = 128
    _CODE: Final = re.compile(r"[A-Za-z][\w-]{0,31}(?=\s|$)", re.ASCII)

    def __init__(self) -> None:
        self.by_code: dict[str, int] = {}

    def add(self, message: str, count: int = 1) -> None:
        code = found[0] if (found := self._CODE.match(message)) else "ERR"
        if code not in self.by_code and len(self.by_code) >= self.CODES_MAX:
            code = "ERR"
        self.by_code[code] = self.by_code.get(code, 0) + count

    def add_encoded(self, reply: bytes, count: int = 1) -> None:
        self.add(reply[1:64].decode("latin-1"), count)


class CommandTable:
    """All commands of one server, with their parsers and handlers.

    Attributes:
        by_command: Specs by command name, in upper and in lower case. Mixed case goes through
            `resolve`.
        in_runs: `by_command` without the audited commands.
        plain: Those of `in_runs` that are ordinary reads and writes, also inside a transaction: no
            script, no subcommand, no other form.
        top: Top-level commands, in catalog order.
        errors: The error replies that this node has produced.
        logs_messages: PUBLISH and SPUBLISH are writes.
    """

    def __init__(
        self,
        parsers: Mapping[bytes, Parser],
        handlers: Mapping[str, Handler],
        run_parsers: Mapping[bytes, RunParser],
    ) -> None:
        """Join the catalog rows with their implementations.

        Args:
            parsers: By upper-case name; a container's parser handles all its subcommands. Store
                commands without a parser are omitted.
            handlers: By lower-case name (`client|id`).
            run_parsers: By upper-case name, for some of `parsers`.
        """
        self.by_command: dict[bytes, CommandSpec] = {}
        self.top: list[CommandSpec] = []
        self.errors = ErrorCounts()
        self.logs_messages = False
        # Containers come before their subcommands.
        for row in sorted(ROWS, key=lambda row: "|" in row.name):
            spec = CommandSpec(row)
            if spec.name in handlers:
                # Even if Redis flags it `readonly`: it does so for data outside the store too.
                spec.kind = int(Kind.LOCAL)
                spec.handle = handlers[spec.name]
            elif spec.kind != Kind.LOCAL or row.name.encode() in parsers:
                parser = parsers.get(row.name.split("|")[0].encode())
                if parser is None:
                    continue
                spec.parse = parser
                if "sliced_when_long" in row.traits:
                    spec.make_long_form()
                if spec.name == "kv|exec":
                    spec.make_read_form()
            self._add(spec)
        # Every spec and each of its variants, because the total of their calls is sampled often.
        self._forms = [
            form for spec in self.all() for form in (spec, spec.long_form, spec.read_form) if form
        ]
        self._once = self.find([b"kv", b"once"])
        self.in_runs = {name: spec for name, spec in self.by_command.items() if not spec.is_audited}
        self.plain = {name: spec for name, spec in self.in_runs.items() if _is_plain(spec)}
        for name, run_parser in run_parsers.items():
            self.by_command[name].parse_run = run_parser

    def _add(self, spec: CommandSpec) -> None:
        container, _, subcommand = spec.name.partition("|")
        if subcommand:
            parent = self.by_command[container.encode()]
            parent.subcommands[subcommand.encode()] = spec
            parent.high = 0
        else:
            self.top.append(spec)
            self.by_command[container.encode()] = spec
            self.by_command[container.upper().encode()] = spec

    def add_search_form(self, parser: Parser) -> None:
        """Let KV EXEC read indexes, with this parser."""
        spec = self.by_command[b"kv"].subcommands[b"exec"]
        form = copy(spec)
        form.kind, form.parse, form.read_form = int(Kind.SLICED), parser, None
        form.names_index = True
        spec.search_form = form
        self._forms.append(form)

    def log_messages(self, parser: Parser | None) -> None:
        """Make PUBLISH and SPUBLISH writes with this parser, or else local commands again.

        They keep an `internal_form`, for requests that were queued or forwarded as writes.
        """
        self.logs_messages = parser is not None
        for name, spec in self.by_command.items():
            if not spec.is_message:
                continue
            if parser is None:
                spec.kind = int(Kind.LOCAL)
                self.plain.pop(name, None)
            else:
                spec.kind, spec.parse, spec.internal_form = int(Kind.WRITE), parser, None
                spec.make_internal_form(parser)
                self.plain[name] = spec

    def may_write(self, arguments: list[bytes]) -> bool:
        """Whether a request is a write or a blocking command."""
        spec = self.find(arguments)
        return spec is not None and spec.kind in (Kind.WRITE, Kind.BLOCKING)

    def find(self, args: list[bytes]) -> CommandSpec | None:
        """Return the spec of a command or subcommand, without checking the arity."""
        spec = self.by_command.get(args[0].lower())
        if spec is not None and spec.subcommands and len(args) > 1:
            return spec.subcommands.get(args[1].lower())
        return spec

    def resolve(self, arguments: list[bytes]) -> CommandSpec:
        """Return the spec for a request that the fast lookup did not resolve.

        Raises:
            CommandError: Redis' text for an unknown command or subcommand, or a wrong arity.
        """
        spec = self.plain.get(arguments[0])
        if spec is not None and spec.low <= len(arguments) <= spec.high:
            return spec
        spec = self.by_command.get(arguments[0].lower())
        if spec is None:
            raise CommandError(unknown_command(arguments))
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
        search_form = spec.search_form
        if search_form is not None and self._has_search(arguments):
            return search_form
        return self._audited_form(spec, arguments) if spec.name in _TRANSACTIONS else spec

    def _has_search(self, arguments: list[bytes]) -> bool:
        """Whether a KV EXEC reads an index. One that EXEC has built records that."""
        if type(arguments) is not list:
            return hasattr(arguments, "searching")
        if not any(word[2:3] == b"." for word in arguments):
            return False
        (commands,) = transaction_parts(b"KV|EXEC", arguments).branches
        specs = [self.find(arguments[one]) for one in commands]
        return any(spec is not None and spec.is_search for spec in specs)

    def _once_form(self, once: CommandSpec, arguments: list[bytes]) -> CommandSpec:
        """Return a copy of the `KV ONCE` spec that counts its calls under the wrapped command."""
        inner = self.by_command.get(arguments[ONCE_ARGS])
        if inner is None or inner.subcommands:
            inner = self.find(arguments[ONCE_ARGS:])
            if inner is None:
                return once
            if inner.name in _TRANSACTIONS:
                inner = self._audited_form(inner, arguments[ONCE_ARGS:])
        if inner.once_form is None:
            inner.once_form = copy(once)
            inner.once_form.calls = 0
            inner.once_form.is_audited = inner.is_audited
            inner.once_form.names_index = inner.names_index
            if inner.kind == _BLOCKING:
                inner.once_form.kind = _BLOCKING
            self._forms.append(inner.once_form)
        return inner.once_form

    def _audited_form(self, spec: CommandSpec, arguments: list[bytes]) -> CommandSpec:
        """Return the audited variant of a KV EXEC or KV TXN if it contains an audited command.

        Requests built by EXEC are list subclasses that already record this, and are skipped.
        """
        if type(arguments) is not list or not nested_audited_commands(arguments):
            return spec
        if spec.audited_form is None:
            form = copy(spec)
            form.is_audited = True
            form.calls = 0
            form.once_form = form.read_form = None
            spec.audited_form = form
            self._forms.append(form)
        return spec.audited_form

    def count(self, requests: list[list[bytes]]) -> None:
        """Count the commands of a transaction that is being executed."""
        for args in requests:
            spec = self.by_command.get(args[0])
            if spec is None or spec.subcommands:
                spec = self.find(args)
            if spec is not None:
                spec.calls += 1

    def count_failure(self, args: list[bytes]) -> None:
        """Count a failed call for INFO commandstats; KV ONCE counts as the command it wraps."""
        spec = self.find(args)
        if spec is self._once and len(args) > ONCE_ARGS:
            spec = self.find(args[ONCE_ARGS:]) or spec
        if spec is not None:
            spec.failed += 1

    def all(self) -> Iterator[CommandSpec]:
        """Yield each command, followed by its subcommands."""
        for spec in self.top:
            yield spec
            yield from spec.subcommands.values()

    @property
    def total_calls(self) -> int:
        """Number of executions of all commands."""
        return sum(map(attrgetter("calls"), self._forms))

    def reset_counters(self) -> None:
        """Set all counters to zero (CONFIG RESETSTAT)."""
        for form in self._forms:
            form.calls = form.failed = form.rejected = 0
        self.errors.by_code.clear()


def _is_plain(spec: CommandSpec) -> bool:
    return (
        spec.kind in (Kind.READ, Kind.WRITE)
        and spec.traits.isdisjoint(("inside", "outside"))
        and spec.group != "scripting"
        and not spec.subcommands
        and spec.long_form is None
    )


def printable(argument: bytes, size_max: int = _SHOWN_BYTES_MAX) -> str:
    """Format an argument for an error as Redis does: truncated, and cut at the first NUL."""
    return argument.split(b"\0", 1)[0][:size_max].decode("utf-8", "surrogateescape")


def unknown_command(arguments: list[bytes]) -> str:
    if isinstance(arguments, RefusedRequest):
        return arguments.error
    shown = ""
    for argument in arguments[1:]:
        if len(shown) >= _SHOWN_BYTES_MAX:
            break
        shown += f"'{printable(argument, _SHOWN_BYTES_MAX - len(shown))}' "
    name = printable(arguments[0], _SHOWN_BYTES_MAX)
    error = f"ERR unknown command '{name}', with args beginning with: {shown}"
    return with_module_hint(error, arguments[0])
