"""Tells systemd that the node has started, is alive, and is stopping (sd_notify).

Invariants:
* Nothing but the status text depends on a leader or on other nodes: a restart cannot cure their
  absence, and a new cluster has no leader until its last node has started.
* Only progress feeds the watchdog and extends the start timeout, so a node that hangs is
  restarted. `last_resort` makes one exception.
* Sending never blocks and never raises. Without `NOTIFY_SOCKET`, nothing runs.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from raftkv.seams import Observer

# Limit: time without progress. One step may have to apply the longest command.
STALL_S: Final = 300.0

# Time between two messages, unless the watchdog needs them more often.
INTERVAL_S: Final = 1.0
# The same while the start waits for the end of the replay.
_REPLAY_INTERVAL_S: Final = 0.1


class Notifier:
    """Sends the node's state to the socket that the service manager names in the environment."""

    def __init__(self, environment: Mapping[str, str], observer: Observer) -> None:
        self._name = environment.get("NOTIFY_SOCKET", "")
        self._observer = observer
        self._interval_s = INTERVAL_S
        self.watchdog_s = 0.0
        with contextlib.suppress(ValueError):
            if (watchdog_us := int(environment.get("WATCHDOG_USEC", ""))) > 0:
                self._interval_s = min(INTERVAL_S, watchdog_us / 4e6)
                self.watchdog_s = watchdog_us / 1e6
        self._timer: asyncio.TimerHandle | None = None
        self._is_ready_sent = False
        self._is_failing = False

    @contextlib.contextmanager
    def recovering(self, progress: Callable[[], int]) -> Iterator[None]:
        """Extend the start timeout, from a thread, whenever `progress` has grown in the block."""
        if not self._name:
            yield
            return
        done = threading.Event()

        def extend(seen: int) -> None:
            while not done.wait(self._interval_s):
                if (count := progress()) != seen:
                    seen = count
                    self._send(f"EXTEND_TIMEOUT_USEC={int(STALL_S * 1e6)}")

        self._send("STATUS=recovering")
        thread = threading.Thread(
            target=extend, args=(progress(),), name="raftkv-notify", daemon=True
        )
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def serving(
        self, describe: Callable[[], str], is_replaying: Callable[[], bool] = lambda: False
    ) -> None:
        """Report the start once the node has applied its own log; then keep feeding the watchdog.

        Each pass of the event loop applies entries, so a replay that reaches this makes progress.
        """
        if not self._name:
            return
        loop = asyncio.get_running_loop()
        waits = not self._is_ready_sent and is_replaying()
        delay_s = min(self._interval_s, _REPLAY_INTERVAL_S) if waits else self._interval_s
        self._timer = loop.call_later(delay_s, self.serving, describe, is_replaying)
        lines = ["WATCHDOG=1", f"STATUS={' '.join(describe().split())}"]
        if waits:
            self._send(f"EXTEND_TIMEOUT_USEC={int(STALL_S * 1e6)}", *lines)
        elif self._is_ready_sent:
            self._send(*lines)
        else:
            self._is_ready_sent = self._send("READY=1", *lines)

    def vouch(self) -> None:
        """Keep the service manager waiting, from any thread, while the event loop is busy."""
        if self._name:
            extension = f"EXTEND_TIMEOUT_USEC={int(STALL_S * 1e6)}"
            self._send("WATCHDOG=1" if self._is_ready_sent else extension)

    def stopping(self) -> None:
        """Report that the node is shutting down, and stop feeding the watchdog."""
        if self._timer is not None:
            self._timer.cancel()
            self._send("STOPPING=1", "STATUS=stopping")

    def extend_stop(self, seconds: float) -> None:
        """Ask for more time to shut down."""
        if self._name:
            self._send(f"EXTEND_TIMEOUT_USEC={int(seconds * 1e6)}")

    def _send(self, *lines: str) -> bool:
        # A leading `@` stands for Linux's abstract namespace.
        address = "\0" + self._name[1:] if self._name.startswith("@") else self._name
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.setblocking(False)
                sender.sendto("\n".join(lines).encode(errors="replace"), address)
        except OSError as error:
            if not self._is_failing:
                self._observer.event("notify_failed", socket=self._name, reason=str(error))
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing
