"""The sandboxed Lua 5.1 interpreter in which scripts run.

Lua code can reach Python only through the functions of `Host`: attribute access on Python objects
and precompiled bytecode are blocked. The host enforces the time limit, and `MEMORY_BYTES_MAX`
limits memory. Globals are read-only, so a script leaves no state behind.

Scalars cross the boundary as bytes, int, float, bool and None; `replies` converts tables. The
runtime is created for the first script, because Lua needs several megabytes.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime

from raftkv.errors import CommandError
from raftkv.kv.algorithms.interruptible import RUN_MAX

# Limit: memory of a script, including the uncollected garbage of earlier scripts.
MEMORY_BYTES_MAX: Final = 64 * 1024 * 1024
OUT_OF_MEMORY: Final = b"not enough memory"
# More arguments than this are passed as tables, which is slower but has no size limit.
_DIRECT_ARGS_MAX: Final = 50
# Limit: libraries kept loaded. Evicted ones are reloaded on demand.
_LOADED_MAX: Final = 100
_SCRIPT: Final = b"@user_script"
_FUNCTION: Final = b"@user_function"
_LIBRARIES: Final = ("bit", "cjson", "cmsgpack", "patterns", "register", "struct")


class Host(Protocol):
    """Provides the Python functions that Lua code may call."""

    def functions(self) -> dict[str, Any]:
        """Return the functions, by the names that `sandbox.lua` expects."""
        ...


class ScriptError(Exception):
    """An error that a host function raises into a script.

    Attributes:
        text: The error text for the client.
    """

    def __init__(self, text: bytes) -> None:
        super().__init__(text)
        self.text = text


class ScriptStoppedError(Exception):
    """The sandbox stopped a script, and all its effects must be rolled back.

    Attributes:
        reason: The error text for the client.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Registered(NamedTuple):
    """A function that a library has registered.

    Attributes:
        function: The Lua function, for `Runtime.run`.
        name: The name in its original case.
        description: The description, if the library gave one.
        flags: The flags that the library declared.
    """

    function: Any
    name: bytes
    description: bytes | None
    flags: tuple[bytes, ...]


class Null:
    """The type of the singleton that represents JSON's null in Lua."""

    __slots__ = ()


NULL: Final = Null()


class Runtime:
    """Compiles and runs scripts."""

    def __init__(self, host: Host, memory_bytes_max: int = MEMORY_BYTES_MAX) -> None:
        """Start Lua, and load the libraries and the sandbox."""
        self._lua = LuaRuntime(
            encoding=None,
            unpack_returned_tuples=False,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_deny_attribute,
            max_memory=memory_bytes_max,
        )
        bounded = self._load("bounded")(memory_bytes_max)
        check_time = bounded[b"check_time"]
        libraries = {name.encode(): self._load(name)(NULL, check_time) for name in _LIBRARIES}
        libraries[b"bounded"] = bounded
        functions = {name.encode(): one for name, one in host.functions().items()}
        functions[b"memory"] = memory_bytes_max
        functions[b"spread"] = _spread
        sandbox = self._load("sandbox")(
            self.table_from(functions), NULL, self.table_from(libraries)
        )
        self._compile_text = sandbox[b"compile"]
        self._run = sandbox[b"run"]
        self._run_with = sandbox[b"run_with"]
        self._run_library = sandbox[b"run_library"]
        self._registered = sandbox[b"registered"]
        self.shape: Callable[[Any], tuple[Any, ...]] = sandbox[b"shape"]
        self.unpack_within: Callable[..., tuple[Any, ...]] = sandbox[b"unpack_within"]
        self._libraries: dict[bytes, dict[bytes, Registered]] = {}

    def table_from(self, values: Any) -> Any:
        """Convert a list or dict to a Lua table."""
        if len(values) > RUN_MAX and type(values) is list:
            # Use a generator to avoid one long C call; see `interruptible`.
            values = (value for value in values)
        return self._lua.table_from(values)

    def _load(self, name: str) -> Callable[..., Any]:
        source = pkgutil.get_data(__package__, f"{name}.lua")
        loaded: Callable[..., Any] = self._lua.compile(source, name=b"=" + name.encode())
        return loaded

    def compile(self, text: bytes) -> Any:
        """Compile a script into a Lua function.

        Raises:
            CommandError: The script has a syntax error.
        """
        function, message = self._compile_text(text, _SCRIPT)
        if function is None:
            reason = message.decode("utf-8", "replace")
            raise CommandError(f"ERR Error compiling script (new function): {reason}")
        return function

    def load(self, text: bytes) -> dict[bytes, Registered]:
        """Load a library and return its functions by lower-case name.

        Args:
            text: The library's source, including its shebang line.

        Raises:
            CommandError: The library fails to compile or to register its functions.
            ScriptStoppedError: The library exceeded a time or memory limit.
        """
        functions = self._libraries.get(text)
        if functions is None:
            chunk, message = self._compile_text(b"\n" + text.partition(b"\n")[2], _FUNCTION)
            if chunk is None:
                reason = message.decode("utf-8", "replace")
                raise CommandError(f"ERR Error compiling function: {reason}")
            try:
                self._value_of(self._run_library, chunk)
            except LocatedError as error:
                raise CommandError(f"ERR Error registering functions: {error.message}") from None
            functions = {}
            room = MEMORY_BYTES_MAX
            for one in self._registered().values():
                # Lua stores a shared description only once, but Python gets a copy per function.
                room -= len(one[b"description"] or b"")
                if room < 0:
                    raise ScriptStoppedError(_NO_MEMORY)
                name, flags = one[b"name"], tuple(one[b"flags"].split())
                functions[name.lower()] = Registered(
                    one[b"callback"], name, one[b"description"], flags
                )
            if len(self._libraries) >= _LOADED_MAX:
                del self._libraries[next(iter(self._libraries))]
            self._libraries[text] = functions
        return functions

    def run(
        self, function: Any, key_count: int, args: list[bytes], *, as_parameters: bool = False
    ) -> Any:
        """Run a compiled script and return its unconverted Lua value.

        Args:
            function: A script or a library function.
            key_count: The number of leading `args` that are keys.
            args: The keys, followed by the other arguments.
            as_parameters: Pass them as parameters, as for a library function, instead of KEYS and
                ARGV.

        Raises:
            LocatedError: The script raised an error.
            ScriptStoppedError: The script was stopped.
        """
        if len(args) > _DIRECT_ARGS_MAX:
            keys, arguments = map(self.table_from, (args[:key_count], args[key_count:]))
            return self._value_of(self._run, function, as_parameters, keys, arguments)
        return self._value_of(self._run_with, function, as_parameters, key_count, *args)

    def _value_of(self, run: Callable[..., Any], *given: Any) -> Any:
        """Call a sandbox function; return its value, or raise the error that ended it."""
        try:
            outcome = run(*given)
        except LuaMemoryError:
            raise ScriptStoppedError(_NO_MEMORY) from None
        except LuaError as error:
            # The sandbox catches script errors, so this is a failure that Lua could not handle.
            raise ScriptStoppedError(f"ERR script failed: {error}"[:200]) from None
        ok, value = outcome
        if ok:
            return value
        if value == OUT_OF_MEMORY:
            raise ScriptStoppedError(_NO_MEMORY)
        if isinstance(value, bytes):
            raise ScriptStoppedError(value.decode("utf-8", "replace"))
        raise LocatedError(value[1], value[2])


_NO_MEMORY: Final = (
    f"ERR script needs more than {MEMORY_BYTES_MAX >> 20} MiB of memory: nothing of it was done"
)


class LocatedError(CommandError):
    """A script error and the line on which it was raised.

    Attributes:
        line: One-based line number.
    """

    def __init__(self, text: bytes, line: int) -> None:
        super().__init__(text.decode("utf-8", "surrogateescape"))
        self.line = line


def _spread(function: Callable[..., Any], arguments: Any, count: int) -> Any:
    """Call a host function with the values of a Lua table as its arguments."""
    return function(*(arguments[position] for position in range(1, count + 1)))


def _deny_attribute(_owner: object, _name: object, _is_setting: bool) -> object:
    """Deny Lua access to every attribute of every Python object."""
    raise AttributeError("scripts cannot access attributes of Python objects")
