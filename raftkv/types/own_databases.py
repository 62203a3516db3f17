"""What a user that is bound to databases may see of a node's status.

Such a user sees the totals of the cluster, and no name or figure of another database.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Final

from raftkv.types.status import Status, fence_text

# The databases in which a user may access keys; None for all of them.
type Databases = frozenset[int] | None

# The fields that list items with a `db`, in a status and in a report for the live page.
_BY_DATABASE: Final = ("caches", "databases")


def status_within(status: Status, databases: Databases) -> Status:
    """Return the status as a user of these databases sees it."""
    if databases is None:
        return status
    fields: dict[str, Any] = {
        name: tuple(one for one in getattr(status, name) if one.db in databases)
        for name in _BY_DATABASE
    }
    fields["fenced_databases"] = tuple(db for db in status.fenced_databases if db in databases)
    if 0 not in databases:
        fields["search_indexes"] = ()
    fields |= {f"{kind}_warning": "" for kind in _hidden(databases)}
    return replace(status, **fields)


def report_within(report: dict[str, Any], databases: frozenset[int]) -> dict[str, Any]:
    """The same for a node's report in its JSON form, or for some of its fields."""
    fields: dict[str, Any] = {
        name: [one for one in report.get(name, ()) if one["db"] in databases]
        for name in _BY_DATABASE
    }
    if 0 not in databases:
        fields |= {"search_indexes": [], "search_index_count": 0}
    hidden = _hidden(databases)
    warnings = dict(report.get("warnings", {}))
    own = tuple(f"database {db} " for db in databases)
    limits = warnings.get("database_limit", "").split("; ")
    warnings["database_limit"] = "; ".join(text for text in limits if text.startswith(own))
    fenced = map(int, re.findall(r"\d+", warnings.get("fence", "")))
    warnings["fence"] = fence_text([db for db in fenced if db in databases])
    fields["warnings"] = {
        kind: text for kind, text in warnings.items() if text and kind not in hidden
    }
    return {name: fields.get(name, value) for name, value in report.items()}


def _hidden(databases: frozenset[int]) -> tuple[str, ...]:
    """Return the kinds of warnings that may name a cache rule or an index of another database."""
    return ("settings",) if 0 in databases else ("settings", "search")
