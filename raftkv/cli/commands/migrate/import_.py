"""`raftkv import`: options and summaries. The copying itself is in `raftkv.migrate`."""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli import terminal
from raftkv.cli.options import Target, offline_if
from raftkv.cli.transfers import STDIO, counted, file_errors, on_interrupt, summarise
from raftkv.errors import IndefiniteError, RaftKvError
from raftkv.kv.catalog.databases import DATABASES

if TYPE_CHECKING:
    from raftkv.cli.commands.migrate.import_sources import Opened
    from raftkv.migrate.importer import Importer
    from raftkv.migrate.redis_importer import RedisImporter
    from raftkv.migrate.users import UserReport

_TOLERANCE_MS = 2000


@click.command("import")
@click.argument("file", default=STDIO, metavar="[FILE | redis://...]",
                type=click.Path(allow_dash=True))  # fmt: skip
@click.option("--aof", "is_log", is_flag=True,
              help="Treat FILE as a complete Redis append-only file.")  # fmt: skip
@click.option("--keep-existing", is_flag=True, help="Skip keys that already exist.")
@click.option("--values-only", is_flag=True,
              help="From etcd or Consul: drop leases and flags, although locks then never "
                   "expire.")  # fmt: skip
@click.option("--offset", type=click.IntRange(min=0), default=0, metavar="BYTES",
              help="Resume at this offset, as printed by a failed import.")  # fmt: skip
@click.option("--db", "database", type=click.IntRange(min=0), metavar="NUMBER",
              help="Import only this Redis database; default: all.")  # fmt: skip
@click.option("--into", type=click.IntRange(0, DATABASES - 1), metavar="NUMBER",
              help="Target database for --db; default: the same number.")  # fmt: skip
@click.option("--compare", is_flag=True,
              help="Write nothing; list the keys that differ from the source.")  # fmt: skip
@click.option(
    "--tolerance-ms",
    type=click.IntRange(min=0),
    metavar="MS",
    help=f"Difference in expiry that --compare accepts; default: {_TOLERANCE_MS}.",
)
@click.option("--check", is_flag=True, callback=lambda _context, _option, value: value or None,
              help="Say whether a running Redis fits; needs no cluster.")  # fmt: skip
@click.option("--users", is_flag=True, help="Also copy the users of a running Redis.")
@click.option("--follow", is_flag=True,
              help="Move a Redis in while it is in use, until `raftkv switch`.")  # fmt: skip
@click.option("--cancel", is_flag=True, help="End a live move without a switch.")
@offline_if("check")
def import_(
    file: str, keep_existing: bool, offset: int, database: int | None, into: int | None,
    is_log: bool, values_only: bool, compare: bool, tolerance_ms: int | None,
    check: bool | None, users: bool, follow: bool, cancel: bool, target: Target,
) -> None:  # fmt: skip
    """Load keys from a file, standard input or a running Redis server.

    A file may contain JSON lines from `raftkv export`, Redis commands (RESP), an RDB dump, an
    append-only file, or the output of `etcdctl get --prefix "" -w json` or `consul kv export`. FILE
    may also be Redis' appendonlydir. Give a Redis server as
    redis://[USER:PASSWORD@]HOST[:PORT][/DB]; the password defaults to REDISCLI_AUTH. All its
    databases are copied unless one is selected.

    Each key is replaced as a whole, so importing keys again is safe. RESP commands are sent
    unchanged, and each is executed exactly once.

    With --compare, the exit code is 0 only if everything was compared and nothing differs. With
    --check, it is 0 only if everything was checked and fits.
    """
    with on_interrupt("nothing was imported"):
        from raftkv.cli.commands.migrate.import_sources import ImportOptions, open_source
        from raftkv.migrate.redis_source import is_address

    choices = ImportOptions(offset, database, into, keep_existing, is_log, values_only)
    if (check or users) and not is_address(file):
        raise click.UsageError("--check and --users require a running Redis: give its URL.")
    if users and (compare or into is not None):
        # After --into, a rule about a database would be about other keys.
        raise click.UsageError("--users cannot be combined with --compare or --into.")
    if follow or cancel:
        from raftkv.cli.commands.migrate.follow import move

        move(file, choices, target, is_inward=True, cancels=cancel, copies_users=users)
        return
    if check:
        if compare or offset or keep_existing or tolerance_ms is not None:
            raise click.UsageError("--check uses no cluster: omit the options of an import.")
        from raftkv.cli.commands.migrate.import_check import check_source

        check_source(file, choices, target)
        return
    if compare:
        if offset:
            raise click.UsageError("--compare reads the whole source: omit --offset.")
        from raftkv.cli.commands.migrate.import_compare import compare_with

        tolerance_ms = _TOLERANCE_MS if tolerance_ms is None else tolerance_ms
        compare_with(file, choices, target, tolerance_ms=tolerance_ms)
        return
    if tolerance_ms is not None:
        raise click.UsageError("--tolerance-ms requires --compare.")
    target.announce_writes()
    began_s = time.monotonic()
    with contextlib.ExitStack() as stack:
        stack.enter_context(file_errors(file))
        with on_interrupt("nothing was imported"):
            opened = open_source(file, choices, target, stack)
        copied = opened.copy_users() if users and opened.copy_users else None
        if copied:
            opened.importer.left_out.refused += copied.left_out
        try:
            with file_errors(file):
                opened.importer.run()
        except (RaftKvError, KeyboardInterrupt) as error:
            _report_losses(opened.importer)
            unknown = isinstance(error, IndefiniteError | KeyboardInterrupt)
            kind = IndefiniteError if unknown else RaftKvError
            raise kind(f"{str(error) or 'interrupted'}\n{_how_to_resume(opened, error)}") from None
    _report(opened.importer, time.monotonic() - began_s, target, copied)


def _how_to_resume(opened: Opened, error: BaseException) -> str:
    """Describe how far a failed import got, and how to resume it."""
    importer = opened.importer
    text = f"{counted(importer.counts.keys, importer.unit)} done"
    if importer.counts.failed:
        text += f", {importer.counts.failed:,} failed and will not be sent again"
    skipping = getattr(error, "next_offset", None)
    offset = skipping or importer.offset
    text += (
        f"; {'to skip it, ' if skipping else ''}resume {opened.advice.format(offset, offset + 1)}"
    )
    if opened.is_piped and (selected := getattr(importer, "database", 0)):
        text += f", with SELECT {selected} as the first command"
    return text


def _report_losses(importer: Importer | RedisImporter) -> None:
    """Print the failures and skipped data of the import so far."""
    for failure in importer.counts.failures:
        terminal.echo_error(failure)
    for line in importer.left_out.lines():
        shown = terminal.printable_text(line)
        click.echo(f"{click.style('left out:', fg='yellow')} {shown}", err=True)


def _report(
    importer: Importer | RedisImporter, seconds: float, target: Target, users: UserReport | None
) -> None:
    """Print the summary of an import, and exit with 1 if it is incomplete."""
    from raftkv.migrate.redis_importer import RedisImporter

    counts = importer.counts
    phrases = [f"imported {counted(counts.keys, importer.unit)}"]
    phrases += [
        f"{number:,} {what}"
        for number, what in (
            (counts.kept, "kept"), (counts.expired, "expired"), (counts.empty, "empty"),
            (counts.failed, "failed"),
        )
        if number
    ]  # fmt: skip
    _report_losses(importer)
    shown: dict[str, Any] = {
        "done": counts.keys, "kept": counts.kept, "expired": counts.expired,
        "empty": counts.empty, "failed": counts.failed,
    }  # fmt: skip
    text = ", ".join(phrases)
    if isinstance(importer, RedisImporter):
        if counts.keys:
            kinds = ", ".join(f"{kind} {count:,}" for kind, count in importer.kinds.most_common())
            rate = counts.keys / max(seconds, 0.001)
            text += f" ({kinds}) in {seconds:,.1f} s, {rate:,.0f} per second"
        shown |= {"types": importer.kinds, "libraries": 0}
    if counts.libraries:
        text += f", function libraries: {counts.libraries}"
        shown["libraries"] = counts.libraries
    if counts.indexes:
        text += f", search indexes: {counts.indexes}"
        shown["indexes"] = counts.indexes
    if users:
        text += f", users: {len(users.copied)} copied, {len(users.unchanged)} unchanged"
        if "default" in users.copied:
            text += "; default now also accepts its password of Redis"
        shown["users"] = {"copied": users.copied, "unchanged": users.unchanged}
    if isinstance(importer, RedisImporter) or importer.left_out.is_incomplete:
        shown |= importer.left_out.as_json()
    summarise(shown, target, text, err=False)
    if counts.failed or importer.left_out.is_incomplete:
        raise SystemExit(terminal.EXIT_FAILED)
