"""Replicates the effects of a script that are too large for one entry, in chunks.

The effects are right only for the state that their dry run saw. So the leader proposes nothing else
until it has proposed the tried entry, with WHOLE in place of the script, and the chunks' entries
change nothing, not even by expiry (`kv.apply.chunked_commands`). Another term never continues them.

WHOLE waits until all chunks are committed, so every earlier failure is definite.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from raftkv.config.schema import Limits
from raftkv.kv.apply.chunked_commands import cut_effects, unchunked_bytes_max
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.replica.writes.chunked_proposals import REFUSED, WriteRun, before_whole
from raftkv.replica.writes.in_flight import Batch, InFlight
from raftkv.seams import Failure

Encode = Callable[[Sequence[Command]], bytes]

_WHOLE: Final = int(Opcode.WHOLE)


class TriedEntry:
    """An entry that a dry run has built.

    Attributes:
        runs: Its requests.
        commands: What it logs for them.
        answers: Results of scripts, by their position among the commands.
        messages: What its scripts have published.
        encode: Encodes a payload with the dry run's times and seed.
    """

    def __init__(self, messages: list[list[bytes]], encode: Encode) -> None:
        self.runs: list[WriteRun] = []
        self.commands: list[Command] = []
        self.answers: dict[int, object] = {}
        self.messages = messages
        self.encode = encode

    def begin(self, in_flight: InFlight, now_ms: int) -> tuple[bytes, Batch]:
        """Return its payload and its batch, which is about to be proposed."""
        payload = self.encode(self.commands)
        batch = in_flight.begin(self.runs, self.commands, len(payload), now_ms)
        batch.answers, batch.messages = self.answers, self.messages
        return payload, batch


class ChunkedEffects:
    """A tried entry whose last command is being sent in chunks; it receives each chunk's outcome.

    Attributes:
        entry: The entry that follows the chunks.
        number: Identifies the chunks.
        failure: Why that entry must not be proposed; None while all is well.
        committed: Number of chunks that are committed and applied.
    """

    def __init__(
        self,
        entry: TriedEntry,
        number: int,
        limits: Limits,
        in_flight: InFlight,
        wake: Callable[[], None],
    ) -> None:
        self.entry = entry
        self.number = number
        self.failure: Failure | None = None
        self.committed = self._sent = 0
        self._window = window = unchunked_bytes_max(limits)
        self._chunks = cut_effects(entry.commands.pop(), number, limits.append_bytes_max, window)
        self._in_flight = in_flight
        self._wake = wake

    def take_chunk(self, now_ms: int) -> tuple[bytes, Batch] | None:
        """Return the entry of the next chunk; None if there is none, or it must wait."""
        if self._sent > self.committed and self._in_flight.uncommitted_bytes >= self._window:
            return None
        chunk = next(self._chunks, None)
        if chunk is None:
            return None
        self._sent += 1
        payload = self.entry.encode([chunk])
        return payload, self._in_flight.begin([(self, [chunk])], [chunk], len(payload), now_ms)

    def take_whole(self, now_ms: int) -> tuple[bytes, Batch] | None:
        """Return the tried entry if no chunk is in flight; call it when `take_chunk` has none."""
        if self.committed < self._sent:
            return None
        self.entry.commands.append((_WHOLE, self.number, self._sent))
        return self.entry.begin(self._in_flight, now_ms)

    def resolve(self, results: Sequence[object]) -> None:
        """Called when a chunk is committed and applied."""
        if type(results[0]) is ErrorReply:
            self.fail(REFUSED)
        else:
            self.committed += 1
            self._wake()

    def fail(self, failure: Failure) -> None:
        """Called when a chunk is lost or its outcome unknown. The script has had no effect."""
        self.failure = self.failure or before_whole(failure)
        self._wake()
