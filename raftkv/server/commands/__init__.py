"""Handlers for the commands that a node executes locally, and the parsers of KV."""
