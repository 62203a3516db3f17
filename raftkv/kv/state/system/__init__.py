"""Replicated state other than keys: users, scripts, sessions, settings, caches and indexes."""
