"""Observability: logs, metrics, health checks, status and the live page."""
