"""zlib compression and CRC-32 for snapshots and frames, accelerated by ISA-L if available.

The isal package compresses about eight times as fast as zlib's fastest level, and checksums 48 kB
twelve times as fast. It has no wheels for some platforms, which fall back to zlib. The format is
the same, so a cluster may mix the two.

Compressed output can differ between the libraries and between processors. Never compare compressed
bytes between nodes.
"""

from __future__ import annotations

try:
    from isal.isal_zlib import compress, crc32, decompressobj, error
except ImportError:  # no wheel for this platform
    from zlib import compress, crc32, decompressobj, error  # type: ignore[assignment]

__all__ = ["compress", "crc32", "decompressobj", "error"]
