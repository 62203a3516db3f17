"""The places that show a status field, as its annotation names them.

    term: Annotated[Term, RAFT, METRIC, REPORT, "Current term"]
    apply_lag_ms: Annotated[int, RAFT, "raftkv_apply_lag_seconds", "Time for which ..."]

A place is the prefix of its names. Alone, it shows the field under the field's own name; any other
name is written in full. The description comes last, and is also the help text of the metric. A
property is declared in the same way, in its return type.
"""

from __future__ import annotations

from dataclasses import is_dataclass
from functools import cache
from typing import Any, Final, NamedTuple, get_type_hints

# RAFT STATUS and INFO raft.
RAFT: Final = "raft_"
# /metrics. A field in milliseconds is shown in seconds, so it needs another name.
METRIC: Final = "raftkv_"
# The report for the live page. `admin.reports.NodeReport` must have a field of that name.
REPORT: Final = "report:"


class Shown(NamedTuple):
    """A field in one place. `path` is its attribute, such as `term` or `files.repairs`."""

    path: str
    description: str


@cache
def _annotations(owner: type) -> dict[str, Any]:
    hints = get_type_hints(owner, include_extras=True)
    for attribute, member in vars(owner).items():
        if isinstance(member, property):
            hints[attribute] = get_type_hints(member.fget, include_extras=True)["return"]
    return hints


def shown_in(place: str, owner: type) -> dict[str, Shown]:
    """Return the fields and properties of a class that a place shows, by their names there."""
    found = {}
    for attribute, hint in _annotations(owner).items():
        if isinstance(hint, type) and is_dataclass(hint):
            for name, inner in shown_in(place, hint).items():
                found[name] = Shown(f"{attribute}.{inner.path}", inner.description)
        *names, description = getattr(hint, "__metadata__", ("",))
        for name in names:
            if name.startswith(place):
                found[place + attribute if name == place else name] = Shown(attribute, description)
    return found
