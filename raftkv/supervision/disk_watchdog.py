"""Sends clients away while a hanging disk blocks the event loop.

The loop writes the log itself, and syncs it too while the disk is fast. If such a call hangs, the
other nodes elect a new leader, but nothing here can run to tell the clients. So a thread watches
the loop. Once a single call into `raftkv.storage` has lasted too long, it shuts down the sockets of
clients and peers, and refuses new clients until the call returns.

The thread decides nothing about a request. It only makes the node look as if it had crashed, which
clients and peers must cope with anyway. So it needs no lock, even if the loop resumes meanwhile.

Design: docs/adr/0069-overload-and-hanging-disks.md.
"""

from __future__ import annotations

import contextlib
import socket
import sys
import threading
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Final

from raftkv.resp.encoder import encode_error
from raftkv.seams import Observer
from raftkv.supervision.accept_backlog import borrow, waiting_connections

DISK_STALLED_REPLY: Final = encode_error("CLUSTERDOWN the disk of this node is not responding")
# Time is counted in looks, so that a pause of the whole process does not count.
LOOK_MS: Final = 200
# The interval once clients are being refused.
_REFUSE_MS: Final = 20
_STORAGE: Final = "raftkv.storage."

# A stack frame and its current instruction.
_Call = tuple[FrameType, int]


class DiskWatchdog:
    """A thread that notices when the event loop hangs in disk I/O."""

    def __init__(
        self,
        *,
        patience_ms: Callable[[], int],
        abandon: Callable[[], Iterable[int]],
        plain: Callable[[], Iterable[int]],
        encrypted: Callable[[], Iterable[int]],
        observer: Observer,
    ) -> None:
        """Create the watchdog. It calls all of the arguments on its own thread.

        Args:
            patience_ms: Returns how long one call may take.
            abandon: Gives up all connections, and returns their descriptors.
            plain: Returns the descriptors that listen for clients without TLS.
            encrypted: Returns those with TLS, whose clients cannot be told a reason.
            observer: Receives `disk_stalled` and `disk_resumed`.
        """
        self._patience_ms = patience_ms
        self._abandon = abandon
        self._plain = plain
        self._encrypted = encrypted
        self._observer = observer
        self._is_stopped = threading.Event()
        self._loop_thread = 0
        self._has_loop_run = False

    def start(self) -> None:
        """Watch the calling thread, which must call `loop_ran` more often than `LOOK_MS`."""
        self._loop_thread = threading.get_ident()
        threading.Thread(target=self._watch, name="raftkv-disk-watchdog", daemon=True).start()

    def stop(self) -> None:
        """End the thread, without waiting for it."""
        self._is_stopped.set()

    def loop_ran(self) -> None:
        """Spare the thread its next look at the loop's stack."""
        self._has_loop_run = True

    def _watch(self) -> None:
        seen: _Call | None = None
        blocked_ms = 0
        while not self._is_stopped.wait(LOOK_MS / 1000):
            has_run, self._has_loop_run = self._has_loop_run, False
            call = None if has_run else self._storage_call()
            # The loop has not run since the look before the first one that found this call.
            blocked_ms = LOOK_MS + (blocked_ms if call == seen else 0)
            seen = call
            if call is not None and blocked_ms >= self._patience_ms():
                try:
                    self._send_away(blocked_ms)
                except Exception as error:
                    # The loop may have resumed, and closed a connection just then.
                    message = "clients could not be sent away from a hanging disk"
                    self._observer.event("unexpected_error", message=message, error=repr(error))

    def _storage_call(self) -> _Call | None:
        """Return where the loop's thread is, if that is inside the storage layer."""
        innermost = frame = sys._current_frames().get(self._loop_thread)
        while innermost is not None and frame is not None:
            if frame.f_globals.get("__name__", "").startswith(_STORAGE):
                return innermost, innermost.f_lasti
            frame = frame.f_back
        return None

    def _send_away(self, blocked_ms: int) -> None:
        """Close all connections, and refuse new ones until the loop runs again."""
        advice = "clients are sent away until the disk responds; check the device"
        self._observer.event("disk_stalled", blocked_ms=blocked_ms, advice=advice)
        for descriptor in self._abandon():
            with contextlib.suppress(OSError), borrow(descriptor) as connection:
                connection.shutdown(socket.SHUT_RDWR)
        while not self._has_loop_run:
            for connection in waiting_connections(self._plain()):
                with contextlib.suppress(OSError), connection:
                    connection.send(DISK_STALLED_REPLY)
                    # Closing with unread input would reset the connection.
                    connection.recv(1 << 16)
            for connection in waiting_connections(self._encrypted()):
                connection.close()
            if self._is_stopped.wait(_REFUSE_MS / 1000):
                return
            blocked_ms += _REFUSE_MS
        self._observer.event("disk_resumed", blocked_ms=blocked_ms)
