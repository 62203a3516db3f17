"""Proposing and applying writes, and delivering their results."""
