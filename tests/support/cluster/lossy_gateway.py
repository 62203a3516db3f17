"""A gateway in front of one node, some of whose answers are lost with their connections.

The gateway uses the address in the member list. So a proxy takes that address, and the node
listens on another. Both proxy and gateway run in a thread of the caller's process. With TLS, the
proxy ends it on both sides, because it must see the plain text.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import ssl
import threading
from collections.abc import Coroutine, Iterator
from pathlib import Path
from typing import Any

from raftkv.client.protocol import Login
from raftkv.client.tls import Tls
from raftkv.gateway.server import Gateway
from raftkv.resp.gateway_frames import MARK
from tests.support.cluster.processes import WAIT_S, RealCluster
from tests.support.cluster.tls import address_of, client_context, encrypt, make_certificates
from tests.support.cluster.wire import encode, split_address
from tests.support.free_ports import free_port

_CHUNK_BYTES = 1 << 20
_PROBE = encode("PING")
_TRUNK = encode("RAFT", "GATEWAY", "TRUNK").partition(b"\r\n")[2]
_TRUNK_HEADER_BYTES = 13
_LOGIN = Login(b"gateway", b"GATEWAY_PASSWORD")


class LossyProxy:
    """Passes on all requests. Instead of some answers, it sends nothing or a part, and closes.

    An answer is a frame, or whatever follows a request, so handshakes and new sessions are lost
    too. Only the probes that find the leader are spared.

    On a trunk, a lone header is neither a request nor an answer. Otherwise pings would cut an idle
    trunk, and every grant of credit would be another chance to lose a long reply.

    Attributes:
        dropped: Number of lost answers.
        dropped_frames: Those among them that a connected client must be resumed for. A new client
            whose handshake is lost only connects again.
    """

    def __init__(
        self, target: str, share: float, seed: int, tls: ssl.SSLContext | None = None
    ) -> None:
        self.share = share
        self.answers = self.dropped = self.dropped_frames = 0
        self._target = split_address(target)
        self._tls = tls
        self._dice = random.Random(seed)

    async def serve(self, requests: asyncio.StreamReader, gateway: asyncio.StreamWriter) -> None:
        with contextlib.closing(gateway), contextlib.suppress(OSError):
            first = await requests.read(_CHUNK_BYTES)
            answers, node = await asyncio.open_connection(*self._target, ssl=self._tls)
            is_asked, header_bytes = False, 0

            async def forward(data: bytes) -> None:
                nonlocal is_asked, header_bytes
                with contextlib.closing(node), contextlib.suppress(OSError):
                    while data:
                        if header_bytes:
                            is_asked |= len(data) > header_bytes
                        else:
                            is_asked = first != _PROBE or b"GATEWAY" in data
                            header_bytes = _TRUNK_HEADER_BYTES * (_TRUNK in data)
                        node.write(data)
                        data = await requests.read(_CHUNK_BYTES)

            forwarding = asyncio.create_task(forward(first))
            try:
                while data := await answers.read(_CHUNK_BYTES):
                    if len(data) == header_bytes:
                        gateway.write(data)
                        continue
                    is_frame = data.startswith(MARK, header_bytes)
                    is_asked |= is_frame
                    self.answers += is_asked
                    if is_asked and self._dice.random() < self.share:
                        self.dropped += 1
                        self.dropped_frames += is_frame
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
    directory: Path, share: float, seed: int, *, has_tls: bool = False, **options: Any
) -> Iterator[tuple[Gateway, LossyProxy, str]]:
    """Yield a gateway with these options, its proxy, and the node's real address.

    With `has_tls`, the gateway uses TLS and a password towards the node. Its clients need neither.
    """
    with contextlib.ExitStack() as stack:
        real = f"127.0.0.1:{free_port()}"
        settings = (f"listen.client={real}", "durability.sync=never")
        cluster = stack.enter_context(RealCluster(directory, size=1, overrides=settings))
        (node,) = cluster.nodes
        listed = node.client
        target, to_node, to_gateway = real, None, None
        if has_tls:
            encrypt(cluster, certificates := make_certificates(directory / "tls"))
            target, to_node = address_of(node), client_context(certificates)
            to_gateway = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            to_gateway.load_cert_chain(certificates / "node1.pem", certificates / "node1-key.pem")
            options |= {"tls": Tls(str(certificates / "ca.pem")), "login": _LOGIN}
        node.client = real
        cluster.start_upgraded()
        if has_tls:
            rules = ("on", b">" + _LOGIN.password, "+raft")
            assert node.call("ACL", "SETUSER", _LOGIN.user, *rules) == b"OK"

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

        proxy, gateway = LossyProxy(target, share, seed, to_node), Gateway([listed], **options)
        server = run(asyncio.start_server(proxy.serve, *split_address(listed), ssl=to_gateway))
        stack.callback(lambda: run(close()))
        run(gateway.start())
        yield gateway, proxy, real
