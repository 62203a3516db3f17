"""The slow log: requests that took long, the newest in front.

Bounded by the number of entries, each of which is cut. Owner: `slow_runs`.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import NamedTuple

from raftkv.kv.acl.checker import Judge
from raftkv.server.clients.redaction import HIDDEN, inside, summary, without_secrets
from raftkv.server.clients.visibility import may_see

# Until CONFIG SET slowlog-max-len says otherwise; the default of Redis.
_LENGTH_MAX = 128
# Limits: a request up to this size is kept whole, to decide later who may see it.
_KEPT_WORDS_MAX = 256
_KEPT_BYTES_MAX = 4096


class SlowEntry(NamedTuple):
    """What SLOWLOG GET shows of a run of requests.

    Attributes:
        number: Unique as long as the node runs.
        wall_seconds: When it was answered, in Unix time.
        taken_us: From its arrival to its answer.
        words: Of the first request, cut.
        address: Of its client.
        name: That the client has given itself.
    """

    number: int
    wall_seconds: int
    taken_us: int
    words: list[bytes]
    address: bytes
    name: bytes


class _Kept(NamedTuple):
    """An entry, and the request by which access to it is checked."""

    entry: SlowEntry
    request: list[bytes]
    is_whole: bool

    def shown_to(self, judge: Judge | None) -> SlowEntry:
        if may_see(judge, self.request, is_whole=self.is_whole):
            return self.entry
        return self.entry._replace(words=[self.entry.words[0], HIDDEN])


class SlowLog:
    """The newest entries."""

    def __init__(self) -> None:
        """Start empty."""
        self._entries: deque[_Kept] = deque(maxlen=_LENGTH_MAX)
        self._next_number = 0

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def length_max(self) -> int:
        """How many entries are kept."""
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
        """Note a run; the oldest entry makes room for it."""
        words = summary(requests)
        entry = SlowEntry(
            self._next_number, wall_seconds, taken_us, words, address.encode(), name[:128]
        )
        self._next_number += 1
        request = inside(requests[0])
        is_whole = len(request) <= _KEPT_WORDS_MAX and sum(map(len, request)) <= _KEPT_BYTES_MAX
        self._entries.appendleft(
            _Kept(entry, without_secrets(request) if is_whole else words, is_whole)
        )

    def newest(self, count: int | None, judge: Judge | None) -> list[SlowEntry]:
        """Return so many entries, or all, without the arguments that this user may not see."""
        return [kept.shown_to(judge) for kept in islice(self._entries, count)]

    def clear(self) -> None:
        """Forget all entries; their numbers are not used again."""
        self._entries.clear()
