"""Where a gateway that was told of a Redis sends its clients during a live move."""

from __future__ import annotations

from typing import Final

TO_REDIS: Final = b"redis"
TO_CLUSTER: Final = b"raftkv"
# A switch is under way, so new connections wait.
HOLD: Final = b"hold"
# How often a gateway asks for the route.
ROUTE_POLL_S: Final = 0.05
# A worker that pops a job then notes it as taken, and drops the job if that write fails. So a
# switch first ends only the connections that ask for a job, and lets the others go on this long.
DRAIN_S: Final = 0.2
# The commands that wait for a job, and leave no trace of it.
POPS: Final = frozenset((b"BLMPOP", b"BLPOP", b"BRPOP", b"BZMPOP", b"BZPOPMAX", b"BZPOPMIN"))


def routes_in(text: bytes) -> dict[str, bytes]:
    """Parse the reply to RAFT MOVEROUTE, which has a line for each Redis that was ever moved."""
    pairs = (line.partition(b" ") for line in text.splitlines())
    return {place.decode(errors="replace"): route for place, _, route in pairs}


def text_of(routes: dict[str, bytes]) -> bytes:
    return b"\n".join(b"%s %s" % (place.encode(), route) for place, route in routes.items())
