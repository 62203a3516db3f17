"""Reads what etcd and Consul write of all their keys.

`etcdctl get --prefix "" -w json` is an object with the keys in `kvs`, and `consul kv export` a
list of them. Both have one large text; one key at a time is in memory. Other tools write the same
with other spaces, in another order, or with numbers as texts.

Used by cli.bulk_sources; cli.import_redis puts the keys in place.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, BinaryIO, Final, Literal

from raftkv.cli.migrate.json_stream import JsonStream
from raftkv.cli.migrate.redis_records import (
    EXAMPLE_BYTES_MAX,
    TOGETHER_BYTES,
    TOGETHER_KEYS,
    LeftOut,
    Record,
)
from raftkv.cli.terminal import count_of, printable
from raftkv.errors import RaftKvError
from raftkv.kv.rdb.reader import STRING
from raftkv.kv.rdb.writer import write_string

Maker = Literal["etcd", "Consul"]

_OF_ETCD: Final = re.compile(r'\{\s*"(header|kvs|count)"')
# Limit: keys whose flags are named.
_FLAGS_SHOWN: Final = 10
_STRING: Final = bytes((STRING,))


def maker_of(head: str) -> Maker | None:
    """Return who wrote a text that begins like this; None if it is no such dump."""
    text = head.lstrip()
    if text.startswith("["):
        return "Consul"
    return "etcd" if _OF_ETCD.match(text) else None


@dataclass
class LostByDump(LeftOut):
    """What a dump has besides keys and values, and this store has not.

    Attributes:
        leases: Keys that were bound to one.
        leased: The first of them.
        flags: How many keys, by their flags.
        flagged: The first of them, as they are shown.
    """

    leases: int = 0
    leased: bytes = b""
    flags: Counter[int] = field(default_factory=Counter)
    flagged: list[str] = field(default_factory=list)

    def lines(self) -> Iterator[str]:
        """See `LeftOut`."""
        yield from super().lines()
        if self.leases:
            example = f"{count_of(self.leases, 'key')}, such as {_shown(self.leased)}"
            yield f"the leases of {example}: what had one stays until it is deleted"
        if self.flags:
            count = self.flags.total()
            named = ", ".join(self.flagged) + (", ..." if count > len(self.flagged) else "")
            yield f"the flags of {count_of(count, 'key')}: {named}"

    def as_json(self) -> dict[str, Any]:
        """See `LeftOut`."""
        flags = {str(number): count for number, count in sorted(self.flags.items())}
        return super().as_json() | {"leases": self.leases, "flags": flags}


def _shown(key: bytes) -> str:
    return printable(key[:EXAMPLE_BYTES_MAX])


class DumpFile:
    """The keys of a dump; see `redis_records.Source`."""

    def __init__(
        self, stream: BinaryIO, *, maker: Maker, encoding: str, offset: int, is_inside: bool
    ) -> None:
        """Take over a file.

        Args:
            stream: Stands at `offset`.
            maker: What `maker_of` says.
            encoding: Of the text.
            offset: Where the text begins; or a place that an earlier reading has yielded.
            is_inside: It is such a place.
        """
        self._lost = LostByDump()
        self.left_out: LeftOut = self._lost
        self.libraries: list[bytes] = []
        self._maker: Maker = maker
        self._json = JsonStream(stream, encoding=encoding, offset=offset)
        self._place = offset
        self._is_inside = is_inside
        self._has_values = False

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        """See `Source`."""
        group: list[Record] = []
        size = count = 0
        place = self._place
        try:
            for item in self._of_etcd() if self._maker == "etcd" else self._of_consul():
                group.append(self._record(item))
                size += len(group[-1].key) + len(group[-1].value)
                count += 1
                place = self._json.offset
                if len(group) >= TOGETHER_KEYS or size >= TOGETHER_BYTES:
                    yield place, group
                    group, size = [], 0
        except RaftKvError:
            # What is whole counts.
            yield place, group
            raise
        yield place, group
        if count and not self._has_values:
            self.left_out.refused.append("the values: the dump has none, as with --keys-only")

    def _of_consul(self) -> Iterator[Any]:
        if not self._is_inside:
            self._json.take("[")
        yield from self._rest_of_list()

    def _of_etcd(self) -> Iterator[Any]:
        """Yield the keys of one answer after the other."""
        json, is_inside = self._json, self._is_inside
        while is_inside or json.next():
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
                elif json.value() is True and name == "more":
                    self.left_out.refused.append("keys: the dump says that there are more")
            json.take("}")

    def _rest_of_list(self) -> Iterator[Any]:
        json = self._json
        while json.next() != "]":
            if json.next() == ",":
                json.take(",")
            yield json.value()
        json.take("]")

    def _record(self, item: Any) -> Record:
        try:
            # The HTTP interface of Consul begins names with capitals.
            fields = {name.lower(): value for name, value in item.items()}
            if self._maker == "etcd":
                key = b64decode(fields["key"], validate=True)
                if int(fields.get("lease") or 0):
                    self._lost.leases += 1
                    self._lost.leased = self._lost.leased or key
            else:
                if "type" in fields:
                    raise ValueError("`raftkv export` has no list, but one key a line: jq -c .[]")
                key = fields["key"].encode()
                self._note_flags(key, int(fields["flags"] or 0))
            value = b64decode(fields.get("value") or "", validate=True)
        except (AttributeError, KeyError, TypeError, ValueError, OverflowError) as error:
            reason = f"no {error}" if isinstance(error, KeyError) else str(error)
            raise RaftKvError(
                f"byte {self._json.offset}: what ends here is no key of {self._maker}: {reason}"
            ) from None
        self._has_values = self._has_values or "value" in fields
        return Record(key, _STRING + write_string(value), 0)

    def _note_flags(self, key: bytes, flags: int) -> None:
        if flags:
            self._lost.flags[flags] += 1
            if len(self._lost.flagged) < _FLAGS_SHOWN:
                self._lost.flagged.append(f"{_shown(key)} has {flags}")
