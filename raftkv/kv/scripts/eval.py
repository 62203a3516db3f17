"""EVAL, EVALSHA, FCALL and SCRIPT: their parsers, and the handlers of the script cache.

The leader runs a script (`lua.effects`) and logs its effects instead of the script. The log
therefore holds only script texts for the cache, and `SCRIPTED` commands, which replay a script's
effects and can also record its result.

The operands in the handlers' docstrings are part of the log format.
"""

from __future__ import annotations

from typing import Final

import msgspec

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import Parser, check_keys, integer_argument
from raftkv.kv.catalog.opcodes import Command, Opcode, ScriptKind
from raftkv.kv.commands.operation import NO_KEYS, Keys, Operation
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.owners import NO_OWNER, logged_owner
from raftkv.kv.state.system.script_cache import digest_of

NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."
UNDONE: Final = ": nothing of it was done"
# The names of the commands that run a script.
SCRIPT_COMMANDS: Final = frozenset(
    (b"EVAL", b"EVALSHA", b"FCALL", b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO")
)
# The first operand of EVAL packs three values. Its low bits hold the `ScriptKind`.
SCRIPT_KIND_BITS: Final = 4
# The next bits hold the database. The rest is the user's number plus 1, or 0 for no restrictions.
_DATABASE_BITS: Final = 8
_KIND_MASK: Final = (1 << SCRIPT_KIND_BITS) - 1
_DATABASE_MASK: Final = (1 << _DATABASE_BITS) - 1
_DIGEST_LENGTH: Final = 40
# Lua may always hold this much; below it, only the guard limits a script's memory.
MEMORY_BYTES_MIN: Final = 64 * 1024 * 1024


class UndoneError(CommandError):
    """A script failed, and all its effects are rolled back."""


class Budget(msgspec.Struct, frozen=True):
    """The limits of one script.

    Attributes:
        time_ms: The run time after which it is stopped.
        reply_bytes: The maximum size of its reply.
        write_reply_bytes: The same if it has changed a key.
        memory_bytes: What Lua may hold.
    """

    time_ms: int
    reply_bytes: int
    write_reply_bytes: int
    memory_bytes: int


def run(keyspace: Keyspace, command: Command) -> object:
    """Run a script.

    Operands: ScriptKind, script text or digest, number of keys, key, ..., argument, ...

    Raises:
        TypeError: The script is in the log, where no node may run it.
    """
    if keyspace.batch.run_script is None:
        raise TypeError("a log entry contains a script instead of the script's writes")
    return keyspace.batch.run_script(keyspace, command)


def load(keyspace: Keyspace, command: Command) -> object:
    """Add a script to the cache. Operands: script text, origin (1 for SCRIPT LOAD, 0 for EVAL).

    From cluster version 9, the owner may follow.
    """
    _, text, is_loaded = command[:3]
    owner = logged_owner(command[3]) if len(command) > 3 else NO_OWNER
    digest = digest_of(text)
    scripts = keyspace.system.scripts
    if digest in scripts.loaded or (not is_loaded and digest in scripts.passing):
        return digest
    scripts = scripts.with_text(digest, text, owner, is_loaded=bool(is_loaded))
    if keyspace.rules.shares_budgets:
        scripts.check_share(owner, 0 if is_loaded else len(text))
    keyspace.system.scripts = scripts
    return digest


def exists(keyspace: Keyspace, command: Command) -> object:
    """Execute SCRIPT EXISTS. Operands: digest, ..."""
    return [int(keyspace.system.scripts.find(digest) is not None) for digest in command[1:]]


def flush(keyspace: Keyspace, _command: Command) -> object:
    """Execute SCRIPT FLUSH. Operands: none."""
    keyspace.system.scripts = keyspace.system.scripts.without_texts()
    return "OK"


def unpack_context(where: int) -> tuple[int, int, int | None]:
    """Unpack the first operand of EVAL into kind, database and user number."""
    kind, database = where & _KIND_MASK, where >> SCRIPT_KIND_BITS & _DATABASE_MASK
    user = where >> (SCRIPT_KIND_BITS + _DATABASE_BITS)
    return kind, database, user - 1 if user else None


def with_user(where: int, user: int) -> int:
    """Add a user number to EVAL's first operand, so the script has that user's permissions."""
    return where | (user + 1) << (SCRIPT_KIND_BITS + _DATABASE_BITS)


# ------------------------------------------------------------ requests


def _parse_call(opcode: Opcode) -> Parser:
    """Return the parser of FCALL or FCALL_RO."""
    parse_run = _parse_run(opcode, ScriptKind.FUNCTION)

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        """FCALL function numkeys [key ...] [argument ...]"""
        if parse_integer(arguments[2]) is None:
            raise CommandError("ERR Bad number of keys provided")
        return parse_run(arguments, limits)

    return parse


def _parse_run(opcode: Opcode, kind: ScriptKind) -> Parser:
    """Return the parser of EVAL, EVALSHA or one of their read-only forms."""
    code, where, is_digest = int(opcode), int(kind), kind == ScriptKind.DIGEST

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        """EVAL script numkeys [key ...] [argument ...]"""
        text, count, args = arguments[1], arguments[2], arguments[3:]
        if is_digest:
            if len(text) != _DIGEST_LENGTH:
                raise CommandError(NO_SCRIPT)
            text = text.lower()
        key_count = integer_argument(count)
        if key_count > len(args):
            raise CommandError("ERR Number of keys can't be greater than number of args")
        if key_count < 0:
            raise CommandError("ERR Number of keys can't be negative")
        check_keys(args[:key_count], limits)
        return (code, where, text, key_count, *args)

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

OPERATIONS: Final = {
    Opcode.EVAL: Operation(run, Keys(count_at=3)),
    Opcode.EVAL_RO: Operation(run, Keys(count_at=3)),
    Opcode.SCRIPT_LOAD: Operation(load, NO_KEYS),
    Opcode.SCRIPT_EXISTS: Operation(exists, NO_KEYS),
    Opcode.SCRIPT_FLUSH: Operation(flush, NO_KEYS),
}
