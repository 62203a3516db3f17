"""One Lua 5.1 in which scripts run, closed off from everything but the store.

Lua code reaches Python by the few functions of `Host` alone: attributes of Python objects are
barred, and so is code that is compiled already. Time is up when the host says so, memory at
`MEMORY_BYTES_MAX`; what a script leaves behind goes with its globals, which it cannot change.

Values go over as bytes, int, float, bool and None; tables as replies, by `replies`. Made at the
first script, because Lua takes some megabytes. Owner: `scripting`.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime

from raftkv.errors import CommandError
from raftkv.kv.algorithms.interruptible import RUN_MAX

# Limit: what a script may hold, and all that the ones before it have left to be collected.
MEMORY_BYTES_MAX: Final = 64 * 1024 * 1024
OUT_OF_MEMORY: Final = b"not enough memory"
# More go over as tables: slower, but there is room for any number of them.
_WORDS_AT_ONCE: Final = 50
# Limit: libraries that are kept loaded. They are loaded again when they are needed.
_LOADED_MAX: Final = 100
_SCRIPT: Final = b"@user_script"
_FUNCTION: Final = b"@user_function"
_LIBRARIES: Final = ("bit", "cjson", "cmsgpack", "patterns", "register", "struct")


class Host(Protocol):
    """What Lua code may call."""

    def functions(self) -> dict[str, Any]:
        """Return them by the names that `sandbox.lua` takes them under."""
        ...


class ScriptError(Exception):
    """An error inside of a script, on its way through Lua.

    Attributes:
        text: As a client sees it.
    """

    def __init__(self, text: bytes) -> None:
        super().__init__(text)
        self.text = text


class EndedError(Exception):
    """A script was ended from outside, and nothing of it may stay.

    Attributes:
        reason: Why, for its client.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Registered(NamedTuple):
    """A function of a library.

    Attributes:
        function: What to give to `Runtime.run`.
        name: As the library writes it.
        description: Of the library, if any.
        flags: What the library says of it.
    """

    function: Any
    name: bytes
    description: bytes | None
    flags: tuple[bytes, ...]


class Null:
    """Stands for JSON's null in Lua; one object, compared by identity."""

    __slots__ = ()


NULL: Final = Null()


class Runtime:
    """Compiles and runs scripts."""

    def __init__(self, host: Host, memory_bytes_max: int = MEMORY_BYTES_MAX) -> None:
        """Start Lua and load what scripts find around them."""
        self._lua = LuaRuntime(
            encoding=None,
            unpack_returned_tuples=False,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_bar,
            max_memory=memory_bytes_max,
        )
        bounded = self._load("bounded")(memory_bytes_max)
        check_time = bounded[b"check_time"]
        libraries = {name.encode(): self._load(name)(NULL, check_time) for name in _LIBRARIES}
        libraries[b"bounded"] = bounded
        functions = {name.encode(): one for name, one in host.functions().items()}
        functions[b"memory"] = memory_bytes_max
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
        """Return a list or dict as a table of Lua."""
        if len(values) > RUN_MAX and type(values) is list:
            # Through a generator, so that it is not one long C call; see `interruptible`.
            values = (value for value in values)
        return self._lua.table_from(values)

    def _load(self, name: str) -> Callable[..., Any]:
        source = pkgutil.get_data(__package__, f"{name}.lua")
        loaded: Callable[..., Any] = self._lua.compile(source, name=b"=" + name.encode())
        return loaded

    def compile(self, text: bytes) -> Any:
        """Return a script as a function.

        Raises:
            CommandError: It is no Lua.
        """
        function, message = self._compile_text(text, _SCRIPT)
        if function is None:
            reason = message.decode("utf-8", "replace")
            raise CommandError(f"ERR Error compiling script (new function): {reason}")
        return function

    def load(self, text: bytes) -> dict[bytes, Registered]:
        """Return the functions of a library by their names in small letters.

        Args:
            text: The library, behind a line that is not for Lua.

        Raises:
            CommandError: It is no library.
            EndedError: It was ended.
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
                # Lua holds a description once, however many functions have it.
                room -= len(one[b"description"] or b"")
                if room < 0:
                    raise EndedError(_NO_MEMORY)
                name, flags = one[b"name"], tuple(one[b"flags"].split())
                functions[name.lower()] = Registered(
                    one[b"callback"], name, one[b"description"], flags
                )
            if len(self._libraries) >= _LOADED_MAX:
                del self._libraries[next(iter(self._libraries))]
            self._libraries[text] = functions
        return functions

    def run(
        self, function: Any, key_count: int, words: list[bytes], *, is_given: bool = False
    ) -> Any:
        """Run a compiled script and return its value, as Lua has it.

        Args:
            function: The script, or a function of a library.
            key_count: How many of the words are keys that it may use.
            words: These, and its arguments.
            is_given: It takes them as its own arguments, as functions of libraries do.

        Raises:
            CommandError: It failed: a `LocatedError`.
            EndedError: It was ended.
        """
        if len(words) > _WORDS_AT_ONCE:
            keys, arguments = map(self.table_from, (words[:key_count], words[key_count:]))
            return self._value_of(self._run, function, is_given, keys, arguments)
        return self._value_of(self._run_with, function, is_given, key_count, *words)

    def _value_of(self, run: Callable[..., Any], *given: Any) -> Any:
        """Let Lua run something, and return its value or raise what has ended it."""
        try:
            outcome = run(*given)
        except LuaMemoryError:
            raise EndedError(_NO_MEMORY) from None
        except LuaError as error:
            # Nothing that a script throws comes this way but what Lua cannot handle.
            raise EndedError(f"ERR script failed: {error}"[:200]) from None
        ok, value = outcome
        if ok:
            return value
        if value == OUT_OF_MEMORY:
            raise EndedError(_NO_MEMORY)
        if isinstance(value, bytes):
            raise EndedError(value.decode("utf-8", "replace"))
        raise LocatedError(value[1], value[2])


_NO_MEMORY: Final = (
    f"ERR script needs more than {MEMORY_BYTES_MAX >> 20} MiB of memory: nothing of it was done"
)


class LocatedError(CommandError):
    """An error with the line on which the script was.

    Attributes:
        line: From 1 on.
    """

    def __init__(self, text: bytes, line: int) -> None:
        super().__init__(text.decode("utf-8", "surrogateescape"))
        self.line = line


def _bar(_owner: object, _name: object, _is_setting: bool) -> object:
    """Let Lua see no attribute of any Python object."""
    raise AttributeError("not for scripts")
