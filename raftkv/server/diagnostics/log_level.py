"""The node's log level, which CONFIG SET `loglevel` changes by Redis' names or by raftkv's."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

# Each accepted name, and the lowest severity that is then logged. Fatal errors always are.
LEVELS: Final = {
    "debug": "debug",
    "verbose": "info",
    "notice": "info",
    "info": "info",
    "warning": "warning",
    "error": "error",
    "nothing": "critical",
}


class LogLevel:
    """Remembers the level's name, and passes changes on to the logger.

    Attributes:
        name: As it was last set; at first, Redis' name for the configured level.
        on_change: Called with the new severity; set by the node, which owns the logger.
    """

    def __init__(self, configured: str) -> None:
        self.name = "notice" if configured == "info" else configured
        self.on_change: Callable[[str], None] | None = None

    def change(self, name: str) -> None:
        self.name = name
        if self.on_change is not None:
            self.on_change(LEVELS[name])
