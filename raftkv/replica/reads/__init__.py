"""Serves reads at every read level, on the leader and on followers."""
