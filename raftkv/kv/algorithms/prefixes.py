"""Computes the exclusive upper bound of the keys that start with a prefix."""

from __future__ import annotations


def prefix_end(prefix: bytes) -> bytes:
    """Return the smallest key after all keys with `prefix`; empty if there is none."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,)) if kept else b""
