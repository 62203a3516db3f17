"""Reads a Redis append-only file (AOF), either a single file or a manifest and its parts.

The whole log is read before the first key is written, so a damaged log imports nothing, and
neither does one with an unknown write. As in Redis, an incomplete command or transaction at the
very end is dropped.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO, Final

from raftkv.errors import RaftKvError
from raftkv.migrate.aof_json import JsonDialect
from raftkv.migrate.aof_replay import AofReplay
from raftkv.migrate.jsonl import read_command
from raftkv.migrate.rdb_file import RdbFile, is_rdb, peek
from raftkv.migrate.redis_records import (
    Command,
    LeftOut,
    Record,
    batches_of,
    wanted_databases,
)
from raftkv.system.text_files import decode, encoding_of

# Limit: size of a manifest, which has one short line per file.
_MANIFEST_BYTES_MAX: Final = 1024 * 1024
_WORD: Final = re.compile(r'"((?:[^"\\]|\\.)*)"|(\S+)')
# The types of files in a manifest: base, incremental, and history that awaits deletion.
_BASE, _INCREMENTAL, _HISTORY = "b", "i", "h"
# Bytes between two reports of progress.
_PROGRESS_BYTES: Final = 1024 * 1024


def manifest_at(path: Path) -> Path | None:
    """Return the AOF manifest at `path` or in that directory; None for any other file.

    Raises:
        RaftKvError: A directory does not contain exactly one manifest.
    """
    if not path.is_dir():
        return path if path.suffix == ".manifest" else None
    found = sorted(one for one in path.glob("*.manifest") if not one.name.startswith("temp-"))
    if len(found) != 1:
        names = ", ".join(one.name for one in found) or "none"
        raise RaftKvError(
            f"{path} must contain one .manifest file, as Redis' appendonlydir does; found {names}"
        )
    return found[0]


def listed_files(manifest: Path) -> list[Path]:
    """Return the files that an AOF manifest lists, in load order.

    Raises:
        RaftKvError: The manifest is invalid.
    """
    with manifest.open("rb") as stream:
        data = stream.read(_MANIFEST_BYTES_MAX + 1)
    text = decode(data, "replace")
    files: dict[str, list[Path]] = {_BASE: [], _INCREMENTAL: [], _HISTORY: []}
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        words = [plain or _unescaped(quoted) for quoted, plain in _WORD.findall(line)]
        fields = dict(zip(map(str.lower, words[::2]), words[1::2], strict=False))
        name, kind = fields.get("file", ""), fields.get("type")
        if kind not in files or not name or Path(name).name != name or "\0" in name:
            raise RaftKvError(
                f"{manifest}: line {number} must be `file NAME seq NUMBER type b|i|h`, "
                f"got {line[:100]!r}"
            )
        files[kind].append(manifest.with_name(name))
    listed = files[_BASE] + files[_INCREMENTAL]
    is_valid = len(files[_BASE]) <= 1 and 0 < len(listed) == len(set(listed))
    if not is_valid or len(data) > _MANIFEST_BYTES_MAX:
        raise RaftKvError(
            f"{manifest} is not a valid manifest: it is too large, or lists no files, several base "
            "files or one file twice"
        )
    return listed


def _unescaped(text: str) -> str:
    data = text.encode().decode("unicode_escape", "replace").encode("latin-1", "replace")
    return data.decode(errors="surrogateescape")


class AppendOnlyLog:
    """An import source that yields the keys Redis would have after loading an AOF.

    Attributes:
        left_out: What the log contains but is not imported.
        libraries: Source code of the function libraries.
    """

    def __init__(
        self, *, now_ms: int, database: int | None = None,
        progress: Callable[[int], None] = lambda _bytes: None,
    ) -> None:  # fmt: skip
        """Prepare to replay an AOF into an empty dataset.

        Args:
            now_ms: The Unix time from which relative TTLs count.
            database: Database to import, or None for all.
            progress: Called with the number of bytes read.
        """
        self.left_out = LeftOut(one_database=database is not None)
        self.libraries: list[bytes] = []
        self._wanted = wanted_databases(database)
        self._replay = AofReplay(now_ms, self.left_out)
        self.indexes = None if database else self._replay.indexes
        self._progress = progress
        self._earlier_bytes = self._position = self._reported = 0

    def read(self, stream: BinaryIO, *, is_last: bool = True) -> None:
        """Replay the next file of the AOF.

        Raises:
            RaftKvError: The file is damaged, or has a command whose effects are not known.
        """
        self._earlier_bytes += self._position
        self._replay.begin_file()
        encoding, mark = encoding_of(peek(stream, 3))
        if encoding != "utf-8":
            raise RaftKvError("the file was converted to UTF-16, which breaks its byte lengths")
        self._position = len(stream.read(len(mark)))
        if is_rdb(stream):
            saved = RdbFile(stream)
            for record in saved.records():
                self._replay.add(record, of_valkey=saved.of_valkey)
                self._advance(saved.position)
            self._advance(saved.position)
            self._replay.json_dialect = JsonDialect.of(saved.versions)
            self._replay.indexes.update(saved.indexes or {})
            for code in saved.libraries:
                self._replay.add_library(code)
        end = self._read_commands(stream)
        if end is not None:
            problem = f"an incomplete command or transaction at byte {end}, where the file ends"
            if not is_last:
                raise RaftKvError(problem)
            self.left_out.refused.append(problem)
        self.libraries = list(self._replay.libraries.values())

    def _read_commands(self, stream: BinaryIO) -> int | None:
        """Replay a file's commands; return the offset of its incomplete tail, if any."""
        queued: list[Command] = []
        start, in_transaction = self._position, False
        while True:
            is_command = peek(stream, 1)[:1] in (b"*", b"#")
            try:
                read = read_command(stream)
            except RaftKvError as error:
                if is_command and not stream.read(1):
                    return start
                advice = "redis-check-aof --fix repairs a log"
                raise RaftKvError(f"byte {self._position}: {error}; {advice}") from None
            if read is None:
                return start if in_transaction else None
            self._advance(self._position + read[1])
            name = read[0][0].upper()
            if name in (b"MULTI", b"EXEC", b"DISCARD"):
                in_transaction = name == b"MULTI"
            else:
                queued.append(read[0])
            if not in_transaction:
                try:
                    for command in () if name == b"DISCARD" else queued:
                        self._replay.execute(command)
                except RaftKvError as error:
                    raise RaftKvError(f"byte {start}: {error}") from None
                queued, start = [], self._position

    def _advance(self, position: int) -> None:
        self._position = position
        if self._earlier_bytes + position >= self._reported + _PROGRESS_BYTES:
            self._reported = self._earlier_bytes + position
            self._progress(self._reported)

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        """Yield batches of keys; the resume offset is always 0, as an AOF is replayed whole."""
        return ((0, one) for one in batches_of(self._replay.records(self._wanted.__contains__)))
