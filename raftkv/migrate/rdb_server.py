"""The server that an RDB file is written for, and the encodings that it reads."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_SERVER: Final = re.compile(r"(redis|valkey)-(\d{1,3})\.(\d{1,3})(\.\d+)?")
# The first releases that read streams and function libraries as they are written.
_OLDEST: Final = (7, 0)
_FIELD_DEADLINES_SINCE: Final = {"redis": (7, 4), "valkey": (9, 0)}
_RELEASED_ENTRIES_SINCE: Final = (8, 8)
# See `listpack.AMBIGUOUS_LENGTHS`.
_SHORT_BACKLEN_SINCE: Final = {"redis": (8, 8), "valkey": (9, 1)}


class RdbServer(NamedTuple):
    """A value of `--rdb-for`.

    Attributes:
        name: `redis`, `valkey` or `any`.
        release: Major and minor version, if given.
    """

    name: str = "redis"
    release: tuple[int, int] | None = None

    @classmethod
    def parse(cls, text: str) -> RdbServer:
        """Parse a text such as `valkey` or `redis-7.4`, or raise `ValueError`."""
        if text in ("redis", "valkey", "any"):
            return cls(text)
        found = _SERVER.fullmatch(text)
        if found is None:
            raise ValueError("expected redis, valkey, any, or a release such as valkey-9.1")
        release = int(found[2]), int(found[3])
        if release < _OLDEST:
            raise ValueError("the release must be 7.0 or later; for an older one, try any")
        return cls(found[1], release)

    @property
    def has_field_deadlines(self) -> bool:
        since = _FIELD_DEADLINES_SINCE.get(self.name)
        return since is not None and (self.release is None or self.release >= since)

    @property
    def has_released_entries(self) -> bool:
        is_recent = self.release is None or self.release >= _RELEASED_ENTRIES_SINCE
        return self.name == "redis" and is_recent

    @property
    def has_short_backlen(self) -> bool:
        return self.release is not None and self.release >= _SHORT_BACKLEN_SINCE[self.name]
