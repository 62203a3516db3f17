"""Authenticated, framed connections between cluster members, with bounded queues."""
