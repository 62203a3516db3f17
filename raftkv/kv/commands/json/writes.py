"""Handlers of the JSON commands that write."""

from __future__ import annotations

from collections.abc import Callable
from math import isinf
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog.opcodes import OK, Command, Opcode, SetFlag
from raftkv.kv.commands.events import Effect, Events, emits
from raftkv.kv.commands.json.reads import NO_SUCH_KEY, missing_path, string_length
from raftkv.kv.commands.json.value import store, text_of
from raftkv.kv.commands.operation import ONE_KEY, Cost, Handler, Keys, Operation
from raftkv.kv.json import merge_patch
from raftkv.kv.json.limits import REPLY_BYTES_MAX, REPLY_TOO_LARGE
from raftkv.kv.json.outline import ARRAY, BOOLEAN, CONTAINERS, NUMBER, OBJECT, STRING, Outline, Span
from raftkv.kv.json.paths import NAME, Path, unpack_path
from raftkv.kv.json.scalars import number_of, number_text, string_of
from raftkv.kv.json.scanner import check_depth
from raftkv.kv.json.selection import select
from raftkv.kv.json.splices import Splices, outermost
from raftkv.kv.state.collection import positions_of
from raftkv.kv.state.keyspace import Keyspace
from raftkv.types import ByProtocol

NOT_AT_ROOT: Final = "ERR new objects must be created at the root"
NOT_STATIC: Final = "ERR wrong static path: only a path of names and indexes can add a member"
# Limit: text that is copied to take back the assignments of JSON.MSET to one document. Beyond it,
# the history keeps the whole document.
_REVERTED_BYTES_MAX: Final = 128 * 1024 * 1024
_NX: Final = int(SetFlag.NX)
_XX: Final = int(SetFlag.XX)


class _Write:
    """A write to an existing document, by a command whose operands begin with key, path, limit."""

    def __init__(self, keyspace: Keyspace, command: Command, if_missing: str = NO_SUCH_KEY) -> None:
        entry = keyspace.find_for_write(command[1])
        if entry is None:
            raise CommandError(if_missing)
        self._keyspace = keyspace
        self._key: bytes = command[1]
        self._entry = entry
        self.path = unpack_path(command[2])
        self.splices = Splices(text_of(entry), command[3])
        self.outline = self.splices.outline
        self.matches = select(self.outline, self.path.steps)

    def of_kind(self, kind: bytes) -> list[Span]:
        return [one for one in self.matches if self.outline.kind(one) == kind]

    def commit(self) -> None:
        if self.splices:
            text, edit = self.splices.applied()
            store(self._keyspace, self._key, self._entry, text, self._keyspace.revision + 1, edit)

    def change_all(self, kind: bytes, change: Callable[[Span], object]) -> list[Any]:
        """Change each value of one kind once, commit, and return a result for every match."""
        results: dict[Span, object] = {}
        for span in self.of_kind(kind):
            if span not in results:
                results[span] = change(span)
        if self.path.is_legacy and not results:
            raise CommandError(missing_path(self.path, kind))
        self.commit()
        return [results.get(span) for span in self.matches]

    def reply(self, kind: bytes, results: list[Any]) -> Any:
        """Return all results, or for a legacy path that of the last value of this kind."""
        if not self.path.is_legacy:
            return results
        return results[self.matches.index(self.of_kind(kind)[-1])]

    def each(self, kind: bytes, change: Callable[[Span], object]) -> Any:
        return self.reply(kind, self.change_all(kind, change))


def _check_depth(value: bytes, spans: list[Span], below: int = 0) -> None:
    """Check that a value fits in the place of each span, or `below` levels further down."""
    if spans:
        check_depth(value, max([one.level for one in spans]) + below)


# ---------------------------------------------------------------- any value


def set_root(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.SET of a whole document. Operands: key, value, SetFlag."""
    _, key, value, flags = command
    entry = keyspace.find_for_write(key)
    if entry is not None:
        text_of(entry)
    if flags & (_XX if entry is None else _NX):
        return None
    store(keyspace, key, entry, value, keyspace.revision + 1)
    return OK


def _assign(splices: Splices, path: Path, matches: list[Span], value: bytes) -> None:
    """Replace the matches. If there are none, add the path's last name to its parent, if any."""
    if matches:
        matches = outermost(matches)
        _check_depth(value, matches)
        for span in matches:
            splices.replace(span, value)
        return
    if not path.is_static:
        raise CommandError(NOT_STATIC)
    code, name = path.steps[-1][1]
    if code != NAME:
        raise CommandError("ERR array index out of range")
    for parent in select(splices.outline, path.steps[:-1]):
        if splices.outline.kind(parent) == OBJECT:
            _check_depth(value, [parent], 1)
            splices.append(parent, name + value)


def set_path(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.SET below the root. Operands: key, path, limit, value, SetFlag."""
    _, key, _, _, value, flags = command
    if flags & _XX and keyspace.find_for_write(key) is None:
        return None
    write = _Write(keyspace, command, NOT_AT_ROOT)
    if not flags & (_NX if write.matches else _XX):
        _assign(write.splices, write.path, write.matches, value)
    write.commit()
    return OK if write.splices else None


def mset(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.MSET. Operands: limit, then key, path and value for each assignment."""
    texts: dict[bytes, bytes] = {}
    # The edits of a key, newest last; None once it has been replaced whole.
    edits: dict[bytes, list[Any] | None] = {}
    for position in range(2, len(command), 3):
        key, packed, value = command[position : position + 3]
        entry, path = keyspace.find_for_write(key), unpack_path(packed)
        text = texts.get(key, None if entry is None else text_of(entry))
        if not path.steps:
            texts[key], edits[key] = value, None
            continue
        if text is None:
            raise CommandError(NOT_AT_ROOT)
        splices = Splices(text, command[1])
        _assign(splices, path, select(splices.outline, path.steps), value)
        if not splices:
            raise CommandError("ERR the parent of a path does not exist or is not an object")
        texts[key], edit = splices.applied()
        if (earlier := edits.setdefault(key, [])) is not None:
            earlier += edit
    revision = keyspace.revision + 1
    for key, text in texts.items():
        is_quick = len(edits[key] or ()) * len(text) <= _REVERTED_BYTES_MAX
        store(keyspace, key, keyspace.held(key), text, revision, edits[key] if is_quick else None)
    return OK


def merge(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.MERGE. Operands: key, path, limit, value."""
    _, key, packed, _, value = command
    if not unpack_path(packed).steps and keyspace.find_for_write(key) is None:
        store(keyspace, key, None, value, keyspace.revision + 1)
        return OK
    write = _Write(keyspace, command, NOT_AT_ROOT)
    if write.matches:
        _check_depth(value, write.matches)
        merge_patch.merge(write.splices, write.matches, Outline(value))
    else:
        _assign(write.splices, write.path, [], value)
    write.commit()
    return OK if write.matches or write.splices else None


def delete_root(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.DEL of a whole document. Operands: key."""
    entry = keyspace.find_for_write(command[1])
    if entry is None:
        return 0
    text_of(entry)
    keyspace.remove(command[1])
    keyspace.revision += 1
    return 1


def delete(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.DEL below the root. Operands: key, path, limit."""
    if keyspace.find_for_write(command[1]) is None:
        return 0
    write = _Write(keyspace, command)
    count = write.splices.remove(write.matches)
    write.commit()
    return count


def clear(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.CLEAR. Operands: key, path, limit."""
    write, count = _Write(keyspace, command), 0
    for span in outermost(write.matches):
        kind = write.outline.kind(span)
        if kind in CONTAINERS and not span.is_empty:
            write.splices.add(span.start + 1, span.end - 1)
            count += 1
        elif kind == NUMBER and write.outline.number(span):
            write.splices.replace(span, b"0")
            count += 1
    write.commit()
    return count


# ---------------------------------------------------------------- scalars


def toggle(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.TOGGLE. Operands: key, path, limit."""
    write = _Write(keyspace, command)

    def change(span: Span) -> object:
        text = b"true" if write.outline.text_of(span) == b"false" else b"false"
        write.splices.replace(span, text)
        return text if write.path.is_legacy else int(text == b"true")

    return write.each(BOOLEAN, change)


def calculate(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.NUMINCRBY or JSON.NUMMULTBY. Operands: key, path, limit, number."""
    write = _Write(keyspace, command)
    operand: Any = number_of(command[4])
    is_sum = command[0] == Opcode.JSON_NUMINCRBY

    def change(span: Span) -> object:
        old: Any = write.outline.number(span)
        new: Any = old + operand if is_sum else old * operand
        if isinf(new) if type(new) is float else not -INT64_MAX - 1 <= new <= INT64_MAX:
            raise CommandError("ERR numeric overflow: the result is not a 64-bit number")
        write.splices.replace(span, number_text(new))
        return new

    numbers = write.change_all(NUMBER, change)
    texts = write.reply(NUMBER, [b"null" if one is None else number_text(one) for one in numbers])
    return ByProtocol((texts if write.path.is_legacy else b"[%b]" % b",".join(texts), numbers))


def strappend(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.STRAPPEND. Operands: key, path, limit, string."""
    write, escaped, added = _Write(keyspace, command), command[4][1:-1], len(string_of(command[4]))

    def change(string: Span) -> object:
        write.splices.append_characters(string, escaped)
        return string_length(write.outline, string) + added

    return write.each(STRING, change)


# ---------------------------------------------------------------- arrays


def arrinsert(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.ARRINSERT or JSON.ARRAPPEND.

    Operands: key, path, limit, index (nil to append), number of values, the values with commas.
    """
    write = _Write(keyspace, command)
    index, count, values = command[4:]
    _check_depth(values, write.of_kind(ARRAY), 1)

    def change(array: Span) -> object:
        length = write.outline.length(array)
        if index is None or index == length:
            write.splices.append(array, values)
        elif -length <= index < length:
            after = write.outline.element(array, index % length)
            write.splices.add(after.start, after.start, values + b",", after.level)
        else:
            raise CommandError("ERR index out of bounds")
        return length + count

    return write.each(ARRAY, change)


def arrpop(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.ARRPOP. Operands: key, path, limit, index."""
    write, index = _Write(keyspace, command), command[4]
    popped: dict[Span, Span] = {}
    size = 0
    for array in write.of_kind(ARRAY):
        if length := write.outline.length(array):
            position = max(-length, min(index, length - 1)) % length
            popped[array] = element = write.outline.element(array, position)
            size += element.end - element.start
    # Nested arrays return the same text several times.
    if size > REPLY_BYTES_MAX:
        raise CommandError(REPLY_TOO_LARGE)
    write.splices.remove(list(popped.values()))
    texts = {array: write.outline.text_of(element) for array, element in popped.items()}
    return write.each(ARRAY, texts.get)


def arrtrim(keyspace: Keyspace, command: Command) -> object:
    """Execute JSON.ARRTRIM. Operands: key, path, limit, first index, last index."""
    write = _Write(keyspace, command)

    def change(array: Span) -> object:
        outline = write.outline
        length = outline.length(array)
        # Unlike in LTRIM, a last index before the start of the array stands for the first element.
        start, end = positions_of(command[4], max(command[5], -length), length)
        if start == end:
            write.splices.add(array.start + 1, array.end - 1)
        else:
            write.splices.add(array.start + 1, outline.element(array, start).start)
            write.splices.add(outline.element(array, end - 1).end, array.end - 1)
        return end - start

    return write.each(ARRAY, change)


def _operation(handler: Handler, event: bytes, cost: Cost = Cost.UNKNOWN) -> Operation:
    return Operation(handler, ONE_KEY, cost, emits("d", event))


def _removal_events(command: Command, result: Any, _effects: list[Effect]) -> Events:
    """As in Redis, no `del` event follows."""
    if result:
        yield "d", b"json.del", command[1]


def _insertion_event(command: Command) -> bytes:
    return b"json.arrappend" if command[4] is None else b"json.arrinsert"


OPERATIONS: Final = {
    Opcode.JSON_SET_ROOT: _operation(set_root, b"json.set", Cost.PLAIN),
    Opcode.JSON_SET: _operation(set_path, b"json.set"),
    Opcode.JSON_MSET: Operation(mset, Keys(2, -1, 3), events=emits("d", b"json.mset")),
    Opcode.JSON_MERGE: _operation(merge, b"json.merge"),
    Opcode.JSON_DEL_ROOT: Operation(delete_root, ONE_KEY, Cost.PLAIN, _removal_events),
    Opcode.JSON_DEL: _operation(delete, b"json.del"),
    Opcode.JSON_CLEAR: _operation(clear, b"json.clear"),
    Opcode.JSON_TOGGLE: _operation(toggle, b"json.toggle"),
    Opcode.JSON_NUMINCRBY: _operation(calculate, b"json.numincrby"),
    Opcode.JSON_NUMMULTBY: _operation(calculate, b"json.nummultby"),
    Opcode.JSON_STRAPPEND: _operation(strappend, b"json.strappend"),
    Opcode.JSON_ARRINSERT: Operation(arrinsert, ONE_KEY, events=emits("d", _insertion_event)),
    Opcode.JSON_ARRPOP: _operation(arrpop, b"json.arrpop"),
    Opcode.JSON_ARRTRIM: _operation(arrtrim, b"json.arrtrim"),
}
