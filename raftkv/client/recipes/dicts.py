"""The operations of a replicated dict, which is stored in one hash.

Invariant: each operation changes the hash with at most one command, and tries again only after a
reply has shown that nothing changed. Resending is left to client.exactly_once, so an operation
takes effect at most once, and an outcome that stays unknown is raised. No I/O.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any, Final

from raftkv.client.collection_commands import (
    build_hdel,
    build_hexists,
    build_hget,
    build_hgetall,
    build_hkeys,
    build_hlen,
    build_hset,
)
from raftkv.client.commands import Text, build_delete, build_get, build_unlink, make_call
from raftkv.client.conversations import Ask, Environment, Steps, run
from raftkv.client.lease_commands import txn_call
from raftkv.client.protocol import decode_text, encode_argument
from raftkv.client.recipes.dict_values import Codec, decode_value, encode_value, field_of
from raftkv.client.replies import to_optional, to_optional_integer, to_optional_list
from raftkv.client.retry_policy import Pause
from raftkv.client.transactions import execution
from raftkv.errors import CommandError, NotAppliedError, RaftKvError

# Stands for an omitted default; None is a value like any other.
MISSING: Final[Any] = object()

# Conflicts after which a caller of `modify` claims the next turn.
_CONFLICTS_BEFORE_TURN: Final = 3
# A turn lasts this long for its requests, plus twice the time that the function took.
_TURN_S: Final = 0.5
# Shorter pauses add failed attempts, but no throughput.
_PAUSE_S_PER_CONFLICT: Final = 0.08
_PAUSE_S_MAX: Final = 0.5

_STORED: Final = 1
_HAS_TURN: Final = 0
# Sets a field if it has the expected value, unless it is another caller's turn. Returns `_STORED`,
# `_HAS_TURN` or nil. KV TXN can only compare whole keys, so it also conflicts with other fields.
_COMPARE_AND_SET: Final = """\
local field, existed, old, new, caller, turn_ms = unpack(ARGV)
local turn = redis.call('GET', KEYS[2])
if turn and turn ~= caller then return nil end
if redis.call('HGET', KEYS[1], field) == (existed == '1' and old) then
  if turn then redis.call('DEL', KEYS[2]) end
  redis.call('HSET', KEYS[1], field, new)
  return 1
end
if turn or turn_ms == '0' then return nil end
redis.call('SET', KEYS[2], caller, 'PX', turn_ms)
return 0
"""


class DictSteps:
    """I/O-free operations on one dict, written as generators.

    A key that is not a `str` cannot be stored, and so is never found.

    Attributes:
        name: Key of the hash.
        codec: Converts the values.
        uses_script: False once the cluster has refused the script of `Modification`.
    """

    def __init__(self, name: Text, codec: Codec) -> None:
        self.name = encode_argument(name)
        self.codec = codec
        self.uses_script = True

    def value_or(self, key: str, data: bytes | None, default: Any) -> Any:
        """Decode a stored value; without one, return the default or raise `KeyError`."""
        if data is not None:
            return decode_value(self.codec, key, data)
        if default is MISSING:
            raise KeyError(key)
        return default

    def get(self, key: Any, default: Any) -> Steps[Any]:
        data = (yield Ask(build_hget(self.name, key))) if isinstance(key, str) else None
        return self.value_or(key, data, default)

    def contains(self, key: object) -> Steps[bool]:
        return isinstance(key, str) and (yield from run(build_hexists(self.name, key)))

    def size(self) -> Steps[int]:
        return run(build_hlen(self.name))

    def keys(self) -> Steps[list[str]]:
        return list(map(decode_text, (yield Ask(build_hkeys(self.name)))))

    def copy(self) -> Steps[dict[str, Any]]:
        fields = yield from run(build_hgetall(self.name))
        pairs = zip(map(decode_text, fields), fields.values(), strict=True)
        return {key: decode_value(self.codec, key, data) for key, data in pairs}

    def update(self, items: Mapping[str, Any]) -> Steps[None]:
        fields = {field_of(key): encode_value(self.codec, items[key]) for key in items}
        yield Ask(build_hset(self.name, mapping=fields))

    def delete(self, key: object) -> Steps[None]:
        if not isinstance(key, str) or not (yield Ask(build_hdel(self.name, key))):
            raise KeyError(key)

    def setdefault(self, key: str, default: Any) -> Steps[Any]:
        field, new = field_of(key), encode_value(self.codec, default)
        # Reading first spares a log entry, and finds the key even if memory is full.
        data = yield Ask(build_hget(self.name, field))
        if data is None:
            both = [(b"HSETNX", self.name, field, new), (b"HGET", self.name, field)]
            data = (yield Ask(txn_call([], both))).replies[1]
        return decode_value(self.codec, key, data)

    def pop(self, key: Any, default: Any) -> Steps[Any]:
        data = (yield from self._take(key)) if isinstance(key, str) else None
        return self.value_or(key, data, default)

    def popitem(self, *, end_s: float, env: Environment) -> Steps[tuple[str, Any]]:
        while (field := (yield Ask(make_call(to_optional, "HRANDFIELD", self.name)))) is not None:
            key = decode_text(field)
            if (data := (yield from self._take(key))) is not None:
                return key, decode_value(self.codec, key, data)
            if env.clock() >= end_s:
                raise NotAppliedError("other clients took each item first until the deadline")
        raise KeyError("popitem(): dictionary is empty")

    def _take(self, key: str) -> Steps[bytes | None]:
        call = make_call(to_optional_list, "HGETDEL", self.name, "FIELDS", 1, key)
        return (yield from run(call))[0]

    def clear(self) -> Steps[None]:
        # HLEN refuses a key of another type, which UNLINK would delete.
        if (yield from self.size()):
            yield Ask(build_unlink(self.name))


class Modification:
    """One read-modify-write of a value: call `read` and `write` until that returns True.

    Optimistic retries alone would starve a slow caller beside fast ones. So a caller that keeps
    losing claims the next turn, with a key that expires, and others wait for it. Only fairness
    depends on that key: every write compares the value.

    Where scripts are refused, it compares the revision of the whole hash, and takes no turns.

    Args:
        steps: The dict.
        key: Key of the value.
        mark: A value unique to this call.
        end_s: No attempt starts after this time on the clock.
        env: Clock and random generator.
    """

    def __init__(
        self, steps: DictSteps, key: str, mark: bytes, *, end_s: float, env: Environment
    ) -> None:
        self._dict = steps
        self._key = key
        self._field = field_of(key)
        self._mark = mark
        self._turn_key = b"%b/turn/%08x" % (steps.name, zlib.crc32(self._field))
        self._has_turn = False
        self._end_s = end_s
        self._env = env
        self._conflicts = 0
        self._old: bytes | None = None
        self._revision: int | None = None
        self._read_s = 0.0

    def read(self, default: Any) -> Steps[Any]:
        """Return the current value, or a copy of the default, which the function may change."""
        name = self._dict.name
        if not self._dict.uses_script:
            (self._revision,) = yield Ask(make_call(list, "KV", "REVISIONS", name))
        self._old = yield Ask(build_hget(name, self._field))
        self._read_s = self._env.clock()
        value = self._dict.value_or(self._key, self._old, default)
        return deepcopy(value) if self._old is None else value

    def write(self, value: Any) -> Steps[bool]:
        """Store a value unless the one that was read has changed; return whether it was stored.

        Raises:
            NotAppliedError: It has changed, and the deadline has passed.
        """
        new = encode_value(self._dict.codec, value)
        if self._revision is None:
            result = yield from self._set_if_same_value(new)
        else:
            result = yield from self._set_if_same_hash(new, self._revision)
        if result == _STORED:
            return True
        self._conflicts += 1
        self._has_turn |= result == _HAS_TURN
        if self._env.clock() >= self._end_s:
            raise NotAppliedError(f"{self._key!r} kept changing until the deadline")
        if result != _HAS_TURN:
            longest_s = min(_PAUSE_S_PER_CONFLICT * self._conflicts, _PAUSE_S_MAX)
            yield Pause(longest_s * self._env.rand())
        return False

    def give_up(self) -> Steps[None]:
        """Release the turn, if this caller has one, so that others need not wait for its expiry."""
        with suppress(RaftKvError):
            if self._has_turn and (yield Ask(build_get(self._turn_key))) == self._mark:
                yield Ask(build_delete(self._turn_key))

    def _set_if_same_value(self, new: bytes) -> Steps[int | None]:
        name, now_s, turn_s = self._dict.name, self._env.clock(), 0.0
        if self._conflicts >= _CONFLICTS_BEFORE_TURN and now_s < self._end_s:
            turn_s = _TURN_S + 2 * (now_s - self._read_s)
        call = make_call(
            to_optional_integer, "EVAL", _COMPARE_AND_SET, 2, name, self._turn_key, self._field,
            int(self._old is not None), self._old or b"", new, self._mark, int(turn_s * 1000),
        )  # fmt: skip
        try:
            return (yield from run(call))
        except CommandError as error:
            if error.code != "NOPERM" and "lupa" not in error.message:
                raise
        self._dict.uses_script = False
        return None

    def _set_if_same_hash(self, new: bytes, revision: int) -> Steps[int | None]:
        name = self._dict.name
        write = build_hset(name, mapping={self._field: new})
        replies = yield from run(execution([name], [revision], [write]))
        if replies is None:
            return None
        write.result(replies[0])
        return _STORED
