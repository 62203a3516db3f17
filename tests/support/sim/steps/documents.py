"""Generates JSON commands on single keys and groups of keys.

The requests pass through the store's parsers, since the model reads paths and values as text.
"""

from __future__ import annotations

import json
import random
from typing import Any

from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode, ScriptKind
from raftkv.kv.commands.json.value import Document
from raftkv.kv.rdb.dump_restore import seal
from raftkv.kv.rdb.writer import write_value
from raftkv.types import ByProtocol
from tests.support.kv.commands import command, multi
from tests.support.linearizability.history import Value
from tests.support.linearizability.rules.documents import ERRORS
from tests.support.sim.steps.base import Mix, Step, Steps, across, encoded, members_of, on_key

_SCRIPT = b"return redis.pcall(unpack(ARGV))"
_RDB_VERSION = 9
_ODD_NAME = 'é"\\'
# Escapes, and text that looks like structure.
_STRINGS = ("", "\n\t\x00\x1f\x7f/", "é\u2028\U0001f600", '"n":[{,', "}]\\")
_NUMBERS = (0, 1, 2, -3, 7, 2**53 + 1, 1.0, 0.1, -2.5, 1 / 3, -0.0, 2.5e-5, 1e-7, 1e16, 1e300)
# The store caches the marks of documents from 1 KiB on.
_PADDING = '{"a":[\\,' * 100
# Paths by the type that they usually match.
_PATHS = {
    int: ("$.n", ".n", "$..n", "..n", "$.a[*]", "$.a[0,-1,0]", "$.a[?(@>0.5)]", "$.o.n"),
    str: ("$.s", ".s", "$..s", f"$.o[{json.dumps(_ODD_NAME)}]", "$.o.*"),
    bool: ("$.b", ".b", "$..b", '$["b","n"]'),
    list: ("$.a", ".a", "$..a", "..a", "$.o.a", "$.*"),
    dict: ("$.o", ".o", "$.a[-1]", "$.a[1:]", "$.a[::2]", "$.a[?(@.n>0)]", "$..*"),
}
_ALL_PATHS = ("$.new", "$.o.new", *(path for paths in _PATHS.values() for path in paths))
# A command's name and its words after the key.
_Request = tuple[Any, ...]


class DocumentSteps(Steps):
    """JSON commands. Documents begin with one shape, so that most paths match."""

    def __init__(self, dice: random.Random) -> None:
        super().__init__(dice)
        self._used: set[str] = set()

    def families(self) -> dict[str, Mix]:
        document: Mix = [
            (self._replace, 5), (self._single, 60), (self._whole, 18), (self._series, 25),
            (self._scripted, 6),
            (self._restore, 3), (self._exists, 1), (self._expire, 2), (self._persist, 1),
        ]  # fmt: skip
        group: Mix = [(self._multi, 40), (self._mset, 28), (self._mget, 22), (self._move, 10)]
        return {"document": document, "document group": group}

    def last_reads(self, family: str, key: str) -> list[Step]:
        keys = members_of(key) if "group" in family else (key,)
        return [_step(one, "json.get", ".") for one in keys]

    # ---------------------------------------------------------------- operands

    def _path(self, kind: type | None = None) -> str:
        fits = kind is not None and self._dice.random() < 0.9
        return self._dice.choice(_PATHS[kind] if fits else _ALL_PATHS)

    def _root(self) -> str:
        return self._dice.choice("$.")

    def _index(self) -> int:
        return self._dice.randrange(-3, 4)

    def _number(self) -> float:
        return self._dice.choice(_NUMBERS)

    def _string(self) -> str:
        return self._value() + self._dice.choice(_STRINGS)

    def _object(self) -> dict[str, Any]:
        return {"n": self._number(), "s": self._string(), "b": True, "a": [self._number(), 1]}

    def _document(self) -> str:
        padding = {"p": _PADDING} if self._dice.random() < 0.3 else {}
        nested = {
            "a": [1, self._number(), self._object()],
            "o": {_ODD_NAME: self._string()} | self._object(),
        }
        return json.dumps(padding | self._object() | nested)

    def _element(self) -> str:
        values = (self._number(), self._string(), self._object(), [self._value()], {}, False, None)
        return json.dumps(self._dice.choice(values), ensure_ascii=False)

    def _patch(self) -> str:
        inner = self._object() | {self._dice.choice("nsba"): None}
        return json.dumps(self._dice.choice((inner, {"o": inner, "new": None}, self._object())))

    def _condition(self) -> tuple[str, ...]:
        return self._dice.choice(((), (), (), ("NX",), ("XX",)))

    def _request(self) -> _Request:
        path, index, element, choice = self._path, self._index, self._element, self._dice.choice
        writes = (
            lambda: ("json.set", path(), element(), *self._condition()),
            lambda: ("json.merge", choice(("$", path(dict))), self._patch()),
            lambda: ("json.del", choice((self._root(), path(), path()))),
            lambda: ("json.clear", path()),
            lambda: ("json.toggle", path(bool)),
            lambda: ("json.numincrby", path(int), repr(self._number())),
            lambda: ("json.nummultby", path(int), repr(self._number())),
            lambda: ("json.strappend", path(str), json.dumps(self._string())),
            lambda: ("json.arrappend", path(list), element(), element()),
            lambda: ("json.arrinsert", path(list), index(), element()),
            lambda: ("json.arrpop", path(list), index()),
            lambda: ("json.arrtrim", path(list), choice((0, 1, -2)), index()),
        )
        reads = (
            lambda: ("json.get", path()),
            lambda: ("json.get", path(), path()),
            lambda: ("json.type", path()),
            lambda: ("json.debug memory", path()),
            lambda: ("json.strlen", path(str)),
            lambda: ("json.arrlen", path(list)),
            lambda: ("json.arrindex", path(list), choice(("1", "1.0")), index(), index()),
            lambda: ("json.objlen", path(dict)),
            lambda: ("json.objkeys", path(dict)),
        )
        return choice(writes * 2 + reads)()

    # ---------------------------------------------------------------- one key

    def _replace(self, key: str) -> Step:
        return _step(key, "json.set", self._root(), self._document(), *self._condition())

    def _restore(self, key: str) -> Step:
        """Restore a dump whose text is not canonical, as another server's may be."""
        text = self._document()
        payload = seal(write_value(Document.of(text.encode())), _RDB_VERSION)
        return on_key("json.restore", key, (text,), command("RESTORE", key, 0, payload, "REPLACE"))

    def _single(self, key: str) -> Step:
        if key not in self._used:
            self._used.add(key)
            return self._replace(key)
        return _step(key, *self._request())

    def _whole(self, key: str) -> Step:
        return _step(key, "json.get", self._root())

    def _series(self, key: str) -> Step:
        """Read a document around several commands; faults often erase a single write unseen."""
        create = _step(key, "json.set", "$", self._document(), "NX")
        changes = [_step(key, *self._request()) for _ in range(5)]
        return _together([create, self._whole(key), *changes, self._whole(key)])

    def _scripted(self, key: str) -> Step:
        kind, *arguments = self._request()
        words = encoded(map(str, (*kind.split(), key, *arguments)))
        script = (Opcode.EVAL, int(ScriptKind.TEXT), _SCRIPT, 0, *words)
        return on_key(kind, key, arguments, script, _told)

    # ---------------------------------------------------------------- groups

    def _some(self, group: str) -> tuple[str, ...]:
        """Return keys of a group, which may repeat."""
        return tuple(self._dice.choices(members_of(group), k=self._dice.choice((2, 3))))

    def _multi(self, group: str) -> Step:
        makers = (self._replace, self._whole, *[self._single] * 4)
        return _together([self._dice.choice(makers)(key) for key in self._some(group)])

    def _mset(self, group: str) -> Step:
        keys = self._some(group)
        pairs = tuple(
            ("$", self._document())
            if self._dice.random() < 0.4
            else (self._path(), self._element())
            for _ in keys
        )
        words = [word for key, pair in zip(keys, pairs, strict=True) for word in (key, *pair)]
        return across(
            "json.mset", keys[0], (keys, pairs), command("JSON.MSET", *words), keys, _told
        )

    def _mget(self, group: str) -> Step:
        keys, path = self._some(group), self._dice.choice((self._root(), self._path()))
        steps = [("json.mget", key, path) for key in keys]
        return _transaction(steps, command("JSON.MGET", *keys, path))

    def _move(self, group: str) -> Step:
        source, target = keys = self._dice.sample(members_of(group), 2)
        if self._dice.random() < 0.3:
            return across("rename", source, (target,), command("RENAME", *keys), keys)
        return across("copy", source, (target, 1), command("COPY", *keys, "REPLACE"), keys)


def _step(key: str, kind: str, *arguments: Any) -> Step:
    return on_key(kind, key, arguments, command(*kind.split(), key, *arguments), _told)


def _together(inside: list[Step]) -> Step:
    steps = [(one.kind, *one.keys, *one.arguments) for one in inside]
    return _transaction(steps, multi(*(one.command for one in inside)))


def _transaction(steps: list[tuple[Any, ...]], whole: Command) -> Step:
    keys = tuple(dict.fromkeys(step[1] for step in steps))
    return Step("transaction", keys, tuple(steps), whole, _told)


def _told(reply: Any) -> Value:
    """Convert a reply to the model's result."""
    if isinstance(reply, ErrorReply):
        return next((phrase for phrase in ERRORS if phrase in reply.message), reply.message)
    if isinstance(reply, ByProtocol):
        return _told(reply[0])
    if isinstance(reply, list):
        return tuple(map(_told, reply))
    return reply.decode() if isinstance(reply, bytes) else reply
