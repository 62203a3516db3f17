"""Gives nodes different election timeouts, which change at restarts.

A read lease relies on the other nodes' timeouts, so it could be wrong about a node with a shorter
one, or one that restarted with a shorter one. Some nodes also keep the longer promise of 0.5.0.
"""

from __future__ import annotations

import random
from dataclasses import replace

from raftkv.config.schema import Config
from raftkv.engine.election import REFUSAL_MS, Election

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


def mix_promises(election: Election, seed: int, life: int) -> bool:
    """In half of the seeds, let half of the starts vote as 0.5.0 does; return whether this does."""
    dice = random.Random(f"promise of {election._local.node_id} in life {life} of seed {seed}")
    if seed % 4 not in (1, 2) or dice.random() < 0.5:
        return False
    # A promise is at least two heartbeats. A compiled class cannot be replaced.
    election._settings = replace(election._settings, heartbeat_ms=REFUSAL_MS // 2)
    return True
