"""Checks the files of a running node, and repairs them from its memory (ADR 83)."""
