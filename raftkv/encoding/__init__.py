"""Byte-level building blocks: checksummed frames, compression and buffers."""
