"""The rules of earlier cluster versions, by which their log entries replay; see `rulebook`."""
