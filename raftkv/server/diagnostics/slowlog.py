"""Stores the SLOWLOG entries, newest first.

Their number is bounded and each is truncated. `slowlog_sampler` supplies them.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from raftkv.kv.acl.checker import AclChecker
from raftkv.server.clients.redaction import HIDDEN, inside, summary, without_secrets
from raftkv.server.clients.visibility import may_see

# Default of `slowlog-max-len`, as in Redis.
_LENGTH_MAX: Final = 128
# Limits: a request up to this size is kept whole, for the ACL check when it is shown.
_KEPT_ARGS_MAX: Final = 256
_KEPT_BYTES_MAX: Final = 4096
# Entries are stored encoded, and above the 512 bytes up to which Python allocates from its arenas.
# As small objects among the keys, they would keep hundreds of megabytes after a flush.
_PADDING: Final = bytes(512)


class SlowEntry(NamedTuple):
    """The SLOWLOG GET entry for one request, or for several executed together.

    Attributes:
        number: Unique until the node restarts.
        wall_seconds: Unix time of the reply.
        taken_us: Time from arrival to reply.
        args: The first request's arguments, truncated.
        address: The client's address.
        name: The client's name.
    """

    number: int
    wall_seconds: int
    taken_us: int
    args: list[bytes]
    address: bytes
    name: bytes


class _StoredEntry(NamedTuple):
    """An entry, with the request used to check which users may see it."""

    entry: SlowEntry
    request: list[bytes]
    is_whole: bool
    padding: bytes = _PADDING

    def shown_to(self, acl_checker: AclChecker | None) -> SlowEntry:
        if may_see(acl_checker, self.request, is_whole=self.is_whole):
            return self.entry
        return self.entry._replace(args=[self.entry.args[0], HIDDEN])


_DECODER: Final = msgspec.msgpack.Decoder(_StoredEntry)


class SlowLog:
    """A bounded list of the newest SLOWLOG entries."""

    def __init__(self) -> None:
        self._entries: deque[bytes] = deque(maxlen=_LENGTH_MAX)
        self._next_number = 0

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def length_max(self) -> int:
        """Maximum number of entries."""
        assert self._entries.maxlen is not None
        return self._entries.maxlen

    @length_max.setter
    def length_max(self, length: int) -> None:
        self._entries = deque(islice(self._entries, length), maxlen=length)

    def add(
        self,
        wall_seconds: int,
        taken_us: int,
        requests: list[list[bytes]],
        address: str,
        name: bytes,
    ) -> None:
        """Add an entry for slow requests, dropping the oldest if the log is full."""
        request = inside(requests[0])
        redacted = without_secrets(request)
        args = summary(redacted, len(requests) - 1)
        entry = SlowEntry(
            self._next_number, wall_seconds, taken_us, args, address.encode(), name[:128]
        )
        self._next_number += 1
        is_whole = len(request) <= _KEPT_ARGS_MAX and sum(map(len, request)) <= _KEPT_BYTES_MAX
        stored = _StoredEntry(entry, redacted if is_whole else args, is_whole)
        self._entries.appendleft(msgspec.msgpack.encode(stored))

    def newest(self, count: int | None, acl_checker: AclChecker | None) -> list[SlowEntry]:
        """Return up to `count` entries, or all, hiding arguments that the user may not see."""
        return [
            _DECODER.decode(kept).shown_to(acl_checker) for kept in islice(self._entries, count)
        ]

    def clear(self) -> None:
        """Delete all entries. Their numbers are not reused."""
        self._entries.clear()
