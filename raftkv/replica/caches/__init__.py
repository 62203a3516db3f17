"""Chooses the cache keys to evict, and proposes their eviction; see docs/internals/caches.md."""
