"""The asyncio client, from which the blocking client is generated."""
