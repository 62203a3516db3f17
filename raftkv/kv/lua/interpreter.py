"""A Lua interpreter with a memory limit, and the only way in which values enter it.

Lua reports a failed allocation with `longjmp`. If that happens inside lupa, it skips the code that
releases the GIL, or finds no handler at all, and the process hangs or aborts. So an allocation may
fail only in Lua code:

* While Python runs, the allocator has no limit. Memory is checked after values have been added.
* When Lua takes over, the limit leaves room for the strings that lupa has yet to pass. It is exact
  again after the next host call, which the sandbox's hook makes every few instructions.
* Nothing else that lupa does under the limit allocates: host functions raise one exception that
  Lua already holds, and the registry has free slots for all tables that Lua can pass at once.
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
from raftkv.system.safe_point import safe_point

# Limit: memory of a script, including cached scripts and uncollected garbage.
MEMORY_BYTES_MAX: Final = 64 * 1024 * 1024
NO_MEMORY: Final = (
    f"ERR script needs more than {MEMORY_BYTES_MAX >> 20} MiB of memory: nothing of it was done"
)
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


class _HostError(Exception):
    """What Lua sees of an exception in a host function."""


class Interpreter:
    """Owns one Lua state. After a `ScriptStoppedError`, it can only be closed."""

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
        self._stop_reason: str | None = None
        self._error_text = ""
        self._error = self._lua.globals()[b"host_error"] = _HostError()
        self.reserve_references()
        self._bytes_max: int = MEMORY_BYTES_MAX + self.used_bytes()

    def close(self) -> None:
        """Break the reference cycle through the host functions, so that Lua can be freed."""
        self._lua = None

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
        if self.used_bytes() > self._bytes_max and self.collect() > self._bytes_max:
            raise ScriptStoppedError(NO_MEMORY)

    def reserve_references(self) -> None:
        """Refill the free slots of the registry; each Lua object that Python holds takes one."""
        references = [self._lua.globals() for _ in range(_REGISTRY_SLOTS)]
        references.clear()

    def _limit_for(self, used: int, string_bytes: int) -> int:
        """Return an allocator limit under which lupa can pass strings of this total length."""
        # A new string may resize Lua's table of all strings, to at most half of its memory.
        needed = used * 3 // 2 + string_bytes + _CALL_BYTES
        return needed if needed > self._bytes_max else self._bytes_max

    # ------------------------------------------------------------ tables

    def table_from(self, values: list[Any] | dict[Any, Any]) -> Any:
        """Convert a list or dict of scalars and Lua objects to a table.

        Raises:
            ScriptStoppedError: The script has exceeded its time or memory.
        """
        size = self._unchecked_bytes + _ELEMENT_BYTES * len(values)
        if size <= UNCHECKED_BYTES:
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
            self._stop_reason = self._stop_reason or NO_MEMORY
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
            lua, limit = self._lua, self._bytes_max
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
                    elif used > limit:
                        self.check_memory()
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
            # The traceback keeps this frame, and its arguments would keep their registry slots.
            del args
            raise self._error.with_traceback(None)

        return exported

    def _check_fits(self, text: bytes) -> None:
        """Raise `ScriptStoppedError` unless Lua has room for a string, or holds it already."""
        held = [self._lua.table(text)]
        self.check_memory()
        held.clear()  # Compiled code frees a variable after its last use.

    def message_of(self, thrown: object) -> bytes:
        """Return the error text for a Python object that Lua has caught."""
        if isinstance(thrown, MemoryError):
            # lupa could not copy the arguments of a host function.
            raise ScriptStoppedError(NO_MEMORY)
        text = self._error_text if thrown is self._error else INTERNAL_ERROR.message
        return text.encode("utf-8", "surrogateescape")


def _deny_attribute(_owner: object, _name: object, _is_setting: bool) -> object:
    """Deny Lua access to every attribute of every Python object."""
    raise AttributeError("scripts cannot access attributes of Python objects")
