"""The blocking client: made from the asyncio one by `python -m tests.tools.sync_client`."""
