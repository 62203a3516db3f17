"""Asks the leader which ids `$` stands for, before a blocking XREAD is forwarded.

The request may have to be sent to a later leader, where `$` would skip what was added meanwhile.
This node's own store may lag, and would yield entries from before the request.

The question is an XREAD of each stream's last entry, so it needs no further permission. Every later
entry has a greater id, even if the one with the stream's last id has been deleted.
"""

from __future__ import annotations

from typing import Final

import hiredis

from raftkv.kv.catalog.opcodes import Command
from raftkv.seams import NOT_LEADER, Failure
from raftkv.server.blocking.requests import keys_read_from_end, with_last_ids
from raftkv.server.clients.runs import Run, RunOwner

_BEFORE_ALL: Final = b"0-0"


class LastIdsRun(Run):
    """The pending question. With the answer, the client's request is routed again."""

    def __init__(self, asker: RunOwner, request: list[bytes], command: Command) -> None:
        keys = keys_read_from_end(request, command)
        super().__init__(asker, [[b"XREAD", b"STREAMS", *keys, *[b"+"] * len(keys)]], 0, 1)
        # The answer then has one shape, and the stored names of the keys.
        self.protocol, self.database = 2, 0
        self._request, self._command = request, command

    def resolve_encoded(self, replies: list[bytes]) -> None:
        """Put the ids into the request, or pass on the error that it would get too."""
        reader = hiredis.Reader()
        for piece in replies:
            reader.feed(piece)
        streams = reader.gets()
        if streams is not None and not isinstance(streams, list):
            super().resolve_encoded(replies)
            return
        ids = {key: entries[-1][0] for key, entries in streams or ()}
        self._request = with_last_ids(
            self._request, self._command, lambda key: ids.get(key, _BEFORE_ALL)
        )
        # The leader is known, so the request need not wait for one.
        self.forwarded = False
        self.fail(NOT_LEADER)

    def fail(self, failure: Failure) -> None:
        self.requests = [self._request]
        super().fail(failure)
