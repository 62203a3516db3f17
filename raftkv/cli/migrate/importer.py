"""Resumable import of a JSON Lines or RESP file.

A JSON file can be imported any number of times, because each key is replaced as a whole; a batch
with an unknown outcome is simply sent again. RESP commands are sent unchanged and retried only by
the client's exactly-once mechanism; an outcome that stays unknown ends the import.

Invariant: everything before `Importer.offset` is acknowledged, and a key or command starts there,
so a later import can resume at that offset.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import BinaryIO

from raftkv.cli.migrate.databases import Clients, located_command, located_key
from raftkv.cli.migrate.jsonl import (
    LINE_BYTES_MAX,
    Command,
    Part,
    import_commands,
    part_of,
    read_command,
)
from raftkv.cli.migrate.text_lines import Line, LinePosition, TextLines, encoding_of
from raftkv.client.calls import request_of
from raftkv.client.sessions import FENCED, RESULT_TOO_LARGE
from raftkv.errors import (
    CommandError,
    DefiniteError,
    IndefiniteError,
    NotAppliedError,
    RaftKvError,
    RequestError,
)
from raftkv.kv.catalog.databases import DATABASES, parse_database

# Limits of one pipeline. A batch in the cluster holds one megabyte.
_BATCH_COMMANDS = 512
_BATCH_BYTES = 512 * 1024
# Bytes examined to detect the format.
_HEAD_BYTES = 64
# Consecutive attempts for a batch of keys whose outcome is unknown.
TRIES = 5
# Maximum number of failed commands that are shown, not only counted.
FAILURES_SHOWN = 5
_CONNECTION_COMMANDS = frozenset(
    {b"MULTI", b"EXEC", b"DISCARD", b"WATCH", b"UNWATCH", b"QUIT", b"MONITOR"}
    | {b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"}
)


@dataclass
class Counts:
    """Counters of an import.

    Attributes:
        keys: Keys imported, or RESP commands executed.
        kept: Keys skipped because they already exist.
        expired: Keys skipped because they had expired.
        empty: Keys skipped because they had no elements.
        failed: Commands that the cluster rejected.
        failures: The first few of their errors.
    """

    keys: int = 0
    kept: int = 0
    expired: int = 0
    empty: int = 0
    failed: int = 0
    failures: list[str] = field(default_factory=list)


class Importer:
    """Imports one file.

    Attributes:
        counts: Progress so far.
        offset: Number of bytes that are fully imported.
        unit: Unit of the file: `key` or `command`.
        left_out: Always None; present to match `RedisImporter`.
    """

    left_out = None

    def __init__(
        self,
        clients: Clients,
        stream: BinaryIO,
        *,
        keep_existing: bool = False,
        progress: Callable[[int], None] = lambda _offset: None,
        offset: int = 0,
        database: int = 0,
    ) -> None:
        """Prepare an import.

        Args:
            clients: Returns the exactly-once client of a database.
            stream: Positioned at `offset`.
            keep_existing: Skip keys that already exist.
            progress: Called with the number of bytes done.
            offset: Start of a key or command.
            database: Database selected by the commands before `offset`.
        """
        self._clients = clients
        self._stream = stream
        self._keep_existing = keep_existing
        self._progress = progress
        self.counts = Counts()
        self.offset = offset
        self._database = database
        self.unit = "key"
        # Line number at `offset`; 0 if unknown.
        self._number = 0 if offset else 1

    @property
    def database_to_select(self) -> int:
        """The database selected at `offset` if the file cannot be reread to find it; else 0."""
        return 0 if self._stream.seekable() else self._database

    def run(self) -> None:
        """Detect the format and import to the end of the file.

        Raises:
            RaftKvError: The file is invalid, or the cluster rejected a write.
            IndefiniteError: The writes starting at `offset` may have been executed.
        """
        head = self._stream.peek(_HEAD_BYTES) if hasattr(self._stream, "peek") else b""
        encoding, mark = encoding_of(head)
        if not head.removeprefix(mark).decode(encoding, "ignore").lstrip().startswith("*"):
            self._run_keys()
            return
        self.unit = "command"
        if encoding != "utf-8":
            raise RaftKvError(
                "the file was converted to UTF-16, which breaks the byte lengths of Redis commands"
            )
        self.offset += len(self._stream.read(len(mark)))
        self._run_commands()

    # ------------------------------------------------------------ keys

    def _run_keys(self) -> None:
        tries = 0
        lines = TextLines(self._stream, offset=self.offset, limit=LINE_BYTES_MAX)
        while True:
            before = self.offset
            try:
                self._import_keys(lines)
                return
            except RequestError as error:
                if not is_unsettled(error):
                    raise
                tries = 1 if self.offset > before else tries + 1
                if tries >= TRIES or not self._stream.seekable():
                    raise
                # Each key is replaced as a whole, so resending is safe.
                self._stream.seek(self.offset)

    def _import_keys(self, lines: TextLines) -> None:
        batch: list[tuple[Part, list[Command]]] = []
        count = size = 0
        # Positions after the last complete key, and after the last line read.
        end = last = LinePosition(self.offset, self._number)
        for part, line in self._parts(lines.read_from(end)):
            commands = import_commands(part, keep_existing=self._keep_existing)
            batch.append((part, commands))
            count += len(commands)
            size += len(line.text)
            last = line.end
            if not part.more:
                end = last
            if count >= _BATCH_COMMANDS or size >= _BATCH_BYTES:
                self._send_keys(batch, end)
                batch, count, size = [], 0, 0
        if batch and batch[-1][0].more:
            raise RaftKvError(f"{last}: the file ends within a key")
        self._send_keys(batch, last)

    def _parts(self, lines: Iterable[Line]) -> Iterator[tuple[Part, Line]]:
        """Yield each part with its line, checking that the parts of a key are in sequence."""
        expected: tuple[tuple[bytes, int], str, int] | None = None
        for line in lines:
            try:
                part = part_of(line.text)
            except RaftKvError as error:
                raise RaftKvError(f"{line.begin}: {error}") from None
            location = located_key(part.key, part.database)
            part = part._replace(key=location[0], database=location[1])
            if part.number or expected is not None:
                # A key that was replaced during the export starts over at part 0.
                restarts = expected is not None and part.number == 0 and location == expected[0]
                if not restarts and (location, part.kind, part.number) != expected:
                    raise RaftKvError(f"{line.begin}: not the next part of a key")
            if part.more and part.kind == "string":
                raise RaftKvError(f"{line.begin}: a string must have exactly one part")
            expected = (location, part.kind, part.number + 1) if part.more else None
            yield part, line

    def _send_keys(self, batch: list[tuple[Part, list[Command]]], end: LinePosition) -> None:
        counts = replace(self.counts)
        for database in sorted({part.database for part, _ in batch}):
            self._send_to(database, [one for one in batch if one[0].database == database], counts)
        # Update the counts only now, so that a resent batch is counted once.
        self.counts = counts
        self.offset, self._number = end
        self._progress(self.offset)

    def _send_to(
        self, database: int, batch: list[tuple[Part, list[Command]]], counts: Counts
    ) -> None:
        client = self._clients(database)
        pipeline = client.pipeline()
        for _, commands in batch:
            for command in commands:
                pipeline.command(*command)
        results = iter(pipeline.execute(raise_first=False))
        # The last line for a key wins, whether it sets or removes the key.
        gone: dict[bytes, None] = {}
        for part, commands in batch:
            if _count_part(part, commands, [next(results) for _ in commands], counts):
                gone[part.key] = None
            elif not part.more:
                gone.pop(part.key, None)
        if gone and not self._keep_existing:
            client.delete(*gone)

    # ------------------------------------------------------------ commands

    def _run_commands(self) -> None:
        batch: list[tuple[Command, int]] = []
        size = database = 0
        while True:
            try:
                read = read_command(self._stream)
                selected = None if read is None else selected_by(read[0])
                if read is not None and selected is None:
                    _check(read[0])
            except RaftKvError as error:
                self._send_commands(batch, database)
                raise RaftKvError(f"byte {self.offset}: {error}") from None
            if read is None:
                self._send_commands(batch, database)
                return
            command, wanted = located_command(read[0], self._database)
            if batch and (selected is not None or wanted != database):
                self._send_commands(batch, database)
                batch, size = [], 0
            if selected is None:
                batch.append((command, read[1]))
                size, database = size + read[1], wanted
            else:
                self._database = selected
                self.offset += read[1]
                self.counts.keys += 1
            if len(batch) >= _BATCH_COMMANDS or size >= _BATCH_BYTES:
                self._send_commands(batch, database)
                batch, size = [], 0

    def _send_commands(self, batch: list[tuple[Command, int]], database: int) -> None:
        pipeline = self._clients(database).pipeline()
        for command, _ in batch:
            pipeline.command(*command)
        stopped_by: RaftKvError | None = None
        for (_, length), reply in zip(batch, pipeline.execute(raise_first=False), strict=True):
            if isinstance(reply, RaftKvError) and not _is_refusal(reply):
                stopped_by = stopped_by or reply
            elif stopped_by is not None:
                # Resuming at the failed command would execute this one twice.
                raise IndefiniteError(f"{stopped_by}; some later commands were executed")
            else:
                self.offset += length
                self._count(reply)
        self._progress(self.offset)
        if stopped_by is not None:
            raise stopped_by

    def _count(self, reply: object) -> None:
        if not isinstance(reply, RaftKvError):
            self.counts.keys += 1
            return
        self.counts.failed += 1
        if len(self.counts.failures) < FAILURES_SHOWN:
            self.counts.failures.append(str(reply))


def _count_part(part: Part, commands: list[Command], replies: list[object], counts: Counts) -> bool:
    """Count the result of one part; return True if the key was expired or empty.

    Raises:
        RequestError: The outcome of a command is unsettled.
        RaftKvError: A command failed.
    """
    kept = False
    for command, reply in zip(commands, replies, strict=True):
        if command[0] in (b"RENAME", b"RENAMENX") and _is_missing(reply):
            if _was_there(part, commands, replies):
                counts.expired += 1
            else:
                counts.empty += 1
            return True
        if isinstance(reply, RequestError) and is_unsettled(reply):
            raise reply
        if isinstance(reply, RaftKvError):
            raise RaftKvError(f"the key {part.key!r:.200}: {reply}")
        kept = kept or (command[0] == b"RENAMENX" and reply == 0)
    if not part.more:
        # SET NX replies nil if the key already exists.
        if kept or replies[-1] is None:
            counts.kept += 1
        else:
            counts.keys += 1
    return False


def _was_there(part: Part, commands: list[Command], replies: list[object]) -> bool:
    """Whether a missing staged key had a value and expired, as opposed to being empty."""
    if part.kind == "string":
        return True
    return any(
        command[0] == b"PEXPIREAT" and reply == 1
        for command, reply in zip(commands, replies, strict=True)
    )


def selected_by(command: Command) -> int | None:
    """Return the database of a SELECT command; None for any other command.

    Raises:
        RaftKvError: The database number is invalid.
    """
    if len(command) != 2 or command[0].upper() != b"SELECT":
        return None
    try:
        return parse_database(command[1])
    except CommandError:
        raise RaftKvError(f"SELECT must name a database from 0 to {DATABASES - 1}") from None


def _check(command: Command) -> None:
    """Reject commands that change connection state, since batches use several connections."""
    name = command[0].upper()
    if name in _CONNECTION_COMMANDS or request_of(command).stateful:
        text = name.decode(errors="backslashreplace")
        raise RaftKvError(f"{text} changes connection state and cannot be imported")


def is_unsettled(error: RequestError) -> bool:
    """Whether a command's outcome is unknown, or was unknown until it was fenced."""
    is_fenced = isinstance(error, NotAppliedError) and str(error) == FENCED
    return is_fenced or isinstance(error, IndefiniteError)


def _is_refusal(reply: RaftKvError) -> bool:
    """Whether only this command failed, so that the import can continue."""
    is_too_large = isinstance(reply, NotAppliedError) and str(reply).startswith(RESULT_TOO_LARGE)
    return is_too_large or isinstance(reply, CommandError)


def _is_missing(reply: object) -> bool:
    return isinstance(reply, DefiniteError) and "no such key" in str(reply)
