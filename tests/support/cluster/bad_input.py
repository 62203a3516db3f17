"""Helpers for tests that send bad input to a node."""

from __future__ import annotations

import pickle
import threading
import time
from pathlib import Path

from tests.support.cluster.wire import Wire

MIB = 1024 * 1024

# Allows for a busy process's normal growth, but is far below the sizes that requests declare.
GROWTH_BYTES_MAX = 64 * MIB

# A longer wait counts as a disruption. It is generous because the machine may be busy.
PROBE_LIMIT_S = 2.0


class Probe:
    """A background client with one connection and its own thread."""

    def __init__(self, address: str) -> None:
        self.slowest_s = 0.0
        self.count = 0
        self.failure: BaseException | None = None
        self._wire = Wire(address)
        self._stopping = False
        self._goal = 0
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        try:
            while not self._stopping or self.count < self._goal:
                self.count += 1
                value = str(self.count).encode()
                started_s = time.monotonic()
                assert self._wire.call("SET", "probe", value) == b"OK"
                assert self._wire.call("GET", "probe") == value
                self.slowest_s = max(self.slowest_s, time.monotonic() - started_s)
                time.sleep(0.005)
        except BaseException as error:
            self.failure = error
        finally:
            self._wire.close()

    def stop(self) -> None:
        # The probe must still make progress after the bad input.
        self._goal = self.count + 3
        self._stopping = True
        self._thread.join(30)
        if self.failure is not None:
            raise AssertionError(f"the probe was disturbed: {self.failure!r}")
        assert not self._thread.is_alive()
        assert self.slowest_s < PROBE_LIMIT_S


def bomb_that_touches(path: Path) -> bytes:
    """Return a pickle that creates a file when it is loaded."""

    class Bomb:
        def __reduce__(self) -> tuple[object, ...]:
            return open, (str(path), "w")

    return pickle.dumps(Bomb())
