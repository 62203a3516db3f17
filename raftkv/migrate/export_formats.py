"""Encodes the keys, libraries and indexes of an export as JSON lines, Redis commands or RDB."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import BinaryIO, Final

from raftkv.backup.records import FileKind, RecordReader, RecordWriter
from raftkv.client.protocol import encode_request
from raftkv.kv.algorithms.crc64 import crc64
from raftkv.kv.commands.hash_value import ExpiringHash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.writer import write_string
from raftkv.kv.state.entries import Value
from raftkv.migrate.exporter import ExportReport
from raftkv.migrate.indexes import Named, create_command, exported_arguments
from raftkv.migrate.jsonl import Part, line_of, parts_of_value, replay_commands
from raftkv.migrate.rdb_indexes import INDEX_FIELD
from raftkv.migrate.rdb_server import (
    OF_REDIS,
    OF_VALKEY,
    PLAIN,
    WITH_RELEASED,
    WITH_STREAMS,
    RdbServer,
    top_level_globals,
)
from raftkv.migrate.streams import (
    has_ambiguous_item,
    has_pending_after_end,
)
from raftkv.migrate.whole_values import WholeKey
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import KeyRing, make_key

# The servers that load each RDB version that is written.
_RDB_READERS: Final = {
    PLAIN: "Redis 5.0 or later, and Valkey",
    WITH_STREAMS: "Redis 7.0 or later, and Valkey",
    OF_REDIS: "Redis 7.4 or later only, as hash fields have deadlines (see --rdb-for)",
    WITH_RELEASED: "Redis 8.8 or later only, as XNACK has released entries (see --rdb-for)",
    OF_VALKEY: "Valkey 9.0 or later only, as hash fields have deadlines",
}
_NEEDS_JSON: Final = "JSON documents need a server with the JSON module"
# RDB opcodes.
_FUNCTION, _DEADLINE_MS, _DATABASE, _END = b"\xf5", b"\xfc", b"\xfe", b"\xff"
_AUXILIARY: Final = b"\xfa"
_BLOCK_BYTES: Final = 256 * 1024


def temporary_keys() -> DataKeys:
    """Return an encryption key for a temporary file, which may be on any disk."""
    return KeyRing([make_key(os.urandom(32))])


class TextWriter:
    """Writes JSON lines or Redis commands."""

    def __init__(
        self, write: Callable[[bytes], object], report: ExportReport, format_: str
    ) -> None:
        self._write = write
        self._report = report
        self._is_json = format_ == "jsonl"
        # Databases come in ascending order, so a resumed export at worst repeats a SELECT.
        self._selected = 0

    def add(self, one: WholeKey) -> None:
        if _has_consumers(one.value):
            self._report.warn("this format does not keep the idle times of stream consumers")
        if type(one.value) is Stream:
            if one.value.has_released() and not self._is_json:
                self._report.warn("released stream entries need a server with XNACK, as Redis 8.8")
            if has_pending_after_end(one.value):
                reason = "pending entries after the stream's last id; --format rdb keeps them"
                self._report.left_out.add(one.key, reason)
        if type(one.value) is Document and not self._is_json:
            self._report.warn(_NEEDS_JSON)
        if one.database != self._selected and not self._is_json:
            self._selected = one.database
            self._write(encode_request((b"SELECT", b"%d" % one.database)))
        for part in parts_of_value(*one):
            self._put(part)
        self._report.keys += 1

    def finish(self, libraries: dict[bytes, bytes], indexes: dict[bytes, Named]) -> None:
        self._report.indexes = len(indexes)
        self._report.libraries = len(libraries)
        for name, code in sorted(libraries.items()):
            self._put(Part(name, "library", [code]))
        if indexes and not self._is_json:
            self._report.warn("search indexes need a server with the search module")
            # A resumed export does not know which database the file has selected.
            self._write(encode_request((b"SELECT", b"0")))
        for name, named in indexes.items():
            self._put(Part(name, "index", exported_arguments(named)))

    def _put(self, part: Part) -> None:
        if self._is_json:
            self._write(line_of(part))
        else:
            self._write(b"".join(map(encode_request, replay_commands(part))))


def _has_consumers(value: Value) -> bool:
    return type(value) is Stream and any(group.consumers for group in value.groups.values())


class RdbWriter:
    """Writes an RDB file. It begins with its version, so the keys wait in a temporary file."""

    def __init__(
        self, write: Callable[[bytes], object], report: ExportReport, temporary: BinaryIO,
        *, server: RdbServer, keys_repeat: bool,
    ) -> None:  # fmt: skip
        """Prepare to write.

        Args:
            write: Takes the bytes of the file, all during `finish`.
            report: Learns the version, and what it cannot hold.
            temporary: An empty file, open for writing and reading.
            server: Decides the encoding where servers differ.
            keys_repeat: A key may be added twice. Redis would refuse such a file.
        """
        self._write = write
        self._report = report
        self._server = server
        self._temporary, self._keys = temporary, temporary_keys()
        self._blocks = RecordWriter(temporary, FileKind.BACKUP, self._keys)
        self._buffer = bytearray()
        self._version = PLAIN
        self._only_reader = ""
        self._selected: int | None = None
        self._keys_repeat = keys_repeat
        self._seen: set[bytes] = set()

    def add(self, one: WholeKey) -> None:
        if one.database != self._selected:
            self._selected = one.database
            self._seen.clear()
            self._buffer += _DATABASE + bytes((one.database,))
        if self._keys_repeat:
            digest = blake2b(one.key, digest_size=15).digest()
            if digest in self._seen:
                return
            self._seen.add(digest)
        if not self._can_encode(one):
            return
        if one.expires_at_ms:
            self._buffer += _DEADLINE_MS + one.expires_at_ms.to_bytes(8, "little")
        version, value = self._encoded(one)
        self._version = max(self._version, version)
        self._buffer += value[:1] + write_string(one.key)
        self._buffer += memoryview(value)[1:]
        while len(self._buffer) >= _BLOCK_BYTES:
            self._blocks.write(bytes(self._buffer[:_BLOCK_BYTES]))
            del self._buffer[:_BLOCK_BYTES]
        self._report.keys += 1

    def _can_encode(self, one: WholeKey) -> bool:
        """Whether the server's encoding of a value is known. A wrong guess could crash it."""
        if type(one.value) is not Stream or not has_ambiguous_item(one.value):
            return True
        name, release = self._server
        if release is None:
            self._report.left_out.add(
                one.key,
                "a stream whose encoding depends on the server's release; "
                "name yours, as in --rdb-for redis-7.4 or --rdb-for valkey-9.1",
            )
            return False
        self._only_reader = f"{name.title()} {release[0]}.{release[1]}"
        self._report.warn(
            f"a stream is encoded for {self._only_reader}; "
            "another release may refuse the file, or crash when the stream is read"
        )
        return True

    def _encoded(self, one: WholeKey) -> tuple[int, bytes]:
        """Return the version that a value needs, and its type code and bytes."""
        value = one.value
        version, encoded = self._server.encoded(value)
        if type(value) is Stream and version != WITH_RELEASED:
            if value.has_released():
                self._report.warn("released stream entries go to a consumer with an empty name")
            if _has_consumers(value):
                # Keeping it would take version 11, which Redis 7.0 refuses.
                self._report.warn("the inactive time of each stream consumer becomes its idle time")
        elif type(value) is Document:
            self._report.warn(f"{_NEEDS_JSON}; any other refuses the whole file")
        elif type(value) is ExpiringHash and version == PLAIN:
            reason = "the deadlines of hash fields, which will never expire"
            self._report.left_out.add(one.key, reason)
        return version, encoded

    def _loadable(self, libraries: dict[bytes, bytes]) -> Iterator[tuple[bytes, bytes]]:
        """Yield the libraries that the server accepts, and report the others."""
        offered = {b"redis", b"server"} if self._server.name == "valkey" else {b"redis"}
        for name, code in libraries.items():
            if missing := top_level_globals(code) - offered:
                self._report.left_out.refused.append(
                    f"function library {name.decode()}: the server would refuse the whole file, "
                    f"because it uses {min(missing).decode()} outside of its functions"
                )
            else:
                yield name, code

    def finish(self, libraries: dict[bytes, bytes], indexes: dict[bytes, Named]) -> None:
        self._report.indexes = len(indexes)
        libraries = dict(self._loadable(libraries))
        self._report.libraries = len(libraries)
        version = max(self._version, WITH_STREAMS if libraries else PLAIN)
        self._report.rdb_version = version
        self._report.rdb_readers = self._only_reader or _RDB_READERS[version]
        head = [(b"VALKEY%03d" if version == OF_VALKEY else b"REDIS%04d") % version]
        for name, named in indexes.items():
            self._report.warn(
                "only raftkv reads the search indexes in this file; "
                "--format resp also creates them on Redis"
            )
            command = encode_request(create_command(name, named))
            head.append(_AUXILIARY + write_string(INDEX_FIELD) + write_string(command))
        head += (_FUNCTION + write_string(code) for _, code in sorted(libraries.items()))
        self._blocks.write(b"")
        self._temporary.seek(0)
        blocks = RecordReader(self._temporary, "a temporary file", FileKind.BACKUP, self._keys)
        checksum = 0
        for data in chain(head, iter(blocks.read, b""), [bytes(self._buffer) + _END]):
            checksum = crc64(data, checksum)
            self._write(data)
        self._write(checksum.to_bytes(8, "little"))
