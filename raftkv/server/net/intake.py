"""Decides when a client's socket is read, and keeps the input that cannot be parsed yet."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from raftkv.resp.parser import cut_position
from raftkv.server.auth.accounts import UNAUTHENTICATED
from raftkv.server.client_control import ManagedConnection
from raftkv.server.clients.throttle import THROTTLED_BYTES_MIN
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.service import Service
from raftkv.transport.read_ahead import ReadAhead, leaves_room

# The states are plain numbers, because an enum would not be compiled.
# The socket is read, and no input waits.
OPEN: Final = 0
# The socket is not read until the waiting input has had its turns; see `clients.throttle`.
THROTTLED: Final = 1
# Nothing is read or parsed: requests wait, replies are unread, or the node holds the client back.
PAUSED: Final = 2
# The client reads nothing at all, and may be unable to before it has sent its whole pipeline. So
# its input is read and kept unparsed, within limits, until it reads.
READING_AHEAD: Final = 3

# While requests wait for a leader or a key, reading continues so that a disconnect is noticed, but
# only up to this much input.
_HELD_BYTES_MAX: Final = 256 * 1024


class Intake:
    """The input side of one connection, which is passed in to avoid a reference cycle.

    Attributes:
        waiting: Input that was read but not parsed; `ahead` continues it.
        throttled_from: Input of this size or more must pass `admit`; all of it while some waits.
        held_bytes: Input that was parsed while requests wait for a leader or a key.
        has_ended: EOF has arrived behind what was read ahead.
        is_paused: CLIENT PAUSE holds the client back.
        is_delayed: A rate limit does.
    """

    def __init__(self, service: Service[Any], pipeline: RequestPipeline) -> None:
        self._service = service
        self._pipeline = pipeline
        self.waiting = bytearray()
        self.ahead = ReadAhead(self.waiting)
        self.throttled_from = THROTTLED_BYTES_MIN
        self.held_bytes = 0
        self.is_reading = True
        self.has_ended = self.is_paused = self.is_delayed = False

    @property
    def kept_bytes(self) -> int:
        return len(self.waiting) + self.ahead.size

    def state(self, client: ManagedConnection) -> int:
        """Return the state that follows from the client, its pipeline and the node."""
        pipeline, backlog = self._pipeline, self._pipeline.backlog
        if not client.writable:
            stall = self._service.clients.stalled.get(client)
            if stall is None or not stall.is_stuck or pipeline.ending or self.has_ended:
                return PAUSED
            return PAUSED if self.read_ahead_obstacle(client) else READING_AHEAD
        if self.is_paused or self.is_delayed or not self._service.replica.accepting:
            return PAUSED
        # A blocked client may wait for ever, so its disconnect must be noticed.
        if pipeline.ending and (backlog.blocked is None or pipeline.quitting):
            return PAUSED
        if backlog.is_stopped and (not backlog.waits_long or self.held_bytes > _HELD_BYTES_MAX):
            return PAUSED
        if not self.waiting:
            return OPEN
        # While there is no leader, parsing more would only use memory.
        return PAUSED if backlog.is_held else THROTTLED

    def read_ahead_obstacle(self, client: ManagedConnection) -> str:
        """Return why no more input may be read ahead, or ""."""
        if client.settings.acl_checker is UNAUTHENTICATED:
            return "not logged in"
        if self.kept_bytes >= self._service.config.limits.read_ahead_bytes_max:
            return "limits.read_ahead_bytes_max"
        for quota in client.quotas:
            if not leaves_room(quota.held_bytes, quota.caps.buffer_bytes_max):
                return f"limits.{quota.owner}_buffer_bytes_max"
        has_room = self._service.clients.memory.has_room(client.settings.user)
        return "" if has_room else "limits.maxmemory_clients"

    def update(self, client: ManagedConnection, transport: asyncio.Transport | None) -> None:
        """Act on the current state: ask for a turn, and pause or resume reading."""
        state = self.state(client)
        wanted = state == OPEN
        if state == THROTTLED:
            self._service.clients.throttle.enqueue(client)
        elif state == READING_AHEAD:
            wanted, self.throttled_from = True, 0
        if not self._pipeline.backlog.waits_long:
            self.held_bytes = 0
        elif self.has_ended and self.waiting:
            # As for any half-closed client, the end of its input ends a long wait.
            wanted = True
        if wanted != self.is_reading and transport is not None and not transport.is_closing():
            self.is_reading = wanted
            if wanted:
                transport.resume_reading()
            else:
                transport.pause_reading()

    def admit(self, client: ManagedConnection, data: bytes) -> bool:
        """Return whether input may be executed now; if not, keep it for this client's turn."""
        clients = self._service.clients
        stall = None if client.writable else clients.stalled.get(client)
        if stall is not None and stall.is_stuck:
            stall.note_input()
            for quota in client.quotas:
                quota.held_bytes += len(data)
        elif not self.waiting and clients.throttle.admits(client, len(data)):
            self.throttled_from = THROTTLED_BYTES_MIN
            return True
        else:
            self._service.statistics.reads_throttled += 1
        self.ahead.add(data)
        self.throttled_from = 0
        clients.memory.note_input(client, len(data))
        client.update_reading()
        return False

    def take(self, bytes_max: int) -> bytes:
        """Remove and return some waiting input; call `note_executed` after executing it."""
        size = cut_position(self.waiting, bytes_max)
        data = bytes(self.waiting[:size])
        del self.waiting[:size]
        self.ahead.refill()
        return data

    def note_executed(self) -> None:
        if not self.waiting:
            self.throttled_from = THROTTLED_BYTES_MIN
