"""Keeps client connections across failovers; see docs/internals/gateway.md."""
