"""A model's state of one key (a cell), and the building blocks of rules.

A rule is a pure function from a cell, a command's arguments and its time window to the next cell
and the result. If the client cannot know what happened, as with SPOP, it returns several such
pairs. If many results are valid and nothing changes, the result is a `range` or a `Sample`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from tests.support.linearizability.history import Value

FOREVER = 2**62
# Later than any time, so a key without a deadline never expires.
NEVER = FOREVER + 1

# A string, or the name of another type and its elements in canonical order.
type Content = str | tuple[str, tuple[Any, ...]]


class Cell(NamedTuple):
    """An existing key, with the range of its deadline on the history's clock."""

    value: Content
    first_deadline_us: int = NEVER
    last_deadline_us: int = NEVER

    @property
    def has_deadline(self) -> bool:
        return self.first_deadline_us != NEVER


class Window(NamedTuple):
    """The interval in which an operation takes effect, and the tolerances of expiry."""

    first_us: int
    last_us: int
    early_us: int = 0
    late_us: int = 0
    least_ahead_us: int = 0
    most_ahead_us: int = 0
    lease_early_us: int = 0
    lease_late_us: int = 0

    def lease_deadline(self, value: Content, ttl_ms: int) -> Cell:
        """Return a cell that expires with a lease renewed in this window."""
        return Cell(
            value,
            self.first_us + ttl_ms * 1000 - self.lease_early_us,
            self.last_us + ttl_ms * 1000 + self.lease_late_us,
        )

    def deadline(self, value: Content, ttl_ms: int) -> Cell:
        """Return a cell that expires `ttl_ms` after this window."""
        return Cell(
            value,
            self.first_us + ttl_ms * 1000 - self.early_us,
            self.last_us + ttl_ms * 1000 + self.late_us,
        )

    def until(self, value: Content, deadline_us: int) -> Cell:
        """Return a cell that expires at `deadline_us` on the store's clock."""
        return Cell(
            value,
            deadline_us - self.most_ahead_us - self.early_us,
            deadline_us - self.least_ahead_us + self.late_us,
        )


class Sample(NamedTuple):
    """A result for which any selection of `elements` is valid.

    Attributes:
        count: Number of distinct elements, or all if there are fewer. If negative, exactly `-count`
            elements, which may repeat.
    """

    elements: tuple[Value, ...]
    count: int

    def fits(self, told: Value) -> bool:
        """Return whether `told` is a valid selection, in any order."""
        if not isinstance(told, tuple) or not all(one in self.elements for one in told):
            return False
        if self.count < 0:
            return len(told) == (-self.count if self.elements else 0)
        return len(set(told)) == len(told) == min(self.count, len(self.elements))


type Result = Value | range | Sample
type Effect = tuple[Cell | None, Result]
type Rule = Callable[[Cell | None, Sequence[Value], Window], Effect | list[Effect]]
# A rule on several keys: modifies the cells and returns the result.
type AcrossRule = Callable[[dict[str, Cell], str, Sequence[Any]], Value]


class Kind(NamedTuple):
    """One kind of operation.

    Attributes:
        rule: Rule for a single key.
        idle_results: Results that prove nothing changed; None if the kind never writes.
        across: Rule for several keys, used instead of `rule` and only in a transaction. The first
            argument names the other key or keys.
    """

    rule: Rule | None
    arguments_min: int = 0
    arguments_max: int = 0
    idle_results: tuple[Value, ...] | None = ()
    across: AcrossRule | None = None


class ImpossibleError(Exception):
    """The command would have failed in this state, so it cannot have taken effect."""


def elements_of(cell: Cell | None, type_name: str) -> tuple[Any, ...]:
    """Return the elements of a collection; empty for a missing key."""
    if cell is None:
        return ()
    if not isinstance(cell.value, tuple) or cell.value[0] != type_name:
        raise ImpossibleError
    return cell.value[1]


def with_elements(cell: Cell | None, type_name: str, elements: Sequence[Any]) -> Cell | None:
    """Return the cell with new elements and the same deadline; None if it is empty."""
    if not elements:
        return None
    return (cell or Cell(""))._replace(value=(type_name, tuple(elements)))


def put(cells: dict[str, Cell], key: str, cell: Cell | None) -> None:
    """Set a key's cell, or remove the key if `cell` is None."""
    if cell is None:
        cells.pop(key, None)
    else:
        cells[key] = cell


def number_of(value: Value) -> int:
    """Convert an integer or its text to an integer."""
    if isinstance(value, tuple) or value is None:
        raise ImpossibleError
    try:
        return int(value)
    except ValueError:
        raise ImpossibleError from None


def added_halves(text: str, amount: str) -> str:
    """Add multiples of 0.5, whose sum is exact and has an unambiguous text form."""
    halves = round(2 * float(text)) + round(2 * float(amount))
    return str(halves // 2) if halves % 2 == 0 else repr(halves / 2)


def read_rule(view: Callable[[Cell | None], Any], look: Callable[..., Result]) -> Rule:
    """Return the rule of a read: `look` gets the `view` of the cell, and the arguments."""
    return lambda cell, arguments, _: (cell, look(view(cell), *arguments))
