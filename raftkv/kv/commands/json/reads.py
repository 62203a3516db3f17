"""Handlers of the JSON commands that only read."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.catalog.utf8 import quoted
from raftkv.kv.commands.json.value import Document, text_of
from raftkv.kv.commands.operation import NO_KEYS, ONE_KEY, Cost, Keys, Operation
from raftkv.kv.json.outline import ARRAY, OBJECT, STRING, Outline, Span
from raftkv.kv.json.paths import Path, unpack_path
from raftkv.kv.json.printer import Printer
from raftkv.kv.json.scalars import string_of
from raftkv.kv.json.selection import bounded, select
from raftkv.kv.state.collection import charge
from raftkv.kv.state.entries import VALUE
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import ByProtocol

NO_SUCH_KEY: Final = "ERR could not perform this operation on a key that doesn't exist"
_HELP: Final = (
    "JSON.DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "MEMORY <key> [<path>]",
    "    Return the size of a value in bytes.",
    "HELP",
    "    Print this help.",
)


def missing_path(path: Path, kind: bytes = b"") -> str:
    """Return the error for a legacy path that matches no value, or none of this kind."""
    text = string_of(path.text)
    name = quoted(b"$" if text == b"." else b"$." + text.removeprefix(b"."))
    article = "an" if kind in (ARRAY, OBJECT) else "a"
    alternative = f" or not {article} {kind.decode()}" if kind else ""
    return f"ERR Path '{name}' does not exist{alternative}"


def get_root(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.GET of a whole document. Operands: key, 1 to return it inside an array."""
    entry = keyspace.find(command[1])
    if entry is None:
        return None
    text = text_of(entry)
    if not command[2]:
        return text
    charge(keyspace, 1, len(text))
    return b"".join((b"[", text, b"]"))


def get(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.GET. Operands: key, indent, newline, space, path, ..."""
    entry = keyspace.find(command[1])
    if entry is None:
        return None
    outline = Outline(text_of(entry))
    printer = Printer(outline, command[2], command[3], command[4])
    paths = [unpack_path(one) for one in dict.fromkeys(command[5:])]
    is_legacy, has_several = all(path.is_legacy for path in paths), len(command) > 6
    for path in printer.container(b"{}", paths) if has_several else iter(paths):
        if has_several:
            printer.name(path.text + b":")
        spans = select(outline, path.steps)
        if not is_legacy:
            printer.array(spans)
        elif spans:
            printer.value(spans[0])
        else:
            raise CommandError(missing_path(path))
    charge(keyspace, 1, len(printer.output))
    return bytes(printer.output)


def mget(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.MGET. Operands: path, key, ..."""
    path = unpack_path(command[1])
    results: list[bytes | None] = []
    for key in command[2:]:
        entry, text = keyspace.find(key), None
        if entry is not None and isinstance(entry[VALUE], Document):
            outline = Outline(text_of(entry))
            spans = select(outline, path.steps)
            if not path.is_legacy:
                printer = Printer(outline)
                printer.array(spans)
                text = bytes(printer.output)
            elif spans:
                text = outline.text_of(spans[0])
        if text is not None and (path.steps or not path.is_legacy):
            charge(keyspace, 1, len(text))
        results.append(text)
    return results


def _each(
    keyspace: Keyspace,
    command: Command,
    kind: bytes,
    read: Callable[[Outline, Span], object],
    *,
    needs_key: bool = False,
) -> object:
    """Apply `read` to the matches of one kind. A legacy path needs the key only if so stated."""
    entry, path = keyspace.find(command[1]), unpack_path(command[2])
    if entry is None:
        if needs_key or not path.is_legacy:
            raise CommandError(NO_SUCH_KEY)
        return None
    outline = Outline(text_of(entry))
    spans = select(outline, path.steps)
    if not path.is_legacy:
        charge(keyspace, len(spans))
        return [read(outline, one) if outline.kind(one) == kind else None for one in spans]
    if not spans:
        if kind == OBJECT:
            return None
        raise CommandError(missing_path(path))
    if outline.kind(spans[0]) != kind:
        raise CommandError(
            f"WRONGTYPE wrong type of path value - expected {kind.decode()} but found "
            + outline.type_name(spans[0]).decode()
        )
    return read(outline, spans[0])


def string_length(outline: Outline, string: Span) -> int:
    return len(string_of(outline.text_of(string)))


def strlen(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.STRLEN. Operands: key, path."""
    return _each(keyspace, command, STRING, string_length)


def arrlen(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.ARRLEN. Operands: key, path."""
    return _each(keyspace, command, ARRAY, Outline.length)


def objlen(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.OBJLEN. Operands: key, path."""
    return _each(keyspace, command, OBJECT, Outline.length)


def objkeys(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.OBJKEYS. Operands: key, path."""

    def read(outline: Outline, span: Span) -> object:
        names = [string_of(outline.name_of(one)[:-1]) for one in bounded(outline.children(span))]
        charge(keyspace, len(names), sum(map(len, names)))
        return names

    return _each(keyspace, command, OBJECT, read)


def arrindex(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.ARRINDEX. Operands: key, path, value, start, stop (exclusive; 0 for none)."""
    wanted = Outline(command[3])

    def read(outline: Outline, array: Span) -> object:
        length = outline.length(array)
        # As in Redis, a start beyond the end stands for the last element.
        start, end, _ = slice(min(command[4], length - 1), command[5] or None).indices(length)
        for index, one in enumerate(islice(outline.children(array, start), max(0, end - start))):
            if outline.equals(one, wanted, wanted.root, is_strict=True):
                return start + index
        return -1

    return _each(keyspace, command, ARRAY, read, needs_key=True)


def type_of(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.TYPE. Operands: key, path."""
    entry, path = keyspace.find(command[1]), unpack_path(command[2])
    result: object = None
    if entry is not None:
        outline = Outline(text_of(entry))
        names = [outline.type_name(one) for one in select(outline, path.steps)]
        charge(keyspace, len(names))
        result = next(iter(names), None) if path.is_legacy else names
    return ByProtocol((result, [result]))


def memory(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.DEBUG MEMORY. Operands: key, path."""
    entry, path = keyspace.inspect(command[1]), unpack_path(command[2])
    if entry is None:
        return 0 if path.is_legacy else []
    sizes = [one.end - one.start for one in select(Outline(text_of(entry)), path.steps)]
    charge(keyspace, len(sizes))
    if path.is_legacy and not sizes:
        raise CommandError(missing_path(path))
    return sizes[0] if path.is_legacy else sizes


def debug_help(_keyspace: Keyspace, _command: Command) -> object:
    """Execute JSON.DEBUG HELP. Operands: none."""
    return list(_HELP)


OPERATIONS: Final = {
    Opcode.JSON_GET_ROOT: Operation(get_root, ONE_KEY, Cost.LINEAR),
    Opcode.JSON_GET: Operation(get, ONE_KEY),
    Opcode.JSON_MGET: Operation(mget, Keys(2, -1)),
    Opcode.JSON_TYPE: Operation(type_of, ONE_KEY),
    Opcode.JSON_STRLEN: Operation(strlen, ONE_KEY),
    Opcode.JSON_ARRLEN: Operation(arrlen, ONE_KEY),
    Opcode.JSON_ARRINDEX: Operation(arrindex, ONE_KEY),
    Opcode.JSON_OBJLEN: Operation(objlen, ONE_KEY),
    Opcode.JSON_OBJKEYS: Operation(objkeys, ONE_KEY),
    Opcode.JSON_MEMORY: Operation(memory, ONE_KEY),
    Opcode.JSON_HELP: Operation(debug_help, NO_KEYS),
}
