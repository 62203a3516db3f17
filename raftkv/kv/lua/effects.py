"""The scripts of one store: what each did, and that it is taken back where nothing may stay.

A script runs on the leader alone, in a rehearsal (`rehearsal`): the writes in it that changed
something are what the log gets, so that no node ever has to run it again. Those that only read
run on the node that answers. While one runs, everything waits for it; so it is ended when its
time is up, and all that it did is taken back.

Lua itself, and what scripts may call, is in `lua`, which is loaded at the first script. Owner:
one for each `KvStore`. Tests: tests/unit/kv/lua/test_scripting.py,
tests/differential/test_scripts.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.apply.exactly_once import RESULT_TOO_LARGE
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.scripts.eval import Budget, UndoneError
from raftkv.kv.state.entry_memory import AbortError
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.savepoints import NestedUndo
from raftkv.kv.state.sessions import size_of

if TYPE_CHECKING:
    from raftkv.kv.lua.runner import Runner

TOO_LARGE_FOR_ENTRY: Final = (
    "ERR the changes and replies of scripts exceed limits.request_bytes_max"
)
TOO_SLOW_TOGETHER: Final = "ERR its scripts took longer than"

_EVAL: Final = int(Opcode.EVAL)
# Limit: how many times the time of one script those of a transaction may take together.
TRANSACTION_TIME_FACTOR: Final = 3
# What a script counts for in an entry besides its effects and its result.
_SCRIPT_BYTES: Final = 32
# A reply of this size is never refused because of those before it.
_SMALL_REPLY_BYTES: Final = 16 * 1024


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
        old_limit_ms: A lower limit before level 4, whose members may depose a busy leader.
    """

    now_ms: Callable[[], int]
    limit_ms: int
    old_limit_ms: int | None = None


class Scripting:
    """Runs the scripts of one store.

    Attributes:
        done: What the scripts did that ran since `expect`, in order.
        messages: What they published since `begin`: the words of PUBLISH or SPUBLISH, and what
            the audit trail tells of.
        asker: Who waits for the answer of the next one.
        reply_bytes: What the replies of scripts count for that this asker has not got yet.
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
        self._result_bytes_max = self._entry_room = 0
        self._begun_ms: int | None = None
        self.reply_bytes = 0
        self.done: list[Done] = []
        self.messages: list[list[bytes]] = []
        self.asker: object = None

    def begin(self, level: int) -> None:
        """Begin a rehearsal: effects are to be of this level."""
        calls = self._runner().calls
        calls.level = level
        calls.messages = self.messages = []

    def expect(self, result_bytes_max: int, command_bytes: int = 0) -> None:
        """Begin a command with scripts.

        Args:
            result_bytes_max: Of each result, which goes into the log; 0 for a script alone.
            command_bytes: What the other commands of its transaction take of the entry.
        """
        self.done = []
        self._begun_ms = None
        self._result_bytes_max = result_bytes_max
        self._entry_room = self._limits.request_bytes_max - command_bytes

    def run(self, keyspace: Keyspace, command: Command) -> object:
        """Run a script in a rehearsal, and note in `done` what it did.

        Raises:
            AbortError: The scripts of a transaction take too much together.
        """
        runner = self._runner()
        calls = runner.calls
        calls.asker = self.asker
        budget = self._budget(keyspace, self.reply_bytes)
        if self._result_bytes_max:
            budget = budget._replace(time_ms=min(budget.time_ms, self._time_left_ms()))
        revision, chance, known = (
            keyspace.revision,
            keyspace.batch.random_state,
            keyspace.system.scripts,
        )
        copied, usage = keyspace.batch.copied_bytes, keyspace.batch.usage.save()
        published, nested_undo = len(calls.messages), NestedUndo(keyspace)
        stays = False
        result: object = None
        try:
            result = runner.run(keyspace, command, budget, may_write=command[0] == _EVAL)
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
                keyspace.batch.random_state, keyspace.system.scripts = chance, known
                keyspace.batch.copied_bytes = copied
                keyspace.batch.usage.restore(usage)
                del calls.messages[published:]
                calls.forget()
            nested_undo.close()
        keyspace.revision = revision + calls.has_changed
        size = calls.size
        if self._result_bytes_max:
            size += size_of(result) + _SCRIPT_BYTES
            self._take_room(size + calls.published_bytes)
            self._time_left_ms()
        elif stays:
            self.reply_bytes += runner.reply_bytes
        self.done.append(Done(result, tuple(calls.effects), size))
        return result

    def _time_left_ms(self) -> int:
        """Return how long the scripts of a transaction may still run.

        Raises:
            AbortError: They have used up their time.
        """
        now_ms = self._clockwork.now_ms()
        if self._begun_ms is None:
            self._begun_ms = now_ms
        most_ms = TRANSACTION_TIME_FACTOR * self._clockwork.limit_ms
        left_ms = self._begun_ms + most_ms - now_ms
        if left_ms < 0:
            raise AbortError(
                f"{TOO_SLOW_TOGETHER} {most_ms} ms together "
                f"({TRANSACTION_TIME_FACTOR} x timing.script_timeout_ms)"
            )
        return left_ms

    def _take_room(self, size: int) -> None:
        """Raise `AbortError` if what the scripts of a transaction did no longer fits an entry."""
        self._entry_room -= size
        if self._entry_room < 0:
            raise AbortError(f"{TOO_LARGE_FOR_ENTRY} ({self._limits.request_bytes_max} bytes)")

    def read(self, keyspace: Keyspace, command: Command) -> object:
        """Run a script that only reads; its reply counts for its run of reads.

        Raises:
            CommandError: It failed, was ended, or wanted to write.
        """
        runner = self._runner()
        budget = self._budget(keyspace, keyspace.batch.copied_bytes)
        result = runner.run(keyspace, command, budget, may_write=False)
        keyspace.batch.copied_bytes += runner.reply_bytes
        return result

    def _budget(self, keyspace: Keyspace, held_bytes: int) -> Budget:
        """Return what a script may take whose client is already owed so many bytes."""
        _, limit_ms, old_limit_ms = self._clockwork
        if old_limit_ms is not None and keyspace.cluster_version < cluster_version.VERSION_4:
            limit_ms = min(limit_ms, old_limit_ms)
        room = self._limits.output_buffer_bytes_max - held_bytes
        return Budget(limit_ms, max(room, _SMALL_REPLY_BYTES))

    def _runner(self) -> Runner:
        if self._lua is None:
            from raftkv.kv.lua.runner import Runner

            self._lua = Runner(self._limits, self._clockwork.now_ms)
        return self._lua
