"""The two failures that a move survives. Any other `RaftKvError` ends the mover."""

from __future__ import annotations

from raftkv.errors import RaftKvError


class BeginAgainError(RaftKvError):
    """Changes may have been missed, so every key has to be copied again."""


class SwitchRefusedError(RaftKvError):
    """The switch is given up, and the source goes on serving."""
