"""Model rules for JSON documents; see `models`.

The store splices text, whereas these rules change a tree from Python's `json`. Arguments are the
words of a request, and results are the RESP2 replies. An error is one of the phrases in `ERRORS`.
"""

from __future__ import annotations

import json
import operator
import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import partial, reduce
from math import isinf
from typing import Any

from tests.support.linearizability.cells import (
    Cell,
    Effect,
    Kind,
    Window,
    elements_of,
    with_elements,
)
from tests.support.linearizability.history import Value

ERRORS = NO_KEY, NO_ROOT, NO_PATH, NOT_STATIC, NO_INDEX, WRONG_TYPE, OVERFLOW = (
    "key that doesn't exist", "created at the root", "does not exist", "wrong static path",
    "index out of", "wrong type of path value", "numeric overflow",
)  # fmt: skip
_JSON = "json"
_ROOTS = ("$", ".")
_STEP = re.compile(r"(\.\.?)(\w+|\*)|\[(.+?)\]")
_FILTER = re.compile(r"\?\(@(.*)>(.+)\)")
_NUMBERS = (int, float)
_TYPES = {
    dict: "object", list: "array", str: "string", int: "integer", float: "number",
    bool: "boolean", type(None): "null",
}  # fmt: skip
# The names and indexes that lead to a value.
_Place = tuple[Any, ...]


class _RefusedError(Exception):
    """The command fails with this error, and changes nothing."""


def text_of(value: Any) -> str:
    """Return the canonical text of a value."""
    if isinstance(value, dict):
        members = (f"{text_of(name)}:{text_of(one)}" for name, one in value.items())
        return "{" + ",".join(members) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(text_of, value)) + "]"
    if isinstance(value, float):
        digits = Decimal(repr(value))
        return format(digits, "f" if -5 <= digits.adjusted() < 16 else "e").replace("+", "")
    return json.dumps(value, ensure_ascii=False)


class _Tree:
    """A copy of a key's document. `top` holds its root, or nothing if the key is missing."""

    def __init__(self, cell: Cell | None) -> None:
        self.top = [json.loads(text) for text in elements_of(cell, _JSON)]

    def stored_in(self, cell: Cell | None) -> Cell | None:
        return with_elements(cell, _JSON, [text_of(root) for root in self.top])

    def __getitem__(self, place: _Place) -> Any:
        return reduce(operator.getitem, place, self.top)

    def __setitem__(self, place: _Place, value: Any) -> None:
        self[place[:-1]][place[-1]] = value

    def values(self, path: str) -> list[Any]:
        return [self[place] for place in self.find(path)]

    def outermost(self, path: str) -> list[_Place]:
        """Return the matches that lie inside no other, the last element of an array first."""
        places = set(self.find(path))
        outer = (one for one in places if not any(one[:end] in places for end in range(len(one))))
        return sorted(outer, reverse=True)

    def find(self, path: str, start: _Place = (0,)) -> list[_Place]:
        if not self.top:
            raise _RefusedError(NO_KEY)
        places = [start]
        for dots, name, bracketed in _STEP.findall(path):
            if dots == "..":
                places = [below for one in places for below in self._descent(one)]
            selector = bracketed or (name if name == "*" else f'"{name}"')
            places = [child for one in places for child in self._children(one, selector)]
        return places

    def _descent(self, place: _Place) -> Iterator[_Place]:
        yield place
        for child in self._children(place, "*"):
            yield from self._descent(child)

    def _children(self, place: _Place, selector: str) -> list[_Place]:
        value = self[place]
        if not isinstance(value, dict | list):
            return []
        is_array = isinstance(value, list)
        children = [(*place, one) for one in (range(len(value)) if is_array else value)]
        if selector == "*":
            return children
        if test := _FILTER.fullmatch(selector):
            return [one for one in children if self._exceeds(one, test[1], float(test[2]))]
        if selector.startswith('"'):
            return [(*place, name) for name in json.loads(f"[{selector}]")
                    if not is_array and name in value]  # fmt: skip
        if not is_array:
            return []
        if ":" in selector:
            return children[slice(*(int(one) if one else None for one in selector.split(":")))]
        indexes = map(int, selector.split(","))
        return [children[index] for index in indexes if -len(value) <= index < len(value)]

    def _exceeds(self, place: _Place, path: str, bound: float) -> bool:
        values = (self[one] for one in self.find(path, place))
        return any(type(one) in _NUMBERS and one > bound for one in values)


def _is_legacy(path: str) -> bool:
    return not path.startswith("$")


def _reply(path: str, results: Sequence[Any]) -> Any:
    """Return all results, or the first for a legacy path."""
    if not _is_legacy(path):
        return tuple(results)
    if not results:
        raise _RefusedError(NO_PATH)
    return results[0]


# ---------------------------------------------------------------- reads


def _get(tree: _Tree, *paths: str) -> Value:
    if not tree.top:
        return None
    found = {path: tree.values(path) for path in paths}
    if all(map(_is_legacy, paths)):
        found = {path: _reply(path, values) for path, values in found.items()}
    return text_of(found if len(paths) > 1 else found[paths[0]])


def _get_or_null(tree: _Tree, path: str) -> Value:
    return None if tree.top and _is_legacy(path) and not tree.find(path) else _get(tree, path)


def _type(tree: _Tree, path: str) -> Value:
    if _get_or_null(tree, path) is None:
        return None
    return _reply(path, [_TYPES[type(one)] for one in tree.values(path)])


def _memory(tree: _Tree, path: str) -> Value:
    if not tree.top:
        return 0 if _is_legacy(path) else ()
    return _reply(path, [_size(text_of(one)) for one in tree.values(path)])


def _size(string: str) -> int:
    return len(string.encode())


def _look(kind: type, look: Callable[..., Value], tree: _Tree, path: str, *words: Any) -> Value:
    if _is_legacy(path) and not tree.top and look is not _index:
        return None
    if _is_legacy(path) and kind is dict and not tree.find(path):
        return None
    results = [look(one, *words) if type(one) is kind else None for one in tree.values(path)]
    if (reply := _reply(path, results)) is None:
        raise _RefusedError(WRONG_TYPE)
    return reply


def _index(array: list[Any], text: str, start: int, stop: int) -> int:
    wanted = json.loads(text)
    for index in range(len(array))[min(start, len(array) - 1) : stop or None]:
        if type(array[index]) is type(wanted) and array[index] == wanted:
            return index
    return -1


# ---------------------------------------------------------------- writes of any value


def _set(tree: _Tree, path: str, text: str, condition: str = "") -> Value:
    places = tree.outermost(path) if tree.top else []
    if condition == ("NX" if places else "XX"):
        return None
    for place in places:
        tree[place] = json.loads(text)
    return "OK" if places else _add(tree, path, json.loads(text))


def _add(tree: _Tree, path: str, value: Any) -> Value:
    if path in _ROOTS:
        tree.top.append(value)
        return "OK"
    if not tree.top:
        raise _RefusedError(NO_ROOT)
    if re.search(r"\.\.|[*?:,]", path):
        raise _RefusedError(NOT_STATIC)
    *_, last = _STEP.finditer(path)
    name = last[2] or json.loads(last[3])
    if isinstance(name, int):
        raise _RefusedError(NO_INDEX)
    for parent in tree.values(path[: last.start()]):
        if isinstance(parent, dict):
            parent[name] = value
            return "OK"
    return None


def _set_all(cells: dict[str, Cell], _: str, arguments: Sequence[Any]) -> Value:
    trees = {key: _Tree(cells.get(key)) for key in arguments[0]}
    try:
        for key, (path, text) in zip(*arguments, strict=True):
            if _set(trees[key], path, text) is None:
                return NO_PATH
    except _RefusedError as error:
        return str(error)
    cells.update({key: tree.stored_in(cells.get(key)) for key, tree in trees.items()})
    return "OK"


def _merge(tree: _Tree, path: str, text: str) -> Value:
    places = sorted(tree.find(path), key=len, reverse=True) if tree.top else []
    for place in places:
        tree[place] = _patched(tree[place], json.loads(text))
    return "OK" if places else _add(tree, path, json.loads(text))


def _patched(value: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return patch
    old = value if isinstance(value, dict) else {}
    new = old | {name: _patched(old.get(name), one) for name, one in patch.items()}
    return {name: one for name, one in new.items() if name not in patch or one is not None}


def _delete(tree: _Tree, path: str) -> Value:
    places = tree.outermost(path) if tree.top else []
    for place in places:
        del tree[place[:-1]][place[-1]]
    return len(places)


def _clear(tree: _Tree, path: str) -> Value:
    kinds = (dict, list, *_NUMBERS)
    places = [one for one in tree.outermost(path) if type(tree[one]) in kinds and tree[one]]
    for place in places:
        tree[place] = {dict: {}, list: []}.get(type(tree[place]), 0)
    return len(places)


def _restore(_: Cell | None, arguments: Sequence[Any], __: Window) -> Effect:
    return with_elements(None, _JSON, [text_of(json.loads(arguments[0]))]), "OK"


# ---------------------------------------------------------------- writes of one type


def _change(
    kinds: tuple[type, ...], change: Callable[..., Any], tree: _Tree, path: str, *words: Any
) -> Any:
    """Change each match of these types once. `change` returns the new value and the result."""
    places = tree.find(path)
    fitting = [one for one in places if type(tree[one]) in kinds]
    results = {one: change(tree[one], *words)[1] for one in fitting}
    # Inner arrays first, while their places are still valid.
    for place in sorted(results, key=len, reverse=True):
        tree[place] = change(tree[place], *words)[0]
    return _reply(
        path, [results.get(one) for one in (fitting[-1:] if _is_legacy(path) else places)]
    )


def _toggle(tree: _Tree, path: str) -> Value:
    show = text_of if _is_legacy(path) else int
    return _change((bool,), lambda old: (not old, show(not old)), tree, path)


def _calculate(operation: Callable[..., Any], tree: _Tree, path: str, text: str) -> Value:
    def change(old: float) -> tuple[float, float]:
        new = operation(old, json.loads(text))
        if isinf(new) or (isinstance(new, int) and new not in range(-(2**63), 2**63)):
            raise _RefusedError(OVERFLOW)
        return new, new

    reply = _change(_NUMBERS, change, tree, path)
    return text_of(reply if _is_legacy(path) else list(reply))


def _extended(string: str, text: str) -> tuple[str, int]:
    string += json.loads(text)
    return string, _size(string)


def _inserted(array: list[Any], index: int, *texts: str) -> tuple[list[Any], int]:
    if abs(index) > len(array):
        raise _RefusedError(NO_INDEX)
    return [*array[:index], *map(json.loads, texts), *array[index:]], len(array) + len(texts)


def _appended(array: list[Any], *texts: str) -> tuple[list[Any], int]:
    return _inserted(array, len(array), *texts)


def _popped(array: list[Any], index: int) -> tuple[list[Any], Value]:
    rest = list(array)
    return rest, text_of(rest.pop(min(max(index, -len(rest)), len(rest) - 1))) if rest else None


def _trimmed(array: list[Any], first: int, last: int) -> tuple[list[Any], int]:
    first, last = (max(0, at + len(array)) if at < 0 else at for at in (first, last))
    kept = array[first : last + 1]
    return kept, len(kept)


def _kind(run: Callable[..., Value], idle_results: tuple[Value, ...] | None = ERRORS) -> Kind:
    def rule(cell: Cell | None, arguments: Sequence[Value], _: Window) -> Effect:
        tree = _Tree(cell)
        try:
            result = run(tree, *arguments)
        except _RefusedError as error:
            return cell, str(error)
        return cell if idle_results is None else tree.stored_in(cell), result

    return Kind(rule, 1, 4, idle_results)


DOCUMENT_KINDS: dict[str, Kind] = {
    "json.get": _kind(_get, None),
    "json.mget": _kind(_get_or_null, None),
    "json.type": _kind(_type, None),
    "json.debug memory": _kind(_memory, None),
    "json.strlen": _kind(partial(_look, str, _size), None),
    "json.arrlen": _kind(partial(_look, list, len), None),
    "json.arrindex": _kind(partial(_look, list, _index), None),
    "json.objlen": _kind(partial(_look, dict, len), None),
    "json.objkeys": _kind(partial(_look, dict, tuple), None),
    "json.set": _kind(_set, (None, *ERRORS)),
    "json.mset": Kind(None, 2, 2, ERRORS, _set_all),
    "json.merge": _kind(_merge, (None, *ERRORS)),
    "json.del": _kind(_delete, (0,)),
    "json.clear": _kind(_clear, (0, *ERRORS)),
    "json.restore": Kind(_restore, 1, 1),
    "json.toggle": _kind(_toggle),
    "json.numincrby": _kind(partial(_calculate, operator.add)),
    "json.nummultby": _kind(partial(_calculate, operator.mul)),
    "json.strappend": _kind(partial(_change, (str,), _extended)),
    "json.arrappend": _kind(partial(_change, (list,), _appended)),
    "json.arrinsert": _kind(partial(_change, (list,), _inserted)),
    "json.arrpop": _kind(partial(_change, (list,), _popped)),
    "json.arrtrim": _kind(partial(_change, (list,), _trimmed)),
}
