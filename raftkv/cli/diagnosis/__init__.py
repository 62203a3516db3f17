"""Finds out what state a cluster is in, and why a node cannot be used."""
