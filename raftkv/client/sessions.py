"""Which writes of a client carry which number, and which of them are finished.

A client opens one session of the cluster and gives each of its writes a number there;
the cluster executes a number once, however many copies of it arrive. `NumberedRequest`
is such a write as it is sent, `ClientSession` the numbers of one session, and
`Sessions` what all callers of a client share.

Invariants: a number belongs to one call for ever. The lowest unfinished number goes
with every copy and frees the results below it on the cluster, so a number is finished
only once its outcome is known, or is not wanted any more. A write whose outcome is
unknown is never sent under another session.

Pure, and safe for threads and signal handlers without a lock: what is shared is changed
by one operation on a dict or a deque at a time, and each may be done twice. What is sent
when: client.once, client.session_duties. Users: these, client.policy and both clients.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import count, islice
from typing import Any, Final, NamedTuple

from raftkv.errors import (
    CommandError,
    DefiniteError,
    IndefiniteError,
    NotAppliedError,
    OutcomeUnknownError,
    RequestError,
)

# A session lives for this long without a word of its client, or for twice the deadline
# of its calls, so that it outlives what a call outlives.
TTL_MS_MIN: Final = 60_000
TTL_MS_MAX: Final = 24 * 3600 * 1000
# Limit: numbers from the lowest unfinished one on; the cluster takes no more.
WINDOW_NUMBERS_MAX: Final = 8192
# Limit: outcomes remembered of writes that were given up.
OUTCOMES_MAX: Final = 4096
# After a refusal to open a session, because there are too many or none is known, writes
# go without one for so long.
REFUSED_S: Final = 5.0
NOT_KNOWN_S: Final = 60.0

SESSION_EXPIRED: Final = "session expired"
FENCED: Final = "fenced"
RESULT_TOO_LARGE: Final = "result exceeds what a session keeps"
TOO_MANY_SESSIONS: Final = "too many sessions"
# Refusals that the store itself decided, for all copies of a number.
_DECIDED_REASONS: Final = (FENCED, RESULT_TOO_LARGE)
# First words of errors that a node answers by itself, whatever other copies are told.
_NODE_CODES: Final = frozenset(
    {"TRYAGAIN", "LOADING", "NOAUTH", "NOPERM", "WRONGPASS", "MISCONF", "READONLY"}
)


class Outcome(NamedTuple):
    """What became of a write.

    Attributes:
        applied: Whether it was executed. If not, it never will be.
        result: The reply to it, unconverted, as from `execute`; the error that it was
            answered with, if it was; None if it was not executed.
    """

    applied: bool
    result: Any = None


class NumberedRequest:
    """A write with its number; may be sent any number of times.

    Attributes:
        session: Where the number counts.
        number: Of this write.
        words: The command itself.
        reads: False.
        stateful: False.
        is_uncertain: A copy was sent of which nothing is known.
        is_finished: The outcome is known, or is not wanted any more.
    """

    __slots__ = ("is_finished", "is_uncertain", "number", "session", "words")

    reads: Final = False
    stateful: Final = False
    repeatable: Final = True

    def __init__(self, session: ClientSession, number: int, words: tuple[bytes, ...]) -> None:
        self.session = session
        self.number = number
        self.words = words
        self.is_uncertain = False
        self.is_finished = False

    @property
    def is_owed(self) -> bool:
        """Whether it may have been executed already."""
        return self.is_uncertain

    @property
    def arguments(self) -> tuple[bytes, ...]:
        """The words to send now; the lowest unfinished number may be another one later."""
        session = self.session
        lowest = session.lowest()
        return (b"KV", b"ONCE", session.word, b"%d" % self.number, b"%d" % lowest, *self.words)

    def note(self, reply: object) -> None:
        """Take what a copy brought."""
        if isinstance(reply, IndefiniteError):
            if not is_expired(reply):
                self.is_uncertain = True
        elif is_decided(reply):
            self.finish()

    def finish(self) -> None:
        """Let the cluster forget the result."""
        if not self.is_finished:
            self.session.finish(self.number)
            self.is_finished = True


def note_replies(requests: Iterable[object], replies: Iterable[object]) -> None:
    """Tell the numbered ones among `requests` what came back for them."""
    for request, reply in zip(requests, replies, strict=True):
        if isinstance(request, NumberedRequest):
            request.note(reply)


def is_expired(reply: object) -> bool:
    """Whether a reply says that the session, or the number in it, is not known any more."""
    return isinstance(reply, OutcomeUnknownError) and str(reply) == SESSION_EXPIRED


def is_decided(reply: object) -> bool:
    """Whether a reply to a numbered write is what every copy of it is told."""
    if isinstance(reply, CommandError):
        return reply.code not in _NODE_CODES
    if isinstance(reply, NotAppliedError):
        return str(reply).startswith(_DECIDED_REASONS)
    return not isinstance(reply, RequestError)


class ClientSession:
    """The numbers of one session.

    Attributes:
        id: Of the session, on the cluster.
        word: The same, as it is sent.
        renewed_s: When something was last sent that kept it alive.
        left: The numbers of each call that has ended; `tidy` looks through them.
    """

    def __init__(self, session_id: int, now_s: float) -> None:
        self.id = session_id
        self.word = b"%d" % session_id
        self.renewed_s = now_s
        self.left: deque[list[int]] = deque()
        self._numbers = count(1)
        self._last = 0
        # Unfinished numbers, and for each caller who is taking some, one that is not above them.
        self._unfinished: dict[object, int] = {}
        self._lowest = 0
        self._given_up: dict[int, None] = {}

    def take(self, number_count: int, numbers: list[int]) -> None:
        """Add that many new numbers, in ascending order, to a list of the caller.

        He finishes each of them, or leaves it to `tidy`, also if this is interrupted.
        """
        taking = object()
        try:
            self._unfinished[taking] = self._last
            numbers.extend(islice(self._numbers, number_count))
            self._unfinished.update(zip(numbers, numbers, strict=True))
            self._last = numbers[-1]
        finally:
            self._unfinished.pop(taking, None)

    def lowest(self) -> int:
        """Return the lowest unfinished number, or a lower one; the caller has one himself."""
        if self._lowest not in self._unfinished:
            self._lowest = min(tuple(self._unfinished.values()))
        return self._lowest

    def admits(self, number: int) -> bool:
        """Whether the cluster takes a number at this moment."""
        return number - self.lowest() < WINDOW_NUMBERS_MAX

    def finish(self, number: int) -> None:
        """Note that the outcome of a number is known, or not wanted any more."""
        self._unfinished.pop(number, None)

    def tidy(self, wake: Callable[[], object]) -> None:
        """Give up what ended calls have left unfinished, and wake whoever settles it.

        A call is forgotten last, so the next one does again what was interrupted.
        """
        for numbers in tuple(self.left):
            found = False
            for number in numbers:
                if number in self._unfinished:
                    found = True
                    self.give_up(number)
            if found:
                wake()
            with suppress(ValueError):
                self.left.remove(numbers)

    def give_up(self, number: int) -> None:
        """Note that nobody waits for a number whose outcome is unknown."""
        self._given_up[number] = None

    def next_given_up(self) -> int | None:
        """Return the oldest number to be asked about, or None."""
        return next(iter(tuple(self._given_up)), None)

    def settle(self, number: int) -> None:
        """Note that the outcome of a number that was given up is known."""
        if number in self._given_up:
            self.finish(number)
            self._given_up.pop(number, None)


class Sessions:
    """What all callers of a client share.

    Args:
        deadline_s: Of the calls.

    Attributes:
        ttl_ms: Time to live that sessions are opened with.
        current: The session of new writes, or None.
        opening: Callers who want to open one, in the order in which they came.
        refused_until_s: Until then none is opened: the cluster has too many, or knows none.
        wake: Called when a write is given up.
        keeper: Who does what is to be done beside the calls.
    """

    def __init__(self, deadline_s: float) -> None:
        self.ttl_ms = min(TTL_MS_MAX, max(TTL_MS_MIN, int(min(deadline_s, 1e6) * 2000)))
        self.begin()

    def begin(self) -> None:
        """Start without a session."""
        self.current: ClientSession | None = None
        self.opening: dict[object, None] = {}
        self.refused_until_s = float("-inf")
        self.wake: Callable[[], object] = lambda: None
        self.keeper: object = None
        self._outcomes: dict[tuple[int, int], Outcome] = {}

    def may_open(self, caller: object) -> bool:
        """Whether a caller among those in `opening` shall open a session; the others wait."""
        return self.current is None and next(iter(tuple(self.opening)), None) == caller

    def forget(self, session: ClientSession) -> None:
        """Use another session for new writes: this one has expired."""
        if self.current is session:
            self.current = None

    def outcome(self, session_id: int, number: int) -> Outcome | None:
        """Return what is known here of a write, or None."""
        return self._outcomes.get((session_id, number))

    def settle(self, session_id: int, number: int, outcome: Outcome) -> None:
        """Note what became of a write that was given up, and remember it for a while."""
        self._outcomes[session_id, number] = outcome
        for old in tuple(self._outcomes)[:-OUTCOMES_MAX]:
            self._outcomes.pop(old, None)
        session = self.current
        if session is not None and session.id == session_id:
            session.settle(number)


def outcome_of(reply: object) -> Outcome | RequestError:
    """Return what a reply to KV OUTCOME says, or the error that it is."""
    if isinstance(reply, RequestError):
        return reply
    if isinstance(reply, list) and reply == [b"fenced"]:
        return Outcome(applied=False)
    if isinstance(reply, list) and len(reply) == 2 and reply[0] == b"applied":
        return Outcome(applied=True, result=reply[1])
    return OutcomeUnknownError("an outcome of an unexpected kind")


def reply_of(outcome: Outcome) -> object:
    """Return what a write with this outcome would have been answered."""
    return outcome.result if outcome.applied else NotAppliedError(FENCED)


def named(error: RequestError, request: NumberedRequest) -> RequestError:
    """Return an error with the session and the number of its write."""
    if isinstance(error, DefiniteError):
        error = OutcomeUnknownError(str(error))
    error.session = request.session.id
    error.number = request.number
    return error
