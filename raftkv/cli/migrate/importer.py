"""Writing keys into a cluster from a file, so that it can be repeated and gone on with.

Owns the order of reading, sending and counting. A file of keys (JSON) may be
imported any number of times: each key is replaced as a whole. So a part of it
whose outcome is unknown is simply sent again. Commands (RESP) are sent as they
are; only the client sends one again, which has numbered it (exactly once), and one
that stays unknown ends the import.

Invariant: everything in front of `Importer.offset` is acknowledged, and a key or
command begins there, so that a later import may begin there too.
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
from raftkv.cli.migrate.text_lines import Line, Place, TextLines, encoding_of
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

# What is sent together. A batch of the cluster holds a megabyte.
_BATCH_COMMANDS = 512
_BATCH_BYTES = 512 * 1024
# So much of a file says what it holds.
_HEAD_BYTES = 64
# So often in a row may a batch of keys have an unknown outcome.
TRIES = 5
# Limit: failed commands that are shown, not only counted.
FAILURES_SHOWN = 5
_OF_CONNECTIONS = frozenset(
    {b"MULTI", b"EXEC", b"DISCARD", b"WATCH", b"UNWATCH", b"QUIT", b"MONITOR"}
    | {b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"}
)


@dataclass
class Counts:
    """What an import has done.

    Attributes:
        keys: Put in place, or, of RESP, commands carried out.
        kept: Left alone because they exist.
        expired: Not set because their time was over.
        empty: Not set because they had no elements.
        failed: Commands that the cluster refused.
        failures: The first of their errors.
    """

    keys: int = 0
    kept: int = 0
    expired: int = 0
    empty: int = 0
    failed: int = 0
    failures: list[str] = field(default_factory=list)


class Importer:
    """One run over one file.

    Attributes:
        counts: So far.
        offset: Bytes of the file that are done.
        thing: What the file holds: `key` or `command`.
        left_out: Nothing is; see `import_redis`.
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
        """Take over a file.

        Args:
            clients: Of the cluster; they make sure that writes take effect once.
            stream: Stands at `offset`.
            keep_existing: Leave a key alone that exists.
            progress: Called with the bytes done.
            offset: Where a key or command begins.
            database: The one that the commands before `offset` have selected.
        """
        self._clients = clients
        self._stream = stream
        self._keep_existing = keep_existing
        self._progress = progress
        self.counts = Counts()
        self.offset = offset
        self._database = database
        self.thing = "key"
        # Of the line at `offset`, in a file of lines.
        self._number = 0 if offset else 1

    @property
    def database_to_select(self) -> int:
        """The database at `offset`, if the file cannot be read again to find it; else 0."""
        return 0 if self._stream.seekable() else self._database

    def run(self) -> None:
        """Import to the end of the file, which says itself what it holds.

        Raises:
            RaftKvError: The file is wrong, or the cluster refused; or, an
                `IndefiniteError`, what begins at `offset` was perhaps executed.
        """
        head = self._stream.peek(_HEAD_BYTES) if hasattr(self._stream, "peek") else b""
        encoding, mark = encoding_of(head)
        if not head.removeprefix(mark).decode(encoding, "ignore").lstrip().startswith("*"):
            self._run_keys()
            return
        self.thing = "command"
        if encoding != "utf-8":
            raise RaftKvError(
                "Redis commands count their bytes, but this file was changed to UTF-16"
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
                self._pass_over_keys(lines)
                return
            except RequestError as error:
                if not is_unsettled(error):
                    raise
                tries = 1 if self.offset > before else tries + 1
                if tries >= TRIES or not self._stream.seekable():
                    raise
                # Each key is replaced as a whole, so it does not matter what came of it.
                self._stream.seek(self.offset)

    def _pass_over_keys(self, lines: TextLines) -> None:
        batch: list[tuple[Part, list[Command]]] = []
        count = size = 0
        # Behind the last key that is whole, and behind all that was read.
        end = last = Place(self.offset, self._number)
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
        """Yield the parts of the file and the line of each, in a possible order."""
        expected: tuple[tuple[bytes, int], str, int] | None = None
        for line in lines:
            try:
                part = part_of(line.text)
            except RaftKvError as error:
                raise RaftKvError(f"{line.begin}: {error}") from None
            place = located_key(part.key, part.database)
            part = part._replace(key=place[0], database=place[1])
            if part.number or expected is not None:
                # A key that was replaced while it was read begins anew.
                anew = expected is not None and part.number == 0 and place == expected[0]
                if not anew and (place, part.kind, part.number) != expected:
                    raise RaftKvError(f"{line.begin}: not the next part of a key")
            if part.more and part.kind == "string":
                raise RaftKvError(f"{line.begin}: a string has one part")
            expected = (place, part.kind, part.number + 1) if part.more else None
            yield part, line

    def _send_keys(self, batch: list[tuple[Part, list[Command]]], end: Place) -> None:
        counts = replace(self.counts)
        for database in sorted({part.database for part, _ in batch}):
            self._send_to(database, [one for one in batch if one[0].database == database], counts)
        # Only now: what was counted of a batch that is sent again counts once.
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
        # A later line of the same key counts, whichever way.
        gone: dict[bytes, None] = {}
        for part, commands in batch:
            if _place(part, commands, [next(results) for _ in commands], counts):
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
                # Beginning at the one that failed would carry this one out again.
                raise IndefiniteError(f"{stopped_by}; some commands behind it were carried out")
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


def _place(part: Part, commands: list[Command], replies: list[object], counts: Counts) -> bool:
    """Count what became of one part; True for a key of which there is nothing to set.

    Raises:
        RequestError: A command is unsettled.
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
        # SET with NX answers nil where it left the key alone.
        if kept or replies[-1] is None:
            counts.kept += 1
        else:
            counts.keys += 1
    return False


def _was_there(part: Part, commands: list[Command], replies: list[object]) -> bool:
    """Whether a key that is gone had a value before its time was over."""
    if part.kind == "string":
        return True
    return any(
        command[0] == b"PEXPIREAT" and reply == 1
        for command, reply in zip(commands, replies, strict=True)
    )


def selected_by(command: Command) -> int | None:
    """Return the database that a SELECT chooses; None for any other command.

    Raises:
        RaftKvError: There is no such database.
    """
    if len(command) != 2 or command[0].upper() != b"SELECT":
        return None
    try:
        return parse_database(command[1])
    except CommandError:
        raise RaftKvError(f"SELECT takes a database from 0 to {DATABASES - 1}") from None


def _check(command: Command) -> None:
    """Refuse what would change the connection: batches go over several.

    Raises:
        RaftKvError: It is such a command.
    """
    name = command[0].upper()
    if name in _OF_CONNECTIONS or request_of(command).stateful:
        text = name.decode(errors="backslashreplace")
        raise RaftKvError(f"{text} changes its connection; an import uses several")


def is_unsettled(error: RequestError) -> bool:
    """Whether a command has an unknown outcome, or had one until the deadline was over."""
    is_fenced = isinstance(error, NotAppliedError) and str(error) == FENCED
    return is_fenced or isinstance(error, IndefiniteError)


def _is_refusal(reply: RaftKvError) -> bool:
    """Whether a command failed by itself, so that the others of its file go on."""
    is_too_large = isinstance(reply, NotAppliedError) and str(reply).startswith(RESULT_TOO_LARGE)
    return is_too_large or isinstance(reply, CommandError)


def _is_missing(reply: object) -> bool:
    return isinstance(reply, DefiniteError) and "no such key" in str(reply)
