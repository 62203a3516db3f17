"""Where compiled code lets signal handlers and other threads run.

Only the interpreter runs those. So the build adds a call to each loop that may take long, and
`compiler/runtime.h` lets one such call through every few milliseconds.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

# What the next safe point is to call.
DEFERRED: Final[set[Callable[[], None]]] = set()


def safe_point() -> bool:
    """Run deferred calls, and return whether a debugger or a test must see every safe point."""
    for call in tuple(DEFERRED):
        call()
    return sys.gettrace() is not None
