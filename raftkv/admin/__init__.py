"""The admin port: health checks, status and the web dashboard (live page)."""
