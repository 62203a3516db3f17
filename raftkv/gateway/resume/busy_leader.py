"""Tells a leader that is in the middle of a long command from one that is frozen or dead.

Neither answers on an open connection, but the former answers `BUSY_PROBE` on a new one. Its limit
on a command's time ends the wait, or else the other nodes replace it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from typing import Final

from raftkv.gateway.discovery import Discovery

_INTERVAL_S: Final = 0.5
# A node may need this long to answer, and counts as busy for as long afterwards.
_ANSWER_S: Final = 2.0

_log = logging.getLogger("raftkv.gateway")


class BusyLeader:
    """Asks the presumed leader whether it is busy, while requests wait for it."""

    def __init__(self, discovery: Discovery) -> None:
        self._discovery = discovery
        self._clock = discovery.clock
        self._address = ""  # of the node that has last answered that it is busy
        self._answered_s = -math.inf
        self._asking: asyncio.Task[None] | None = None

    @property
    def is_busy(self) -> bool:
        is_recent = self._clock.now_s() - self._answered_s < _ANSWER_S
        return is_recent and self._address == self._discovery.presumed_leader

    def ask(self) -> None:
        """Begin to ask, unless the last question is too recent."""
        address = self._discovery.presumed_leader
        if address and (self._asking is None or self._asking.done()):
            self._asking = asyncio.create_task(self._ask(address))

    def stop(self) -> None:
        if self._asking is not None:
            self._asking.cancel()

    async def _ask(self, address: str) -> None:
        probe = self._discovery.probe_of(address)
        with contextlib.suppress(OSError, UnicodeError), contextlib.closing(probe):
            async with self._clock.timeout(_ANSWER_S):
                is_busy = await probe.is_busy()
            if is_busy:
                if not self.is_busy:
                    _log.warning("%s is busy with a long command; requests wait for it", address)
                self._address, self._answered_s = address, self._clock.now_s()
        await self._clock.sleep(_INTERVAL_S)
