"""Drives the Raft engine and performs its I/O: persist, send, apply, reply."""
