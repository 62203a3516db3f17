"""Asks a running Redis for everything that the check judges. It sends no write."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from raftkv.encoding.text import count_of
from raftkv.kv.catalog.databases import DATABASES
from raftkv.migrate.fit import findings
from raftkv.migrate.fit.findings import FitFinding
from raftkv.migrate.fit.keys import KeySurvey
from raftkv.migrate.fit.memory import Footprint
from raftkv.migrate.indexes import about
from raftkv.migrate.redis_records import wanted_databases
from raftkv.migrate.redis_source import RedisSource
from raftkv.migrate.users import read_users


def check_fit(
    source: RedisSource, progress: Callable[[int], None], *, into: int | None = None
) -> tuple[list[FitFinding], Footprint]:
    """Check a source that was just opened, and that is of no use for an import afterwards.

    Raises:
        RaftKvError: The connection failed.
    """
    text, events = source.execute_all(
        [("INFO", "all"), ("CONFIG", "GET", "notify-keyspace-events")]
    )
    lines = text.decode(errors="replace").splitlines() if isinstance(text, bytes) else []
    info = dict(line.split(":", 1) for line in lines if ":" in line)
    survey = KeySurvey(source)
    wanted = (0,) if source.left_out.hides_databases else wanted_databases(source.database)
    survey.run([one for one in wanted if f"db{one}" in info or not info], progress)
    is_measured = not (
        survey.unread.is_incomplete or source.left_out.hides_databases or source.indexes
    )
    found = [
        *findings.judge_commands(info, _administrative(source, info)),
        *_judge_values(source, survey),
        findings.judge_memory(survey.footprint, is_complete=is_measured),
        *findings.judge_eviction(info, survey.footprint, into),
        findings.judge_events(events[1].decode() if isinstance(events, list) and events else None),
        *findings.judge_users(read_users(source)),
    ]
    if source.is_part:
        detail = (
            "this is one node of a Redis Cluster, which cannot be moved live; check each master"
        )
        found.insert(0, FitFinding("server", "unchecked", detail))
    return found, survey.footprint


def _administrative(source: RedisSource, info: Mapping[str, str]) -> set[str] | None:
    """Return those of the lacking commands that the source flags so; None if it does not tell."""
    names = list(findings.lacking_commands(info))
    rows = source.execute_all([("COMMAND", "INFO", *names)])[0] if names else []
    if not isinstance(rows, list):
        return None
    flags = {name: row[2] for name, row in zip(names, rows, strict=True) if row}
    return {name for name in flags if {"admin", b"admin"} & set(flags[name])}


def _judge_values(source: RedisSource, survey: KeySurvey) -> Iterator[FitFinding]:
    misfits = list(survey.misfits.lines())
    if source.database is None:
        misfits += [
            f"database {number} has {count_of(count, 'key')}, but raftkv's databases end at "
            f"{DATABASES - 1}; import it with --db {number} --into NUMBER"
            for number, count in sorted(source.left_out.databases.items())
        ]
    misfits += [
        about(name, why) for name, why in (source.indexes or {}).items() if type(why) is str
    ]
    unchecked = [*survey.unread.lines(), *source.left_out.refused, *source.left_out.notes]
    yield from (FitFinding("values", "misfit", line) for line in misfits)
    yield from (FitFinding("values", "unchecked", line) for line in unchecked)
    if not (misfits or unchecked):
        keys = survey.footprint.keys.total()
        yield FitFinding("values", "ok", f"raftkv can hold all keys: {keys:,}")
