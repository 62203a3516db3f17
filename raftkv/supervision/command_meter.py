"""Measures the real time and memory of the command that runs under `kv.guard`.

The stall timer calls `tick`, so a short command makes no system call. Memory is the growth of the
whole process, summed over the ticks that interrupt one pipeline.

No tick interrupts a call into C. For that case, `confine` lowers the kernel's limit on the data
segment, so that a huge allocation fails instead of inviting the OOM killer.
"""

from __future__ import annotations

import contextlib
import resource
from collections.abc import Callable, Iterator
from typing import Final

from raftkv.config.schema import Config
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.guard import GUARD, Baseline, Meter
from raftkv.kv.state.system.settings import COMMAND_TIMEOUT, Settings, limit_in_force
from raftkv.seams import Clock, Observer
from raftkv.system.malloc import trim_heap

# Resident memory, data segment and address space, in bytes.
Sizes = tuple[int, int, int]

# Allowed however full the process is, so that ordinary commands can still free memory.
_ALLOWED_BYTES_MIN: Final = 16 * 1024 * 1024
# Above all that Lua may allocate, because lupa does not survive a failed allocation.
_CONFINED_BYTES_MIN: Final = 320 * 1024 * 1024
# Ticks in guarded commands after which other clients get a turn.
_TICKS_PER_TURN: Final = 2
_REFUSED: Final = "ERR not executed: the command "


class CommandMeter(Meter):
    """Enforces `timing.command_timeout_ms` and `limits.command_memory_bytes_max`.

    Attributes:
        bounds: The sizes that the machine, cgroup and resource limits allow; the owner updates it.
    """

    def __init__(
        self,
        config: Config,
        clock: Clock,
        observer: Observer,
        sizes: Callable[[], Sizes],
        bounds: Sizes,
        settings: Callable[[], Settings] = dict,
    ) -> None:
        self._settings = settings
        self.bounds = bounds
        self._timeout_ms = config.timing.command_timeout_ms
        self._bytes_max = config.limits.command_memory_bytes_max
        self._clock = clock
        self._observer = observer
        self._sizes = sizes
        self._last = sizes()
        self._begun_ms = self._turn_ticks = 0
        self._data_limits: tuple[int, int] | None = None

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Serve the guard inside the block."""
        before, GUARD.meter = GUARD.meter, self
        try:
            yield
        finally:
            GUARD.meter, GUARD.must_yield = before, False

    def tick(self) -> None:
        """Measure from the timer signal."""
        if not GUARD.is_active:
            self._last = self._sizes()
            return
        self._turn_ticks += 1
        if self._turn_ticks >= _TICKS_PER_TURN:
            GUARD.must_yield = True
        self.measure()
        self.confine()

    def loop_ran(self) -> None:
        """Note that other clients have had their turn."""
        self._turn_ticks, GUARD.must_yield = 0, False

    def measure(self) -> None:
        now_ms, baseline = self._clock.now_ms(), GUARD.baseline
        if not GUARD.ticks:
            self._begun_ms = now_ms
        GUARD.ticks += 1
        if baseline is None:
            baseline = GUARD.baseline = Baseline(self._last)
        last, self._last = self._last, self._sizes()
        grown = baseline.grown(last, self._last)
        allowed = self.allowed_bytes(grown)
        timeout_ms = limit_in_force(self._settings(), COMMAND_TIMEOUT, self._timeout_ms)
        if grown > allowed:
            verdict = f"needs more than {allowed} bytes of memory (limits.command_memory_bytes_max"
            verdict += ")" if allowed == self._bytes_max else ", lowered to half of what is free)"
        elif now_ms - self._begun_ms > timeout_ms:
            verdict = f"takes longer than {timeout_ms} ms (timing.command_timeout_ms)"
        else:
            return
        baseline.was_exceeded = True
        # Code that cannot be abandoned must be able to finish.
        self.release()
        GUARD.verdict = GUARD.verdict or _REFUSED + verdict

    def allowed_bytes(self, grown: int) -> int:
        """Return a pipeline's limit. Half of the free memory stays for the log and the reply."""
        bounds, used = self.bounds, self._last
        free = grown + min(bounds[0] - used[0], bounds[1] - used[1], bounds[2] - used[2])
        return min(self._bytes_max, max(free // 2, _ALLOWED_BYTES_MIN))

    def confine(self) -> None:
        if GUARD.is_confined or GUARD.verdict is not None or not GUARD.is_active:
            return
        GUARD.is_confined = True
        data = self._sizes()[1]
        ceiling = data + max(self.allowed_bytes(0) * 3 // 2, _CONFINED_BYTES_MIN)
        soft, hard = limits = resource.getrlimit(resource.RLIMIT_DATA)
        if data and (soft == resource.RLIM_INFINITY or ceiling < soft):
            try:
                resource.setrlimit(resource.RLIMIT_DATA, (ceiling, hard))
            except OSError, ValueError:
                return  # A sandbox forbids it.
            # A tick may have called `release` meanwhile.
            self._data_limits, GUARD.is_confined = limits, True

    def release(self) -> None:
        limits, self._data_limits, GUARD.is_confined = self._data_limits, None, False
        if limits is not None:
            resource.setrlimit(resource.RLIMIT_DATA, limits)

    def trim(self) -> None:
        trim_heap()

    def refused(self, command: int | bytes, verdict: str) -> None:
        # Memory that stayed resident would be free of charge for the next attempt.
        trim_heap()
        last, self._last = self._last, self._sizes()
        if GUARD.baseline is not None:
            GUARD.baseline.grown(last, self._last)
        reason = verdict.removeprefix(_REFUSED)
        name = Opcode(command).name if isinstance(command, int) else command.decode().upper()
        self._observer.event("command_refused", command=name, reason=reason)
