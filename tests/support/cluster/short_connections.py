"""Measures how much short connections grow the nodes of the production profile.

    python -m tests.support.cluster.short_connections [--connections 100000] [--via leader]

All use TLS. Most log in as `app` and abandon a request; the others fail their handshake or login.
Exits with 1 if a node grows by 5 MB after the warm-up.
"""

from __future__ import annotations

import argparse
import contextlib
import socket
import ssl
import struct
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.support.cluster.production import VIAS, ProductionCluster
from tests.support.cluster.wire import REPLY_TIMEOUT_S, Endpoint, Wire, encode, split_address

GROWTH_BYTES_MAX = 5_000_000
_THREADS = 8
_STEPS = 10
_WRONG_PASSWORD_EVERY = 5000
# Nothing here writes, because the log and the history would grow until their own limits.
_ABANDONED = (
    b"GET @\r\n",
    encode("SET", "key", "value")[:-4],
    b"WATCH @\r\nMULTI\r\nSET @ v\r\nPUBLISH @ m\r\n",
    b"SUBSCRIBE @\r\n",
    b"HELLO 3 SETNAME @\r\nCLIENT TRACKING ON\r\nGET @\r\n",
    b"KV WATCH KEY @\r\n",
    b"EVAL_RO \"redis.call('NONE')\" 1 @\r\n",
    b"*1\r\n$x\r\n",
)


def reset(opened: socket.socket) -> None:
    """Close a connection with a TCP reset."""
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    opened.close()


def client_hello(context: ssl.SSLContext) -> bytes:
    """Return the first message of a TLS handshake."""
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="node").do_handshake()
    return outgoing.read()


def _visit(address: Endpoint, hello: bytes, number: int) -> None:
    kind = number % (len(_ABANDONED) + 1)
    if kind == len(_ABANDONED):
        opened = socket.create_connection(split_address(address), REPLY_TIMEOUT_S)
        opened.sendall(hello)
    else:
        opened = Wire(address).socket
        if number % _WRONG_PASSWORD_EVERY == 0:
            opened.sendall(encode("AUTH", "app", "wrong"))
        opened.sendall(b"PING\r\n" + _ABANDONED[kind].replace(b"@", b"name%d" % number))
    assert opened.recv(65536)
    # Mostly resets, which do not use up the local ports.
    if number % 10:
        reset(opened)
    opened.close()


def measure(cluster: ProductionCluster, via: str, warm_up: int, connections: int) -> int:
    """Return the largest growth of a node's resident memory."""
    visit = partial(_visit, cluster.entry(via), client_hello(cluster.app.context))
    with ThreadPoolExecutor(_THREADS) as threads:
        list(threads.map(visit, range(warm_up)))
        before, done = {node: node.memory_bytes() for node in cluster.nodes}, 0
        for step in range(1, _STEPS + 1):
            begun, done = done, connections * step // _STEPS
            list(threads.map(visit, range(warm_up + begun, warm_up + done)))
            growth = {node.id: node.memory_bytes() - size for node, size in before.items()}
            print(
                done, *(f"{name} {size / 1e6:+.2f} MB" for name, size in growth.items()), flush=True
            )
    return max(growth.values())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--connections", type=int, default=100_000)
    parser.add_argument("--warm-up", type=int, default=3000)
    parser.add_argument("--via", choices=VIAS, default="leader")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ProductionCluster(Path(directory)) as cluster:
        cluster.start()
        growth = measure(cluster, options.via, options.warm_up, options.connections)
    return int(growth >= GROWTH_BYTES_MAX)


if __name__ == "__main__":
    sys.exit(main())
