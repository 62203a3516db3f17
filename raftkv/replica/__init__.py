"""Drives the engine and performs its effects: persist, send, apply, reply."""
