"""Per-client state, reply buffers and client limits."""
