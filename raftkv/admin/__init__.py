"""The admin port: health checks, status and the live page."""
