"""Logs, metrics, and the watchdogs of a node."""
