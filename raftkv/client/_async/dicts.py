"""The replicated dict of the asyncio client, and its local mirror.

The logic is in client.recipes.dicts and client.recipes.mirrors. Any number of tasks may share a
dict or a mirror.
"""

from __future__ import annotations

import importlib
import weakref
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView

# sync: from collections.abc import MutableMapping
from types import ModuleType
from typing import Any, Final, Self

from raftkv.client._async.driver import AsyncCallRunner, drive
from raftkv.client._async.pool import wait_for_turn
from raftkv.client._async.refresher import AsyncRefresher
from raftkv.client._async.waiting import Wakeup, finished
from raftkv.client.conversations import Steps
from raftkv.client.environment import REAL_ENV, boot_s, new_mark
from raftkv.client.pool import Permits, WeakRegistry
from raftkv.client.protocol import decode_text
from raftkv.client.recipes.dict_values import Codec, Encoded, decode_value, is_mutable, plain_value
from raftkv.client.recipes.dicts import MISSING, DictSteps, Modification
from raftkv.client.recipes.mirrors import LocalCopy
from raftkv.errors import DecodeError
from raftkv.system.threads import PerProcess

# Timeout for releasing the turn of a `modify` that has failed.
_GIVE_UP_S: Final = 1.0
# How often reads of a mirror look for a fork. That takes a system call, and the bound holds anyway.
_FORK_CHECK_S: Final = 0.001


class AsyncSharedState:
    """What the dicts of one client share.

    Attributes:
        refreshers: Those of all its mirrors.
        queues: The callers of `modify`, by hash and key.
    """

    queues: PerProcess[weakref.WeakValueDictionary[tuple[bytes, str], Permits[Wakeup]]]

    def __init__(self) -> None:
        self.refreshers: WeakRegistry[AsyncRefresher] = WeakRegistry()
        self.queues = PerProcess(weakref.WeakValueDictionary)


class _Writable:
    """The writes of a dict and of its mirrors. Each is atomic.

    Args:
        writer: A client view with linearizable reads.
        steps: The operations.
        shared: The state of all the client's dicts.
    """

    def __init__(self, writer: AsyncCallRunner, steps: DictSteps, shared: AsyncSharedState) -> None:
        self._writer = writer
        self._steps = steps
        self._shared = shared

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {decode_text(self._steps.name)!r}>"

    async def _run[T](self, steps: Steps[T]) -> T:
        try:
            return await drive(self._writer, steps)
        except KeyError, DecodeError:
            # These too tell the caller something about the dict, which no mirror may contradict.
            await self._update_mirrors()
            raise

    async def _write[T](self, steps: Steps[T]) -> T:
        result = await self._run(steps)
        await self._update_mirrors()
        return result

    async def _update_mirrors(self) -> None:
        end_s = boot_s() + self._writer.deadline_s
        for refresher in self._shared.refreshers.all():
            if refresher.copy.name == self._steps.name:
                await refresher.catch_up(end_s - boot_s())

    async def set(self, key: str, value: Any) -> None:
        """Store a value."""
        await self._write(self._steps.update({key: value}))

    async def delete(self, key: str) -> None:
        """Remove a key, or raise `KeyError` if it is missing."""
        await self._write(self._steps.delete(key))

    # sync: __setitem__ = set
    # sync: __delitem__ = delete

    async def update(self, other: Any = (), /, **values: Any) -> None:
        """Store all items of a mapping or of an iterable of pairs at once."""
        items = other.items() if isinstance(other, Mapping) else other
        if content := dict(items, **values):
            await self._write(self._steps.update(content))

    async def setdefault(self, key: str, default: Any = None) -> Any:
        """Store `default` if the key is missing, and return the key's value."""
        return await self._write(self._steps.setdefault(key, default))

    async def pop(self, key: str, default: Any = MISSING) -> Any:
        """Remove a key and return its value; without one, return `default` or raise `KeyError`."""
        return await self._write(self._steps.pop(key, default))

    async def popitem(self) -> tuple[str, Any]:
        """Remove and return a random item, or raise `KeyError` if there is none."""
        end_s = boot_s() + self._writer.deadline_s
        return await self._write(self._steps.popitem(end_s=end_s, env=REAL_ENV))

    async def clear(self) -> None:
        """Remove all items."""
        await self._write(self._steps.clear())

    async def modify(
        self, key: str, function: Callable[[Any], Any], default: Any = MISSING,
        *, allow_none: bool = False,
    ) -> Any:  # fmt: skip
        """Replace a value with `function(value)` atomically, and return the result.

        Args:
            key: Key of the value.
            function: Returns the new value. Called again after each conflict with another writer.
                If it raises, nothing is stored.
                It may be asynchronous.
            default: Passed to `function` if the key is missing.
            allow_none: True to let None replace a list, a dict or another mutable value.

        Raises:
            KeyError: The key is missing, and there is no default.
            TypeError: `function` returned None for a mutable value; nothing was stored.
            NotAppliedError: The value kept changing until the deadline.
            IndefiniteError: The value was stored once or not at all. It was stored if the
                `result` of the client's `outcome` is true and no error.
        """
        end_s = boot_s() + self._writer.deadline_s
        change = Modification(self._steps, key, new_mark(), end_s=end_s, env=REAL_ENV)
        queue = self._shared.queues.get().setdefault((self._steps.name, key), Permits(1))
        ticket = object()
        try:
            # The queue only avoids conflicts, so a caller may go on without its turn.
            await wait_for_turn(queue, ticket, self._writer.deadline_s / 2)
            while True:
                old = await self._run(change.read(default))
                value = await finished(function(old))
                if value is None and is_mutable(old) and not allow_none:
                    raise TypeError(
                        f"modify() got None for the {type(old).__name__} at {key!r}: its function "
                        "must return the new value, even if it changed the old one. To store None, "
                        "pass allow_none=True"
                    )
                if await drive(self._writer, change.write(value)):
                    break
        except Exception:
            await drive(self._writer.within_at_most(_GIVE_UP_S), change.give_up())
            raise
        finally:
            queue.callers.pop(ticket, None)
            queue.wake_next()
        await self._update_mirrors()
        return value


class AsyncDict(_Writable):
    """A replicated dict with `str` keys; created by `AsyncClient.dict`.

    Each read is one request at the client's read level. Values are copies: changing one does not
    change the dict.
    """

    def __init__(
        self, reader: AsyncCallRunner, writer: AsyncCallRunner, steps: DictSteps,
        shared: AsyncSharedState,
        new_refresher: Callable[[LocalCopy], AsyncRefresher],
    ) -> None:  # fmt: skip
        super().__init__(writer, steps, shared)
        self._reader = reader
        self._new_refresher = new_refresher

    def __reduce__(self) -> tuple[Any, ...]:
        codec: object = self._steps.codec
        if isinstance(codec, ModuleType):
            codec = codec.__name__  # A module cannot be pickled.
        return _reopen, (self._reader, self._steps.name, codec)

    async def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or `default` if it is missing."""
        return await drive(self._reader, self._steps.get(key, default))

    async def contains(self, key: object) -> bool:
        """Return whether a key exists."""
        return await drive(self._reader, self._steps.contains(key))

    async def size(self) -> int:
        """Return the number of keys."""
        return await drive(self._reader, self._steps.size())

    # sync: __contains__ = contains
    # sync: __len__ = size
    # sync: def __getitem__(self, key: str) -> Any:
    # sync:     return self.get(key, MISSING)
    # sync: def __iter__(self) -> Iterator[str]:
    # sync:     return iter(self.keys())

    async def copy(self) -> dict[str, Any]:
        """Return the content at one moment, as a plain dict."""
        return await drive(self._reader, self._steps.copy())

    async def keys(self) -> KeysView[str]:
        """Return the keys at one moment."""
        return dict.fromkeys(await drive(self._reader, self._steps.keys())).keys()

    async def values(self) -> ValuesView[Any]:
        """Return the values at one moment."""
        content = await self.copy()
        return content.values()

    async def items(self) -> ItemsView[str, Any]:
        """Return the items at one moment."""
        content = await self.copy()
        return content.items()

    async def mirror(self, *, bound_s: float = 10.0) -> AsyncMirror:
        """Load the dict into this process, and follow its changes in the background.

        Args:
            bound_s: Reads see every write that was acknowledged this many seconds earlier, or else
                raise `StaleMirrorError`. With `math.inf`, an outage leaves the last content.

        Raises:
            RequestError: The dict could not be loaded.
        """
        steps = self._steps
        refresher = self._new_refresher(LocalCopy(steps.name, steps.codec, bound_s, boot_s))
        mirror = AsyncMirror(self._writer, steps, self._shared, refresher)
        await refresher.load()
        self._shared.refreshers.add(refresher)
        await refresher.catch_up(self._writer.deadline_s)
        return mirror


def _reopen(client: Any, name: bytes, codec: Codec | str) -> Any:
    return client.dict(
        name, codec=importlib.import_module(codec) if isinstance(codec, str) else codec
    )


class AsyncMirror(_Writable, Mapping[str, Any]):
    """A replicated dict that is read from a local copy; created by `AsyncDict.mirror`.

    Reads send no request, and raise `StaleMirrorError` if the copy is older than its bound. The
    lists and dicts that they return are shared, and therefore read-only. Writes go to the cluster.
    """

    def __init__(
        self, writer: AsyncCallRunner, steps: DictSteps, shared: AsyncSharedState,
        refresher: AsyncRefresher,
    ) -> None:  # fmt: skip
        super().__init__(writer, steps, shared)
        self._refresher = refresher
        self._copy = refresher.copy
        self._fork_check_s = 0.0
        weakref.finalize(self, refresher.stop).atexit = False

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("a mirror cannot leave its process; pass its dict, or its copy()")

    def _values(self) -> dict[str, Any]:
        copy, now_s = self._copy, boot_s()
        if now_s > self._fork_check_s:
            if not self._refresher.has_started:  # This is a forked child.
                self._refresher.start_workers()
                # sync: self._refresher.resume(self._writer.deadline_s)
                now_s = boot_s()
            self._fork_check_s = now_s + _FORK_CHECK_S
        if not copy.required_s < copy.confirmed_s > now_s - copy.bound_s:
            copy.check()
        return copy.values

    def _decoded(self, key: str, value: Encoded) -> Any:
        return decode_value(self._steps.codec, key, bytes(value))

    def __getitem__(self, key: str) -> Any:
        value = self._values()[key]
        return self._decoded(key, value) if type(value) is Encoded else value

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or `default` if it is missing."""
        value = self._values().get(key, default)
        return self._decoded(key, value) if type(value) is Encoded else value

    def __contains__(self, key: object) -> bool:
        return key in self._values()

    def __len__(self) -> int:
        return len(self._values())

    def __iter__(self) -> Iterator[str]:
        return iter(self._values())

    def copy(self) -> dict[str, Any]:
        """Return the content at one moment, as a plain dict with plain lists and dicts."""
        return {key: plain_value(value) for key, value in self._content().items()}

    def _content(self) -> dict[str, Any]:
        return {
            key: self._decoded(key, value) if type(value) is Encoded else value
            for key, value in self._values().items()
        }

    def keys(self) -> KeysView[str]:
        """Return the keys at one moment."""
        return self._values().keys()

    def values(self) -> ValuesView[Any]:
        """Return the values at one moment."""
        return self._content().values()

    def items(self) -> ItemsView[str, Any]:
        """Return the items at one moment."""
        return self._content().items()

    @property
    def staleness_s(self) -> float:
        """The mirror holds every write that was acknowledged this many seconds ago or earlier."""
        return boot_s() - self._copy.confirmed_s

    async def refresh(self) -> None:
        """Wait until the mirror holds all writes acknowledged so far, to any client.

        Raises:
            StaleMirrorError: It did not by the deadline; reads raise this too until it does.
        """
        await self._refresher.catch_up(self._writer.deadline_s)
        self._copy.check()

    async def close(self) -> None:
        """Stop following the changes; later reads raise `StaleMirrorError`."""
        await self._refresher.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
