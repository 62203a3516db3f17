"""The interface through which scripts use node state outside the store; the server implements it.

Only a script's effects are logged, so a script may depend on state that differs between nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.catalog.opcodes import Command

# The commands that `ScriptHost.execute` takes.
NODE_COMMANDS: Final = frozenset((b"INFO", b"PUBSUB", b"WAIT", b"WAITAOF"))

# Takes the selected database and the arguments of a command that a script is about to execute.
CallListener = Callable[[int, list[bytes]], None]


class ScriptHost(Protocol):
    """The node that runs a script. No method may change the store."""

    def execute(self, args: list[bytes], checker: AclChecker | None) -> object:
        """Return the result of one of `NODE_COMMANDS` as the script's user sees it.

        Raises:
            CommandError: The command failed.
        """
        ...

    def receivers(self, channel: bytes, *, sharded: bool) -> int:
        """Return the number of subscriptions that a message would reach now."""
        ...

    def log(self, level: int, text: bytes) -> None:
        """Log a message of `redis.log`; levels range from 0 (debug) to 3 (warning)."""
        ...

    def user(self) -> bytes:
        """Return the name of the user whose script is running."""
        ...

    def listener_for(self, script: Command) -> CallListener | None:
        """Return a callback that observes each command of this script, or None if not needed."""
        ...
