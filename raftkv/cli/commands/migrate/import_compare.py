"""`raftkv import --compare`: its output and exit code. `raftkv.migrate.compare` does the work."""

from __future__ import annotations

import contextlib
from collections import Counter
from typing import Any

import click

from raftkv.cli import terminal
from raftkv.cli.commands.migrate.import_sources import ImportOptions, open_for_comparison
from raftkv.cli.options import Target
from raftkv.cli.target import open_clients
from raftkv.cli.transfers import counted, file_errors, on_interrupt, shown_progress, summarise
from raftkv.errors import IndefiniteError, RaftKvError
from raftkv.migrate.compare.comparison import ComparisonScope, SourceComparison
from raftkv.migrate.compare.findings import KeyFindings
from raftkv.migrate.compare.values import DIFFERENCES, KeyFinding, Outcome, quoted
from raftkv.migrate.etcd_consul import DumpFile
from raftkv.migrate.redis_records import ImportSource
from raftkv.migrate.redis_source import RedisSource

_UNFINISHED = "the comparison is incomplete"


def compare_with(file: str, choices: ImportOptions, target: Target, *, tolerance_ms: int) -> None:
    """Print the differences, and exit with 1 unless everything was compared and is equal."""
    with contextlib.ExitStack() as stack, file_errors(file), on_interrupt(_UNFINISHED):
        source = open_for_comparison(file, choices, stack)
        clients = open_clients(target, stack, exactly_once=False)
        comparison = SourceComparison(
            clients, stack.enter_context(KeyFindings()),
            _scope_of(source, choices), tolerance_ms=tolerance_ms,
        )  # fmt: skip
        total = source.key_count if isinstance(source, RedisSource) else None
        if (
            isinstance(source, RedisSource)
            and choices.into in (None, source.database)
            and source.is_reached_by(clients(0), target.addresses)
        ):
            raise click.UsageError("This would compare the cluster with itself.")
        try:
            with shown_progress("compare", total, as_bytes=False) as show:
                comparison.run(source, show)
        except IndefiniteError as error:
            # Nothing was written, so no outcome is unknown.
            raise RaftKvError(f"{error}\n{_UNFINISHED}") from None
        _list_problems(comparison, target)
        if not _summarise(comparison, target):
            raise SystemExit(terminal.EXIT_FAILED)


def _scope_of(source: ImportSource, choices: ImportOptions) -> ComparisonScope:
    database, slots = choices.database, None
    if isinstance(source, DumpFile):
        database = 0
    elif isinstance(source, RedisSource):
        database, slots = source.database, source.visible_slots()
    return ComparisonScope(
        database if choices.into is None else choices.into, slots, choices.keep_existing
    )


def _list_problems(comparison: SourceComparison, target: Target) -> None:
    def show(subject: dict[str, Any], name: str, finding: KeyFinding) -> None:
        if target.json:
            terminal.echo_json({"difference": finding.outcome, **subject, "detail": finding.detail})
        else:
            line = terminal.printable_text(f"{finding.outcome:9} {name}: {finding.detail}")
            terminal.echo_bytes(line.encode())

    for database, key, finding in comparison.findings.problems():
        show({"db": database, "key": key}, f"db {database} {quoted(key)}", finding)
    for kind, findings in (("library", comparison.libraries), ("index", comparison.indexes)):
        for name, finding in findings.items():
            if finding.outcome in DIFFERENCES:
                show({kind: name}, f"{kind} {quoted(name)}", finding)
    for gap in comparison.gaps:
        label = click.style("not compared:", fg="yellow")
        click.echo(f"{label} {terminal.printable_text(gap)}", err=True)


def _summarise(comparison: SourceComparison, target: Target) -> bool:
    """Print the verdict and the counts; return whether the cluster matches the source."""
    keys = comparison.findings.counts()
    libraries = Counter(finding.outcome for finding in comparison.libraries.values())
    indexes = Counter(finding.outcome for finding in comparison.indexes.values())
    differs = any(outcome in keys + libraries + indexes for outcome in DIFFERENCES)
    is_complete = not (keys["unchecked"] or comparison.gaps)
    if differs:
        verdict = "different" if is_complete else "different and incomplete"
    elif is_complete:
        verdict = "nothing missing" if comparison.scope.keep_existing else "equal"
    else:
        verdict = "incomplete"
    text = f"{verdict}: {counted(keys.total(), 'key')}{_itemized(keys)}"
    if libraries:
        text += f", function libraries: {libraries.total():,}{_itemized(libraries)}"
    if indexes:
        text += f", search indexes: {indexes.total():,}{_itemized(indexes)}"
    matches = is_complete and not differs
    shown = {
        "matches": matches, "complete": is_complete, "keys": keys, "libraries": libraries,
        "indexes": indexes, "not_compared": comparison.gaps,
    }  # fmt: skip
    summarise(shown, target, text, err=False)
    return matches


def _itemized(counts: Counter[Outcome]) -> str:
    if counts["equal"] == counts.total():
        return ""
    return f" ({', '.join(f'{outcome} {count:,}' for outcome, count in counts.most_common())})"
