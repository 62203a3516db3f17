"""Resumable import of a JSON Lines or RESP file.

A JSON file can be imported any number of times, because each key is replaced as a whole; a batch
with an unknown outcome is simply sent again. RESP commands are sent unchanged and retried only by
the client's exactly-once mechanism; an outcome that stays unknown ends the import. A transaction is
sent as one request for each database that it uses. A file that begins like an append-only file is
sent only up to its first unknown command, since the later ones may depend on that.

Invariant: everything before `Importer.offset` is acknowledged, and a key or command starts there,
so a later import can resume at that offset.
"""

from __future__ import annotations

import re
import time
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import groupby
from operator import itemgetter
from typing import BinaryIO, NamedTuple

from raftkv.client.calls import request_of
from raftkv.client.sessions import RESULT_TOO_LARGE
from raftkv.errors import (
    CommandError,
    IndefiniteError,
    NotAppliedError,
    RaftKvError,
    RequestError,
)
from raftkv.kv.catalog.databases import (
    DATABASES,
    client_name,
    database_of,
    parse_database,
    prefix_in,
)
from raftkv.kv.catalog.key_specs import key_positions, name_of
from raftkv.migrate.aof_commands import IGNORED, KNOWN, is_confined, unknown_effects, without_asking
from raftkv.migrate.deadlines import ExpiryWatch
from raftkv.migrate.indexes import OTHER_DATABASE, Named, arguments_in, named_or_reason
from raftkv.migrate.jsonl import (
    LINE_BYTES_MAX,
    LINE_TYPES,
    Part,
    part_of,
    read_command,
    staging_key,
)
from raftkv.migrate.redis_records import Clients, Command, LeftOut
from raftkv.migrate.staging import (
    LOST,
    Counts,
    KeyWrite,
    Outcome,
    Staging,
    import_index,
    is_denied,
    is_staged,
    may_retry,
    run_steps,
    write_whole,
)
from raftkv.migrate.streams import flat_commands
from raftkv.migrate.text_lines import InputLine, LinePosition, TextLines
from raftkv.system.text_files import decode, encoding_of

# Limits of one pipeline. A batch in the cluster holds one megabyte.
_BATCH_COMMANDS = 512
_BATCH_BYTES = 512 * 1024
# Bytes examined to detect the format.
_HEAD_BYTES = 64
# The first bytes of an append-only file.
_LOG_HEAD = re.compile(rb"REDIS|VALKEY|#TS:|\*\d\r\n\$\d\r\n(SELECT|MULTI)\r\n")
_CONNECTION_COMMANDS = frozenset(
    {b"WATCH", b"UNWATCH", b"QUIT", b"MONITOR"} | {b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"}
)
UNFINISHED_KEY = "the file ends before the last part of a key that spans several lines"
_EXPIRED_TOO_SOON = (
    "uses of keys that had already expired; if this is an append-only file, import it with --aof"
)


class UnimportableError(RaftKvError):
    """The file contains a command that cannot be imported.

    Attributes:
        next_offset: The offset that skips it, if there is one.
    """

    def __init__(self, message: str, next_offset: int | None) -> None:
        super().__init__(message)
        self.next_offset = next_offset


class _ReadAgainError(Exception):
    """The keys from the offset on have to be written again."""


class _FileRequest(NamedTuple):
    """The commands to send for one command or transaction in a RESP file.

    Attributes:
        commands: Empty for SELECT, which is not sent.
        database: The database in which they run.
        size: Number of bytes that they occupy in the file.
        selected: The database that the file has selected afterwards.
        is_transaction: The commands are atomic.
    """

    commands: list[Command]
    database: int
    size: int
    selected: int
    is_transaction: bool = False


class Importer:
    """Imports one file.

    Attributes:
        counts: Progress so far.
        offset: Number of bytes that are fully imported.
        database: The database that the commands before `offset` have selected.
        unit: Unit of the file: `key` or `command`.
        left_out: Keys that could not be staged, and commands that did not have the effect that they
            have in an append-only file.
    """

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
        self._staging = Staging(keep_existing=keep_existing)
        self._progress = progress
        self.counts = Counts()
        self.left_out = LeftOut()
        self.offset = offset
        self.database = database
        self.unit = "key"
        # Line number at `offset`; 0 if unknown.
        self._number = 0 if offset else 1
        self._is_confined: bool | None = None
        # The keys, with their databases, that have lost their usual staging key.
        self._lost: set[tuple[bytes, int]] = set()

    def run(self) -> None:
        """Detect the format and import to the end of the file.

        Raises:
            RaftKvError: The file is invalid, or the cluster rejected a write.
            IndefiniteError: The writes starting at `offset` may have been executed.
        """
        head = self._stream.peek(_HEAD_BYTES) if hasattr(self._stream, "peek") else b""
        encoding, mark = encoding_of(head)
        if not holds_commands(head):
            self._run_keys()
            return
        self.unit = "command"
        if encoding != "utf-8":
            raise RaftKvError(
                "the file was converted to UTF-16, which breaks the byte lengths of Redis commands"
            )
        self.offset += len(self._stream.read(len(mark)))
        self._run_commands(is_log=self._begins_like_a_log(head))

    def _begins_like_a_log(self, head: bytes) -> bool:
        if self.offset and self._stream.seekable():
            self._stream.seek(0)
            head = self._stream.read(_HEAD_BYTES)
            self._stream.seek(self.offset)
        return _LOG_HEAD.match(head.removeprefix(BOM_UTF8)) is not None

    # ------------------------------------------------------------ keys

    def _run_keys(self) -> None:
        tries = 0
        lines = TextLines(self._stream, offset=self.offset, limit=LINE_BYTES_MAX)
        while True:
            before = self.offset
            try:
                self._import_keys(lines)
                return
            except _ReadAgainError:
                self._stream.seek(self.offset)
            except RequestError as error:
                tries = 1 if self.offset > before else tries + 1
                if not (may_retry(error, tries) and self._stream.seekable()):
                    raise
                # Each key is replaced as a whole, so resending is safe.
                self._stream.seek(self.offset)

    def _import_keys(self, lines: TextLines) -> None:
        # Keys of one line are written side by side, and those of several lines alone.
        batch: list[Part] = []
        # Whether each key of the batch is staged.
        staged: dict[tuple[bytes, int], bool] = {}
        large: KeyWrite | None = None
        size = 0
        # The position after the last line read.
        last = LinePosition(self.offset, self._number)
        for part, line in checked_parts(lines.read_from(last)):
            client, location = self._clients(part.database), (part.key, part.database)
            is_repeated = location in staged and (staged[location] or is_staged(part))
            if batch and (part.more or is_repeated or part.kind == "index"):
                self._send_keys(batch, last)
                batch, staged, size = [], {}, 0
            last = line.end
            if large is not None and not part.number:
                run_steps(client, [large.discard()])
                large = None
            if part.kind == "index":
                self.counts.indexes += self._import_index(part)
                self._finish([], last)
                continue
            if part.more or part.number:
                large = large or self._write_of(part)
                (outcome,) = run_steps(client, [large.add(part)])
                if not part.more or isinstance(outcome, RaftKvError):
                    self._finish([(part, outcome)], last)
                    large = None
                continue
            batch.append(part)
            staged[location] = is_staged(part)
            size += len(line.text)
            if len(batch) >= _BATCH_COMMANDS or size >= _BATCH_BYTES:
                self._send_keys(batch, last)
                batch, staged, size = [], {}, 0
        if large is not None:
            run_steps(client, [large.discard()])
            raise RaftKvError(f"{last}: {UNFINISHED_KEY}")
        self._send_keys(batch, last)

    def _import_index(self, part: Part) -> bool:
        keeps = self._staging.keep_existing
        return import_index(self._clients(0), part.key, index_in(part), self.left_out, keeps=keeps)

    def _write_of(self, part: Part) -> KeyWrite:
        # Beside its key, a staging key falls under the same cache rule.
        was_lost = (part.key, part.database) in self._lost
        return KeyWrite(self._staging, part.key, beside=was_lost or self._stages_beside(part))

    def _stages_beside(self, part: Part) -> bool:
        """Whether the user is denied the usual temporary keys; asks only for the first."""
        if self._is_confined is None:
            try:
                self._clients(part.database).execute(b"DEL", staging_key(part.key))
                self._is_confined = False
            except CommandError as error:
                self._is_confined = is_denied(error)
        return self._is_confined

    def _send_keys(self, batch: list[Part], end: LinePosition) -> None:
        outcomes: list[tuple[Part, Outcome]] = []
        for database in sorted({part.database for part in batch}):
            parts = [part for part in batch if part.database == database]
            client, staged = self._clients(database), []
            for part, outcome in zip(parts, write_whole(client, self._staging, parts), strict=True):
                if outcome is None:
                    staged.append(part)
                else:
                    outcomes.append((part, outcome))
            writes = [self._write_of(part).add(part) for part in staged]
            outcomes += zip(staged, run_steps(client, writes), strict=True)
        self._finish(outcomes, end)

    def _finish(self, outcomes: list[tuple[Part, Outcome]], end: LinePosition) -> None:
        """Count the keys up to `end`, unless they are to be sent again."""
        counts = replace(self.counts)
        for part, outcome in outcomes:
            if part.kind == "library":
                _count_library(part, outcome, counts)
            elif isinstance(outcome, RaftKvError):
                raise RaftKvError(f"cannot import key {part.key!r:.200}: {outcome}")
            else:
                counts.add(outcome)
        lost = [(part.key, part.database) for part, outcome in outcomes if outcome == "lost"]
        if self._stream.seekable() and not self._lost.issuperset(lost):
            self._lost.update(lost)
            raise _ReadAgainError
        for key, _ in lost:
            self.left_out.add(key, LOST)
        self.counts = counts
        self.offset, self._number = end
        self._progress(self.offset)

    # ------------------------------------------------------------ commands

    def _run_commands(self, *, is_log: bool) -> None:
        batch: list[_FileRequest] = []
        count = size = 0
        requests = self._requests(is_log=is_log)
        while True:
            try:
                request = next(requests, None)
            except RaftKvError:
                self._send_commands(batch)
                raise
            if request is None:
                self._send_commands(batch)
                return
            index = _index_created_by(request)
            if batch and (index or request.database != batch[0].database):
                self._send_commands(batch)
                batch, count, size = [], 0, 0
            if index:
                self.counts.indexes += self._import_index(index)
                self.offset += request.size
                continue
            batch.append(request)
            count, size = count + len(request.commands), size + request.size
            if count >= _BATCH_COMMANDS or size >= _BATCH_BYTES:
                self._send_commands(batch)
                batch, count, size = [], 0, 0

    def _requests(self, *, is_log: bool) -> Iterator[_FileRequest]:
        """Yield the commands, and each transaction once it is complete."""
        watch = ExpiryWatch()
        selected, position = self.database, self.offset
        queued: list[_FileRequest] = []
        while read := self._read(position):
            (command, size), name = read, read[0][0].upper()
            try:
                chosen = selected_by(command)
            except RaftKvError as error:
                raise RaftKvError(f"byte {position}: {error}") from None
            position += size
            selected = selected if chosen is None else chosen
            request = _FileRequest([], selected, size, selected)
            if chosen is None and name not in (b"MULTI", b"EXEC", b"DISCARD"):
                command = without_asking(command)
                _check(command, position - size, None if queued else position, is_log=is_log)
                command, database = _located_command(command, selected)
                request = _FileRequest([command], database, size, selected)
                key = watch.expired_key(command, database, time.time_ns() // 1_000_000)
                if key is not None:
                    self.left_out.add(key, _EXPIRED_TOO_SOON)
            if not queued and name != b"MULTI":
                # This includes the EXEC of a transaction in which an import was resumed.
                yield request
                continue
            queued.append(request)
            if name in (b"EXEC", b"DISCARD"):
                yield from _transactions(queued, is_discarded=name == b"DISCARD")
                queued = []
        if queued:
            start = position - sum(one.size for one in queued)
            raise RaftKvError(f"byte {start}: the file ends within a transaction")

    def _read(self, position: int) -> tuple[Command, int] | None:
        try:
            return read_command(self._stream)
        except RaftKvError as error:
            raise RaftKvError(f"byte {position}: {error}") from None

    def _send_commands(self, batch: list[_FileRequest]) -> None:
        pipeline = self._clients(batch[0].database if batch else 0).pipeline()
        for request in batch:
            if request.commands:
                pipeline.command(*_arguments(request))
        replies = iter(pipeline.execute(raise_first=False))
        stopped_by: RaftKvError | None = None
        for request in batch:
            reply = next(replies) if request.commands else None
            if isinstance(reply, RaftKvError) and not _is_refusal(reply):
                stopped_by = stopped_by or reply
            elif stopped_by is None:
                self.offset += request.size
                self.database = request.selected
                results = [reply] * max(len(request.commands), 1)
                for one in reply if request.is_transaction and isinstance(reply, list) else results:
                    self._count(one)
            elif request.commands:
                # This later command was executed, so resuming at the failed one would repeat it.
                raise IndefiniteError(f"{stopped_by}; some later commands were executed")
        self._progress(self.offset)
        if stopped_by is not None:
            raise stopped_by

    def _count(self, reply: object) -> None:
        if isinstance(reply, RaftKvError):
            self.counts.add_failure(str(reply))
        else:
            self.counts.keys += 1


def checked_parts(lines: Iterable[InputLine]) -> Iterator[tuple[Part, InputLine]]:
    """Yield each parsed chunk with its line, checking that a key's chunks are in order."""
    expected: tuple[tuple[bytes, int], str, int] | None = None
    for line in lines:
        try:
            part = part_of(line.text)
        except RaftKvError as error:
            raise RaftKvError(f"{line.begin}: {error}") from None
        location = _located_key(part.key, part.database)
        if location[1] != part.database:
            part = part._replace(key=location[0], database=location[1])
        if part.number or expected is not None:
            # A key that was replaced during the export starts over at part 0.
            restarts = expected is not None and part.number == 0 and location == expected[0]
            if not restarts and (location, part.kind, part.number) != expected:
                raise RaftKvError(
                    f"{line.begin}: the parts of a key that spans several lines are missing or "
                    "out of order"
                )
        if part.more and (LINE_TYPES[part.kind].is_text or part.kind == "index"):
            raise RaftKvError(
                f"{line.begin}: a {part.kind} is split over several lines; only collections can be"
            )
        expected = (location, part.kind, part.number + 1) if part.more else None
        yield part, line


def index_in(part: Part) -> Named | str:
    """Return the schema or alias in a part of the type `index`, or why it cannot be created."""
    return OTHER_DATABASE if part.database else named_or_reason(part.items)


def _index_created_by(request: _FileRequest) -> Part | None:
    command = request.commands[0] if request.commands and not request.is_transaction else ()
    if (arguments := arguments_in(command)) is None:
        return None
    return Part(command[1], "index", arguments, database=request.database)


def _located_key(key: bytes, database: int) -> tuple[bytes, int]:
    """Return a key's name and database; 0.2.0 exported databases 1 to 15 under prefixed names."""
    prefix = b"" if database else prefix_in(key)
    return (client_name(key), database_of(prefix)) if prefix else (key, database)


def _located_command(command: Command, database: int) -> tuple[Command, int]:
    """Apply `_located_key` to a command's keys; a command that spans databases is unchanged."""
    if database or not any(map(prefix_in, command)):
        return command, database
    positions = set(key_positions(command))
    databases = {_located_key(command[position], 0)[1] for position in positions}
    if len(databases) != 1:
        return command, 0
    args = (
        client_name(arg) if position in positions else arg for position, arg in enumerate(command)
    )
    return tuple(args), databases.pop()


def holds_commands(head: bytes) -> bool:
    """Whether a file that begins with these bytes consists of RESP commands."""
    return decode(head, "ignore").lstrip().startswith(("*", "#TS:"))


def _transactions(queued: list[_FileRequest], *, is_discarded: bool) -> Iterator[_FileRequest]:
    """Convert a MULTI...EXEC block into requests, starting a new one when the database changes."""
    size = sum(one.size for one in queued)
    if is_discarded or not any(one.commands for one in queued):
        yield queued[-1]._replace(size=size)
        return
    # MULTI, SELECT and EXEC stay with the commands next to them.
    database = next(one.database for one in queued if one.commands)
    placed: list[tuple[int, _FileRequest]] = []
    for one in queued:
        database = one.database if one.commands else database
        placed.append((database, one))
    for database, pairs in groupby(placed, itemgetter(0)):
        run = [one for _, one in pairs]
        commands = [command for one in run for command in one.commands]
        yield _FileRequest(commands, database, sum(one.size for one in run), run[-1].selected, True)


def _arguments(request: _FileRequest) -> Command:
    if not request.is_transaction:
        return request.commands[0]
    return (b"KV", b"EXEC", b"0", b"%d" % len(request.commands), *flat_commands(request.commands))


def _count_library(part: Part, reply: object, counts: Counts) -> None:
    """Count the result of loading a library; raises unless it was executed or refused."""
    if not isinstance(reply, RaftKvError):
        counts.libraries += 1
    elif not isinstance(reply, CommandError):
        raise reply
    elif not (str(reply).startswith("ERR Library") and str(reply).endswith("already exists")):
        counts.add_failure(f"cannot import library {part.key!r:.200}: {reply}")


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


def _check(command: Command, start: int, end: int | None, *, is_log: bool) -> None:
    """Reject commands that change connection state, since batches use several connections.

    Args:
        command: The command.
        start: Its offset.
        end: The offset after it; None in a transaction, where an import cannot resume.
        is_log: Also reject a command that may have changed any key.
    """
    name = command[0].upper()
    if name in _CONNECTION_COMMANDS or request_of(command).stateful:
        text = name.decode(errors="backslashreplace")
        raise UnimportableError(
            f"byte {start}: {text} changes connection state and cannot be imported", end
        )
    full_name = name_of(command)
    if is_log and not (full_name in KNOWN or full_name in IGNORED or is_confined(full_name)):
        raise UnimportableError(f"byte {start}: {unknown_effects(full_name)}", end)


def _is_refusal(reply: RaftKvError) -> bool:
    """Whether only this command failed, so that the import can continue."""
    is_too_large = isinstance(reply, NotAppliedError) and str(reply).startswith(RESULT_TOO_LARGE)
    return is_too_large or isinstance(reply, CommandError)
