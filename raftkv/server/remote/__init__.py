"""Requests that a node submits itself, or runs on another node: RAFT ON and shared settings."""
