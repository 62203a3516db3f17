"""Parsers of the JSON commands."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import (
    SYNTAX_ERROR,
    Parser,
    check_key,
    check_keys,
    integer_argument,
)
from raftkv.kv.catalog.opcodes import Command, Opcode, SetFlag
from raftkv.kv.json.canonical import canonical
from raftkv.kv.json.limits import DOCUMENT_BYTES_MAX, PATH_TOO_LONG, PATHS_BYTES_MAX, TOO_LARGE
from raftkv.kv.json.path_parser import parse_path

_ROOTS: Final = (b"$", b".")
_CONDITIONS: Final = {b"NX": int(SetFlag.NX), b"XX": int(SetFlag.XX)}
_SET_ROOT: Final = int(Opcode.JSON_SET_ROOT)
_GET_ROOT: Final = int(Opcode.JSON_GET_ROOT)


def _limit(limits: Limits) -> int:
    return min(limits.value_bytes_max, DOCUMENT_BYTES_MAX)


def _arity_error(arguments: list[bytes]) -> CommandError:
    name = arguments[0].lower().decode()
    return CommandError(f"ERR wrong number of arguments for '{name}' command")


def _option_error(option: bytes) -> CommandError:
    if option.upper() in (b"FPHA", b"FORMAT"):
        return CommandError(f"ERR the option {option.upper().decode()} is not supported")
    return CommandError(SYNTAX_ERROR)


def _head(opcode: Opcode, arguments: list[bytes], limits: Limits, count_max: int = 0) -> Command:
    """Parse `key [path]`, and check that the request has at most `count_max` words."""
    if 0 < count_max < len(arguments):
        raise _arity_error(arguments)
    check_key(arguments[1], limits)
    return (int(opcode), arguments[1], parse_path(arguments[2] if len(arguments) > 2 else b"."))


def _paths(texts: list[bytes]) -> list[bytes]:
    if sum(map(len, texts)) > PATHS_BYTES_MAX:
        raise CommandError(PATH_TOO_LONG)
    return [parse_path(text) for text in texts]


def _values(texts: list[bytes], limits: Limits) -> list[bytes]:
    if sum(map(len, texts)) > DOCUMENT_BYTES_MAX:
        raise CommandError(TOO_LARGE)
    values, room = [], DOCUMENT_BYTES_MAX
    for text in texts:
        values.append(canonical(text, min(room, limits.value_bytes_max)))
        room -= len(values[-1])
    return values


def parse_set(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.SET key path value [NX | XX]"""
    flags = 0
    for option in arguments[4:]:
        if flags or option.upper() not in _CONDITIONS:
            raise _option_error(option)
        flags = _CONDITIONS[option.upper()]
    value = canonical(arguments[3], limits.value_bytes_max)
    if arguments[2] in _ROOTS:
        check_key(arguments[1], limits)
        return (_SET_ROOT, arguments[1], value, flags)
    return (*_head(Opcode.JSON_SET, arguments, limits), _limit(limits), value, flags)


def parse_mset(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.MSET key path value [key path value ...]"""
    if len(arguments) % 3 != 1:
        raise _arity_error(arguments)
    operands = arguments[1:]
    check_keys(operands[::3], limits)
    operands[1::3] = _paths(operands[1::3])
    operands[2::3] = _values(operands[2::3], limits)
    return (int(Opcode.JSON_MSET), _limit(limits), *operands)


def parse_merge(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.MERGE key path value"""
    if len(arguments) > 4:
        raise _option_error(arguments[4])
    head = _head(Opcode.JSON_MERGE, arguments, limits)
    return (*head, _limit(limits), *_values(arguments[3:], limits))


def parse_get(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path ...]"""
    key = arguments[1]
    check_key(key, limits)
    if len(arguments) == 3 and arguments[2] in _ROOTS:
        return (_GET_ROOT, key, int(arguments[2] == b"$"))
    whitespace = {b"INDENT": b"", b"NEWLINE": b"", b"SPACE": b""}
    texts = []
    words = iter(arguments[2:])
    for word in words:
        option = word.upper()
        if option in whitespace:
            if (value := next(words, None)) is None:
                raise _arity_error(arguments)
            whitespace[option] = value
        elif option == b"FORMAT":
            raise _option_error(option)
        elif option != b"NOESCAPE":  # Redis ignores it too.
            texts.append(word)
    if not texts and not any(whitespace.values()):
        return (_GET_ROOT, key, 0)
    return (int(Opcode.JSON_GET), key, *whitespace.values(), *_paths(texts or [b"."]))


def parse_mget(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.MGET key [key ...] path"""
    check_keys(arguments[1:-1], limits)
    return (int(Opcode.JSON_MGET), parse_path(arguments[-1]), *arguments[1:-1])


def parse_del(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.DEL key [path]"""
    head = _head(Opcode.JSON_DEL, arguments, limits, 3)
    if len(arguments) == 2 or arguments[2] in _ROOTS:
        return (int(Opcode.JSON_DEL_ROOT), arguments[1])
    return (*head, _limit(limits))


def _parse_read(opcode: Opcode) -> Parser:
    """Return a parser for a read with the arguments `key [path]`."""
    return lambda arguments, limits: _head(opcode, arguments, limits, 3)


def _parse_write(opcode: Opcode, count_max: int) -> Parser:
    """Return a parser for a write with the arguments `key [path [integer ...]]`."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        head = _head(opcode, arguments, limits, count_max)
        return (*head, _limit(limits), *map(integer_argument, arguments[3:]))

    return parse


def _parse_arithmetic(opcode: Opcode) -> Parser:
    """Return a parser for JSON.NUMINCRBY or JSON.NUMMULTBY: key path number."""

    def parse(arguments: list[bytes], limits: Limits) -> Command:
        number = canonical(arguments[3])
        if not number[-1:].isdigit():
            raise CommandError("ERR bad input number")
        return (*_head(opcode, arguments, limits), _limit(limits), number)

    return parse


def parse_strappend(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.STRAPPEND key [path] string"""
    head = _head(Opcode.JSON_STRAPPEND, arguments[:-1], limits, 3)
    string = canonical(arguments[-1], limits.value_bytes_max)
    if not string.startswith(b'"'):
        raise CommandError("ERR the value to append is not a JSON string")
    return (*head, _limit(limits), string)


def parse_arrappend(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.ARRAPPEND key path value [value ...]"""
    head, values = _head(Opcode.JSON_ARRINSERT, arguments, limits), _values(arguments[3:], limits)
    return (*head, _limit(limits), None, len(values), b",".join(values))


def parse_arrinsert(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.ARRINSERT key path index value [value ...]"""
    head, values = _head(Opcode.JSON_ARRINSERT, arguments, limits), _values(arguments[4:], limits)
    return (*head, _limit(limits), integer_argument(arguments[3]), len(values), b",".join(values))


def parse_arrpop(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.ARRPOP key [path [index]]"""
    if len(arguments) > 3 and arguments[2].upper() == b"FORMAT":
        raise _option_error(arguments[2])
    head = _head(Opcode.JSON_ARRPOP, arguments, limits, 4)
    return (*head, _limit(limits), integer_argument(arguments[3]) if len(arguments) > 3 else -1)


def parse_arrindex(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.ARRINDEX key path value [start [stop]]"""
    head = _head(Opcode.JSON_ARRINDEX, arguments, limits, 6)
    bounds = [*map(integer_argument, arguments[4:]), 0, 0]
    return (*head, canonical(arguments[3], limits.value_bytes_max), *bounds[:2])


def parse_debug(arguments: list[bytes], limits: Limits) -> Command:
    """JSON.DEBUG MEMORY key [path] | HELP"""
    if arguments[1].upper() == b"HELP":
        return (int(Opcode.JSON_HELP),)
    return _head(Opcode.JSON_MEMORY, [b"json.debug|memory", *arguments[2:]], limits, 3)


PARSERS: Final[dict[bytes, Parser]] = {
    b"JSON.SET": parse_set,
    b"JSON.MSET": parse_mset,
    b"JSON.MERGE": parse_merge,
    b"JSON.GET": parse_get,
    b"JSON.MGET": parse_mget,
    b"JSON.DEL": parse_del,
    b"JSON.FORGET": parse_del,
    b"JSON.TYPE": _parse_read(Opcode.JSON_TYPE),
    b"JSON.CLEAR": _parse_write(Opcode.JSON_CLEAR, 3),
    b"JSON.TOGGLE": _parse_write(Opcode.JSON_TOGGLE, 3),
    b"JSON.NUMINCRBY": _parse_arithmetic(Opcode.JSON_NUMINCRBY),
    b"JSON.NUMMULTBY": _parse_arithmetic(Opcode.JSON_NUMMULTBY),
    b"JSON.STRAPPEND": parse_strappend,
    b"JSON.STRLEN": _parse_read(Opcode.JSON_STRLEN),
    b"JSON.ARRAPPEND": parse_arrappend,
    b"JSON.ARRINSERT": parse_arrinsert,
    b"JSON.ARRPOP": parse_arrpop,
    b"JSON.ARRTRIM": _parse_write(Opcode.JSON_ARRTRIM, 5),
    b"JSON.ARRINDEX": parse_arrindex,
    b"JSON.ARRLEN": _parse_read(Opcode.JSON_ARRLEN),
    b"JSON.OBJKEYS": _parse_read(Opcode.JSON_OBJKEYS),
    b"JSON.OBJLEN": _parse_read(Opcode.JSON_OBJLEN),
    b"JSON.DEBUG": parse_debug,
}
