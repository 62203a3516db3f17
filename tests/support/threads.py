"""Threads that work beside a test, and whose exceptions fail it."""

import threading
from collections.abc import Callable, Iterable
from typing import Self


class Threads:
    """Runs each function in a thread during a `with` block, and raises their first exception.

    Args:
        works: Functions that return by themselves, or once `ended` is set at the end of the block.
        limit_s: How long each may take after that.
    """

    def __init__(self, works: Iterable[Callable[[], object]] = (), limit_s: float = 60.0) -> None:
        self.works = list(works)
        self.ended = threading.Event()
        self.raised: list[BaseException] = []
        self._limit_s = limit_s

    def __enter__(self) -> Self:
        self._threads = [
            threading.Thread(target=self._guard, args=(work,), daemon=True) for work in self.works
        ]
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _: object) -> None:
        self.ended.set()
        for thread in self._threads:
            thread.join(self._limit_s)
        if error is None:
            self.check_alive()
            assert not any(thread.is_alive() for thread in self._threads), "a thread hangs"
        elif self.raised:
            error.add_note(f"threads raised: {self.raised!r}")

    def _guard(self, work: Callable[[], object]) -> None:
        try:
            work()
        except BaseException as error:
            self.raised.append(error)

    def check_alive(self) -> None:
        if self.raised:
            raise self.raised[0]


def run_together(works: Iterable[Callable[[], object]], limit_s: float = 60.0) -> None:
    """Run functions at the same time, and wait for them."""
    with Threads(works, limit_s):
        pass
