"""The process that follows the source until it is asked to switch; `directions` has the steps.

Invariant: whatever interrupts the mover, its next connection takes the move over as a new process
would, with a new token, and first finishes or undoes a switch.
"""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from raftkv.errors import CommandError, RaftKvError, RequestError
from raftkv.migrate.live.copier import Copier
from raftkv.migrate.live.directions import Direction, Inward, Outward, Plan
from raftkv.migrate.live.errors import BeginAgainError, SwitchRefusedError
from raftkv.migrate.live.record import Answer, Record, Request, State, owned_by
from raftkv.migrate.live.targets import Target
from raftkv.migrate.redis_source import UnreachableError
from raftkv.types.move_routes import HOLD

_POLL_S: Final = 0.2
_RETRY_S: Final = 1.0
# The passes before a switch, each of which should have less to copy than the one before.
_PASSES: Final = 3
# The low bits of a token count the connections of one process.
_CONNECTION_BITS: Final = 24


class Progress(NamedTuple):
    """What the mover is doing.

    Attributes:
        done: The keys that have been copied or compared.
        keys: The keys of the source.
        pause_s: How long a switch would pause the writes now, or has paused them, if known.
        detail: What prevents a switch, or else which keys would take the time of the pause.
    """

    state: Literal["copying", "comparing", "ready", "blocked", "switched"]
    done: int = 0
    keys: int = 0
    pause_s: float | None = None
    detail: str = ""


class Mover:
    """Runs or cancels one move; `show` gets its progress often."""

    def __init__(self, plan: Plan, show: Callable[[Progress], None]) -> None:
        self._plan = plan
        self._show = show
        self._record = Record(plan.clients(0))
        self._token = (1 + secrets.randbits(36)) << _CONNECTION_BITS
        self._has_begun = self._has_advised = False
        self._polled_s = 0.0
        self._progress = Progress("copying")

    def run(self) -> None:
        """Return once the move is switched.

        Raises:
            RaftKvError: The move cannot go on, or another process has taken it over.
        """
        warned = ""
        while True:
            try:
                with contextlib.ExitStack() as stack:
                    answer = self._follow(self._connect(stack))
                self._show(Progress("switched", pause_s=answer.pause_s if answer else None))
                return
            except RaftKvError as error:
                is_outage = isinstance(error, RequestError) and not isinstance(error, CommandError)
                if not (self._has_begun and (is_outage or isinstance(error, BeginAgainError))):
                    self._leave_no_switch()
                    raise
                if str(error) != warned:
                    self._plan.warn(f"{error}; the copy begins again as soon as it can")
                warned = str(error)
            except KeyboardInterrupt:
                self._leave_no_switch()
                raise
            # The applications may be waiting for a switch to be undone.
            time.sleep(_RETRY_S if self._progress.state == "copying" else 0)
            self._progress = Progress("copying")

    def cancel(self) -> bool:
        """End the move without a switch; return False if Redis could not be reached."""
        state, plan = self._record.read(), self._plan
        is_open = state.is_under_way or state.notes.phase == "abandoned"
        is_same = (state.place, state.notes.is_inward) == (plan.address.place, plan.is_inward)
        if not (is_open and is_same):
            raise RaftKvError(f"there is no such move: {_described(state)}")
        if state.notes.phase == "switched":
            if state.route != HOLD:
                self._record.update_as(state.mover, mover=0, request=None)
            advice = "; use --follow to finish it" * (state.route == HOLD)
            raise RaftKvError(f"the switch has happened, and cannot be cancelled{advice}")
        kind = Inward if plan.is_inward else Outward
        with contextlib.ExitStack() as stack:
            try:
                direction = kind(plan._replace(databases=state.databases), self._token, stack)
            except UnreachableError as error:
                plan.warn(str(error))
                self._record.update_as(
                    state.mover, mover=0, phase="abandoned", request=None, route=kind.source_route,
                    fenced=state.unfenced,
                )  # fmt: skip
                return False
            direction.cancel(state)
        return True

    def _connect(self, stack: contextlib.ExitStack) -> Direction:
        self._token += 1
        try:
            return (Inward if self._plan.is_inward else Outward)(self._plan, self._token, stack)
        except RaftKvError as error:
            raise BeginAgainError(str(error)) from None

    def _is_mine(self, state: State) -> bool:
        return state.mover >> _CONNECTION_BITS == self._token >> _CONNECTION_BITS

    def _leave_no_switch(self) -> None:
        """Before the process ends, try not to leave the applications waiting."""
        with contextlib.suppress(RaftKvError), contextlib.ExitStack() as stack:
            state = self._record.read() if self._has_begun else None
            if state and self._is_mine(state) and state.notes.request:
                direction = self._connect(stack)
                self._settle(direction, direction.take_over(state))

    def _settle(self, direction: Direction, state: State) -> State:
        """Finish or undo the switch that an earlier connection or process has left."""
        if state.notes.phase == "switched":
            return direction.finish(state, None)
        direction.undo(state, "the mover was interrupted, and has undone what it had begun")
        return state

    def _follow(self, direction: Direction) -> Answer | None:
        state = self._record.read()
        if direction.is_complete(state):
            return None
        if self._has_begun and not self._is_mine(state):
            owned_by(self._token, state)
        if state.is_under_way and not direction.is_this(state):
            raise RaftKvError(f"{_described(state)}; repeat its command, or end it with --cancel")
        if not state.notes.request:
            direction.check_servers()
        state = direction.take_over(state)
        self._has_begun = True
        if self._settle(direction, state).notes.phase == "switched":
            return None
        source, target = direction.sides()
        copier = Copier(source, target, direction.databases)
        for advice in () if self._has_advised else direction.advice():
            self._plan.warn(advice)
        self._has_advised = True
        target.before_write = attend = partial(self._attend, direction)
        self._scan("copying", copier.copy_all(), copier.key_count(), attend)
        self._scan("comparing", copier.compare_all(), copier.key_count(), attend)
        copier.catch_up()  # The changes of minutes say nothing about the pause.
        while True:
            target.before_write = lambda: None
            request = self._await_request(direction, copier)
            try:
                return self._switch(direction, copier, target, request).notes.answer
            except SwitchRefusedError as error:
                direction.undo(self._record.read(), str(error))

    def _scan(
        self, name: Literal["copying", "comparing"], pages: Iterator[int], keys: int,
        attend: Callable[[], None],
    ) -> None:  # fmt: skip
        self._report(Progress(name, 0, keys))
        for done in pages:
            self._progress = Progress(name, done, max(keys, done))
            attend()

    def _report(self, progress: Progress) -> None:
        self._progress = progress
        self._show(progress)

    def _attend(self, direction: Direction) -> None:
        """During a scan, show the progress, and tell `raftkv switch` that it has come too early."""
        if time.monotonic() < self._polled_s + _POLL_S:
            return
        self._polled_s = time.monotonic()
        self._show(self._progress)
        direction.keep_alive()
        if request := owned_by(self._token, self._record.read()).notes.request:
            name, done, keys, *_ = self._progress
            refusal = f"the move is not ready: it is {name} the keys, {done:,} of {keys:,}"
            answer = Answer(request.id, refusal=refusal)
            self._record.update_as(self._token, request=None, answer=answer)

    def _await_request(self, direction: Direction, copier: Copier) -> Request:
        """Follow the source, and take the first request for a switch."""

        def taken(state: State) -> State:
            request = owned_by(self._token, state).notes.request
            return state.changed(request=request and replace(request, is_taken=True))

        while True:
            direction.keep_alive()
            pass_s = _timed(copier.catch_up)
            keys, obstacles = copier.key_count(), "; ".join(copier.obstacles)
            pause_s, detail = pass_s + direction.overhead_s, obstacles or copier.slowest()
            self._report(Progress("blocked" if obstacles else "ready", keys, keys, pause_s, detail))
            # A large key that keeps changing must not keep the target busy all the time.
            for _ in range(1 + int(min(pass_s, _RETRY_S) / _POLL_S)):
                if request := self._record.update(taken).notes.request:
                    return request
                time.sleep(_POLL_S)

    def _switch(
        self, direction: Direction, copier: Copier, target: Target, request: Request
    ) -> State:
        direction.prepare(request)
        pause_s = float("inf")
        for _ in range(_PASSES):
            before_s, pause_s = pause_s, _timed(copier.catch_up) + direction.overhead_s
            if pause_s > 0.8 * before_s:
                break
        if obstacles := copier.obstacles:
            raise SwitchRefusedError(f"the target lacks {'; '.join(obstacles)}")
        if pause_s > request.pause_s_max:
            raise _too_long(request, copier, f"would take {pause_s:.2f} s, more than")
        direction.carry_users()
        began_s = time.monotonic()
        target.before_write = partial(_check_time, request, copier, began_s)
        return direction.finish(direction.switch(copier, request, target.before_write), began_s)


def _timed(work: Callable[[], object]) -> float:
    began_s = time.monotonic()
    work()
    return time.monotonic() - began_s


def _check_time(request: Request, copier: Copier, began_s: float) -> None:
    if time.monotonic() - began_s > request.pause_s_max:
        raise _too_long(request, copier, "was ended, because it reached")


def _too_long(request: Request, copier: Copier, verdict: str) -> SwitchRefusedError:
    return SwitchRefusedError(
        f"the pause {verdict} --max-pause {request.pause_s_max:g}. The time goes to "
        f"{copier.slowest()}. Stop the writers of those keys, or allow a longer pause"
    )


def _described(state: State) -> str:
    if not state.is_under_way:
        return "no move is under way"
    way = "from" if state.notes.is_inward else "to"
    only = f" for database {min(state.databases)}" * (len(state.databases) == 1)
    return f"a move {way} {state.place} is under way{only}"
