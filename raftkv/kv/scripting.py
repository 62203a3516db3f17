"""The scripts of one store: what each did, and that it is taken back where nothing may stay.

A script runs on the leader alone, in a rehearsal (`rehearsal`): the writes in it that changed
something are what the log gets, so that no node ever has to run it again. Those that only read
run on the node that answers. While one runs, everything waits for it; so it is ended when its
time is up, long before the followers would miss the leader, and all that it did is taken back.

Lua itself, and what scripts may call, is in `lua`, which is loaded at the first script. Owner:
one for each `KvStore`. Tests: tests/unit/kv/test_scripting.py,
tests/differential/test_scripts.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from raftkv.config import Limits
from raftkv.errors import CommandError
from raftkv.kv.commands import Command, ErrorReply, Opcode
from raftkv.kv.keyspace import Keyspace
from raftkv.kv.once import RESULT_TOO_LARGE
from raftkv.kv.scripts import UndoneError
from raftkv.kv.sessions import size_of

if TYPE_CHECKING:
    from raftkv.kv.lua.runner import Runner

_EVAL: Final = int(Opcode.EVAL)


class Done(msgspec.Struct, frozen=True):
    """What one script did.

    Attributes:
        result: Its reply.
        effects: The commands that repeat what it changed.
        size: What these count for in an entry of the log.
    """

    result: object
    effects: tuple[Command, ...]
    size: int


NOTHING_DONE: Final = Done(None, (), 0)


class Clockwork(NamedTuple):
    """How long scripts may take.

    Attributes:
        now_ms: A clock that only goes forward.
        limit_ms: After which a script is ended.
    """

    now_ms: Callable[[], int]
    limit_ms: int


class Scripting:
    """Runs the scripts of one store.

    Attributes:
        done: What the scripts did that ran since `expect`, in order.
        messages: What they published since `begin`: the words of PUBLISH or SPUBLISH, and what
            the audit trail tells of.
        asker: Who waits for the answer of the next one.
    """

    def __init__(self, limits: Limits, clockwork: Clockwork) -> None:
        """Start without Lua.

        Args:
            limits: Of requests and values.
            clockwork: How long a script may take.
        """
        self._limits = limits
        self._clockwork = clockwork
        self._lua: Runner | None = None
        self._result_bytes_max = 0
        self.done: list[Done] = []
        self.messages: list[list[bytes]] = []
        self.asker: object = None

    def begin(self, level: int) -> None:
        """Begin a rehearsal: effects are to be of this level."""
        calls = self._runner().calls
        calls.level = level
        calls.messages = self.messages = []

    def expect(self, result_bytes_max: int) -> None:
        """Begin a command with scripts, whose results may have so many bytes; 0 for any."""
        self.done = []
        self._result_bytes_max = result_bytes_max

    def run(self, keyspace: Keyspace, command: Command) -> object:
        """Run a script in a rehearsal, and note in `done` what it did."""
        runner = self._runner()
        calls, leases = runner.calls, keyspace.leases
        calls.asker = self.asker
        revision, chance, known = keyspace.revision, keyspace.random_state, keyspace.scripts
        published = len(calls.messages)
        outer, outer_leases = keyspace.undo, leases.undo
        if outer or outer_leases:
            # What other commands of a transaction did is not for it to take back.
            keyspace.undo, leases.undo = [], []
        stays = False
        result: object = None
        try:
            result = runner.run(keyspace, command, may_write=command[0] == _EVAL)
            if self._result_bytes_max and size_of(result) > self._result_bytes_max:
                result = ErrorReply(RESULT_TOO_LARGE.message)
            else:
                stays = True
        except CommandError as error:
            # What it did before stays, as in Redis, unless it was ended.
            stays = not isinstance(error, UndoneError)
            result = ErrorReply(error.message)
        finally:
            if not stays:
                keyspace.roll_back(revision)
                keyspace.random_state, keyspace.scripts = chance, known
                del calls.messages[published:]
                calls.forget()
            if keyspace.undo is not outer:
                keyspace.undo = outer + keyspace.undo
                leases.undo = outer_leases + leases.undo
        keyspace.revision = revision + calls.has_changed
        self.done.append(Done(result, tuple(calls.effects), calls.size))
        return result

    def read(self, keyspace: Keyspace, command: Command) -> object:
        """Run a script that only reads.

        Raises:
            CommandError: It failed, was ended, or wanted to write.
        """
        return self._runner().run(keyspace, command, may_write=False)

    def _runner(self) -> Runner:
        if self._lua is None:
            from raftkv.kv.lua.runner import Runner

            self._lua = Runner(self._limits, self._clockwork.now_ms, self._clockwork.limit_ms)
        return self._lua
