"""Opens the source of `raftkv import` and chooses its importer.

The format is detected from the content. An AOF without an RDB preamble looks like any other file of
RESP commands, so it is recognized by its file name or by an option.
"""

from __future__ import annotations

import contextlib
import io
import os
import re
import sys
import time
from collections.abc import Callable
from gzip import GzipFile
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple, cast

import click

from raftkv.cli.options import Target
from raftkv.cli.target import open_clients
from raftkv.cli.terminal import echo_warning
from raftkv.cli.transfers import shown_progress
from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.catalog.databases import DATABASES
from raftkv.migrate.aof_files import AppendOnlyLog, listed_files, manifest_at
from raftkv.migrate.compare.jsonl_source import JsonlSource
from raftkv.migrate.deadlines import ExpiryWatch
from raftkv.migrate.etcd_consul import DumpFile, detect_format
from raftkv.migrate.importer import Importer, holds_commands, selected_by
from raftkv.migrate.jsonl import read_command
from raftkv.migrate.rdb_file import RdbFile, begins_with, is_rdb, peek
from raftkv.migrate.redis_importer import RedisImporter
from raftkv.migrate.redis_records import Clients, ImportSource
from raftkv.migrate.redis_source import RedisAddress, RedisSource, is_address, parse_address
from raftkv.migrate.users import UserReport, copy_users
from raftkv.system.text_files import decode, encoding_of

# Magic bytes of a gzip file.
_GZIP: Final = b"\x1f\x8b"
# Bytes examined to detect the format.
_HEAD_BYTES: Final = 256
# The auxiliary field that marks RDB data as the base of an append-only file.
_LOG_FIELD: Final = re.compile(rb"aof-(preamble|base)\xc0\x01")
# The first bytes of an AOF that has no RDB preamble.
_LOG_START: Final = re.compile(rb"#TS:|\*\d\r\n\$\d\r\n(SELECT|MULTI)\r\n")


class ImportOptions(NamedTuple):
    """Options of an import.

    Attributes:
        offset: Offset to start at.
        database: Source database, or None for all.
        into: Target database; None for the same number.
        keep_existing: Skip keys that already exist.
        is_log: The file is a whole append-only file.
        values_only: Import the keys of etcd or Consul without their leases and flags.
    """

    offset: int
    database: int | None
    into: int | None
    keep_existing: bool
    is_log: bool = False
    values_only: bool = False


class Opened(NamedTuple):
    """An import that is ready to run.

    Attributes:
        importer: The importer to run.
        advice: Format string that says how to resume; takes the offset and the offset plus one.
        is_piped: A resumed import will not see the commands before its offset.
        copy_users: Copies the users, if the source is a running Redis.
    """

    importer: Importer | RedisImporter
    advice: str
    is_piped: bool = False
    copy_users: Callable[[], UserReport] | None = None


def open_source(
    name: str, choices: ImportOptions, target: Target, stack: contextlib.ExitStack
) -> Opened:
    """Open a URL, an append-only directory, a file, or standard input for `-`."""
    if is_address(name):
        return _open_redis(name, choices, target, stack)
    file = _manifest_or_stream(name, stack)
    if isinstance(file, Path):
        clients = open_clients(target, stack, exactly_once=True)
        return _opened_log(_replay_manifest(file, choices, stack), clients, choices, stack)
    return _open_file(file, name, choices, target, stack)


def open_for_comparison(
    name: str, choices: ImportOptions, stack: contextlib.ExitStack
) -> ImportSource:
    """Open the same sources as `open_source`; commands count by the keys that they result in."""
    if is_address(name):
        return connect_redis(name, choices, stack, verb="compare")
    if not choices.is_log and name.lower().removesuffix(".gz").endswith(".incr.aof"):
        raise click.UsageError("FILE has only the latest changes: compare its directory.")
    file = _manifest_or_stream(name, stack)
    if isinstance(file, Path):
        return _replay_manifest(file, choices, stack)
    stream, total = _unpacked(file)
    head = peek(stream, _HEAD_BYTES)[:_HEAD_BYTES]
    if not (choices.is_log or _says_log(name, head)):
        if source := _source_in(stream, choices, total):
            return source
        if not holds_commands(head):
            return JsonlSource(stream, now_ms=_now_ms())
    return _replay_file(stream, choices, total)


def _manifest_or_stream(name: str, stack: contextlib.ExitStack) -> Path | BinaryIO:
    if name == "-":
        return sys.stdin.buffer
    if "@" in name and ":" in name and not Path(name).exists():
        # Probably a mistyped URL, whose password must not appear in the error.
        raise click.UsageError("FILE does not exist, and a URL must begin with redis://.")
    return manifest_at(Path(name)) or stack.enter_context(Path(name).open("rb"))


def redis_address(url: str, choices: ImportOptions) -> RedisAddress:
    """Parse a URL; the result has the database that the URL or --db selects."""
    try:
        parsed = parse_address(url, echo_warning)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    database = parsed.database if choices.database is None else choices.database
    if parsed.database not in (None, database):
        raise click.UsageError(f"--db {database} conflicts with /{parsed.database} in the URL.")
    _check_databases(database, choices.into)
    return parsed._replace(database=database)


def connect_redis(
    address: str, choices: ImportOptions, stack: contextlib.ExitStack, *, verb: str
) -> RedisSource:
    """Connect to a running Redis."""
    if choices.is_log:
        raise click.UsageError("--aof requires a file or a directory.")
    parsed = redis_address(address, choices)
    source = RedisSource(parsed, offset=choices.offset, database=parsed.database)
    stack.callback(source.close)
    if source.is_part:
        echo_warning(f"{parsed.place} is one node of a Redis Cluster: {verb} each of its masters")
    return source


def _open_redis(
    address: str, choices: ImportOptions, target: Target, stack: contextlib.ExitStack
) -> Opened:
    """Connect to a running Redis, and to the cluster."""
    source = connect_redis(address, choices, stack, verb="import")
    clients = open_clients(target, stack, exactly_once=True)
    show = stack.enter_context(shown_progress("import", source.key_count, as_bytes=False))
    importer = RedisImporter(
        clients, source, keep_existing=choices.keep_existing, into=choices.into,
        offset=choices.offset, progress=lambda _place, keys: show(keys),
    )  # fmt: skip
    return Opened(importer, "with --offset {}", copy_users=lambda: copy_users(source, clients(0)))


def _replay_manifest(
    manifest: Path, choices: ImportOptions, stack: contextlib.ExitStack
) -> AppendOnlyLog:
    """Replay the files of an append-only directory."""
    _check_log_options(choices)
    try:
        # Open all files at once, because a running server deletes them after a rewrite.
        files = {path: stack.enter_context(path.open("rb")) for path in listed_files(manifest)}
    except FileNotFoundError as error:
        raise RaftKvError(f"{error.filename}: {error.strerror}") from None
    total = sum(os.fstat(file.fileno()).st_size for file in files.values())
    with shown_progress("replay", total, as_bytes=True) as show:
        log = AppendOnlyLog(now_ms=_now_ms(), database=choices.database, progress=show)
        for number, (path, file) in enumerate(files.items(), 1):
            try:
                log.read(file, is_last=number == len(files))
            except RaftKvError as error:
                raise RaftKvError(f"{path}: {error}") from None
    return log


def _replay_file(stream: BinaryIO, choices: ImportOptions, size: int | None) -> AppendOnlyLog:
    _check_log_options(choices)
    with shown_progress("replay", size, as_bytes=True) as show:
        log = AppendOnlyLog(now_ms=_now_ms(), database=choices.database, progress=show)
        log.read(stream)
    return log


def _opened_log(
    log: AppendOnlyLog, clients: Clients, choices: ImportOptions, stack: contextlib.ExitStack
) -> Opened:
    show = stack.enter_context(shown_progress("import", None, as_bytes=False))
    importer = RedisImporter(
        clients, log, keep_existing=choices.keep_existing, into=choices.into,
        progress=lambda _place, keys: show(keys),
    )  # fmt: skip
    return Opened(importer, "by importing the log again, with --aof")


def _open_file(
    stream: BinaryIO, name: str, choices: ImportOptions, target: Target, stack: contextlib.ExitStack
) -> Opened:
    """Detect a file's format and connect to the cluster."""
    offset, keep_existing = choices.offset, choices.keep_existing
    can_seek = _can_seek(stream)
    if offset and not can_seek:
        raise click.UsageError("--offset requires a regular file.")
    stream, total = _unpacked(stream)
    head = peek(stream, _HEAD_BYTES)[:_HEAD_BYTES]
    is_log = choices.is_log or (not offset and _says_log(name, head))
    source = None if is_log else _source_in(stream, choices, total)
    clients = open_clients(target, stack, exactly_once=True)
    if can_seek and not is_log and not offset and _LOG_START.match(head) and _is_empty(clients):
        # On an empty cluster, sending the commands equals an AOF replay, unless keys expire midway.
        # A pipe may never end, so it is not read ahead; `Importer` reports such keys.
        is_log = _outlives_deadlines(stream)
    if is_log:
        return _opened_log(_replay_file(stream, choices, total), clients, choices, stack)
    show = stack.enter_context(shown_progress("import", total, as_bytes=True))
    if source is None:
        plain = Importer(
            clients, stream, keep_existing=keep_existing, progress=show, offset=offset,
            database=_selected_at(offset, stream),
        )  # fmt: skip
        advice = "with --offset {}" if can_seek else "after the first {} bytes (tail -c +{})"
        return Opened(plain, advice, is_piped=not can_seek)
    importer = RedisImporter(
        clients, source, keep_existing=keep_existing, into=choices.into, offset=offset,
        progress=lambda place, _keys: show(place),
    )  # fmt: skip
    return Opened(importer, "with --offset {}" if can_seek else "with a file and --offset {}")


def _can_seek(stream: BinaryIO) -> bool:
    return stream is not sys.stdin.buffer and stream.seekable()


def _unpacked(stream: BinaryIO) -> tuple[BinaryIO, int | None]:
    """Return a file's uncompressed data, whose head can be peeked, and its size if known."""
    size = os.fstat(stream.fileno()).st_size if _can_seek(stream) else None
    stream = _with_head(stream)
    if begins_with(_GZIP, stream):
        # Offsets refer to the uncompressed data, whose size is unknown.
        return _with_head(cast(BinaryIO, GzipFile(fileobj=stream))), None
    return stream, size


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _says_log(name: str, head: bytes) -> bool:
    """Whether a file's name or RDB preamble identifies it as a complete append-only file."""
    name = name.lower().removesuffix(".gz")
    if head.startswith((b"REDIS", b"VALKEY")):
        return name.endswith(".aof") or (
            not name.endswith(".rdb") and bool(_LOG_FIELD.search(head))
        )
    # An incremental file continues data that is already in the cluster.
    return name.endswith(".aof") and not name.endswith(".incr.aof") and holds_commands(head)


def _is_empty(clients: Clients) -> bool:
    """Whether the cluster is known to have no keys."""
    try:
        return not any(clients(0).execute("KV", "DBSIZE", one) for one in range(DATABASES))
    except CommandError:
        return False


def _outlives_deadlines(stream: BinaryIO) -> bool:
    """Whether a RESP file uses a key whose expiry time has passed; rewinds the file."""
    watch, database, now_ms = ExpiryWatch(), 0, _now_ms()
    try:
        while read := read_command(stream):
            selected = selected_by(read[0])
            database = database if selected is None else selected
            if watch.expired_key(read[0], database, now_ms) is not None:
                return True
    except RaftKvError:
        pass  # The import reports this error when it reaches the command.
    finally:
        stream.seek(0)
    return False


def _check_log_options(choices: ImportOptions) -> None:
    if choices.offset:
        raise click.UsageError("an append-only file is replayed from its start: omit --offset.")
    _check_databases(choices.database, choices.into)


def _selected_at(offset: int, stream: BinaryIO) -> int:
    """Return the database selected by the commands before `offset`, keeping the position."""
    if not offset or not peek(stream, _HEAD_BYTES).lstrip().startswith((b"*", b"#")):
        return 0
    stream.seek(0)
    position = len(encoding_of(peek(stream, _HEAD_BYTES))[1])
    if is_rdb(stream):
        saved = RdbFile(stream)
        for _ in saved.records():
            pass
        position = saved.position
    stream.seek(position)
    database = 0
    while position < offset:
        try:
            read = read_command(stream)
        except RaftKvError:
            # The offset skips a damaged command; use the commands before it.
            break
        if read is None:
            break
        # Likewise, the offset may skip a SELECT of an invalid database.
        with contextlib.suppress(RaftKvError):
            selected = selected_by(read[0])
            database = database if selected is None else selected
        position += read[1]
    stream.seek(offset)
    return database


def _source_in(stream: BinaryIO, choices: ImportOptions, size: int | None) -> ImportSource | None:
    """Return a reader for an RDB, etcd or Consul dump; None for a JSON Lines or RESP file.

    Args:
        stream: Positioned at its start; on return, where the import begins.
        choices: Options of the import.
        size: File size, or None if unknown.
    """
    offset = choices.offset
    is_rdb_file = is_rdb(stream)
    head = peek(stream, _HEAD_BYTES)
    encoding, mark = encoding_of(head)
    maker = detect_format(decode(head, "ignore"))
    _seek(offset, stream, size)
    # An append-only file has commands after its RDB part.
    if is_rdb_file and not (offset and holds_commands(peek(stream, _HEAD_BYTES))):
        _check_databases(choices.database, choices.into)
        if offset:
            stream.seek(0)
        return RdbFile(stream, offset=offset, database=choices.database)
    if (choices.database, choices.into) != (None, None):
        raise click.UsageError("--db and --into require a Redis server, an RDB file or --aof.")
    if is_rdb_file or maker is None:
        return None
    is_inside = offset > len(mark)
    if not is_inside:
        stream.read(len(mark) - offset)
    return DumpFile(
        stream, maker=maker, encoding=encoding, offset=max(offset, len(mark)), is_inside=is_inside,
        values_only=choices.values_only,
    )  # fmt: skip


class _Rejoined(io.RawIOBase):
    """A stream that returns the bytes already read from a pipe, then the rest of the pipe."""

    def __init__(self, head: bytes, rest: io.BufferedReader) -> None:
        self._head = head
        self._rest = rest

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Read the available bytes, blocking only if there are none."""
        view = memoryview(buffer)
        data = self._head[: len(view)] or self._rest.read1(len(view))
        self._head = self._head[len(data) :]
        view[: len(data)] = data
        return len(data)


def _with_head(stream: BinaryIO) -> BinaryIO:
    """Return a stream whose first bytes can be peeked, even if they arrive in small pieces."""
    rest = cast(io.BufferedReader, stream)
    if rest.seekable():
        return rest if hasattr(rest, "peek") else io.BufferedReader(cast(io.RawIOBase, rest))
    return io.BufferedReader(_Rejoined(rest.read(_HEAD_BYTES), rest))


def _check_databases(wanted: int | None, into: int | None) -> None:
    """Reject options that would merge databases or select one that raftkv lacks."""
    if into is not None and wanted is None:
        raise click.UsageError("--into requires a source database: select one with --db.")
    if wanted is not None and wanted >= DATABASES and into is None:
        raise click.UsageError(
            f"raftkv has databases 0 to {DATABASES - 1}: use --into NUMBER to choose a target "
            f"for database {wanted}."
        )


def _seek(offset: int, stream: BinaryIO, size: int | None) -> None:
    """Seek to `offset`, checking it against `size` if that is known."""
    if size is not None and offset > size:
        raise click.UsageError(f"--offset {offset} is past the end: FILE has {size} bytes.")
    if offset:
        stream.seek(offset)
