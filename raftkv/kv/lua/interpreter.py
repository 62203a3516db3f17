"""A Lua interpreter with a memory limit, and the only way in which values enter it.

Lua reports a failed allocation with `longjmp`. If that happens inside lupa, it skips the code that
releases the GIL, or finds no handler at all, and the process hangs or aborts. So an allocation may
fail only in Lua code:

* While Python runs, the allocator has no limit. Memory is checked after values have been added.
* When Lua takes over, the limit leaves room for the strings that lupa has yet to pass. It is exact
  again after the next host call, which the sandbox's hook makes every few instructions.
* Nothing else that lupa does under the limit allocates: host functions raise one exception that
  Lua already holds, and the registry has free slots for all tables that Lua can pass at once.

Only a host call lets the node tell its peers that it is busy. So the limit also bounds how much Lua
may grow between two of them, and a large heap is freed in steps.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from functools import wraps
from itertools import chain
from typing import Any, Final

from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR
from raftkv.kv.guard import GUARD
from raftkv.kv.lua.stand_ins import CROWD, StandIn, StandIns
from raftkv.kv.scripts.eval import MEMORY_BYTES_MIN, UNDONE
from raftkv.system.safe_point import safe_point

# Limits: between two host calls, Lua may grow by this multiple of what it holds, up to a maximum.
# The longer it has taken to get there, the longer the peers wait for the next busy frame.
GROWTH_FACTOR: Final = 8
AT_ONCE_BYTES_MAX: Final = 512 * 1024 * 1024
TOO_MUCH_AT_ONCE: Final = f"ERR script needs too much memory in a single step{UNDONE}"
# While Lua holds less, it may grow to `MEMORY_BYTES_MIN`.
_LITTLE_BYTES: Final = MEMORY_BYTES_MIN // GROWTH_FACTOR
# The work of one step of the collector, in Lua's unit.
_COLLECTED_KB: Final = 2048
# Bytes passed to Lua between two checks of time and memory.
UNCHECKED_BYTES: Final = 64 * 1024
# Accounted overhead per table element.
_ELEMENT_BYTES: Final = 128
# Room for the stack slots and string headers of one call.
_CALL_BYTES: Final = 64 * 1024
# Lua passes at most 8,000 arguments, and 1,000 compiled scripts are cached.
_REGISTRY_SLOTS: Final = 10_000
_UNLIMITED: Final = 0


class ScriptStoppedError(Exception):
    """Stops a script and rolls back its effects; Lua code cannot catch it.

    Its argument is the error text for the client.
    """


def no_memory(bytes_max: int) -> str:
    """Return the error for a script that exceeds the memory limit of a command."""
    return (
        f"ERR script needs more than {bytes_max} bytes of memory "
        f"(limits.command_memory_bytes_max, at most half of what is free){UNDONE}"
    )


class _HostError(Exception):
    """What Lua sees of an exception in a host function."""


class Interpreter:
    """Owns one Lua state. After a `ScriptStoppedError`, it can only be closed.

    Attributes:
        memory_bytes: What it may hold, including cached scripts and uncollected garbage.
        has_grown: It has held more than `MEMORY_BYTES_MIN`, or a stand-in.
    """

    def __init__(self, check_time: Callable[[], None]) -> None:
        """Start Lua. `check_time` raises `ScriptStoppedError` once a script's time is up."""
        self._lua: Any = LuaRuntime(
            encoding=None,
            unpack_returned_tuples=False,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_deny_attribute,
            max_memory=_UNLIMITED,
        )
        self._check_time = check_time
        self._unchecked_bytes = 0
        self.stand_ins = StandIns()
        # lupa may allocate when Lua collects a Python object, so these keep every stand-in.
        self._anchors: list[Any] = []
        self._stop_reason: str | None = None
        self._error_text = ""
        self._error = self._lua.globals()[b"host_error"] = _HostError()
        self.reserve_references()
        self._collect_garbage = self._lua.globals()[b"collectgarbage"]
        self.memory_bytes, self.has_grown = MEMORY_BYTES_MIN, False
        self._first_limit: int = MEMORY_BYTES_MIN + self.used_bytes()
        self._bytes_max = self._first_limit

    def limit_to(self, memory_bytes: int) -> None:
        """Set `memory_bytes`, to at least `MEMORY_BYTES_MIN`."""
        self.memory_bytes = memory_bytes
        self._bytes_max = self._first_limit + memory_bytes - MEMORY_BYTES_MIN

    def close(self) -> None:
        """Break the reference cycle through the host functions, so that Lua can be freed."""
        self._anchors.clear()
        if self.has_grown:
            # Only here may Python call the collector: a call clears the stack that lupa is using.
            # The first cycle may have begun before the garbage arose.
            for _ in range(2):
                while not self._collect_garbage(b"step", _COLLECTED_KB):
                    safe_point()
        self._lua = self._collect_garbage = None

    def load(self, source: bytes, name: bytes) -> Any:
        """Compile trusted code. Calling the result directly applies no memory limit."""
        return self._lua.compile(source, name=name)

    # ------------------------------------------------------------ memory

    def used_bytes(self) -> int:
        """Return Lua's memory, including garbage."""
        used: int = self._lua.get_memory_used()
        return used

    def collect(self) -> int:
        """Collect garbage, and return the memory that remains in use."""
        self._lua.gccollect()
        # Closing a full Lua may follow, which is another long call.
        safe_point()
        return self.used_bytes()

    def check_memory(self) -> None:
        """Raise `ScriptStoppedError` if Lua holds more than its limit."""
        bytes_max = self._bytes_max - self.stand_ins.held_bytes
        if self.used_bytes() > bytes_max and self.collect() > bytes_max:
            self.has_grown = True
            raise ScriptStoppedError(no_memory(self.memory_bytes))

    def memory_error(self) -> str:
        """Return the error for an allocation that was refused."""
        is_near = self._limit_at(self.used_bytes()) == self._bytes_max
        return no_memory(self.memory_bytes) if is_near else TOO_MUCH_AT_ONCE

    def _limit_at(self, used: int) -> int:
        """Return the allocator's limit until the next host call."""
        if used <= _LITTLE_BYTES:
            return self._first_limit
        self.has_grown = self.has_grown or used > self._first_limit
        return min(used + min(GROWTH_FACTOR * used, AT_ONCE_BYTES_MAX), self._bytes_max)

    def reserve_references(self) -> None:
        """Refill the free slots of the registry; each Lua object that Python holds takes one."""
        references = [self._lua.globals() for _ in range(_REGISTRY_SLOTS)]
        references.clear()

    def _limit_for(self, used: int, string_bytes: int) -> int:
        """Return an allocator limit under which lupa can pass strings of this total length."""
        # A new string may resize Lua's table of all strings, to at most half of its memory.
        needed = used * 3 // 2 + string_bytes + _CALL_BYTES
        limit = self._first_limit if used <= _LITTLE_BYTES else self._limit_at(used)
        return needed if needed > limit else limit

    # ------------------------------------------------------------ tables

    def table_from(self, values: list[Any] | dict[Any, Any]) -> Any:
        """Convert a list or dict of scalars and Lua objects to a table.

        Raises:
            ScriptStoppedError: The script has exceeded its time or memory.
        """
        if not values:
            # lupa takes long to find out whether a list is a mapping.
            return self._lua.table_from()
        stand_ins = self.stand_ins
        if isinstance(values, list) and len(values) > CROWD and stand_ins.are_possible():
            return self._table_with_stand_ins(values)
        size = self._unchecked_bytes + _ELEMENT_BYTES * len(values)
        for value in values if isinstance(values, list) else (*values, *values.values()):
            if type(value) is bytes:
                size += len(value)
        if size <= UNCHECKED_BYTES:
            self._unchecked_bytes = size
            return self._lua.table_from(values)
        if isinstance(values, list):
            return self._lua.table_from(self._checked(values))
        table = self._lua.table()
        flat = self._checked(chain.from_iterable(values.items()))
        for key in flat:
            table[key] = next(flat)
        return table

    def _table_with_stand_ins(self, values: list[Any]) -> Any:
        added: list[StandIn] = []
        table = self._lua.table_from(self.stand_ins.replace(self._checked(values), added))
        if added:
            self.has_grown = True
            self._anchors.append(self._lua.table_from(self._checked(added)))
        return table

    def _checked(self, values: Iterable[Any]) -> Iterator[Any]:
        """Yield values to Lua, and check the limits between them.

        Memory is measured and not predicted, because Lua stores equal strings only once.
        """
        size = self._unchecked_bytes
        for value in values:
            yield value
            size += _ELEMENT_BYTES + len(value) if type(value) is bytes else _ELEMENT_BYTES
            if size > UNCHECKED_BYTES:
                size = 0
                self._check_time()
                self.check_memory()
        self._unchecked_bytes = size

    # ------------------------------------------------------------ calls

    def call(self, function: Any, string_bytes: int, args: tuple[Any, ...]) -> Any:
        """Call a Lua function under the memory limit.

        Args:
            function: A function that catches the errors of the client's code.
            string_bytes: The total length of the strings in `args`.
            args: At most a few hundred scalars and Lua objects.

        Raises:
            ScriptStoppedError: A limit was exceeded, or the function raised an error.
        """
        lua, result = self._lua, None
        lua.set_max_memory(self._limit_for(lua.get_memory_used(), string_bytes))
        try:
            result = function(*args)
        except LuaMemoryError:
            self._stop_reason = self._stop_reason or self.memory_error()
        except (LuaError, _HostError) as error:
            self._stop_reason = self._stop_reason or f"ERR script failed: {error}"[:200]
        finally:
            lua.set_max_memory(_UNLIMITED)
            if self._error.__traceback__ is not None:
                self._release_error()
        if self._stop_reason is not None:
            raise ScriptStoppedError(self._stop_reason)
        return result

    def _release_error(self) -> None:
        """Free the last error's traceback, which lupa keeps until the error comes back from Lua."""
        with contextlib.suppress(_HostError, LuaError):
            self._lua.globals()[b"error"](self._error)
        self._error.__traceback__ = self._error.__context__ = None

    def export(
        self, function: Callable[..., Any], *, lets_stack_grow: bool = False
    ) -> Callable[..., Any]:
        """Wrap a host function, which returns a scalar or a Lua object, so that Lua may call it.

        A script can catch the function's `CommandError`. After a `ScriptStoppedError`, all host
        functions fail. With `lets_stack_grow`, the function leaves room for a Lua stack to double.
        """

        @wraps(function)
        def exported(*args: Any) -> Any:
            lua, limit = self._lua, self._first_limit
            lua.set_max_memory(_UNLIMITED)
            try:
                if self._stop_reason is None:
                    result = function(*args)
                    used: int = lua.get_memory_used()
                    if type(result) is bytes:
                        if used + len(result) > limit:
                            self._check_fits(result)
                            used = lua.get_memory_used()
                        limit = self._limit_for(used, len(result))
                    elif used > _LITTLE_BYTES:
                        if used > self._bytes_max:
                            self.check_memory()
                        limit = self._limit_at(used)
                    if lets_stack_grow:
                        limit += lua.get_memory_used()
                    return result
            except ScriptStoppedError as error:
                self._stop_reason = str(error)
            except CommandError as error:
                self._error_text = error.message
            except Exception:
                # lupa would allocate to pass this exception on.
                self._error_text = INTERNAL_ERROR.message
            finally:
                lua.set_max_memory(limit)
            lua.set_max_memory(self._limit_at(lua.get_memory_used()))
            # The traceback keeps this frame, and its arguments would keep their registry slots.
            del args
            raise self._error.with_traceback(None)

        return exported

    def _check_fits(self, text: bytes) -> None:
        """Raise `ScriptStoppedError` unless Lua has room for a string, or holds it already."""
        if len(text) > _LITTLE_BYTES:
            # The guard's confinement must not fail this allocation. Its next tick confines again.
            GUARD.meter.release()
        if self.used_bytes() + len(text) <= self._bytes_max:
            return
        held = [self._lua.table(text)]
        self.check_memory()
        held.clear()  # Compiled code frees a variable after its last use.

    def message_of(self, thrown: object) -> bytes:
        """Return the error text for a Python object that Lua has caught."""
        if isinstance(thrown, MemoryError):
            # lupa could not copy the arguments of a host function.
            raise ScriptStoppedError(no_memory(self.memory_bytes))
        text = self._error_text if thrown is self._error else INTERNAL_ERROR.message
        return text.encode("utf-8", "surrogateescape")


def _deny_attribute(_owner: object, _name: object, _is_setting: bool) -> object:
    """Deny Lua access to every attribute of every Python object."""
    raise AttributeError("scripts cannot access attributes of Python objects")
