"""Keys and values of a replicated dict: their encoding, and their read-only form in a mirror."""

from __future__ import annotations

import json
from typing import Any, Final, NoReturn, Protocol

from raftkv.client.protocol import encode_text
from raftkv.errors import DecodeError

_IMMUTABLE: Final = frozenset((str, int, float, bool, bytes, type(None)))


class Codec(Protocol):
    """Converts the values of a dict; the modules `json` and `msgpack` are codecs."""

    def dumps(self, value: Any, /) -> bytes | str: ...
    def loads(self, data: bytes, /) -> Any: ...


class StrictJson:
    """JSON that any language can read: no NaN, no infinity, and only strings as keys."""

    def dumps(self, value: Any, /) -> str:
        text = json.dumps(value, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
        _check_keys(value)
        return text

    def loads(self, data: bytes, /) -> Any:
        return json.loads(data.decode())


def _check_keys(value: object) -> None:
    """Reject the nested keys that `json` would silently turn into strings."""
    if isinstance(value, dict):
        for key, item in value.items():
            field_of(key)
            _check_keys(item)
    elif isinstance(value, list | tuple):
        for item in value:
            _check_keys(item)


def field_of(key: object) -> bytes:
    """Return the hash field that stores a key."""
    if not isinstance(key, str):
        raise TypeError(f"keys must be str, not {type(key).__name__}")
    return encode_text(key)


def encode_value(codec: Codec, value: object) -> bytes:
    data = codec.dumps(value)
    return data.encode() if isinstance(data, str) else data


def decode_value(codec: Codec, key: str, data: bytes) -> Any:
    try:
        return codec.loads(data)
    except Exception as error:
        raise DecodeError(key, data) from error


class Encoded(bytes):
    """A mirrored value that each read decodes, because it has no read-only form or is invalid."""

    __slots__ = ()


def _refuse(*_arguments: Any, **_options: Any) -> NoReturn:
    raise TypeError("a mirror's values are read-only; use modify(), or change a copy.deepcopy()")


class ReadOnlyDict(dict[Any, Any]):
    """A dict that refuses changes; its copies are plain dicts."""

    __slots__ = ()
    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _refuse

    def copy(self) -> dict[Any, Any]:
        return {key: plain_value(item) for key, item in self.items()}

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


class ReadOnlyList(list[Any]):
    """A list that refuses changes; its copies are plain lists."""

    __slots__ = ()
    __setitem__ = __delitem__ = __iadd__ = __imul__ = _refuse
    append = clear = extend = insert = pop = remove = reverse = sort = _refuse

    def copy(self) -> list[Any]:
        return list(map(plain_value, self))

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)


def plain_value(value: Any) -> Any:
    """Return a mirrored value with plain lists and dicts at every depth."""
    return value.copy() if type(value) in (ReadOnlyDict, ReadOnlyList) else value


def is_mutable(value: object) -> bool:
    return type(value) not in _IMMUTABLE


def shared_value(codec: Codec, data: bytes) -> Any:
    """Return a value in a form that no reader can change for the others."""
    try:
        return _read_only(codec.loads(data))
    except Exception:
        return Encoded(data)


def _read_only(value: Any) -> Any:
    kind = type(value)
    if kind in _IMMUTABLE:
        return value
    if kind is dict:
        return ReadOnlyDict({key: _read_only(item) for key, item in value.items()})
    if kind is list:
        return ReadOnlyList(map(_read_only, value))
    raise TypeError(f"{kind.__name__} has no read-only form")
