"""The fake `seams.Clock` and `seams.Observer`."""

import time


class FakeClock:
    """Stands still until `advance` moves both clocks, or a test sets one."""

    def __init__(self, now: int = 0, wall: int = 1_000_000) -> None:
        self.now = now
        self.wall = wall
        self.boots = 1

    def boot(self) -> str:
        return str(self.boots)

    def now_ms(self) -> int:
        return self.now

    def wall_ms(self) -> int:
        return self.wall

    def advance(self, duration_ms: int) -> None:
        self.now += duration_ms
        self.wall += duration_ms


class FakeObserver:
    """Records events."""

    def __init__(self) -> None:
        self.events: list[tuple[str, dict[str, object]]] = []

    def event(self, name: str, /, **fields: object) -> None:
        self.events.append((name, fields))

    def names(self) -> list[str]:
        return [name for name, _ in self.events]

    def named(self, name: str) -> list[dict[str, object]]:
        return [fields for event, fields in self.events if event == name]


class RunningClock(FakeClock):
    """Real milliseconds for timers, and a fixed wall clock."""

    def __init__(self) -> None:
        super().__init__(wall=1_700_001_000_000)

    def now_ms(self) -> int:
        return int(time.monotonic() * 1000)
