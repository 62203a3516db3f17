"""KV: raftkv's additions to the Redis data model (revisions, ranges, transactions, leases).

`KV TXN` is etcd's if/then/else. `KV EXEC` is a whole MULTI in one request; the server converts EXEC
to it, so a transaction is routed as a single command. Both prefix their lists with counts, so any
client can send them. They may contain store commands that do not scan all keys, and commands marked
`inside` in the catalog, which are parsed here.

The parsers are pure, and `kv.apply.transactions` defines the command layouts. Leases are in
`kv_lease`, and sessions in `kv_session`.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import length_hint
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import INT64_MAX, parse_integer
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.apply.transactions import ABORTED_PREFIX, commands_inside, is_one_read, with_commands
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, check_key
from raftkv.kv.catalog.databases import parse_database
from raftkv.kv.catalog.opcodes import (
    SEARCH_OPCODES,
    AnswerKind,
    Command,
    CompareTarget,
    Comparison,
    Opcode,
    RangeReadFlag,
)
from raftkv.kv.commands.scan import scan_operands
from raftkv.kv.scripts.eval import SCRIPT_COMMANDS, SCRIPT_KIND_BITS
from raftkv.server.clients.multi import TransactionRequest
from raftkv.server.command_table import CommandTable, check_allowed_in_transaction, printable
from raftkv.server.commands.context import help_handler
from raftkv.server.commands.kv_lease import HELP as LEASE_HELP
from raftkv.server.commands.kv_lease import parse_lease, parse_leased_set
from raftkv.server.commands.kv_session import parse_once, parse_outcome, parse_session

# Maximum encoding overhead per argument.
_ARGUMENT_OVERHEAD: Final = 9
# The usual argument counts of a command, which are faster to look up than to parse.
_SIZES: Final = {b"%d" % size: size for size in range(1, 256)}
# Argument count of KV GET without REV.
_GET_ARGS: Final = 3
# Limit: the reads of indexes in one transaction, whose options are all parsed in one step.
SEARCHES_MAX: Final = 4096
# Default page size of KV RANGE.
_RANGE_LIMIT: Final = 1000

_KEY_READS: Final = {
    b"GET": Opcode.KV_GET,
    b"REVISIONS": Opcode.REVISIONS,
    b"TOKENS": Opcode.WATCH_TOKENS,
    b"LEASED": Opcode.LEASED,
}
_TARGETS: Final = {
    b"VALUE": CompareTarget.VALUE,
    b"EXISTS": CompareTarget.EXISTS,
    b"CREATE": CompareTarget.CREATE_REVISION,
    b"MODIFY": CompareTarget.MODIFY_REVISION,
    b"VERSION": CompareTarget.VERSION,
}
_COMPARISONS: Final = {
    b"=": Comparison.EQUAL,
    b"!=": Comparison.NOT_EQUAL,
    b"<": Comparison.LESS,
    b">": Comparison.GREATER,
}

HELP: Final = f"""KV <subcommand> [<arg> ...]. Subcommands are:
GET <key> [REV <revision> | SINCE <revision>]
    Return a key's value, create revision, modify revision, version and type, now or as of
    <revision>. With SINCE, a hash may return only the fields changed after that modify revision.
RANGE <start> <end> | PREFIX <prefix> [FROM <key>] [LIMIT <n>] [REV <revision>] [KEYSONLY] [COUNT]
    Return keys in order, with values and revisions, from <start> up to but excluding <end>
    (empty for no bound). If the reply has `more` set, repeat the command with FROM set to its
    `next` and REV to its `revision`. COUNT returns only the number of keys.
DBSIZE|RANDOMKEY|FLUSHDB <database>
    Run DBSIZE, RANDOMKEY or FLUSHDB on <database> without selecting it.
EVAL <database> EVAL|EVALSHA|FCALL <script> <numkeys> [<key> ...] [<arg> ...]
    Run a script or function in <database>. Use KV EVAL_RO for the read-only (_RO) commands.
HISTORY
    Return the newest and oldest readable revisions, and the size of the history.
REVISIONS <key> [<key> ...]
    Return the modify revision of each key, or 0 if it does not exist.
TOKENS <key> [<key> ...]
    Like REVISIONS, but with these EXEC also notices a missing key that is created and removed.
TXN <n> [<key> <target> <op> <operand>]... <n> [<argc> <arg>...]... <n> [<argc> <arg>...]...
    If all compares hold, execute the first list of commands, otherwise the second. Targets are
    VALUE, EXISTS, CREATE, MODIFY and VERSION; ops are =, !=, < and >. Each list starts with its
    length, and each command with its number of arguments, including its name. Returns 1 or 0,
    the replies, and the revision.
EXEC <n> [<key> <revision>]... <n> [<argc> <arg>...]...
    Execute the commands as one transaction if each key still has the given modify revision.
{LEASE_HELP}
WATCH KEY <key> | PREFIX <prefix> [FROM <revision>] [PREV]
    Receive every change to a key or key prefix, in revision order.
UNWATCH [<watch> ...]
    Cancel the given watches of this connection (default: all).
PROGRESS [<watch> ...]
    Request a progress message with the revision up to which each watch is complete.
SESSION OPEN [TTL <ms>] | KEEPALIVE <id> | CLOSE <id> | INFO <id> | LIST
    Open, renew, close, inspect or list sessions for exactly-once writes.
ONCE <session> <number> <lowest> <command> [<arg> ...]
    Execute a write exactly once; a retry returns the first result. <lowest> is the lowest
    number whose result the client still needs; earlier results are freed.
OUTCOME <session> <number>
    Return `applied` and the write's result, or `fenced` if it has not run and now never will.
HELP
    Print this help."""


def _answer_ping(args: list[bytes]) -> Command:
    if len(args) > 2:
        raise CommandError("ERR wrong number of arguments for 'ping' command")
    if len(args) == 2:
        return _answer(AnswerKind.BYTES, args[1])
    return _answer(AnswerKind.TEXT, b"PONG")


def _answer_echo(args: list[bytes]) -> Command:
    return _answer(AnswerKind.BYTES, args[1])


def _answer_select(args: list[bytes]) -> Command:
    parse_database(args[1])
    return _answer(AnswerKind.TEXT, b"OK")


def _answer_unwatch(args: list[bytes]) -> Command:
    # A no-op, as in Redis: EXEC unwatches all keys anyway.
    return _answer(AnswerKind.TEXT, b"OK")


def _parse_time(_args: list[bytes]) -> Command:
    return (int(Opcode.EXEC_TIME),)


def _parse_keys(args: list[bytes]) -> Command:
    return (int(Opcode.EXEC_KEYS), args[1])


def _parse_scan(args: list[bytes]) -> Command:
    cursor, *options = scan_operands(args)
    # A larger cursor is past the end too, and would not fit into the log.
    return (int(Opcode.EXEC_SCAN), min(cursor, INT64_MAX), *options)


def _answer_error(error: CommandError) -> Command:
    return _answer(AnswerKind.ERROR, error.message.encode("utf-8", "replace"))


def _answer(kind: AnswerKind, text: bytes) -> Command:
    return (int(Opcode.ANSWER), int(kind), text)


# Parsers for the commands with the trait `inside`, by name.
_ANSWERS: Final[dict[str, Callable[[list[bytes]], Command]]] = {
    "ping": _answer_ping,
    "echo": _answer_echo,
    "select": _answer_select,
    "unwatch": _answer_unwatch,
    "time": _parse_time,
    "keys": _parse_keys,
    "scan": _parse_scan,
}


class _ArgumentReader:
    """Reads a request's count-prefixed arguments in order."""

    def __init__(self, args: list[bytes]) -> None:
        self._args = args
        self._position = 2

    def take(self, count: int = 1) -> list[bytes]:
        """Return the next `count` arguments."""
        args = self._args[self._position : self._position + count]
        if len(args) < count:
            raise CommandError(f"{SYNTAX_ERROR}: fewer arguments than the counts specify")
        self._position += count
        return args

    def take_count(self, most: int, limit: str) -> int:
        """Return the next argument as a count from 0 to `most`."""
        number = parse_integer(self.take()[0])
        if number is None or number < 0:
            raise CommandError(f"{SYNTAX_ERROR}: argument {self._position} must be a count")
        if number > most:
            raise CommandError(f"ERR transaction exceeds {limit} ({most})")
        return number

    def take_command(self, limits: Limits) -> list[bytes]:
        """Return the next command, which is preceded by its number of arguments."""
        args, start = self._args, self._position + 1
        if start < len(args) and (size := _SIZES.get(args[start - 1], 0)):
            if start + size <= len(args):
                self._position = end = start + size
                return args[start:end]
        size = self.take_count(limits.request_arguments_max, "limits.request_arguments_max")
        if not size:
            raise CommandError(f"{SYNTAX_ERROR}: a command's argument count must be at least 1")
        return self.take(size)

    def end(self) -> None:
        """Check that no arguments are left."""
        if self._position != len(self._args):
            raise CommandError(f"{SYNTAX_ERROR}: more arguments than the counts specify")


class KvParser:
    """The parser of `KV`.

    Attributes:
        table: Resolves the commands inside transactions; set after the table is built.
    """

    table: CommandTable

    def __call__(self, arguments: list[bytes], limits: Limits) -> Command:
        """Parse any KV subcommand except HELP and the watch commands, which have handlers."""
        subcommand = arguments[1].upper()
        if subcommand == b"ONCE":
            return parse_once(self.table, arguments, limits)
        if subcommand == b"TXN":
            return self._parse_txn(_ArgumentReader(arguments), limits)
        if subcommand == b"EXEC":
            return self._parse_exec(arguments, limits)
        if subcommand == b"LEASE":
            return parse_lease(arguments, limits)
        if subcommand == b"SET":
            return parse_leased_set(arguments, limits)
        if subcommand == b"RANGE":
            return _parse_range(arguments[2:], limits)
        if subcommand in (b"DBSIZE", b"RANDOMKEY", b"FLUSHDB"):
            return _parse_of_database(arguments, limits)
        if subcommand in (b"EVAL", b"EVAL_RO"):
            return _parse_script(arguments, limits)
        if subcommand == b"HISTORY":
            return (int(Opcode.HISTORY),)
        if subcommand == b"GET" and len(arguments) > _GET_ARGS:
            return _parse_get_at(arguments, limits)
        if subcommand == b"OUTCOME":
            return parse_outcome(arguments)
        if subcommand == b"SESSION":
            return parse_session(arguments)
        for key in arguments[2:]:
            check_key(key, limits)
        return (int(_KEY_READS[subcommand]), *arguments[2:])

    def _parse_exec(self, arguments: list[bytes], limits: Limits) -> Command:
        args = _ArgumentReader(arguments)
        count = args.take_count(limits.request_arguments_max, "limits.request_arguments_max")
        command: list[object] = [int(Opcode.EXEC), count]
        for _ in range(count):
            key, revision = args.take(2)
            check_key(key, limits)
            command += (key, _number(revision))
        if isinstance(arguments, TransactionRequest):
            self._parse_queued(arguments.commands, limits, command)
        else:
            self._parse_commands(args, limits, command, errors_as_results=True)
            args.end()
        return _finish(command, limits)

    def _parse_queued(
        self, queue: list[list[bytes]], limits: Limits, command: list[object]
    ) -> None:
        """Like `_parse_commands`, for those that this node has checked while queuing them."""
        plain = self.table.plain
        command.append(len(queue))
        for words in queue:
            spec = plain.get(words[0])
            if spec is None:
                inside = self._parse_inside(words, limits, errors_as_results=True)
            else:
                try:
                    inside = spec.parse(words, limits)
                except CommandError as error:
                    inside = _answer_error(error)
            command.append(len(inside))
            command += inside

    def _parse_txn(self, args: _ArgumentReader, limits: Limits) -> Command:
        count = args.take_count(limits.request_arguments_max, "limits.request_arguments_max")
        command: list[object] = [int(Opcode.TXN), count]
        for _ in range(count):
            command += _parse_compare(limits, *args.take(4))
        self._parse_commands(args, limits, command, errors_as_results=False)
        self._parse_commands(args, limits, command, errors_as_results=False)
        args.end()
        return _finish(command, limits)

    def _parse_commands(
        self,
        args: _ArgumentReader,
        limits: Limits,
        command: list[object],
        *,
        errors_as_results: bool,
    ) -> None:
        """Append a count-prefixed list of commands to a transaction.

        With `errors_as_results`, an invalid argument becomes the result of its command, as in
        Redis. Otherwise it rejects the whole transaction.
        """
        count = args.take_count(limits.transaction_commands_max, "limits.transaction_commands_max")
        command.append(count)
        for _ in range(count):
            words = args.take_command(limits)
            inside = self._parse_inside(words, limits, errors_as_results=errors_as_results)
            command.append(len(inside))
            command += inside

    def _parse_inside(
        self, args: list[bytes], limits: Limits, *, errors_as_results: bool
    ) -> Command:
        spec = self.table.resolve(args)
        check_allowed_in_transaction(spec)
        is_script = spec.group == "scripting" or spec.name.startswith("kv|eval")
        if is_script and not errors_as_results:
            # Whether the script runs would depend on the branch taken.
            raise CommandError("ERR scripts are not allowed in KV TXN; use MULTI or KV EXEC")
        try:
            answer = _ANSWERS.get(spec.name)
            return spec.parse(args, limits) if answer is None else answer(args)
        except CommandError as error:
            if not errors_as_results:
                raise
            return _answer_error(error)


class SearchingParser(KvParser):
    """The parser of a KV EXEC that reads an index. Its command must not be logged."""

    def __init__(self, table: CommandTable) -> None:
        self.table = table

    def __call__(self, arguments: list[bytes], limits: Limits) -> Command:
        command = self._parse_exec(arguments, limits)
        inside = commands_inside(command)
        others = [one for one in inside if one[0] not in SEARCH_OPCODES]
        if len(inside) - len(others) > SEARCHES_MAX:
            raise CommandError(f"{ABORTED_PREFIX}it may hold at most {SEARCHES_MAX} searches")
        if others and not is_one_read(with_commands(command, others)):
            raise CommandError(
                f"{ABORTED_PREFIX}writes, scripts, KEYS and SCAN are not allowed beside a search"
            )
        return command

    def _parse_inside(
        self, args: list[bytes], limits: Limits, *, errors_as_results: bool
    ) -> Command:
        if (spec := self.table.resolve(args)).is_search:
            return spec.parse(args, limits)
        return super()._parse_inside(args, limits, errors_as_results=errors_as_results)


def _parse_of_database(arguments: list[bytes], limits: Limits) -> Command:
    """Parse `KV DBSIZE | RANDOMKEY | FLUSHDB database`."""
    _, name, number, *rest = arguments
    command = PARSERS[name.upper()]([name, *rest], limits)
    database = parse_database(number)
    return (*command[: 2 if name.upper() == b"RANDOMKEY" else 1], database)


def _parse_script(arguments: list[bytes], limits: Limits) -> Command:
    """Parse `KV EVAL database EVAL|EVALSHA|FCALL script numkeys [key ...] [argument ...]`."""
    name = arguments[3].upper()
    reads = name.endswith(b"_RO")
    if name not in SCRIPT_COMMANDS or reads != arguments[1].upper().endswith(b"_RO"):
        raise CommandError(SYNTAX_ERROR)
    opcode, kind, *args = PARSERS[name]([name, *arguments[4:]], limits)
    return (opcode, kind | parse_database(arguments[2]) << SCRIPT_KIND_BITS, *args)


def _parse_get_at(arguments: list[bytes], limits: Limits) -> Command:
    """Parse `KV GET key REV|SINCE revision`."""
    key, option = arguments[2], arguments[3].upper()
    if len(arguments) != _GET_ARGS + 2 or option not in (b"REV", b"SINCE"):
        raise CommandError(SYNTAX_ERROR)
    check_key(key, limits)
    command = (int(Opcode.KV_GET_AT), key, _revision(arguments[4], option.decode()))
    return command if option == b"REV" else (*command, 1)


def _parse_range(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV RANGE start end` or `KV RANGE PREFIX prefix`, and the options that follow."""
    start, end = args[:2]
    if start.upper() == b"PREFIX":
        start, end = end, prefix_end(end)
    rest = iter(args[2:])
    position, limit, flags = start, _RANGE_LIMIT, RangeReadFlag.ONE_DATABASE
    revision: int | None = None
    for arg in rest:
        option = arg.upper()
        if option == b"KEYSONLY":
            flags |= RangeReadFlag.KEYS_ONLY
        elif option == b"COUNT":
            flags |= RangeReadFlag.COUNT
        elif option not in (b"FROM", b"LIMIT", b"REV") or (value := next(rest, None)) is None:
            raise CommandError(SYNTAX_ERROR)
        elif option == b"FROM":
            position = value
        elif option == b"REV":
            revision = _revision(value)
        else:
            number = parse_integer(value)
            if number is None or number < 1:
                raise CommandError(
                    f"ERR LIMIT must be a positive integer, got '{printable(value)}'"
                )
            limit = number
    for key in (start, end, position):
        check_key(key, limits)
    return (int(Opcode.KV_RANGE), max(start, position), end, limit, revision, int(flags))


def _revision(arg: bytes, option: str = "REV") -> int:
    number = parse_integer(arg)
    if number is None or number < 0:
        raise CommandError(f"ERR {option} must be a non-negative integer, got '{printable(arg)}'")
    return number


def _parse_compare(
    limits: Limits, key: bytes, target: bytes, comparison: bytes, operand: bytes
) -> tuple[object, ...]:
    check_key(key, limits)
    compare_target = _TARGETS.get(target.upper())
    if compare_target is None:
        raise CommandError(
            "ERR compare target must be VALUE, EXISTS, CREATE, MODIFY or VERSION, "
            f"got '{printable(target)}'"
        )
    operator = _COMPARISONS.get(comparison)
    if operator is None:
        raise CommandError(
            f"ERR compare operator must be =, !=, < or >, got '{printable(comparison)}'"
        )
    value = operand if compare_target is CompareTarget.VALUE else _number(operand)
    return (key, int(compare_target), int(operator), value)


def _number(arg: bytes) -> int:
    number = parse_integer(arg)
    if number is None or number < 0:
        # The operand is not shown: with the wrong target, it may be a stored value.
        raise CommandError("ERR a revision, version or EXISTS operand must be an integer >= 0")
    return number


def _finish(command: list[object], limits: Limits) -> Command:
    """Return the transaction, after checking that it fits into a log entry."""
    # `length_hint` is 0 for the operands that are not byte strings.
    size = _ARGUMENT_OVERHEAD * len(command) + sum(map(length_hint, command))
    most = limits.request_bytes_max + limits.batch_bytes_max
    if size > most:
        raise CommandError(
            f"ERR transaction exceeds the maximum log entry size ({most} bytes): "
            "see limits.request_bytes_max"
        )
    return tuple(command)


HANDLERS: Final = {"kv|help": help_handler(HELP)}
