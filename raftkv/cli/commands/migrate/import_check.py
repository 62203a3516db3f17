"""`raftkv import --check`: its output and exit code. `raftkv.migrate.fit` does the work."""

from __future__ import annotations

import contextlib

from raftkv.cli import terminal
from raftkv.cli.commands.migrate.import_sources import ImportOptions, connect_redis
from raftkv.cli.options import Target
from raftkv.cli.transfers import on_interrupt, shown_progress, summarise
from raftkv.migrate.fit.check import check_fit


def check_source(address: str, choices: ImportOptions, target: Target) -> None:
    """Print the findings, and exit with 1 unless everything was checked and fits."""
    with contextlib.ExitStack() as stack, on_interrupt("the check is incomplete"):
        source = connect_redis(address, choices, stack, verb="check")
        with shown_progress("check", source.key_count, as_bytes=False) as show:
            findings, footprint = check_fit(source, show, into=choices.into)
    for one in findings:
        line = terminal.printable_text(f"{one.status:9} {one.topic}: {one.detail}")
        summarise(one._asdict(), target, line, err=False)
    statuses = {one.status for one in findings}
    is_complete = "unchecked" not in statuses
    fits = is_complete and "misfit" not in statuses
    if "misfit" in statuses:
        verdict = "does not fit" if is_complete else "does not fit, and not everything was checked"
    else:
        verdict = "fits" if is_complete else "not everything was checked"
    shown = {
        "fits": fits, "complete": is_complete, "keys": footprint.keys.total(),
        "dataset_bytes": footprint.counted.total(), "resident_bytes": footprint.resident_bytes(),
        "limit_bytes": footprint.limit_bytes(),
    }  # fmt: skip
    summarise(shown, target, verdict, err=False)
    if not fits:
        raise SystemExit(terminal.EXIT_FAILED)
