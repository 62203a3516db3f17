"""The blocking client, generated from the asyncio one by `python -m tests.tools.sync_client`."""
