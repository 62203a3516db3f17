"""What the next entry of the log would do, found out by doing it, and taken back.

The leader runs scripts this way: alone, on a store that has applied its whole log, with the
times and the seed that the entry will have. Everything else that is to be in front of a script
in the same entry is carried out, too, by the code that will apply it, so that the script meets
the state that it would meet there. Then all is taken back, and the entry holds the changes of
each script in the place of it. Between a rehearsal and its entry the log gets nothing else
(`engine.ready.Proposal.behind`), so each node that applies the entry has that very state.

A rehearsal expires fewer keys than its entry may, so it can only be stricter about memory. What
it refuses is therefore logged as that refusal: apply might accept it, behind a script's back.

Nobody may look at the store before `close`. Tests:
tests/unit/kv/lua/test_scripting.py, tests/unit/kv/lua/test_dry_run.py, tests/sim.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from raftkv.errors import CommandError
from raftkv.kv.apply import chunked_commands
from raftkv.kv.apply.exactly_once import ONCE_HEAD, RESULT_TOO_LARGE
from raftkv.kv.apply.forward_markers import ANSWER_BYTES_MAX, NOT_KEPT
from raftkv.kv.apply.transactions import ABORTED_PREFIX, charge_result, commands_inside
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import (
    GROWING_OPCODES,
    INTERNAL_ERROR,
    MACHINE_ERRORS,
    OUT_OF_MEMORY,
    AnswerKind,
    Command,
    ErrorReply,
    Opcode,
)
from raftkv.kv.commands.leases import LEASE_EXISTS, TOO_MANY_KEYS, TOO_MANY_LEASES
from raftkv.kv.commands.strings import Handler
from raftkv.kv.lua.effects import (
    NOTHING_DONE,
    TOO_LARGE_FOR_ENTRY,
    TOO_SLOW_TOGETHER,
    Done,
    Scripting,
)
from raftkv.kv.scripts.eval import with_user
from raftkv.kv.state.entry_memory import TOO_MUCH_RETURNED, WRITTEN_BYTES_FREE, AbortError
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.savepoints import Savepoint
from raftkv.kv.state.sessions import RESULT_BYTES_MAX, pack_result, size_of

_COMPACT: Final = int(Opcode.COMPACT)
_EXEC: Final = int(Opcode.EXEC)
_ONCE: Final = int(Opcode.ONCE)
_SCRIPTED: Final = int(Opcode.SCRIPTED)
_WHOLE: Final = int(Opcode.WHOLE)
_FILLS_ENTRY: Final = 1 << 40
_SCRIPTS: Final = frozenset(map(int, (Opcode.EVAL, Opcode.EVAL_RO)))
# Commands of which one may be a script, or hold it.
SCRIPTING_OPCODES: Final = _SCRIPTS | {_EXEC, _ONCE}
# Fields of EXEC in front of its watches.
_EXEC_HEAD: Final = 2
# Expired leases and their keys count for these until they are removed.
_LEASE_REFUSALS: Final = (LEASE_EXISTS, TOO_MANY_KEYS, TOO_MANY_LEASES)
# How the errors begin by which a command is refused for the memory, time or room that it needs.
_REFUSALS: Final = (
    OUT_OF_MEMORY,
    TOO_MUCH_RETURNED,
    ABORTED_PREFIX,
    TOO_LARGE_FOR_ENTRY,
    TOO_SLOW_TOGETHER,
    RESULT_TOO_LARGE.message,
    *_LEASE_REFUSALS,
)
_NO_ANSWER: Final = msgspec.msgpack.encode(None)
# What a word counts for in an entry, besides its bytes.
_WORD_BYTES: Final = 5
_PACK: Final = msgspec.msgpack.Encoder()


class Rehearsed(msgspec.Struct, frozen=True):
    """One command as it was rehearsed.

    Attributes:
        command: For the log.
        answers: `result` is the reply, and not what comes of `command`.
        result: Of a script.
        size: Bytes that scripts have added to it.
    """

    command: Command
    answers: bool = False
    result: object = None
    size: int = 0


def has_script(command: Command) -> bool:
    """Whether a command is a script, or holds one."""
    opcode = command[0]
    if opcode == _ONCE:
        return has_script(command[ONCE_HEAD:])
    if opcode == _EXEC:
        return any(inner[0] in _SCRIPTS for inner in commands_inside(command))
    return opcode in _SCRIPTS


def as_user(command: Command, user: int) -> Command:
    """Return a command in which every script has the rights of a user.

    Args:
        command: Of a client.
        user: His number.
    """
    opcode = command[0]
    if opcode in _SCRIPTS:
        return (opcode, with_user(command[1], user), *command[2:])
    if opcode == _ONCE:
        return command[:ONCE_HEAD] + as_user(command[ONCE_HEAD:], user)
    if opcode == _EXEC:
        inner = tuple(as_user(one, user) for one in commands_inside(command))
        return command[: _EXEC_HEAD + 2 * command[1]] + tuple(_counted(inner))
    return command


class Rehearsal:
    """Carries out commands for the time being."""

    def __init__(
        self,
        keyspace: Keyspace,
        handlers: Mapping[int, Handler],
        scripting: Scripting,
        stamp: tuple[int, int, int],
        level: int,
        report: Callable[[Command, Exception], None],
    ) -> None:
        """Begin.

        Args:
            keyspace: Of a store that has applied all of the log.
            handlers: What carries commands out.
            scripting: Runs scripts.
            stamp: Log time, lease time and seed of the entry.
            level: At which it will be written.
            report: Hears of failures that nobody expected.
        """
        self._keyspace = keyspace
        self._handlers = handlers
        self._scripting = scripting
        self._report = report
        self._level = level
        self._savepoint = Savepoint(keyspace, stamp)
        keyspace.batch.run_script = scripting.run
        scripting.begin(level)

    def expire_due(self, keys_max: int) -> None:
        """Remove due keys, no more than the entry will, and the same sessions and parts."""
        keyspace = self._keyspace
        keyspace.expire_due(keys_max)
        keyspace.system.sessions.expire_due(keyspace.lease_time_ms)
        keyspace.system.sessions.expired.clear()
        chunked_commands.forget_late(keyspace)
        self._savepoint.end_command()

    @property
    def reply_bytes(self) -> int:
        """What the replies of scripts count for that the last asker is owed."""
        return self._scripting.reply_bytes

    def answer_to(self, asker: object, reply_bytes: int = 0) -> None:
        """Say who waits for the answers to the next commands, and is already owed so much."""
        self._scripting.asker, self._scripting.reply_bytes = asker, reply_bytes

    def perform(self, command: Command, *, keeps_answer: bool = False) -> Rehearsed:
        """Carry out the next command of the entry.

        Args:
            command: Of a client, or of the leader itself.
            keeps_answer: The log is to have the reply of a script, too.
        """
        opcode = command[0]
        if opcode == _COMPACT:
            # It forgets changes for good, and no script can see them.
            return Rehearsed(command)
        keyspace, scripting = self._keyspace, self._scripting
        is_script = opcode in _SCRIPTS
        holds_scripts = not is_script and opcode in SCRIPTING_OPCODES and has_script(command)
        # What is in a command is kept with it in the log, and by sessions.
        scripting.expect(
            0 if is_script else RESULT_BYTES_MAX, _bytes_beside(command) if holds_scripts else 0
        )
        copied, usage = keyspace.batch.copied_bytes, keyspace.batch.usage.save()
        published, random_state = len(scripting.messages), keyspace.batch.random_state
        scripts, users = keyspace.system.scripts, keyspace.system.users
        result = self._carry_out(command)
        self._savepoint.end_command()
        if is_script:
            return self._logged_script(result, keeps_answer=keeps_answer)
        if type(result) is ErrorReply and self._must_pin(command, result):
            if opcode == _WHOLE:
                # Its parts must be consumed, so nothing may follow it in this entry instead.
                return Rehearsed(command, size=_FILLS_ENTRY)
            keyspace.batch.copied_bytes, keyspace.batch.random_state = copied, random_state
            keyspace.system.scripts, keyspace.system.users = scripts, users
            keyspace.batch.usage.restore(usage)
            del scripting.messages[published:]
            return Rehearsed(_refused(command, result))
        if isinstance(result, list) and keyspace.has_due():
            if _unwrapped(command)[0] == _EXEC:
                command = _with_lease_refusals(command, result)
            elif _unwrapped(command)[0] in (Opcode.TXN, _WHOLE):
                # A lease in it may be refused here and granted in apply; no script must follow.
                return Rehearsed(command, size=_FILLS_ENTRY)
        if not holds_scripts:
            return Rehearsed(command)
        size = _bytes_beside(command) + sum(one.size for one in scripting.done)
        return Rehearsed(_without_scripts(command, iter(scripting.done)), size=size)

    def _logged_script(self, result: object, *, keeps_answer: bool) -> Rehearsed:
        """Return what the log gets for a script that is in no other command."""
        done = self._scripting.done[0] if self._scripting.done else NOTHING_DONE
        if keeps_answer:
            return _answered(done, result)
        if self._keyspace.cluster_version < cluster_version.VERSION_4:
            return Rehearsed(_repeating(done.effects), True, result, done.size)
        return Rehearsed((_SCRIPTED, _NO_ANSWER, *_counted(done.effects)), True, result, done.size)

    def _must_pin(self, command: Command, result: ErrorReply) -> bool:
        """Whether apply might not answer a command with this error, as the rehearsal did."""
        if self._level < cluster_version.SAID:
            return False
        if command[0] == _ONCE and command[ONCE_HEAD] in _SCRIPTS and self._scripting.done:
            # The script's own reply, which may be any error.
            return False
        if result == INTERNAL_ERROR:
            return has_script(command)
        return result.message.startswith(_REFUSALS)

    def close(self) -> None:
        """Take everything back."""
        self._keyspace.batch.run_script = None
        self._savepoint.roll_back()

    def _carry_out(self, command: Command) -> object:
        """Do what the store will do with the command; see `KvStore.apply`."""
        keyspace = self._keyspace
        revision = keyspace.revision
        try:
            if keyspace.dataset_bytes > keyspace.dataset_bound and command[0] in GROWING_OPCODES:
                return ErrorReply(OUT_OF_MEMORY)
            result = self._handlers[command[0]](keyspace, command)
            if keyspace.batch.usage.written > WRITTEN_BYTES_FREE:
                charge_result(keyspace, command, result)
        except AbortError as error:
            keyspace.roll_back(revision)
            return ErrorReply(error.message)
        except CommandError as error:
            return ErrorReply(error.message)
        except MACHINE_ERRORS:
            raise
        except Exception as error:
            keyspace.roll_back(revision)
            self._report(command, error)
            return INTERNAL_ERROR
        return result


def _bytes_beside(command: Command) -> int:
    """Return about how much of an entry a command with scripts takes without them."""
    if command[0] == _ONCE:
        return _bytes_beside(command[ONCE_HEAD:])
    if command[0] != _EXEC:
        return 0
    watched = command[: _EXEC_HEAD + 2 * command[1]]
    others = [one for one in commands_inside(command) if one[0] not in _SCRIPTS]
    return sum(
        _WORD_BYTES + (len(word) if type(word) is bytes else 0)
        for one in (watched, *others)
        for word in one
    )


def _unwrapped(command: Command) -> Command:
    return command[ONCE_HEAD:] if command[0] == _ONCE else command


def _with_lease_refusals(command: Command, results: list[object]) -> Command:
    """Return an EXEC in which each command that found no room for a lease is that refusal."""
    if command[0] == _ONCE:
        return command[:ONCE_HEAD] + _with_lease_refusals(command[ONCE_HEAD:], results)
    inner = commands_inside(command)
    # There are fewer results if a watched key has changed.
    for position, (one, result) in enumerate(zip(inner, results, strict=False)):
        if type(result) is not ErrorReply or one[0] in _SCRIPTS:
            continue
        if result.message.startswith(_LEASE_REFUSALS):
            inner[position] = (int(Opcode.ANSWER), int(AnswerKind.ERROR), result.message.encode())
    return command[: _EXEC_HEAD + 2 * command[1]] + tuple(_counted(tuple(inner)))


def _refused(command: Command, error: ErrorReply) -> Command:
    """Return a command that changes nothing and answers with an error; a session keeps it."""
    refusal = (_SCRIPTED, _PACK.encode(pack_result(error)), 0)
    return command[:ONCE_HEAD] + refusal if command[0] == _ONCE else refusal


def _repeating(effects: tuple[Command, ...]) -> Command:
    """Return the command that does what a script did."""
    if len(effects) == 1:
        return effects[0]
    return (_EXEC, 0, *_counted(effects))


def _answered(done: Done, result: object) -> Rehearsed:
    """Return a script whose reply is in the log, unless that is large."""
    kept = result if size_of(result) <= ANSWER_BYTES_MAX else NOT_KEPT
    answer = _PACK.encode(pack_result(kept))
    command = (_SCRIPTED, answer, *_counted(done.effects))
    return Rehearsed(command, True, result, done.size + len(answer))


def _counted(commands: tuple[Command, ...]) -> Iterator[Any]:
    """Write commands as EXEC has them."""
    yield len(commands)
    for command in commands:
        yield len(command)
        yield from command


def _without_scripts(command: Command, done: Iterator[Done]) -> Command:
    """Return a command with what scripts did in the place of them.

    Those that did not run, because of a watched key or a session, change nothing.
    """
    opcode = command[0]
    if opcode in _SCRIPTS:
        one = next(done, NOTHING_DONE)
        return (_SCRIPTED, _PACK.encode(pack_result(one.result)), *_counted(one.effects))
    if opcode == _ONCE:
        return command[:ONCE_HEAD] + _without_scripts(command[ONCE_HEAD:], done)
    if opcode == _EXEC:
        inner = tuple(_without_scripts(one, done) for one in commands_inside(command))
        return command[: _EXEC_HEAD + 2 * command[1]] + tuple(_counted(inner))
    return command
