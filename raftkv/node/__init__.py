"""One node's process: its parts, their wiring, and its signals."""
