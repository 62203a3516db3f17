"""Gives nodes different election timeouts, which change at restarts.

A read lease relies on the other nodes' timeouts, so it could be wrong about a node with a shorter
one, or one that restarted with a shorter one.
"""

from __future__ import annotations

import random
from dataclasses import replace

from raftkv.config.schema import Config

# The maximum is fixed, because a check relies on when an isolated leader steps down.
_MAX_MS = 600


def with_other_timeouts(config: Config, seed: int, life: int) -> Config:
    """Return the config for one start of a node; unchanged in two of three seeds."""
    if seed % 3 != 1:
        return config
    dice = random.Random(f"timeouts of {config.node.id} in life {life} of seed {seed}")
    least_ms = 3 * config.timing.heartbeat_ms + 10
    timeouts_ms = (dice.choice([least_ms, 300, 330, 400]), _MAX_MS)
    return replace(config, timing=replace(config.timing, election_timeout_ms=timeouts_ms))
