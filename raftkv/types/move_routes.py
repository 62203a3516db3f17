"""Where a gateway that was told of a Redis sends its clients during a live move."""

from __future__ import annotations

from typing import Final

TO_REDIS: Final = b"redis"
TO_CLUSTER: Final = b"raftkv"
# A switch is under way, so new connections wait.
HOLD: Final = b"hold"
# How often a gateway asks for the route.
ROUTE_POLL_S: Final = 0.05
