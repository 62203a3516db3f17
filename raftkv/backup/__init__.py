"""Backups and log archives: their stored format, and fetching them from a cluster."""
