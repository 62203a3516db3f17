"""Detects and stops a stuck command or node; see docs/internals/supervision.md."""
