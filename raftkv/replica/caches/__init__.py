"""Chooses the keys to evict. Nothing here is replicated; see docs/internals/caches.md."""
