"""Commands that are too large for one log entry, and so arrive in chunks.

One entry with a large value would stall every node while it is copied, hashed and written. So the
leader (`replica.writes.chunked_proposals`) splits the command and logs each chunk as a PART entry
of its own, interleaved with other entries. No key changes until a final WHOLE command executes it.

The effects of a script arrive in the same way (`replica.writes.chunked_effects`), but as
SCRIPT_PART. They must meet the state that their dry run saw, so such an entry expires nothing.

If the leader fails midway, the chunks are discarded after a minute of log time. The layouts in the
handlers' docstrings are part of the log format.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from raftkv.config.schema import Limits
from raftkv.encoding.byte_buffer import ByteAssembler
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.apply.event_recording import RECORDING
from raftkv.kv.apply.growth import check_growth, check_room, limited_sizes
from raftkv.kv.catalog.opcodes import (
    INTERNAL_ERROR,
    Command,
    Opcode,
)
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.system import CommandChunks

# These limits decide what is discarded, and so are part of the log format. This one is how long to
# wait for the next chunk, in log time.
KEPT_MS: Final = 60_000
# Incomplete commands kept at a time; a leader sends one at a time, but several may await WHOLE.
# The effects of one script are kept besides.
KEPT_MAX: Final = 16

TOO_LATE: Final = "ERR not executed: its parts were too long on their way"
INCOMPLETE: Final = "ERR not executed: some of its parts did not reach the log"
_PART: Final = int(Opcode.PART)
_SCRIPT_PART: Final = int(Opcode.SCRIPT_PART)
_NEVER_WHOLE: Final = frozenset(
    map(int, (_PART, _SCRIPT_PART, Opcode.WHOLE, Opcode.EVAL, Opcode.EVAL_RO, Opcode.CHECKPOINT))
)
# The most that an argument takes in an entry, besides its length.
HEADER_BYTES_MAX: Final = 9
# No other write waits between the chunks of effects, so this many appends may be in flight.
_EFFECTS_APPENDS: Final = 16
# The copies that splitting adds to an argument: its pieces, and the reassembled argument.
SPLIT_COPIES: Final = 2
_KNOWN: Final = frozenset(map(int, Opcode))


class ChunkAssembler:
    """Reassembles a command from its chunks."""

    __slots__ = ("_args", "_long")

    def __init__(self) -> None:
        self._args: list[Any] = []
        self._long: ByteAssembler | None = None

    def add(self, chunk: Command) -> None:
        """Append the next chunk.

        Raises:
            TypeError: The chunk does not continue the previous one.
        """
        _, _, missing, *args = chunk
        if self._long is not None:
            arg = args.pop(0)
            if len(arg) + (0 if args else missing) != self._long.missing:
                raise TypeError(
                    "a command chunk's length does not match what the previous chunk announced"
                )
            self._long.add(arg)
            if self._long.missing:
                return
            self._args.append(self._long.finish())
            self._long = None
        if missing:
            arg = args.pop()
            self._long = ByteAssembler(len(arg) + missing)
            self._long.add(arg)
        self._args += args

    def finish(self) -> Command:
        """Return the whole command.

        Raises:
            TypeError: It is incomplete.
        """
        if self._long is not None:
            raise TypeError("the chunked command is incomplete")
        return tuple(self._args)


def cut(command: Command, number: int, bytes_max: Callable[[], int]) -> Iterator[Command]:
    """Split a large command into PART commands, each of which carries one chunk of it.

    Args:
        command: Any command that WHOLE accepts.
        number: Identifies the command; must never be reused.
        bytes_max: Returns the approximate size of the next chunk; at least 1.
    """
    return _cut(command, _PART, number, bytes_max, 0, 0)


def unchunked_bytes_max(limits: Limits) -> int:
    """Return the size up to which a script's effects take one entry; as much may be in flight."""
    at_once = max(limits.batch_bytes_max, _EFFECTS_APPENDS * limits.append_bytes_max)
    return min(at_once, limits.request_bytes_max)


def cut_effects(
    command: Command, number: int, bytes_max: int, unsplit_bytes_max: int = 0
) -> Iterator[Command]:
    """Like `cut`, for a command with the effects of scripts, whose arguments may be countless.

    An argument of up to `unsplit_bytes_max` overfills its chunk, because splitting copies it.
    """
    return _cut(
        command, _SCRIPT_PART, number, lambda: bytes_max, HEADER_BYTES_MAX, unsplit_bytes_max
    )


def _cut(
    command: Command,
    opcode: int,
    number: int,
    bytes_max: Callable[[], int],
    header_bytes: int,
    unsplit_bytes_max: int,
) -> Iterator[Command]:
    args: list[Any] = []
    room = bytes_max()
    for arg in command:
        position = 0
        if type(arg) is bytes:
            while len(arg) > unsplit_bytes_max and len(arg) - position > room:
                args.append(arg[position : position + room])
                position += room
                yield (opcode, number, len(arg) - position, *args)
                args, room = [], bytes_max()
            room -= len(arg) - position
        else:
            room -= 1
        args.append(arg[position:] if position else arg)
        room -= header_bytes
        if room <= 0:
            yield (opcode, number, 0, *args)
            args, room = [], bytes_max()
    if args:
        yield (opcode, number, 0, *args)


def holds_still(commands: Sequence[Command]) -> bool:
    """Whether the entry with these commands must expire nothing."""
    return len(commands) == 1 and len(commands[0]) > 3 and commands[0][0] == _SCRIPT_PART


def discarding(number: int) -> Command:
    """Return a chunk that fits no command, and so makes every release discard the earlier ones."""
    return (_PART, number, 1, None)


def store_chunk(keyspace: Keyspace, command: Command) -> object:
    """Execute PART or SCRIPT_PART, which store one chunk of the command with the given number.

    Operands: command number, number of bytes still missing from the last argument, argument, ...
    """
    keep(keyspace, command, keyspace.log_time_ms + KEPT_MS)
    return "OK"


def keep(keyspace: Keyspace, command: Command, ends_ms: int) -> None:
    """Append a chunk to an incomplete command, which then expires at log time `ends_ms`."""
    number, missing = command[1], command[2]
    if type(number) is not int or type(missing) is not int or len(command) <= 3:
        raise TypeError("malformed command chunk")
    _, chunks, assembler = keyspace.system.chunks.get(number, (0, (), ChunkAssembler()))
    others = {key: one for key, one in keyspace.system.chunks.items() if key != number}
    # If the chunk does not fit, every node discards the earlier ones, even a node that has just
    # loaded them from a snapshot.
    keyspace.system.chunks = others
    if command == discarding(number):
        # The result that 0.3.0 has for it, without the alarm.
        raise CommandError(INTERNAL_ERROR.message)
    assembler.add(command)
    is_script = command[0] == _SCRIPT_PART
    rivals = [key for key, one in others.items() if (one[1][0][0] == _SCRIPT_PART) is is_script]
    while len(rivals) >= (1 if is_script else KEPT_MAX):
        del others[rivals.pop(0)]
    keyspace.system.chunks = {**others, number: (ends_ms, (*chunks, command), assembler)}


def discard_overdue(keyspace: Keyspace) -> None:
    """Discard incomplete commands whose next chunk did not arrive in time."""
    now_ms = keyspace.log_time_ms
    if any(ends_ms <= now_ms for ends_ms, *_ in keyspace.system.chunks.values()):
        keyspace.system.chunks = {
            number: kept for number, kept in keyspace.system.chunks.items() if kept[0] > now_ms
        }


def assembled(chunks: CommandChunks, whole: Command) -> Command | None:
    """Return the command that a WHOLE stands for; None if it is unknown or lacks chunks."""
    kept = chunks.get(whole[1])
    if kept is None or (len(whole) > 2 and len(kept[1]) != whole[2]):
        return None
    command: Command = kept[2].finish()
    return command


def execute_whole(keyspace: Keyspace, command: Command) -> object:
    """Reassemble the chunked command with the given number, and execute it.

    Operands: command number; from cluster version 6, the number of its chunks.
    """
    chunks = keyspace.system.chunks
    kept = chunks.get(command[1])
    if kept is None:
        raise CommandError(TOO_LATE)
    keyspace.system.chunks = {number: one for number, one in chunks.items() if number != command[1]}
    keyspace.lazy_free.command_chunks = list(kept[1])
    whole = assembled(chunks, command)
    if whole is None:
        raise CommandError(INCOMPLETE)
    opcode = whole[0]
    handlers = keyspace.handlers if keyspace.local.events is None else RECORDING
    if opcode in _NEVER_WHOLE or opcode not in handlers:
        if type(opcode) is int and opcode in _KNOWN:
            raise TypeError("this command cannot be chunked")
        raise ProtocolError(f"opcode {opcode!r} is not known to this version")
    used, sizes = keyspace.dataset.used, limited_sizes(keyspace)
    check_room(keyspace, whole)
    result = handlers[opcode](keyspace, whole)
    check_growth(keyspace, whole, used, sizes)
    return result


OPERATIONS: Final = {
    Opcode.PART: Operation(store_chunk, NO_KEYS, Cost.SMALL),
    Opcode.SCRIPT_PART: Operation(store_chunk, NO_KEYS, Cost.SMALL),
    Opcode.WHOLE: Operation(execute_whole, NO_KEYS),
}
