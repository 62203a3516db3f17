"""Scripts of clients: their requests, and the texts that every node knows by their digests.

What a script does is found out by the leader (`scripting`), which puts that into the log in the
place of the script. In the log are therefore only texts to remember, and `SCRIPTED`, which
repeats the changes of a script where its result has to be known later, too.

Pure. Layouts in the docstrings are part of the log format. Tests:
tests/unit/kv/lua/test_scripting.py.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import Parser, check_key, integer_argument
from raftkv.kv.catalog.opcodes import Command, Opcode, ScriptKind
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.script_cache import digest_of

NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."
# What a request names that runs a script.
SCRIPT_COMMANDS: Final = frozenset(
    (b"EVAL", b"EVALSHA", b"FCALL", b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO")
)
# The database in which a script runs is above so many bits of its kind.
SCRIPT_KIND_BITS: Final = 4
# So many bits behind them are the database, and what is left the number of the user and 1; 0 for
# one who may do everything.
_DATABASE_BITS: Final = 8
_DIGEST_LENGTH: Final = 40


class UndoneError(CommandError):
    """A script of which nothing stays."""


class Budget(NamedTuple):
    """What one script may take.

    Attributes:
        time_ms: After which it is ended.
        reply_bytes: The size of its reply.
    """

    time_ms: int
    reply_bytes: int


def run(keyspace: Keyspace, command: Command) -> object:
    """(ScriptKind, text or digest, number of keys, key, ..., argument, ...)

    Raises:
        TypeError: The log holds a script, which no node may run.
    """
    if keyspace.batch.run_script is None:
        raise TypeError("a script in the log")
    return keyspace.batch.run_script(keyspace, command)


def load(keyspace: Keyspace, command: Command) -> object:
    """(text, 1 for SCRIPT LOAD or 0 for EVAL)"""
    _, text, is_loaded = command
    digest = digest_of(text)
    scripts = keyspace.system.scripts
    if digest in scripts.loaded or (not is_loaded and digest in scripts.passing):
        return digest
    keyspace.system.scripts = scripts.with_text(digest, text, is_loaded=bool(is_loaded))
    return digest


def exists(keyspace: Keyspace, command: Command) -> object:
    """(digest, ...)"""
    return [int(keyspace.system.scripts.find(digest) is not None) for digest in command[1:]]


def flush(keyspace: Keyspace, _command: Command) -> object:
    """()"""
    keyspace.system.scripts = keyspace.system.scripts.without_texts()
    return "OK"


def place_of(where: int) -> tuple[int, int, int | None]:
    """Return kind, database and user of the field of EVAL that holds them."""
    rest, kind = divmod(where, 1 << SCRIPT_KIND_BITS)
    user, database = divmod(rest, 1 << _DATABASE_BITS)
    return kind, database, user - 1 if user else None


def with_user(where: int, user: int) -> int:
    """Return that field for a script that runs with the rights of a user."""
    return where | (user + 1) << (SCRIPT_KIND_BITS + _DATABASE_BITS)


# ------------------------------------------------------------ requests


def _parse_call(opcode: Opcode) -> Parser:
    """Return the parser of a command that calls a function."""
    parse_run = _parse_run(opcode, ScriptKind.FUNCTION)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        """FCALL function numkeys [key ...] [argument ...]"""
        if parse_integer(arguments[2]) is None:
            raise CommandError("ERR Bad number of keys provided")
        return parse_run(arguments, limits)

    return parse


def _parse_run(opcode: Opcode, kind: ScriptKind) -> Parser:
    """Return the parser of a command that runs a script."""
    code, where, is_digest = int(opcode), int(kind), kind == ScriptKind.DIGEST

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        """EVAL script numkeys [key ...] [argument ...]"""
        _, text, count, *words = arguments
        if is_digest:
            if len(text) != _DIGEST_LENGTH:
                raise CommandError(NO_SCRIPT)
            text = text.lower()
        key_count = integer_argument(count)
        if key_count > len(words):
            raise CommandError("ERR Number of keys can't be greater than number of args")
        if key_count < 0:
            raise CommandError("ERR Number of keys can't be negative")
        for key in words[:key_count]:
            check_key(key, limits)
        return (code, where, text, key_count, *words)

    return parse


def parse_script(arguments: list[bytes], _limits: Limits) -> Command:
    """SCRIPT LOAD script | EXISTS digest [digest ...] | FLUSH [ASYNC | SYNC]"""
    subcommand = arguments[1].upper()
    if subcommand == b"LOAD":
        return (int(Opcode.EVAL), int(ScriptKind.LOAD), arguments[2], 0)
    if subcommand == b"EXISTS":
        return (int(Opcode.SCRIPT_EXISTS), *map(bytes.lower, arguments[2:]))
    if len(arguments) > 3 or (arguments[2:] and arguments[2].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    return (int(Opcode.SCRIPT_FLUSH),)


PARSERS: Final[dict[bytes, Parser]] = {
    b"EVAL": _parse_run(Opcode.EVAL, ScriptKind.TEXT),
    b"EVALSHA": _parse_run(Opcode.EVAL, ScriptKind.DIGEST),
    b"EVAL_RO": _parse_run(Opcode.EVAL_RO, ScriptKind.TEXT),
    b"EVALSHA_RO": _parse_run(Opcode.EVAL_RO, ScriptKind.DIGEST),
    b"FCALL": _parse_call(Opcode.EVAL),
    b"FCALL_RO": _parse_call(Opcode.EVAL_RO),
    b"SCRIPT": parse_script,
}

HANDLERS: Final[dict[Opcode, Handler]] = {
    Opcode.EVAL: run,
    Opcode.EVAL_RO: run,
    Opcode.SCRIPT_LOAD: load,
    Opcode.SCRIPT_EXISTS: exists,
    Opcode.SCRIPT_FLUSH: flush,
}
