"""Model rules for a returned pop, which is a pop followed by a push; see `models`.

Between the two, the elements wait under a *ticket* in a second key, which only the model has. A
flush must remove that key too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from tests.support.linearizability.cells import (
    Cell,
    Kind,
    Result,
    Window,
    elements_of,
    put,
    with_elements,
)
from tests.support.linearizability.rules.lists import LIST_KINDS
from tests.support.linearizability.rules.sorted_sets import SORTED_SET_KINDS

_TICKETS = "tickets"
_NO_TIME = Window(0, 0)


def _take(cells: dict[str, Cell], key: str, arguments: Sequence[Any]) -> Result:
    held, ticket, end, count = arguments
    if (cell := cells.get(key)) is None:
        return None
    pop = LIST_KINDS["pop"] if end in ("left", "right") else SORTED_SET_KINDS["zpop"]
    rest, taken = pop.rule(cell, (end, count), _NO_TIME)
    put(cells, key, rest)
    tickets = (*elements_of(cells.get(held), _TICKETS), (ticket, end, taken, *cell[1:]))
    put(cells, held, with_elements(None, _TICKETS, sorted(tickets)))
    return taken


def _give_back(cells: dict[str, Cell], key: str, arguments: Sequence[Any]) -> Result:
    held, ticket = arguments
    tickets = {one[0]: one for one in elements_of(cells.get(held), _TICKETS)}
    if ticket not in tickets:
        return 0
    _, end, taken, *deadlines = tickets.pop(ticket)
    put(cells, held, with_elements(None, _TICKETS, [*tickets.values()]))
    before = cells.get(key)
    if end in ("left", "right"):
        cell, _ = LIST_KINDS["push"].rule(before, (end, *reversed(taken)), _NO_TIME)
        count = len(taken)
    else:
        cell, count = SORTED_SET_KINDS["zadd"].rule(before, (("nx",), *taken), _NO_TIME)
    cells[key] = cell if before else Cell(cell.value, *deadlines)
    # A deadline that has passed leaves nothing, as the next operation will find.
    return range(0, count + 1, count) if not before and cells[key].has_deadline else count


RETURN_KINDS: dict[str, Kind] = {
    "take": Kind(None, 4, 4, (None,), _take),
    "giveback": Kind(None, 2, 2, (), _give_back),
}
