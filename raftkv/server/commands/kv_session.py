"""Parsers for KV SESSION, KV ONCE and KV OUTCOME: exactly-once writes.

`KV ONCE <session> <number> <lowest> SET a b` wraps a whole request, so any client can send it, and
it is routed like any write. It wraps one write, which may be a transaction. Around a blocking
command, it is routed like that command.

`kv.apply.exactly_once` defines the command layouts.
"""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import NOT_AN_INTEGER, SYNTAX_ERROR
from raftkv.kv.catalog.key_specs import ONCE_ARGS
from raftkv.kv.catalog.opcodes import ONCE_OPCODES, Command, Opcode
from raftkv.kv.state.system.sessions import TTL_MS_DEFAULT, TTL_MS_MAX, TTL_MS_MIN
from raftkv.server.command_table import NOT_ONCE, CommandTable, Kind

_ONCE: Final = int(Opcode.ONCE)
_WRITES: Final = (int(Kind.WRITE), int(Kind.BLOCKING))
_NEVER_WRAPPED: Final = ("acl|setuser", "acl|deluser", "kv|once")
_BY_ID: Final = {
    b"KEEPALIVE": Opcode.SESSION_KEEPALIVE,
    b"CLOSE": Opcode.SESSION_CLOSE,
    b"INFO": Opcode.SESSION_INFO,
}


def parse_once(table: CommandTable, args: list[bytes], limits: Limits) -> Command:
    """KV ONCE session number lowest command [argument ...]"""
    session = _integer(args[2])
    number = _number(args[3])
    lowest = _number(args[4])
    if lowest > number:
        raise CommandError(
            "ERR the lowest unfinished write number must not exceed this write's number "
            f"({number}), got {lowest}"
        )
    inner = args[ONCE_ARGS:]
    spec = table.by_command.get(inner[0])
    if spec is None or not spec.low <= len(inner) <= spec.high:
        spec = table.resolve(inner)
    if spec.kind not in _WRITES or spec.name in _NEVER_WRAPPED:
        raise CommandError(NOT_ONCE.format(spec.name))
    command = spec.parse(inner, limits)
    if command[0] not in ONCE_OPCODES:
        raise CommandError(NOT_ONCE.format(spec.name))
    return (_ONCE, session, number, lowest, *command)


def parse_outcome(args: list[bytes]) -> Command:
    """KV OUTCOME session number"""
    return (int(Opcode.OUTCOME), _integer(args[2]), _number(args[3]))


def parse_session(args: list[bytes]) -> Command:
    """KV SESSION OPEN [TTL ms] | KEEPALIVE id | CLOSE id | INFO id | LIST | RETURN id number"""
    action = args[2].upper()
    if action == b"OPEN":
        return (int(Opcode.SESSION_OPEN), _ttl_ms(args[3:]))
    if action == b"LIST":
        if len(args) > 3:
            raise CommandError(SYNTAX_ERROR)
        return (int(Opcode.SESSION_LIST),)
    if action == b"RETURN" and len(args) == 5:
        return (int(Opcode.SESSION_RETURN), _integer(args[3]), _number(args[4]))
    opcode = _BY_ID.get(action)
    if opcode is None or len(args) != 4:
        raise CommandError(SYNTAX_ERROR)
    return (int(opcode), _integer(args[3]))


def _ttl_ms(options: list[bytes]) -> int:
    if not options:
        return TTL_MS_DEFAULT
    if len(options) != 2 or options[0].upper() != b"TTL":
        raise CommandError(SYNTAX_ERROR)
    ttl_ms = _integer(options[1])
    if not TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        raise CommandError(f"ERR TTL must be from {TTL_MS_MIN} to {TTL_MS_MAX} ms, got {ttl_ms}")
    return ttl_ms


def _integer(arg: bytes) -> int:
    number = parse_integer(arg)
    if number is None:
        raise CommandError(NOT_AN_INTEGER)
    return number


def _number(arg: bytes) -> int:
    number = _integer(arg)
    if number < 1:
        raise CommandError(f"ERR write numbers must be at least 1, got {number}")
    return number
