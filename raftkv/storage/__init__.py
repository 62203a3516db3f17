"""Durable storage: the WAL, snapshots, the identity file and file system access."""
