"""Messages pushed to clients: Pub/Sub, watches, invalidations and MONITOR."""
