"""A gateway in front of one node, some of whose answers are lost with their connections.

The gateway uses the address in the member list. So a proxy takes that address, and the node
listens on another. Both proxy and gateway run in a thread of the caller's process.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import threading
from collections.abc import Coroutine, Iterator
from pathlib import Path
from typing import Any

from raftkv.gateway.server import Gateway
from raftkv.resp.gateway_frames import MARK
from tests.support.cluster.processes import WAIT_S, RealCluster
from tests.support.cluster.wire import encode, split_address
from tests.support.free_ports import free_port

_CHUNK_BYTES = 1 << 20
_PROBE = encode("PING")


class LossyProxy:
    """Passes on all requests. Instead of some answers, it sends nothing or a part, and closes.

    An answer is a frame, or whatever follows a request, so handshakes and new sessions are lost
    too. Only the probes that find the leader are spared.
    """

    def __init__(self, target: str, share: float, seed: int) -> None:
        self.share = share
        self.answers = self.dropped = 0
        self._target = split_address(target)
        self._dice = random.Random(seed)

    async def serve(self, requests: asyncio.StreamReader, gateway: asyncio.StreamWriter) -> None:
        with contextlib.closing(gateway), contextlib.suppress(OSError):
            first = await requests.read(_CHUNK_BYTES)
            answers, node = await asyncio.open_connection(*self._target)
            is_asked = False

            async def forward(data: bytes) -> None:
                nonlocal is_asked
                with contextlib.closing(node), contextlib.suppress(OSError):
                    while data:
                        is_asked = first != _PROBE or b"GATEWAY" in data
                        node.write(data)
                        data = await requests.read(_CHUNK_BYTES)

            forwarding = asyncio.create_task(forward(first))
            try:
                while data := await answers.read(_CHUNK_BYTES):
                    is_asked |= data.startswith(MARK)
                    self.answers += is_asked
                    if is_asked and self._dice.random() < self.share:
                        self.dropped += 1
                        gateway.write(
                            data[: self._dice.choice((0, self._dice.randrange(len(data))))]
                        )
                        break
                    is_asked = False
                    gateway.write(data)
            finally:
                gateway.close()
                await forwarding


@contextlib.contextmanager
def lossy_gateway(
    directory: Path, share: float, seed: int, **options: Any
) -> Iterator[tuple[Gateway, LossyProxy, str]]:
    """Yield a gateway with these options, its proxy, and the node's real address."""
    with contextlib.ExitStack() as stack:
        real = f"127.0.0.1:{free_port()}"
        settings = (f"listen.client={real}", "durability.sync=never")
        cluster = stack.enter_context(RealCluster(directory, size=1, overrides=settings))
        (node,) = cluster.nodes
        listed, node.client = node.client, real
        cluster.start_upgraded()

        loop = stack.enter_context(contextlib.closing(asyncio.new_event_loop()))
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(loop.call_soon_threadsafe, loop.stop)

        def run(coroutine: Coroutine[Any, Any, Any]) -> Any:
            return asyncio.run_coroutine_threadsafe(coroutine, loop).result(WAIT_S)

        async def close() -> None:
            await gateway.close()
            server.close()
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

        proxy, gateway = LossyProxy(real, share, seed), Gateway([listed], **options)
        server = run(asyncio.start_server(proxy.serve, *split_address(listed)))
        stack.callback(lambda: run(close()))
        run(gateway.start())
        yield gateway, proxy, real
