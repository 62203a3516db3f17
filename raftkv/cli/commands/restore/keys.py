"""`raftkv restore --keys`: copies keys of a past state into a running cluster, or previews that."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import click

from raftkv.backup.restore import PastState
from raftkv.cli import terminal
from raftkv.cli.transfers import shown_progress
from raftkv.encoding.text import count_of, printable
from raftkv.errors import CommandError, IndefiniteError, RaftKvError
from raftkv.kv.commands.indexes import UNKNOWN_INDEX
from raftkv.migrate.backup_keys import BackupKeys, TargetKey
from raftkv.migrate.indexes import about, read_index
from raftkv.migrate.redis_importer import RedisImporter
from raftkv.migrate.redis_records import BATCH_KEYS, Clients
from raftkv.migrate.staging import sender

_NAMES_SHOWN: Final = 20
_OUTCOMES: Final = {
    "replaced": "Of these, existing keys that would be overwritten: {}.",
    "kept": "Not copied because they exist: {} (see --replace).",
    "expired": "Expired since then: {} (see --keep-ttl).",
    "leased": "Not copied because they belong to leases: {}.",
    "refused": "Refused by the cluster: {}.",
}


def with_present_clock(state: PastState, clients: Clients) -> PastState:
    """Let the deadlines follow later corrections of the clocks, if the user may ask for them."""
    try:
        info = clients(0).info("raft")
    except CommandError:
        return state
    return state.seen_by(info.get("raft_cluster_id", ""), int(info.get("raft_wall_offset_ms", 0)))


def copy(clients: Clients, keys: BackupKeys, *, replaces: bool) -> None:
    """Write the keys, and record the outcome of each in `keys.outcomes`."""
    with shown_progress("restore", keys.total, as_bytes=False) as show:
        importer = RedisImporter(
            clients,
            keys,
            keep_existing=not replaces,
            progress=lambda _offset, done: show(done),
            on_key=lambda one, outcome: keys.outcomes[outcome].append(
                TargetKey(one.database, one.key)
            ),
        )
        try:
            importer.run()
        except (RaftKvError, KeyboardInterrupt) as error:
            is_unknown = isinstance(error, IndefiniteError | KeyboardInterrupt)
            done = f"keys known to be copied: {importer.counts.keys}"
            raise (IndefiniteError if is_unknown else RaftKvError)(
                f"{str(error) or 'interrupted'}\n{done}; the command can be repeated"
            ) from None
    for name in keys.covering:
        if read_index(sender(clients(0)), name) == UNKNOWN_INDEX:
            keys.left_out.notes.append(about(name, "--keys copies no index; --in-place does"))


def preview(clients: Clients, keys: BackupKeys, *, replaces: bool) -> None:
    """Record in `keys.outcomes` what `copy` would do now."""
    if_it_exists = ("copied", "replaced") if replaces else ("kept",)
    for database, entries in keys.by_database.items():
        for start in range(0, len(entries), BATCH_KEYS):
            names = [name for name, _ in entries[start : start + BATCH_KEYS]]
            pipeline = clients(database).pipeline()
            for name in names:
                pipeline.command(b"EXISTS", name)
            for name, exists in zip(names, pipeline.execute(), strict=True):
                for outcome in if_it_exists if exists else ("copied",):
                    keys.outcomes[outcome].append(TargetKey(database, name))


def report(keys: BackupKeys, facts: dict[str, Any], *, as_json: bool) -> None:
    """Print the outcomes, with the names of skipped keys; in a dry run, with all names."""
    outcomes, is_dry = keys.outcomes, facts["dry_run"]
    named = {one: sorted(outcomes[one]) for one in (["copied"] * is_dry + [*_OUTCOMES])}
    if as_json:
        counts = {one: len(outcomes[one]) for one in ("copied", "kept", "expired", "leased")}
        names = {one: [name._asdict() for name in some] for one, some in named.items() if some}
        terminal.echo_json(facts | counts | {"left_out": dict(keys.left_out.keys), "names": names})
    else:
        databases = sorted(Counter(name.db for name in outcomes["copied"]).items())
        places = ", ".join(f"{count} into database {number}" for number, count in databases)
        click.echo(
            f"{'Would copy' if is_dry else 'Copied'} "
            f"{count_of(len(outcomes['copied']), 'key')} of revision {facts['revision']} "
            f"({facts['time']}){places and ': '}{places}."
        )
        for outcome, some in named.items():
            if some and outcome in _OUTCOMES:
                click.echo(_OUTCOMES[outcome].format(len(some)))
            _list(some, len(some) if is_dry else _NAMES_SHOWN)
    for line in keys.left_out.lines():
        click.echo(f"{click.style('left out:', fg='yellow')} {line}", err=True)


def _list(names: list[TargetKey], most: int) -> None:
    for database, key in names[:most]:
        click.echo(f"  db {database}  {printable(key)}")
    if len(names) > most:
        click.echo(f"  and {len(names) - most} more; --json and --dry-run list all")
