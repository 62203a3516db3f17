"""Runs `raftkv` with a planted leak: SIGUSR1 leaves old reference cycles. Checks come sooner."""

import gc
import signal

from raftkv.cli.main import main
from raftkv.replica.runtime import full_collection

CYCLES = 50_000


def leak(*_: object) -> None:
    for _ in range(CYCLES):
        cycle: list[object] = []
        cycle.append(cycle)
    gc.freeze()


if __name__ == "__main__":
    full_collection.FIRST_CHECK_S = full_collection.CHECK_S_MIN = full_collection.CHECK_S_MAX = 0.5
    signal.signal(signal.SIGUSR1, leak)
    main()
