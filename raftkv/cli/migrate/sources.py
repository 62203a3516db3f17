"""Opens what `raftkv import` reads, and says how to go on with it after a failure.

A file says itself what it holds, whatever its name is. Used by cli.bulk.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from gzip import GzipFile
from typing import Any, BinaryIO, Final, NamedTuple, cast

import click

from raftkv.cli.migrate.databases import open_clients
from raftkv.cli.migrate.etcd_consul import DumpFile, maker_of
from raftkv.cli.migrate.importer import Importer, selected_by
from raftkv.cli.migrate.jsonl import read_command
from raftkv.cli.migrate.progress import shown_progress
from raftkv.cli.migrate.rdb_file import RdbFile, begins_with, is_rdb, peek
from raftkv.cli.migrate.redis_importer import RedisImporter
from raftkv.cli.migrate.redis_records import Source
from raftkv.cli.migrate.redis_source import RedisSource, parse_address
from raftkv.cli.migrate.text_lines import encoding_of
from raftkv.cli.options import Target
from raftkv.errors import RaftKvError
from raftkv.kv.catalog.databases import DATABASES

# How a file begins that was packed with gzip, as backups often are.
_GZIP: Final = b"\x1f\x8b"
# So much of a file says what it holds.
_HEAD_BYTES: Final = 256


class Choices(NamedTuple):
    """What an import was told.

    Attributes:
        offset: Where to begin.
        database: The only one of a Redis, or None for all.
        into: Where that goes; None for the one of the same number.
        keep_existing: Leave keys alone that exist.
    """

    offset: int
    database: int | None
    into: int | None
    keep_existing: bool


class Opened(NamedTuple):
    """An import that may begin.

    Attributes:
        importer: To be run.
        advice: How to go on if it fails: has places for the offset, and for the byte behind it.
    """

    importer: Importer | RedisImporter
    advice: str


def open_redis(
    address: str, choices: Choices, target: Target, stack: contextlib.ExitStack
) -> Opened:
    """Connect to a running Redis, and to the cluster."""
    try:
        parsed = parse_address(address)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    database = parsed.database if choices.database is None else choices.database
    if parsed.database not in (None, database):
        raise click.UsageError(f"--db {database}, or /{parsed.database} as in the address?")
    _check_databases(database, choices.into)
    source = RedisSource(parsed, offset=choices.offset, database=database)
    stack.callback(source.close)
    if source.is_part:
        warning = f"{parsed.place} is one node of a Redis Cluster: import each of its masters"
        click.echo(f"{click.style('warning:', fg='yellow')} {warning}", err=True)
    clients = open_clients(target, stack, exactly_once=True)
    show = stack.enter_context(shown_progress("import", source.key_count, as_bytes=False))
    importer = RedisImporter(
        clients, source, keep_existing=choices.keep_existing, into=choices.into,
        offset=choices.offset, progress=lambda _place, keys: show(keys),
    )  # fmt: skip
    return Opened(importer, "with --offset {}")


def open_file(
    stream: BinaryIO, choices: Choices, target: Target, stack: contextlib.ExitStack
) -> Opened:
    """Look what a file holds, and connect to the cluster."""
    offset, keep_existing = choices.offset, choices.keep_existing
    can_seek = stream is not sys.stdin.buffer and stream.seekable()
    total = os.fstat(stream.fileno()).st_size if can_seek else None
    if offset and not can_seek:
        raise click.UsageError("--offset goes with a file.")
    stream = _with_head(stream)
    if begins_with(_GZIP, stream):
        # Places are those of the bytes that were packed, of which nobody knows the number.
        stream, total = _with_head(cast(BinaryIO, GzipFile(fileobj=stream))), None
    source = _source_in(stream, choices, total)
    clients = open_clients(target, stack, exactly_once=True)
    show = stack.enter_context(shown_progress("import", total, as_bytes=True))
    if source is None:
        plain = Importer(
            clients, stream, keep_existing=keep_existing, progress=show, offset=offset,
            database=_selected_at(offset, stream),
        )  # fmt: skip
        advice = "with --offset {}" if can_seek else "behind the first {} bytes (tail -c +{})"
        return Opened(plain, advice)
    importer = RedisImporter(
        clients, source, keep_existing=keep_existing, into=choices.into, offset=offset,
        progress=lambda place, _keys: show(place),
    )  # fmt: skip
    return Opened(importer, "with --offset {}" if can_seek else "with a file and --offset {}")


def _selected_at(offset: int, stream: BinaryIO) -> int:
    """Return the database that the commands before an offset have selected; stay there."""
    if not offset or not peek(stream, _HEAD_BYTES).lstrip().startswith(b"*"):
        return 0
    stream.seek(0)
    position = len(encoding_of(peek(stream, _HEAD_BYTES))[1])
    if is_rdb(stream):
        for place, _ in RdbFile(stream, offset=offset).groups():
            position = place
    stream.seek(position)
    database = 0
    while position < offset:
        try:
            read = read_command(stream)
        except RaftKvError:
            # The offset skips a damaged command; what comes before it counts.
            break
        if read is None:
            break
        # So does one that skips a SELECT of a database that there is not.
        with contextlib.suppress(RaftKvError):
            selected = selected_by(read[0])
            database = database if selected is None else selected
        position += read[1]
    stream.seek(offset)
    return database


def _source_in(stream: BinaryIO, choices: Choices, size: int | None) -> Source | None:
    """Return what reads a file of another store, or None for a file that `Importer` reads.

    Args:
        stream: Stands at its beginning, and afterwards where the import begins.
        choices: What the import was told.
        size: Of the file; None where that is not known.
    """
    offset = choices.offset
    is_saved = is_rdb(stream)
    head = peek(stream, _HEAD_BYTES)
    encoding, mark = encoding_of(head)
    maker = maker_of(head.removeprefix(mark).decode(encoding, "ignore"))
    _go_to(offset, stream, size)
    # Redis appends commands to what it has saved.
    if is_saved and not (offset and begins_with(b"*", stream)):
        _check_databases(choices.database, choices.into)
        if offset:
            stream.seek(0)
        return RdbFile(stream, offset=offset, database=choices.database)
    if (choices.database, choices.into) != (None, None):
        raise click.UsageError(
            "--db and --into go with a Redis, or with a file that it has saved (RDB)."
        )
    if is_saved or maker is None:
        return None
    is_inside = offset > len(mark)
    if not is_inside:
        stream.read(len(mark) - offset)
    return DumpFile(
        stream, maker=maker, encoding=encoding, offset=max(offset, len(mark)), is_inside=is_inside
    )


class _Rejoined(io.RawIOBase):
    """What was read of a pipe, and then the rest of it."""

    def __init__(self, head: bytes, rest: io.BufferedReader) -> None:
        self._head = head
        self._rest = rest

    def readable(self) -> bool:
        """It is."""
        return True

    def readinto(self, buffer: Any) -> int:
        """Take what there is, and wait only if there is nothing."""
        view = memoryview(buffer)
        data = self._head[: len(view)] or self._rest.read1(len(view))
        self._head = self._head[len(data) :]
        view[: len(data)] = data
        return len(data)


def _with_head(stream: BinaryIO) -> BinaryIO:
    """Return a file of which one can see the beginning, though it may come in small pieces."""
    rest = cast(io.BufferedReader, stream)
    if rest.seekable():
        return rest if hasattr(rest, "peek") else io.BufferedReader(cast(io.RawIOBase, rest))
    return io.BufferedReader(_Rejoined(rest.read(_HEAD_BYTES), rest))


def _check_databases(wanted: int | None, into: int | None) -> None:
    """Refuse what would mix databases, or has no place here."""
    if into is not None and wanted is None:
        raise click.UsageError("--into goes with one database: say which with --db.")
    if wanted is not None and wanted >= DATABASES and into is None:
        raise click.UsageError(
            f"raftkv has the databases 0 to {DATABASES - 1}: --into NUMBER says where "
            f"database {wanted} goes."
        )


def _go_to(offset: int, stream: BinaryIO, size: int | None) -> None:
    """Begin in the middle of a file of `size` bytes; None where that is not known."""
    if size is not None and offset > size:
        raise click.UsageError(f"--offset {offset} is behind the end: FILE has {size} bytes.")
    if offset:
        stream.seek(offset)
