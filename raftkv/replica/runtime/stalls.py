"""Tells the peers that this node is busy but alive while it executes a long command.

A timer calls `tick` in the middle of the command. A *stall* lasts from the first tick to the next
engine step or the end of the event loop's pass, so idle time never counts. During a stall the node
sends busy frames, which make peers wait longer for it but confirm nothing. Past a time limit it
stops sending them, and is replaced like a dead node.

Writes also wait while a script's effects are sent in chunks. `hold_writes` announces and counts
that time like a stall, although the node keeps running.

Invariant: `tick` changes only this object, sends only what is true between any two steps, and never
raises, because an exception would surface in the interrupted command on this node alone.

Design: docs/adr/0051-busy-frames.md. Frame format: docs/internals/formats/peer-protocol.md.
"""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from raftkv.engine.core import RaftCore
from raftkv.engine.ready import PeerBusy
from raftkv.errors import ProtocolError
from raftkv.kv.guard import GUARD
from raftkv.kv.state.system.settings import COMMAND_TIMEOUT, Settings, limit_in_force
from raftkv.seams import Clock, Network, Observer
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_BUSY, PEER_RAFT

FIRST_FRAME_MS: Final = 20
FRAME_INTERVAL_MS: Final = 50
# A frame asks peers to wait this multiple of the stall so far: no tick fires during a call into C,
# and longer commands make longer calls.
HOLD_FACTOR: Final = 8
# Shorter than the silence after which a link counts as lost.
HOLD_MS_MAX: Final = 1500
# Limit: how long one stall is announced. Commands get more: the guard ends those that it covers,
# and a new leader would have to apply the same entry.
APPLY_MS_MAX: Final = 60_000
OTHER_MS_MAX: Final = 10_000
# A command that passed its dry run may take this multiple of the time limit on a slower node.
TIMEOUT_FACTOR: Final = 2
# Stalls of at least this length are logged.
LOGGED_MS: Final = 1000
# A stall is long if it exceeds the shortest election timeout divided by this.
_LONG_DIVISOR: Final = 3

# Term, hold in milliseconds, flags.
_FRAME: Final = struct.Struct("<QIB")
_FLAG_LEADS: Final = 1


def encode_busy(term: int, hold_ms: int, *, leads: bool) -> bytes:
    """Return the body of a busy frame."""
    return _FRAME.pack(term, hold_ms, _FLAG_LEADS * leads)


def decode_busy(node: NodeId, body: bytes) -> PeerBusy:
    """Decode a busy frame. Later releases may append fields, so extra bytes are ignored.

    Raises:
        ProtocolError: The frame is too short.
    """
    if len(body) < _FRAME.size:
        raise ProtocolError(
            f"a peer's busy frame is truncated: {len(body)} bytes, expected at least {_FRAME.size}"
        )
    term, hold_ms, flags = _FRAME.unpack_from(body)
    return PeerBusy(node, term, min(hold_ms, HOLD_MS_MAX), leads=bool(flags & _FLAG_LEADS))


@dataclass(slots=True)
class _Stall:
    """A period in which a long command keeps this node from processing Raft messages.

    Attributes:
        ticked_ms: Time of the latest tick.
        announced_ms: Time of the latest frame, or of the first tick if none was sent.
        patience_ms: Minimum time that the peers wait after `announced_ms`.
        applying_ms_max: Limit on `applying_ms`.
        applying_ms: Time spent applying entries, parsing large values, or under the guard.
        has_notified: The followers were sent the commit index.
        failure: The error from a frame that could not be sent.
    """

    begun_ms: int
    ticked_ms: int
    announced_ms: int
    patience_ms: int
    applying_ms_max: int
    applying_ms: int = 0
    is_announced: bool = False
    has_notified: bool = False
    failure: Exception | None = None

    @property
    def is_past_bound(self) -> bool:
        """Whether this node has been blocked for too long to keep reporting itself as busy."""
        other_ms = self.ticked_ms - self.begun_ms - self.applying_ms
        return self.applying_ms > self.applying_ms_max or other_ms > OTHER_MS_MAX


class Stalls:
    """Tells the peers when a long command blocks this node, and measures how long they waited.

    Attributes:
        is_applying: Committed entries are being applied; set by the owner.
        is_parsing: The last tick interrupted the parsing of a large value; set by the timer.
        current: The stall in progress, or None.
        covered_ms: What `take_ms` has yet to report of earlier stalls.
        held_since_ms: When `hold_writes` began to hold; None if it does not.
        long_ms: Length above which a stall is long. Timers tolerate shorter ones.
    """

    def __init__(
        self,
        core: RaftCore,
        clock: Clock,
        network: Network,
        observer: Observer,
        timeout_ms: int,
        command_ms: int = 0,
        settings: Callable[[], Settings] = dict,
    ) -> None:
        """Start without a stall.

        Args:
            core: This node's Raft core; never modified.
            clock: This node's clock.
            network: Carries the frames.
            observer: Notified of long stalls when they end.
            timeout_ms: The shortest election timeout.
            command_ms: The guard's time limit, which the announcements outlast.
            settings: Returns the cluster's settings, which may override that limit.
        """
        self.is_applying = self.is_parsing = False
        self._core = core
        self._clock = clock
        self._network = network
        self._observer = observer
        self._timeout_ms = timeout_ms
        self.long_ms = timeout_ms // _LONG_DIVISOR
        self._command_ms = command_ms
        self._settings = settings
        self.current: _Stall | None = None
        self.covered_ms = 0
        self._is_closed = False
        self._waited_ms = self._waited_until_ms = 0
        self._leader_said_ms: int | None = None
        self.held_since_ms: int | None = None
        self._hold_said_ms: int | None = None

    @property
    def _applying_ms_max(self) -> int:
        command_ms = limit_in_force(self._settings(), COMMAND_TIMEOUT, self._command_ms)
        return max(APPLY_MS_MAX, TIMEOUT_FACTOR * command_ms)

    @property
    def length_ms(self) -> int:
        """How long the current command has blocked this node so far; 0 if it is not blocked."""
        return 0 if self.current is None else self._clock.now_ms() - self.current.begun_ms

    @property
    def waited_ms(self) -> int:
        """Total time that this node or its leader has spent executing long commands."""
        stall = self.current
        if stall is not None and self.length_ms > self._timeout_ms:
            self._count_wait(stall.begun_ms, self._clock.now_ms())
        return self._waited_ms

    def _count_wait(self, begun_ms: int, now_ms: int) -> None:
        """Add a blocked period to `waited_ms`, leaving out any part that was already counted."""
        self._waited_ms += max(0, now_ms - max(begun_ms, self._waited_until_ms))
        self._waited_until_ms = now_ms

    def note_peer(self, busy: PeerBusy) -> None:
        """Add the time for which the leader has reported itself as busy to `waited_ms`."""
        if busy.node != self._core.leader_id or busy.term != self._core.term:
            return
        now_ms = self._clock.now_ms()
        if self._leader_said_ms is not None and now_ms - self._leader_said_ms <= HOLD_MS_MAX:
            self._count_wait(self._leader_said_ms, now_ms)
        self._leader_said_ms = now_ms if busy.hold_ms == HOLD_MS_MAX else None

    def tick(self) -> None:
        """Record that the node is busy, and send the peers a busy frame if one is due.

        May interrupt anything except the engine, the network and this object.
        """
        if self._is_closed:
            return
        stall = self.current
        try:
            now_ms = self._clock.now_ms()
            if stall is None:
                self.current = _Stall(
                    now_ms, now_ms, now_ms, self._timeout_ms, self._applying_ms_max
                )
            else:
                self._continue(stall, now_ms)
        except Exception as error:
            if stall is not None:
                stall.failure = error

    def _continue(self, stall: _Stall, now_ms: int) -> None:
        if self.is_applying or self.is_parsing or GUARD.is_active:
            stall.applying_ms += now_ms - stall.ticked_ms
        stall.ticked_ms = now_ms
        pause_ms = FRAME_INTERVAL_MS if stall.is_announced else FIRST_FRAME_MS
        if now_ms - stall.announced_ms < pause_ms or stall.is_past_bound:
            return
        hold_ms = min(HOLD_MS_MAX, HOLD_FACTOR * (now_ms - stall.begun_ms))
        self._announce(hold_ms)
        self._cover(stall, now_ms)
        stall.announced_ms, stall.patience_ms = now_ms, hold_ms + self._timeout_ms
        stall.is_announced = True
        if self.is_applying and not stall.has_notified:
            # Otherwise the followers would start to apply only after this node has finished.
            stall.has_notified = True
            for node, body in self._core.commit_notices():
                self._network.send(node, PEER_RAFT, body)
            self._network.flush()

    @contextlib.contextmanager
    def announced(self) -> Iterator[None]:
        """Ask the peers for the longest hold beforehand, for a call that no tick can interrupt."""
        if not self._is_closed:
            self.end()
            now_ms, patience_ms = self._clock.now_ms(), HOLD_MS_MAX + self._timeout_ms
            self.current = _Stall(
                now_ms, now_ms, now_ms, patience_ms, self._applying_ms_max, is_announced=True
            )
            self._announce(HOLD_MS_MAX)
        try:
            yield
        finally:
            self.end()

    def hold_writes(self, *, is_held: bool) -> int:
        """Note whether writes still wait; return how much longer they have waited, if long."""
        now_ms, since_ms, said_ms = self._clock.now_ms(), self.held_since_ms, self._hold_said_ms
        if not is_held or since_ms is None:
            self.held_since_ms, self._hold_said_ms = now_ms if is_held else None, None
            if said_ms is not None:
                self._announce(0)
            return 0
        if now_ms - since_ms <= self._timeout_ms:
            return 0
        if said_ms is None or now_ms - said_ms >= FRAME_INTERVAL_MS:
            self._hold_said_ms = now_ms
            self._announce(HOLD_MS_MAX)
        before_ms = self._waited_ms
        self._count_wait(since_ms, now_ms)
        return self._waited_ms - before_ms

    def _announce(self, hold_ms: int) -> None:
        if self._hold_said_ms is not None:
            # The peers count only the time between two frames that ask for the longest hold.
            hold_ms = HOLD_MS_MAX
        body = encode_busy(self._core.term, hold_ms, leads=self._core.is_leader)
        self._network.announce(PEER_BUSY, body)

    def _cover(self, stall: _Stall, now_ms: int) -> None:
        """Count the time since this node last reported busy, up to what its peers will wait."""
        self.covered_ms += min(now_ms - stall.announced_ms, stall.patience_ms)

    def end(self) -> None:
        """Mark this node as no longer blocked, and tell the peers to stop waiting."""
        stall, self.current = self.current, None
        if stall is None:
            return
        now_ms = self._clock.now_ms()
        if stall.is_announced:
            self._cover(stall, now_ms)
            if not stall.is_past_bound:
                self._announce(0)
        if now_ms - stall.begun_ms > self._timeout_ms:
            self._count_wait(stall.begun_ms, now_ms)
        if stall.failure is not None:
            message = "a busy frame could not be sent"
            self._observer.event("unexpected_error", message=message, error=repr(stall.failure))
        if now_ms - stall.begun_ms >= LOGGED_MS:
            self._observer.event("busy", duration_ms=now_ms - stall.begun_ms)

    def take_ms(self) -> int:
        """End any busy period; return how long the peers were asked to wait since the last call."""
        if self.current is not None:
            self.end()
        covered_ms, self.covered_ms = self.covered_ms, 0
        return covered_ms

    def close(self) -> None:
        """Stop sending busy frames, because the node has stopped."""
        self._is_closed = True
        self.current = None
