"""Durability of the Raft log, and the order of messages around it."""
