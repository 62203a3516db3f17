"""Reads a JSON Lines file as records, by replaying a few keys at a time in this process."""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO, Final

from raftkv.errors import RaftKvError
from raftkv.kv.rdb.writer import write_value
from raftkv.migrate.aof_replay import AofReplay
from raftkv.migrate.importer import UNFINISHED_KEY, checked_parts, index_in
from raftkv.migrate.indexes import Indexes
from raftkv.migrate.jsonl import LINE_BYTES_MAX, Part, replay_commands
from raftkv.migrate.redis_records import BATCH_BYTES, BATCH_KEYS, LeftOut, Record
from raftkv.migrate.text_lines import LinePosition, TextLines

# An import deletes a key without elements, like one that has expired.
_LONG_AGO_MS: Final = 1


class JsonlSource:
    """An `ImportSource` for the files of `raftkv export`; a key's last record counts."""

    def __init__(self, stream: BinaryIO, *, now_ms: int) -> None:
        self.left_out = LeftOut()
        self.libraries: list[bytes] = []
        self._indexes: Indexes = {}
        self.indexes: Indexes | None = self._indexes
        self._lines = TextLines(stream, offset=0, limit=LINE_BYTES_MAX)
        self._replay = AofReplay(now_ms, self.left_out)
        self._has_elements = False

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        start = end = LinePosition(0, 1)
        count, is_unfinished = 0, False
        for part, line in checked_parts(self._lines.read_from(start)):
            self._add(part)
            count, is_unfinished, end = count + 1, part.more, line.end
            if not part.more and (count >= BATCH_KEYS or end.offset - start.offset >= BATCH_BYTES):
                yield end.offset, self._take()
                count, start = 0, end
        if is_unfinished:
            raise RaftKvError(f"{end}: {UNFINISHED_KEY}")
        self.libraries = list(self._replay.libraries.values())
        yield end.offset, self._take()

    def _add(self, part: Part) -> None:
        if part.kind == "index":
            self._indexes.setdefault(part.key, index_in(part))
            return
        if part.kind == "library":
            self._replay.add_library(part.items[0])
            return
        self._has_elements = bool(part.items or (part.number and self._has_elements))
        if not (part.more or self._has_elements):
            part = part._replace(kind="string", items=[b""], expires_at_ms=_LONG_AGO_MS)
        if part.kind == "string" and part.expires_at_ms >= 0:
            record = Record(part.key, write_value(part.items[0]), part.expires_at_ms, part.database)
            self._replay.add(record, of_valkey=False)
            return
        for command in ((b"SELECT", b"%d" % part.database), *replay_commands(part)):
            self._replay.execute(command)

    def _take(self) -> list[Record]:
        records = list(self._replay.records(lambda _database: True))
        self._replay.execute((b"FLUSHALL",))
        return records
