"""A FastStream subscriber that fails at a message twice, and prints what it receives.

It runs under `PYTHON_OF_APPS`, with the URL and the stream as arguments.
"""

import asyncio
import sys

from faststream.redis import RedisBroker, StreamSub


async def main(url, key):
    broker, done, attempts = RedisBroker(url, logger=None), asyncio.Event(), []
    # The read blocks for longer than the test waits, so the node must wake it.
    stream = StreamSub(
        key, group="g", consumer="c", claim_min_idle_time=200, polling_interval=90_000
    )

    @broker.subscriber(stream=stream)
    async def handle(body: str):
        attempts.append(body)
        if len(attempts) < 3:
            raise RuntimeError("not yet")
        done.set()

    async with broker:
        await broker.start()
        await broker.publish("job", stream=key)
        await asyncio.wait_for(done.wait(), 30)
    print(*attempts[:3])


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
