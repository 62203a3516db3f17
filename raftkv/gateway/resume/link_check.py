"""Tests whether the gateway could serve a new client, by opening a connection to the leader.

Connections that are open outlast a changed password, an expired certificate and a full leader, so
only a new one can tell. The exception is the first check of each leader, which uses its trunk.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import Final

from raftkv.client.protocol import unreachable
from raftkv.client.tls import explained
from raftkv.gateway.clock import Clock
from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.linker import OWN_ADDRESSES, Linker

_INTERVAL_S: Final = 5.0
# The least time between two checks, however many clients fail.
_PAUSE_S: Final = 0.5


class LinkCheck:
    """Checks the current leader regularly, and whenever a client's experience differs.

    Attributes:
        problem: Why the last check failed; empty if it succeeded.
    """

    def __init__(self, linker: Linker, clock: Clock) -> None:
        self.problem = ""
        self._linker = linker
        self._clock = clock
        self._doubt = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        linker.on_outcome = self._note_outcome

    def follow(self, leader: Leader) -> None:
        self.stop()
        self.problem = "the leader has not accepted the gateway yet"
        if not leader.refusal:
            self._task = asyncio.create_task(self._keep_checking(leader))

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def check_soon(self) -> None:
        self._doubt.set()

    def _note_outcome(self, is_served: bool) -> None:
        # It proves nothing: a client may have a quota of its own, or be exempt as a resumed one.
        if is_served == bool(self.problem):
            self.check_soon()

    async def _keep_checking(self, leader: Leader) -> None:
        # While clients resume, a handshake from each gateway would delay them.
        may_share = True
        while True:
            self.problem, may_share = await self._check(leader, may_share=may_share), False
            self._doubt.clear()
            await self._clock.sleep(_PAUSE_S)
            with contextlib.suppress(TimeoutError):
                async with self._clock.timeout(_INTERVAL_S - _PAUSE_S):
                    await self._doubt.wait()

    async def _check(self, leader: Leader, *, may_share: bool) -> str:
        address = leader.node.address
        try:
            link = await self._linker.open(
                leader, OWN_ADDRESSES, is_resumed=False, may_share=may_share
            )
        except ssl.SSLError as error:
            return unreachable(address, explained(error))
        except OSError as error:
            return unreachable(address, error)
        if isinstance(link, str):
            return f"{address}: {link.removeprefix('ERR ')}"
        link.abort()
        return ""
