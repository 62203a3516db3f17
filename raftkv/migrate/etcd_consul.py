"""Reads etcd and Consul key dumps.

`etcdctl get --prefix "" -w json` prints an object with the keys in `kvs`, and `consul kv export` a
list. Each is one large JSON document, which is parsed one key at a time. Differences in whitespace
and field order, and numbers written as strings, are accepted.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from tempfile import SpooledTemporaryFile
from typing import Any, BinaryIO, Final, Literal

from raftkv.encoding.text import count_of, printable
from raftkv.errors import RaftKvError
from raftkv.kv.rdb.reader import STRING
from raftkv.kv.rdb.writer import write_string
from raftkv.migrate.indexes import Indexes
from raftkv.migrate.json_stream import JsonStream
from raftkv.migrate.redis_records import (
    BATCH_BYTES,
    BATCH_KEYS,
    EXAMPLE_BYTES_MAX,
    LeftOut,
    Record,
)

Maker = Literal["etcd", "Consul"]

_ETCD_START: Final = re.compile(r'\{\s*"(header|kvs|count)"')
# Maximum number of keys whose flags are listed.
_FLAGS_SHOWN: Final = 10
_LEASED: Final = "attached to a lease, and would never expire; --values-only imports such keys"
_STRING: Final = bytes((STRING,))
_EMPTY: Final = _STRING + write_string(b"")


def detect_format(head: str) -> Maker | None:
    """Identify the tool that wrote a dump from its first characters; None if unknown."""
    text = head.lstrip()
    if text.startswith("["):
        return "Consul"
    return "etcd" if _ETCD_START.match(text) else None


@dataclass
class DumpLeftOut(LeftOut):
    """Metadata in a dump that raftkv cannot import.

    Attributes:
        values_only: The user accepts its loss. Otherwise, keys with a lease are skipped.
        leases: Number of keys that had a lease or a Consul session.
        leased: The first such key.
        flags: Number of keys per Consul flags value.
        flagged: The first such keys, formatted for display.
    """

    values_only: bool = False
    leases: int = 0
    leased: bytes = b""
    flags: Counter[int] = field(default_factory=Counter)
    flagged: list[str] = field(default_factory=list)

    @property
    def is_incomplete(self) -> bool:
        return super().is_incomplete or bool(self.flags and not self.values_only)

    def lines(self) -> Iterator[str]:
        yield from super().lines()
        if self.leases and self.values_only:
            example = f"{count_of(self.leases, 'key')}, such as {_shown(self.leased)}"
            yield f"the leases of {example}: these keys will not expire"
        if self.flags:
            count = self.flags.total()
            named = ", ".join(self.flagged) + (", ..." if count > len(self.flagged) else "")
            remedy = "" if self.values_only else "; --values-only accepts that"
            yield f"the flags of {count_of(count, 'key')}: {named}{remedy}"

    def as_json(self) -> dict[str, Any]:
        flags = {str(number): count for number, count in sorted(self.flags.items())}
        return super().as_json() | {"leases": self.leases, "flags": flags}


def _shown(key: bytes) -> str:
    return printable(key[:EXAMPLE_BYTES_MAX])


class DumpFile:
    """A `redis_records.ImportSource` that reads an etcd or Consul dump."""

    def __init__(
        self,
        stream: BinaryIO,
        *,
        maker: Maker,
        encoding: str,
        offset: int,
        is_inside: bool,
        values_only: bool = False,
    ) -> None:
        """Prepare to read a dump.

        Args:
            stream: Positioned at `offset`.
            maker: Result of `detect_format`.
            encoding: Text encoding.
            offset: Start of the text, or a resume offset from an earlier run.
            is_inside: `offset` is a resume offset, and so lies inside the key list.
            values_only: Read keys with a lease too, and accept the loss of leases and flags.
        """
        self._lost = DumpLeftOut(values_only=values_only)
        self.left_out: LeftOut = self._lost
        self.libraries: list[bytes] = []
        self.indexes: Indexes | None = None
        self._maker: Maker = maker
        self._json = JsonStream(stream, encoding=encoding, offset=offset)
        self._resume_offset = offset
        self._is_inside = is_inside
        # The resume offset advances only after a value was seen.
        self._has_values = is_inside

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        group: list[Record] = []
        size = 0
        resume_offset = self._resume_offset
        try:
            for resume_offset, record in self._records():
                group.append(record)
                size += len(record.key) + len(record.value)
                if len(group) >= BATCH_KEYS or size >= BATCH_BYTES:
                    yield resume_offset, group
                    group, size = [], 0
        except RaftKvError:
            # Import the complete records read before the error.
            yield resume_offset, group
            raise
        yield resume_offset, group

    def _records(self) -> Iterator[tuple[int, Record]]:
        """Yield each key with the offset to resume from after it.

        etcd omits empty values, so keys without one are held back until a value shows that the
        dump was not made with --keys-only. They would otherwise overwrite the real values.
        """
        items = self._etcd_items() if self._maker == "etcd" else self._consul_items()
        records = map(self._record, items)
        with SpooledTemporaryFile(BATCH_BYTES) as held:
            for record in records:
                if self._has_values:
                    held.seek(0)
                    for line in held:
                        yield self._resume_offset, Record(b64decode(line), _EMPTY, 0)
                    if record is not None:
                        yield self._json.offset, record
                    break
                if record is not None:
                    held.write(b64encode(record.key) + b"\n")
            else:
                if held.tell():
                    self._lost.leases = 0
                    self.left_out.refused.append(
                        "all keys: the dump has no values, as with --keys-only"
                    )
        for record in filter(None, records):
            yield self._json.offset, record

    def _consul_items(self) -> Iterator[Any]:
        if not self._is_inside:
            self._json.take("[")
        yield from self._rest_of_list()

    def _etcd_items(self) -> Iterator[Any]:
        """Yield the keys of each etcd response in the file."""
        json, is_inside = self._json, self._is_inside
        while is_inside or json.next():
            has_keys, count = is_inside, None
            if is_inside:
                yield from self._rest_of_list()
                is_inside = False
            else:
                json.take("{")
            while json.next() != "}":
                if json.next() == ",":
                    json.take(",")
                name = json.value()
                json.take(":")
                if name == "kvs" and json.next() == "[":
                    json.take("[")
                    yield from self._rest_of_list()
                    has_keys = True
                    continue
                value = json.value()
                count = value if name == "count" else count
                if name == "more" and value is True:
                    self.left_out.refused.append("keys: the dump says that there are more")
            json.take("}")
            if not has_keys and count not in (None, 0, "0"):
                self.left_out.refused.append("all keys: the dump has only their number")

    def _rest_of_list(self) -> Iterator[Any]:
        json = self._json
        while json.next() != "]":
            if json.next() == ",":
                json.take(",")
            yield json.value()
        json.take("]")

    def _record(self, item: Any) -> Record | None:
        """Return the key in an entry, or None if it is skipped."""
        try:
            # Consul's HTTP API capitalizes field names.
            fields = {name.lower(): value for name, value in item.items()}
            if self._maker == "etcd":
                key = b64decode(fields["key"], validate=True)
                is_leased = bool(int(fields.get("lease") or 0))
            else:
                if "type" in fields:
                    raise ValueError("raftkv's format is one key per line; convert with jq -c .[]")
                key, is_leased = fields["key"].encode(), bool(fields.get("session"))
                self._note_flags(key, int(fields["flags"] or 0))
            value = b64decode(fields.get("value") or "", validate=True)
        except (AttributeError, KeyError, TypeError, ValueError, OverflowError) as error:
            reason = f"no {error}" if isinstance(error, KeyError) else str(error)
            raise RaftKvError(
                f"byte {self._json.offset}: invalid {self._maker} entry: {reason}"
            ) from None
        self._has_values = self._has_values or "value" in fields
        if is_leased:
            self._lost.leases += 1
            self._lost.leased = self._lost.leased or key
            if not self._lost.values_only:
                self._lost.skip(0, key, _LEASED)
                return None
        return Record(key, _STRING + write_string(value), 0)

    def _note_flags(self, key: bytes, flags: int) -> None:
        if flags:
            self._lost.flags[flags] += 1
            if len(self._lost.flagged) < _FLAGS_SHOWN:
                self._lost.flagged.append(f"{_shown(key)} has {flags}")
