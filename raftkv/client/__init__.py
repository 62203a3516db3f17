"""The client library: an I/O-free core, the asyncio client and the generated blocking client."""
