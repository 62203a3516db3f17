"""Where the keys with a prefix end, in the order of keys. Pure."""

from __future__ import annotations


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key behind all with a prefix; empty where there is none behind."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,)) if kept else b""
