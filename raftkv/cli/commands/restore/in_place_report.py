"""What `raftkv restore --in-place` prints: the plan, the undo and the result."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Collection, Mapping, Set
from typing import Any, Final

import click

from raftkv.cli import terminal
from raftkv.cli.commands.restore.undo import undo_command
from raftkv.cli.target import Target
from raftkv.cli.transfers import counted
from raftkv.migrate.compare.values import quoted
from raftkv.migrate.in_place.differences import Differences, located
from raftkv.migrate.in_place.markers import Marker

_NAMES_SHOWN: Final = 5
# No later command can list these.
_ALWAYS_NAMED: Final = ("gone", "left")
_TITLES: Final = {
    "delete": "Delete",
    "overwrite": "Overwrite",
    "create": "Create",
    "expired": "Expired since then, so absent afterwards (see --keep-ttl)",
    "leased": "Left alone because of a lease, then or now",
    "gone": "Left absent, because an earlier run restored them and a client may have taken them",
    "left": "Left as they are, because they were written or removed after the backup",
    "evicted": "Evicted by cache rules",
    "extra": "Only in the cluster",
    "changed": "Different",
    "missing": "Missing from the cluster",
}
_CAUTION: Final = (
    "Users, settings, cache rules, functions and scripts stay as they are now.\n"
    "The restore is not atomic: clients see a mix of both states until it ends.\n"
    "Stop all writers first: counters and Redis-style locks go back."
)

_Keys = Mapping[str, Collection[bytes]]


class InPlaceReport:
    """Prints each step as text, or as one line of JSON with the `facts` of the moment."""

    def __init__(self, facts: dict[str, Any], *, as_json: bool) -> None:
        self._as_json = as_json
        self._facts = facts
        self._moment = f"revision {facts['revision']} ({facts['time']})"
        self._scope = "the cluster" if facts["db"] is None else f"database {facts['db']}"

    def warn(self, text: str) -> None:
        self._facts["warnings"].append(text)
        terminal.echo_warning(text)

    def plan(self, plan: Differences, expired: Collection[bytes], *, blocked_clients: int) -> None:
        keys: _Keys = {
            "delete": plan.extra, "overwrite": plan.changed, "create": plan.missing,
            "expired": expired, "leased": plan.leased, "gone": plan.gone,
        }  # fmt: skip
        is_dry = self._facts["dry_run"]
        if blocked_clients:
            who = "1 client is" if blocked_clients == 1 else f"{blocked_clients:,} clients are"
            self.warn(
                f"{who} blocked in a command such as BLPOP, and would take restored jobs at once; "
                "stop the workers first"
            )
        if self._as_json:
            self._echo_json(
                "plan", keys, names=is_dry, equal=plan.equal, blocked_clients=blocked_clients,
                indexes=_index_rows(plan),
            )  # fmt: skip
        else:
            click.echo(f"To take {self._scope} back to {self._moment}:")
            _list(keys, is_whole=is_dry)
            _list_indexes(plan)
            click.echo(f"  Already equal: {counted(plan.equal, 'key')}")
        if plan.differs:
            click.echo(_CAUTION, err=self._as_json)
        if is_dry and not self._as_json:
            click.echo("This is a dry run; nothing was changed.")

    def backup(self, file: str, summary: str, *, is_partly_restored: bool) -> None:
        if self._as_json:
            self._echo_json("backup", {}, file=file, partly_restored=is_partly_restored)
        else:
            state = "partly restored" if is_partly_restored else "present"
            terminal.echo_value(f"Saved and verified the {state} state: {file} ({summary})")
            if is_partly_restored:
                click.echo("Keep it: the undo lacks what clients have written since the first run.")

    def undo(self, marker: Marker, target: Target) -> None:
        command = undo_command(marker, target)
        if self._as_json:
            self._echo_json("undo", {}, file=marker.file, command=command)
        else:
            terminal.echo_value(f"To undo the restore, back to {marker.time}:\n  {command}")

    def result(
        self, found: Differences, *, has_written: bool, left: Set[bytes] = frozenset()
    ) -> None:
        """Report the comparison; `left` has the keys that the run did not dare to change."""
        differing: _Keys = {
            "extra": found.extra,
            "changed": found.changed,
            "missing": found.missing,
        }
        still_left = [key for some in differing.values() for key in some if key in left]
        keys: _Keys = {
            **differing, "left": still_left,
            "leased": found.leased, "evicted": found.evicted, "gone": found.gone,
        }  # fmt: skip
        if self._as_json:
            self._echo_json(
                "result", keys, names=True, equal=found.equal, matches=not found.differs,
                indexes=_index_rows(found),
            )  # fmt: skip
            return
        if found.differs:
            click.echo(f"Compared: {self._scope} differs from {self._moment}:")
        else:
            click.echo(
                f"{'Restored and compared' if has_written else 'Nothing to change'}: {self._scope} "
                f"equals {self._moment} in {counted(found.equal, 'key')}"
                f"{'. The exceptions:' if any(keys.values()) else '.'}"
            )
        others = {kind: set(some) - left for kind, some in differing.items()}
        _list({**keys, **others}, is_whole=False)
        _list_indexes(found)
        if found.gone and not found.count:
            click.echo("To bring those back after all, use --keys instead of --in-place.")

    def _echo_json(self, step: str, keys: _Keys, *, names: bool = False, **fields: Any) -> None:
        fields |= {kind: len(some) for kind, some in keys.items()}
        if names:
            fields["names"] = {
                kind: [one._asdict() for one in sorted(map(located, some))]
                for kind, some in keys.items()
                if some
            }
        terminal.echo_json({"step": step, **self._facts, **fields})


def _index_rows(found: Differences) -> list[dict[str, object]]:
    return [{"index": name, "action": action} for name, action in found.indexes.items()]


def _list_indexes(found: Differences) -> None:
    for name, action in found.indexes.items():
        terminal.echo_value(f"  Search index to {action}: {quoted(name)}")


def _list(keys: _Keys, *, is_whole: bool) -> None:
    for kind, some in keys.items():
        if not some:
            continue
        databases = sorted(Counter(located(key).db for key in some).items())
        places = ", ".join(f"{count:,} in db {number}" for number, count in databases)
        click.echo(f"  {_TITLES[kind]}: {counted(len(some), 'key')} ({places})")
        most = len(some) if is_whole or kind in _ALWAYS_NAMED else _NAMES_SHOWN
        for database, name in heapq.nsmallest(most, map(located, some)):
            terminal.echo_value(f"    db {database}  {quoted(name)}")
        if len(some) > most:
            click.echo(f"    and {len(some) - most:,} more; --dry-run lists all")
