"""Timeouts for tests of the client's recipes on a real clock."""

from __future__ import annotations

WAIT_S = 20.0

# Such a lease outlives a stall of a second, also one that begins when a renewal is due.
TTL_S = 1.8
