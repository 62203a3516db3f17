"""Summarizes the keys that a cache rule would cover, for the operator to confirm."""

from __future__ import annotations

import re
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.replies import quote
from raftkv.client.calls import request_of
from raftkv.errors import RequestError

# Limit: the scan stops at the end of the page that reaches this many keys, or this time.
KEYS_MAX: Final = 50_000
_SCAN_S_MAX: Final = 5.0
_PAGE_KEYS: Final = 1000
_EXAMPLES_MAX: Final = 8
_NAME_BYTES_MAX: Final = 80
_KINDS_MAX: Final = 1000
# The start of a name, up to the end of its first word.
_STEM: Final = re.compile(rb"[^A-Za-z]*[A-Za-z]*")


@dataclass
class Preview:
    """The keys found so far.

    Attributes:
        types: Number of keys by type.
        incomplete: Why there may be more keys; empty if all were seen.
        kinds: For each stem of a name, type and presence of a TTL: the first such key.
    """

    types: Counter[str] = field(default_factory=Counter)
    without_ttl: int = 0
    incomplete: list[str] = field(default_factory=list)
    kinds: dict[tuple[bytes, str, bool], bytes] = field(default_factory=dict)

    def add(self, key: bytes, prefix: bytes, type_name: str, *, has_ttl: bool) -> None:
        self.types[type_name] += 1
        self.without_ttl += not has_ttl
        stem = _STEM.match(key, len(prefix))
        assert stem is not None
        has_room = len(self.kinds) < _KINDS_MAX
        self.kinds.setdefault((stem[0] if has_room else b"", type_name, has_ttl), key)

    def examples(self) -> list[tuple[bytes, str, bool]]:
        """Return keys of different kinds, first those that look least like cached values."""
        found = [(key, name, has_ttl) for (_, name, has_ttl), key in self.kinds.items()]
        found.sort(key=lambda one: (self.types[one[1]], one[2], one[0]))
        return found[:_EXAMPLES_MAX]

    def as_json(self) -> dict[str, object]:
        return {
            "keys": self.types.total(),
            "types": dict(self.types),
            "without_ttl": self.without_ttl,
            "examples": [key for key, _, _ in self.examples()],
            "incomplete": self.incomplete,
        }

    def lines(self) -> list[str]:
        least = "at least " if self.incomplete else ""
        rows = [("keys now", "unknown" if self.incomplete else "0")]
        if self.types:
            rows = [
                ("keys now", f"{least}{self.types.total():,}"),
                ("types", ", ".join(f"{n:,} {name}" for name, n in self.types.most_common())),
                ("without a TTL", f"{least}{self.without_ttl:,}"),
            ]
        for position, (key, type_name, has_ttl) in enumerate(self.examples()):
            name = quote(key[:_NAME_BYTES_MAX]) + "..." * (len(key) > _NAME_BYTES_MAX)
            traits = type_name if has_ttl else f"{type_name}, no TTL"
            rows.append(("" if position else "examples", f"{name} ({traits})"))
        rows += [("incomplete", terminal.printable_text(why)) for why in self.incomplete]
        return [f"  {title:<15}{text}" for title, text in rows]


def preview(client: Client[bytes], prefix: bytes, excluded: tuple[bytes, ...]) -> Preview:
    """Examine the keys of the client's database that begin with `prefix` and none of `excluded`."""
    found = Preview()
    doubt = "this user may not examine keys"
    try:
        _scan(client, prefix, excluded, found)
        # SCAN silently omits the keys that the user may not read, while RANDOMKEY needs them all.
        doubt = "keys may be hidden from this user"
        client.randomkey()
    except RequestError as error:
        # A refused SELECT is reported as a failure to connect.
        if not (denial := re.search(r"NOPERM [^;)]*", str(error))):
            raise
        found.incomplete.append(f"{doubt}: {denial[0]}")
    return found


def _scan(
    client: Client[bytes], prefix: bytes, excluded: tuple[bytes, ...], found: Preview
) -> None:
    pattern = re.sub(rb"[\\*?\[\]]", rb"\\\g<0>", prefix) + b"*"
    cursor, end_s = 0, time.monotonic() + _SCAN_S_MAX
    while True:
        cursor, page = client.scan(cursor, match=pattern, count=_PAGE_KEYS)
        keys = [key for key in page if not key.startswith(excluded)]
        requests = [request_of((name, key)) for key in keys for name in (b"TYPE", b"PTTL")]
        replies = client.converse(requests) if requests else []
        for reply in replies:
            if isinstance(reply, RequestError):
                raise reply
        for key, kind, ttl in zip(keys, replies[::2], replies[1::2], strict=True):
            type_name = kind.decode() if isinstance(kind, bytes) else str(kind)
            if type_name != "none":
                found.add(key, prefix, type_name, has_ttl=ttl != -1)
        if not cursor:
            return
        if found.types.total() >= KEYS_MAX or time.monotonic() > end_s:
            found.incomplete.append("only a part of the database was scanned")
            return
