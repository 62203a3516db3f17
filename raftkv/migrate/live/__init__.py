"""Moves the data of running applications between Redis and a cluster, in either direction."""
