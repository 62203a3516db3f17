"""Runs with commands that are too large for one entry, on their way in parts.

One such run is under way at a time, with a few parts of it, so that the entries of others go
between them and nobody waits long. Then the run is proposed like any other, with `WHOLE` in the
place of each command whose parts have left. What its asker wants after it waits behind it.

Until that, nothing has been executed: every failure here is definite. `kv.apply.chunked_commands`
says what the nodes make of it. Owner: replica.batches. Tests:
tests/unit/replica/writes/test_chunked_proposals.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from raftkv.kv.apply.chunked_commands import cut
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.seams import LEADERSHIP_LOST, NOT_LEADER, READ_TIMEOUT, Failure, Slot

_UNDER_WAY_MAX: Final = 2
# Others wait for the parts in front of them, so these have a quarter of the size allowed, ...
_SMALL_PART_DIVISOR: Final = 4
# ... as long as that gets everything through in a third of the time that a request has.
_SCHEDULE_DIVISOR: Final = 3
# With less than half of that speed, as on slow disks, more of them share a round trip.
_UNDER_WAY_LATE_MAX: Final = 16
Run = tuple[Slot, list[Command]]


def bytes_of(command: Command) -> int:
    """Return about how many bytes of an entry a command takes."""
    size = 0
    for word in command:
        size += len(word) if type(word) is bytes else 1
    return size


def asker_of(slot: Slot) -> object:
    """Return for whom a slot takes answers: what one asks for takes effect in order."""
    return getattr(slot, "asker", slot)


class LargeRun:
    """One run, until all of its parts have left; the slot of these.

    Attributes:
        slot: For its answers.
        commands: What is to be proposed in the end.
        since_ms: When it came.
        behind: What its asker wants after it.
        size: Bytes of all that.
        sent: About how many of them have left.
    """

    def __init__(self, owner: LargeRuns, slot: Slot, since_ms: int) -> None:
        """Begin without commands."""
        self._owner = owner
        self._parts: deque[Iterator[Command]] = deque()
        self.slot = slot
        self.since_ms = since_ms
        self.commands: list[Command] = []
        self.behind: list[Run] = []
        self.size = self.sent = 0

    def cut(self, command: Command, number: int, bytes_max: Callable[[], int]) -> None:
        """Add a command that is to go in parts."""
        self.commands.append((int(Opcode.WHOLE), number))
        self._parts.append(cut(command, number, bytes_max))

    def take_part(self) -> Command | None:
        """Return the next part; None when all have left."""
        while self._parts:
            part = next(self._parts[0], None)
            if part is not None:
                return part
            self._parts.popleft()
        return None

    def resolve(self, results: Sequence[object]) -> None:
        """A part is on a majority of the nodes."""
        refused = type(results[0]) is ErrorReply
        self._owner.part_ended(self, Failure("refused", definite=True) if refused else None)

    def fail(self, failure: Failure) -> None:
        """A part is lost, or nobody knows: the command of it was not executed."""
        lost = failure.reason in (LEADERSHIP_LOST.reason, NOT_LEADER.reason)
        self._owner.part_ended(self, NOT_LEADER if lost else Failure(failure.reason, definite=True))


class LargeRuns:
    """All that are on their way.

    Attributes:
        waiting: The first one is being sent.
    """

    def __init__(
        self,
        bytes_max: int,
        timeout_ms: int,
        make_number: Callable[[], int],
        wake: Callable[[], None],
    ) -> None:
        """Start with none.

        Args:
            bytes_max: What a part may have.
            timeout_ms: After which a run has failed.
            make_number: Returns a number that no command had before.
            wake: Asks for another turn, because a part may leave.
        """
        self._bytes_max = self._part_bytes = bytes_max
        self._timeout_ms = timeout_ms
        self._make_number = make_number
        self._wake = wake
        self.waiting: deque[LargeRun] = deque()
        self._size = 0
        self._under_way = 0

    @property
    def is_due(self) -> bool:
        """Whether a part may leave."""
        return bool(self.waiting) and self._under_way < _UNDER_WAY_MAX

    @property
    def queue_bytes(self) -> int:
        """How much waits for the first one to be over."""
        return self._size - self.waiting[0].size if self.waiting else 0

    def add(self, run: Run, now_ms: int, is_large: Callable[[Command], bool]) -> None:
        """Take a run with commands that have to be cut up.

        Args:
            run: All of it, in order.
            now_ms: When it came.
            is_large: Says which commands those are.
        """
        slot, commands = run
        large = LargeRun(self, slot, now_ms)
        for command in commands:
            if is_large(command):
                large.cut(command, self._make_number(), lambda: self._part_bytes)
            else:
                large.commands.append(command)
        self.waiting.append(large)
        self._count(large, commands)

    def _count(self, large: LargeRun, commands: Sequence[Command]) -> None:
        size = sum(map(bytes_of, commands))
        large.size += size
        self._size += size

    def _take_first(self) -> LargeRun:
        """Remove the first one, whose memory somebody else answers for now."""
        large = self.waiting.popleft()
        self._size -= large.size
        return large

    def keep_behind(self, run: Run) -> bool:
        """Keep a run if its asker has one here that comes first; return whether it is kept."""
        asker = asker_of(run[0])
        for large in self.waiting:
            if asker_of(large.slot) is asker:
                large.behind.append(run)
                self._count(large, run[1])
                return True
        return False

    def take(self, now_ms: int) -> tuple[list[tuple[LargeRun, Command]], LargeRun | None]:
        """Return the parts that may leave now, and the run that they make whole, if any."""
        parts: list[tuple[LargeRun, Command]] = []
        while self.is_due or self._is_late(now_ms):
            first = self.waiting[0]
            has_time = first.sent >= self._bytes_due(now_ms)
            self._part_bytes = self._bytes_max // (_SMALL_PART_DIVISOR if has_time else 1)
            part = first.take_part()
            if part is None:
                return parts, self._take_first()
            self._under_way += 1
            first.sent += self._part_bytes
            parts.append((first, part))
        return parts, None

    def _bytes_due(self, now_ms: int) -> int:
        """Return how much of the first one should have left by now."""
        waited_ms = now_ms - self.waiting[0].since_ms
        return self._size * waited_ms * _SCHEDULE_DIVISOR // self._timeout_ms

    def _is_late(self, now_ms: int) -> bool:
        """Whether a part should leave although the usual number are on their way."""
        if not self.waiting or self._under_way >= _UNDER_WAY_LATE_MAX:
            return False
        return 2 * self.waiting[0].sent < self._bytes_due(now_ms)

    def part_ended(self, run: LargeRun, failure: Failure | None) -> None:
        """Take note of the fate of a part."""
        self._under_way -= 1
        if failure is not None and run in self.waiting:
            self.waiting.remove(run)
            self._size -= run.size
            _fail(run, failure)
        if self.waiting:
            self._wake()

    def fail_all(self, failure: Failure) -> None:
        """Answer all of them; nothing of them was executed."""
        while self.waiting:
            _fail(self._take_first(), failure)

    def expire(self, now_ms: int) -> None:
        """Fail those that have waited for too long."""
        while self.waiting and self.waiting[0].since_ms + self._timeout_ms <= now_ms:
            _fail(self._take_first(), READ_TIMEOUT)

    def next_deadline_ms(self) -> int | None:
        """Return when `expire` has something to do."""
        return self.waiting[0].since_ms + self._timeout_ms if self.waiting else None


def _fail(run: LargeRun, failure: Failure) -> None:
    run.slot.fail(failure)
    for slot, _ in run.behind:
        slot.fail(failure)
