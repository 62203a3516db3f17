"""Observability: logs, metrics, health checks, status and the web dashboard (live page)."""
