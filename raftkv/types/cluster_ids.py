"""The form of a cluster id, for configs, profiles and clients."""

from __future__ import annotations

import re
from typing import Final

# After `restore` and `recover`, revisions continue at the Unix time in microseconds (ADR 58).
RESTORED_REVISION_MIN: Final = 10**12


def is_cluster_id(text: str) -> bool:
    return re.fullmatch("[0-9a-f]{32}", text) is not None


def parse_cluster_id(text: object) -> str:
    """Return a cluster id as nodes spell it.

    Raises:
        ValueError: It is not 32 hex digits.
    """
    if not isinstance(text, str) or not is_cluster_id(text.strip().lower()):
        raise ValueError(f"{text!r:.80} is not a cluster id, which has 32 hex digits")
    return text.strip().lower()


def redis_id(name: str) -> str:
    """Return the 40 hex digits that stand for a node or a cluster in Redis' replies."""
    import hashlib  # imported lazily: most commands do not need it

    return hashlib.sha1(f"raftkv node {name}".encode(), usedforsecurity=False).hexdigest()
