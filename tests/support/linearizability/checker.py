"""Linearizability checker: finds an order of the operations that explains every result.

The algorithm is Wing and Gong's search with Lowe's memoization: pick an operation that no other
precedes, step the model, and backtrack if nothing fits. Each pair of (operations taken, states) is
tried once. Operations of unknown outcome never return, so they may be taken at any later point or
left out; refused ones are omitted. The search is exponential in the number of concurrent
operations. Four reductions shrink it without changing the answer:

* An attempt is dropped if the same required operations reached the same states with fewer optional
  ones, because that attempt explains everything this one could.
* An operation whose result fits and shows no change is taken at once, since it cannot fit better
  later. With expiring keys, this holds only if it does not advance time.
* Among identical unknown operations, the one called first is taken first.
* A blind write whose value appears in no result can only be followed by another write. It is taken
  just before the next write, or left out if its outcome is unknown.

After a wrong early choice, the search may run out of time or memory among the orders of later
unknown operations. It then starts again, and allows an order to take none of those, then one, and
so on. If that finds no order either, the verdict is unknown, which counts as a failure.

An illegal history is minimized: cut after the first unexplained result, without irrelevant reads,
and with the longest order that explains everything before it.

Sources: J. Wing, C. Gong, "Testing and verifying concurrent objects" (1993); G. Lowe, "Testing for
linearizability" (2017); A. Horn, D. Kroening, "Faster linearizability checking via
P-compositionality" (2015).
"""

from __future__ import annotations

import dataclasses
import math
import time
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from tests.support.linearizability.history import History, Operation, Outcome
from tests.support.linearizability.models import ANYTIME, FOREVER, MODELS, Model, State, Window

PART_SECONDS_MAX = 10.0
# At about 300 bytes each, this fits a small machine and takes about 10 seconds to visit.
PART_CONFIGURATIONS_MAX = 3_000_000
_CLOCK_EVERY = 256
# Time limit for minimizing a failure, which is reported either way.
_SHRINK_SECONDS_MAX = 5.0


class Verdict(StrEnum):
    """Outcome of a check. Only `ok` is a success."""

    OK = "ok"
    ILLEGAL = "illegal"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartResult:
    """Result for one part: operations that share no key with the rest.

    Attributes:
        operations: In call order, without refused operations.
        order: The linearization if `ok`. Otherwise the longest order found, which explains every
            result before `offender`.
        states: Possible states after each operation of `order`, as text.
        offender: The earliest-returning operation that no order explains.
        configurations: Number of configurations that the search visited.
        elapsed_s: CPU time used.
    """

    keys: tuple[str, ...]
    operations: tuple[Operation, ...]
    verdict: Verdict
    order: tuple[Operation, ...] = ()
    states: tuple[tuple[str, ...], ...] = ()
    offender: Operation | None = None
    configurations: int = 0
    elapsed_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """Result for a whole history.

    Attributes:
        verdict: `illegal` if any part is illegal, else `unknown` if any is unknown.
        parts: All parts, not minimized.
        failing: The smallest part that is not ok, minimized if illegal.
    """

    verdict: Verdict
    parts: tuple[PartResult, ...]
    failing: PartResult | None

    @property
    def is_ok(self) -> bool:
        return self.verdict is Verdict.OK

    def __str__(self) -> str:
        operations = sum(len(part.operations) for part in self.parts)
        counts = [sum(part.verdict is verdict for part in self.parts) for verdict in Verdict]
        configurations = sum(part.configurations for part in self.parts)
        slowest_s = max((part.elapsed_s for part in self.parts), default=0.0)
        text = (
            f"{self.verdict}: {operations} operations in {len(self.parts)} parts "
            f"({counts[0]} ok, {counts[1]} illegal, {counts[2]} unknown), "
            f"{configurations} configurations, slowest part {slowest_s:.2f} s"
        )
        if self.failing is not None:
            text += f"\n{explain(self.failing)}"
            if self.failing.offender is not None:
                text += f" It returned at {self.failing.offender.returned_us} us."
        return text


def explain(part: PartResult) -> str:
    """Describe a part's verdict in a sentence or two."""
    keys = ", ".join(part.keys)
    if part.verdict is Verdict.OK:
        return f"{keys}: one order explains all {len(part.order)} operations."
    if part.offender is None:
        return (
            f"{keys}: the search over {len(part.operations)} operations ended at its limit, "
            f"after {part.configurations} configurations; nothing is shown."
        )
    state = " or ".join(part.states[-1]) if part.states else "nothing"
    return (
        f"{keys}: no order of {len(part.operations)} operations explains "
        f"[{_short(str(part.offender))}]. The longest order of those before it takes "
        f"{len(part.order)} and leaves {_short(state)}."
    )


def _short(text: str) -> str:
    return text if len(text) <= 120 else f"{text[:50]} … {text[-60:]}"


@dataclass(slots=True)
class Budget:
    """Time and memory limits of a search.

    Args:
        seconds: Time limit, measured by `clock`.
        configurations: Maximum number of configurations to visit.
        clock: Monotonic, in seconds. CPU time by default, so load does not affect the verdict.
    """

    seconds: float = PART_SECONDS_MAX
    configurations: int = PART_CONFIGURATIONS_MAX
    clock: Callable[[], float] = time.process_time
    visited: int = 0
    _started_s: float = field(default=0.0, init=False)

    def __post_init__(self) -> None:
        self._started_s = self.clock()

    @property
    def elapsed_s(self) -> float:
        return self.clock() - self._started_s

    def visit(self) -> bool:
        """Count one configuration and return whether the budget allows it."""
        self.visited += 1
        if self.visited > self.configurations:
            return False
        return self.visited % _CLOCK_EVERY != 1 or self.elapsed_s < self.seconds


def check(
    history: History,
    *,
    model: Model | None = None,
    seconds_a_part: float = PART_SECONDS_MAX,
    configurations_a_part: int = PART_CONFIGURATIONS_MAX,
    clock: Callable[[], float] = time.process_time,
) -> CheckResult:
    """Check a history for linearizability.

    Args:
        history: The complete history.
        model: Overrides the model that the history names.
        seconds_a_part: Time limit per part, after which its verdict is unknown.
        configurations_a_part: Likewise, a limit on visited configurations.
        clock: Clock for the time limit; see `Budget`.

    Raises:
        HistoryError: The model does not support an operation.
    """
    if model is None:
        model = dataclasses.replace(
            MODELS[history.model],
            early_us=history.early_us,
            late_us=history.late_us,
            least_ahead_us=history.least_ahead_us,
            most_ahead_us=history.most_ahead_us,
            offsets_us=history.offsets_us,
            lease_early_us=history.lease_early_us,
            lease_late_us=history.lease_late_us,
        )
    results = []
    for operations in model.partition(history.operations):
        budget = Budget(seconds_a_part, configurations_a_part, clock)
        results.append(_check_part(model, operations, budget))
    failed = [part for part in results if part.verdict is not Verdict.OK]
    if not failed:
        return CheckResult(verdict=Verdict.OK, parts=tuple(results), failing=None)
    illegal = [part for part in failed if part.verdict is Verdict.ILLEGAL]
    failing = min(illegal or failed, key=_size)
    if illegal:
        failing = _shrink(model, failing, Budget(_SHRINK_SECONDS_MAX, clock=clock))
    return CheckResult(verdict=failing.verdict, parts=tuple(results), failing=failing)


def _size(part: PartResult) -> int:
    """Count the operations called until the offender returned; only these are reported."""
    if part.offender is None or part.offender.returned_us is None:
        return len(part.operations)
    return sum(one.called_us <= part.offender.returned_us for one in part.operations)


def _check_part(model: Model, operations: Sequence[Operation], budget: Budget) -> PartResult:
    search = _Search(model, operations, budget)
    verdict = search.run()
    if verdict is Verdict.UNKNOWN and (legal := _with_few_unknowns(model, operations, budget)):
        return _part_result(model, legal, Verdict.OK, None, budget)
    # Pruning by later reads ends the search long before the real offender.
    if verdict is Verdict.ILLEGAL and search.beacons:
        search = _first_offence(model, operations, budget) or search
    offender = search.offender if verdict is Verdict.ILLEGAL else None
    return _part_result(model, search, verdict, offender, budget)


def _with_few_unknowns(
    model: Model, operations: Sequence[Operation], spent: Budget
) -> _Search | None:
    """Return a search that has found an order, within a second budget of the same size."""
    budget = dataclasses.replace(spent, visited=0)
    for count in range(sum(one.outcome is Outcome.UNKNOWN for one in operations)):
        search = _Search(model, operations, budget, optional_max=count)
        if (verdict := search.run()) is not Verdict.ILLEGAL:
            return search if verdict is Verdict.OK else None
    return None


def _part_result(
    model: Model, search: _Search, verdict: Verdict, offender: Operation | None, budget: Budget
) -> PartResult:
    order = tuple(search.operations[position] for position in search.order)
    keys = {key for operation in search.operations for key in operation.keys}
    return PartResult(
        keys=tuple(sorted(keys)),
        operations=tuple(search.operations),
        verdict=verdict,
        order=order,
        states=tuple(
            tuple(sorted(model.describe(state) for state in states))
            for states in search.states_along(search.order)
        ),
        offender=offender,
        configurations=budget.visited,
        elapsed_s=budget.elapsed_s,
    )


def _first_offence(model: Model, operations: Sequence[Operation], budget: Budget) -> _Search | None:
    """Bisect for the first return that makes the history illegal.

    This works because every prefix of a linearizable history is linearizable. Returns the search
    that ends just before that return, with the offender, or None if the budget runs out.
    """
    returns = sorted({_return_us(one) for one in operations} - {FOREVER})
    verdicts: dict[int, Verdict] = {}

    def is_illegal(cut_us: int) -> bool:
        verdicts[cut_us] = _Search(model, operations, budget, cut_us=cut_us).run()
        return verdicts[cut_us] is Verdict.ILLEGAL

    cut_us = returns[bisect_left(returns, True, hi=len(returns) - 1, key=is_illegal)]
    search = _Search(model, operations, budget, cut_us=cut_us - 1)
    if Verdict.UNKNOWN in verdicts.values() or search.run() is not Verdict.OK:
        return None
    taken = set(search.order)
    search.offender = next(
        one
        for position, one in enumerate(search.operations)
        if _return_us(one) == cut_us and position not in taken
    )
    return search


def _shrink(model: Model, part: PartResult, budget: Budget) -> PartResult:
    """Cut the part after its offender and drop irrelevant reads.

    Both make a history easier to explain, so an illegal remainder proves that the whole is illegal.
    That would not hold for dropping a write.
    """
    if part.offender is None:
        return part
    cut_us = _return_us(part.offender)
    kept = [
        one
        for one in part.operations
        if one.called_us <= cut_us
        and not (model.is_observation(one) and _return_us(one) > cut_us)
        and not (one.outcome is Outcome.UNKNOWN and model.is_pure_read(one))
    ]
    if _Search(model, kept, budget, cut_us=cut_us).run() is not Verdict.ILLEGAL:
        return part
    size = max(1, len(kept) // 2)
    while True:
        droppable = [one for one in kept if model.is_observation(one) and one is not part.offender]
        for first in range(0, len(droppable), size):
            chunk = {id(one) for one in droppable[first : first + size]}
            fewer = [one for one in kept if id(one) not in chunk]
            if _Search(model, fewer, budget, cut_us=cut_us).run() is Verdict.ILLEGAL:
                kept = fewer
        if size == 1 or budget.elapsed_s > budget.seconds:
            break
        size //= 2
    before = _Search(model, kept, Budget(clock=budget.clock), cut_us=cut_us - 1)
    if before.run() is not Verdict.OK:
        return part
    told = _part_result(model, before, Verdict.ILLEGAL, part.offender, budget)
    return dataclasses.replace(told, configurations=part.configurations, elapsed_s=part.elapsed_s)


def _return_us(operation: Operation) -> int:
    """Return an operation's return time, or `FOREVER` if its outcome is unknown."""
    if operation.outcome is Outcome.UNKNOWN or operation.returned_us is None:
        return FOREVER
    return operation.returned_us


class _Frame(NamedTuple):
    """A configuration on the search stack, with its untried choices."""

    taken: int
    number: int
    limit_us: int
    choices: list[int]
    unseen: list[int]
    # Length of the path before the operations that led here.
    length: int


class _Search:
    """One search for a linearization.

    Operations are bits of an integer, in call order. Sets of states are numbered, so a
    configuration is two integers.

    Args:
        operations: The operations of one part, without refused ones.
        budget: May be shared with other searches.
        cut_us: Operations that return later are optional, but their results must still fit.
        optional_max: How many optional operations an order may take. With such a limit, the
            verdict `illegal` proves nothing.

    Attributes:
        operations: The relevant operations, in call order.
        order: Positions in `operations`: the linearization, or the longest prefix.
        offender: The operation that ends this prefix; None if everything is explained.
        beacons: Positions of the reads that are used to prune earlier states.
    """

    def __init__(
        self,
        model: Model,
        operations: Sequence[Operation],
        budget: Budget,
        *,
        cut_us: int = FOREVER,
        optional_max: float = math.inf,
    ) -> None:
        self.operations = sorted(
            # A read of unknown outcome has no result and no effect.
            (one for one in operations if one.outcome is Outcome.OK or not model.is_pure_read(one)),
            key=lambda one: (one.called_us, _return_us(one)),
        )
        self.order: list[int] = []
        self.offender: Operation | None = None
        self._model = model
        self._budget = budget
        self._optional_max = optional_max
        self._calls = [one.called_us for one in self.operations]
        self._returns = [
            end_us if (end_us := _return_us(one)) <= cut_us else FOREVER for one in self.operations
        ]
        self._required = sum(
            1 << position for position, end_us in enumerate(self._returns) if end_us != FOREVER
        )
        self._all = (1 << len(self.operations)) - 1
        self._observations = sum(
            1 << position
            for position, one in enumerate(self.operations)
            if model.is_observation(one)
        )
        self._unseen = self._required & sum(
            1 << position
            for position, is_unseen in enumerate(model.unseen(self.operations))
            if is_unseen
        )
        self._is_timeless = model.is_timeless(self.operations)
        self._elder = self._elders()
        self.beacons = self._find_beacons()
        self._sets: list[frozenset[State]] = []
        self._numbers: dict[frozenset[State], int] = {}
        self._steps: dict[tuple[int, int, Window], int] = {}
        self._hopeful: dict[tuple[int, int], int] = {}
        # Maps state number, then required operations taken, to the minimal sets of optional
        # operations taken.
        self._seen: list[dict[int, tuple[int, ...]]] = []
        self._path: list[int] = []
        self._best_us = -1

    def _elders(self) -> list[int]:
        """Return, per position, the bit of the previous identical unknown operation."""
        last: dict[object, int] = {}
        elders = [0] * len(self.operations)
        for position, one in enumerate(self.operations):
            if one.outcome is Outcome.UNKNOWN:
                likeness = (one.kind, one.keys, one.arguments)
                elders[position] = last.get(likeness, 0)
                last[likeness] = 1 << position
        return elders

    def _find_beacons(self) -> list[int]:
        """Return the positions of the beacons among the required operations."""
        places = {id(one): position for position, one in enumerate(self.operations)}
        positions = [places[id(one)] for one in self._model.beacons(self.operations)]
        return [position for position in positions if self._required >> position & 1]

    # ------------------------------------------------------------------------ states

    def _number(self, states: frozenset[State]) -> int:
        number = self._numbers.get(states)
        if number is None:
            number = self._numbers[states] = len(self._sets)
            self._sets.append(states)
            self._seen.append({})
        return number

    def _step(self, number: int, position: int, window: Window) -> int:
        """Return the number of the set of states after an operation; 0 is the empty set."""
        known = self._steps.get((number, position, window))
        if known is not None:
            return known
        operation = self.operations[position]
        states: set[State] = set()
        for state in self._sets[number]:
            states |= self._model.step(state, operation, window)
        after = self._number(frozenset(states))
        self._steps[number, position, window] = after
        return after

    def _keep_hopeful(self, number: int, taken: int) -> int:
        """Drop states that a later read rules out; the shortest read prunes most."""
        for read in self.beacons:
            if not taken >> read & 1:
                return self._leading_to(self._leading_to(number, read), self.beacons[-1])
        return number

    def _leading_to(self, number: int, read: int) -> int:
        """Return the number of the subset of states that can precede a read."""
        hopeful = self._hopeful.get((number, read))
        if hopeful is None:
            beacon = self.operations[read]
            hopeful = self._hopeful[number, read] = self._number(
                frozenset(
                    state for state in self._sets[number] if self._model.can_lead_to(state, beacon)
                )
            )
        return hopeful

    def _window(self, taken: int, limit_us: int) -> Window:
        """Return the interval in which the last operation taken takes effect.

        It runs from the latest call among the taken operations to the earliest return among the
        remaining ones, including this one.
        """
        if self._is_timeless:
            return ANYTIME
        return Window(self._calls[taken.bit_length() - 1], limit_us)

    def states_along(self, order: Sequence[int]) -> list[frozenset[State]]:
        """Return the states after each operation of an order."""
        along = []
        taken = 0
        states = frozenset({self._model.initial()})
        for position in order:
            _, limit_us = self._candidates(taken)
            taken |= 1 << position
            window = self._window(taken, limit_us)
            operation = self.operations[position]
            states = frozenset().union(
                *(self._model.step(state, operation, window) for state in states)
            )
            along.append(states)
        return along

    # ------------------------------------------------------------------------ search

    def run(self) -> Verdict:
        """Search until there is a verdict or the budget runs out."""
        self._number(frozenset())
        first = self._number(frozenset({self._model.initial()}))
        stack: list[_Frame] = []
        entered: tuple[int, int, int] | None = (0, first, 0)
        while entered is not None:
            if not self._budget.visit():
                return Verdict.UNKNOWN
            taken, number, length = entered
            taken, choices, limit_us = self._take_observations(taken, number)
            self._note_progress(limit_us, taken)
            if limit_us == FOREVER:
                return Verdict.OK
            unseen = [one for one in choices if self._unseen >> one & 1]
            if self._is_dominated(taken, number):
                choices = []
            # Unseen values are interchangeable, so trying one is enough.
            choices = [one for one in choices if not self._unseen >> one & 1] + unseen[:1]
            choices.sort(key=self._returns.__getitem__, reverse=True)
            stack.append(_Frame(taken, number, limit_us, choices, unseen, length))
            entered = self._next(stack)
        return Verdict.ILLEGAL

    def _next(self, stack: list[_Frame]) -> tuple[int, int, int] | None:
        """Take the next valid choice, backtracking as needed.

        Returns the operations taken, the state number and the previous path length.
        """
        while stack:
            frame = stack[-1]
            while frame.choices:
                position = frame.choices.pop()
                elder = self._elder[position]
                if elder and not frame.taken & elder:
                    continue
                bit = 1 << position
                taken = frame.taken | bit
                if (taken & ~self._required).bit_count() > self._optional_max:
                    continue
                after = self._step(frame.number, position, self._window(taken, frame.limit_us))
                # Skip an optional operation that changes nothing.
                if after == frame.number and not self._required & bit:
                    continue
                after = self._keep_hopeful(after, taken)
                if after:
                    length = len(self._path)
                    if self._model.is_blind(self.operations[position]):
                        self._path += [one for one in frame.unseen if one != position]
                        taken |= sum(1 << one for one in frame.unseen if one != position)
                    self._path.append(position)
                    return taken, after, length
            stack.pop()
            del self._path[frame.length :]
        return None

    def _candidates(self, taken: int) -> tuple[list[int], int]:
        """Return the operations that may come next, and the earliest remaining return time."""
        limit_us = FOREVER
        found = []
        rest = self._all & ~taken
        while rest:
            low = rest & -rest
            position = low.bit_length() - 1
            if self._calls[position] > limit_us:
                break
            found.append(position)
            limit_us = min(limit_us, self._returns[position])
            rest ^= low
        return found, limit_us

    def _take_observations(self, taken: int, number: int) -> tuple[int, list[int], int]:
        """Take all fitting operations that change nothing; return the remaining candidates."""
        while True:
            found, limit_us = self._candidates(taken)
            latest_us = self._calls[taken.bit_length() - 1] if taken else -1
            before = taken
            for position in found:
                bit = 1 << position
                if not self._observations & self._required & bit:
                    continue
                if not self._is_timeless and self._calls[position] > latest_us:
                    continue
                if self._step(number, position, self._window(taken | bit, limit_us)) == number:
                    taken |= bit
                    self._path.append(position)
            if taken == before:
                return taken, found, limit_us

    def _is_dominated(self, taken: int, number: int) -> bool:
        """Return whether a subset of these optional operations got here; if not, record it."""
        seen = self._seen[number]
        required = taken & self._required
        optional = taken ^ required
        others = seen.get(required, ())
        for other in others:
            if other & optional == other:
                return True
        seen[required] = (*(one for one in others if one & optional != optional), optional)
        return False

    def _note_progress(self, limit_us: int, taken: int) -> None:
        """Keep the best order so far, which explains all that returned before `limit_us`."""
        if limit_us > self._best_us or (
            limit_us == self._best_us and len(self._path) > len(self.order)
        ):
            self._best_us = limit_us
            self.order = list(self._path)
            self.offender = None
            if limit_us != FOREVER:
                self.offender = next(
                    self.operations[position]
                    for position in self._candidates(taken)[0]
                    if self._returns[position] == limit_us
                )
