"""Timeouts for tests of the client's recipes on a real clock."""

from __future__ import annotations

WAIT_S = 20.0

# Long enough to survive a one-second stall, even one that begins when a renewal is due.
TTL_S = 1.8
