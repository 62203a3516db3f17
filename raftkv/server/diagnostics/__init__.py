"""SLOWLOG, LATENCY, request traces and client information."""
