"""Loopback ports that stay free until the test that requested them listens there.

Each process claims one block and hands out its ports in turn: the first half to clusters, which
need three rows of ports, and the second half as single ports. A cluster that may outlive its turn
uses `claim_ports`, which has no port for the default gateway of `raftkv up`.
Labs have the ports from 17400 to 25400.
"""

from __future__ import annotations

import functools
import itertools
import socket
from collections.abc import Iterator, Sequence

from raftkv.deploy.cluster_files import GATEWAY_PORT_STEP
from raftkv.deploy.ports import are_free, claim_block

_ROW_PORTS = 100
_ROWS = (0, 100, 200)
_BLOCK_PORTS = 600
_BLOCKS = (*range(10000, 16600, _BLOCK_PORTS), *range(25600, 28000, _BLOCK_PORTS))
_CLUSTER_NODES = 5
TLS_PORT_STEP = 300
# Sixteen clusters share four rows; each has its lock after its client ports.
_CLUSTER_BASES = [
    first + place * (_CLUSTER_NODES + 1)
    for first in range(30700, 32700, 400)
    for place in range(16)
]


def claim_ports() -> tuple[int, socket.socket]:
    """Return a base port for five nodes that nobody else gets while the socket is open."""
    offsets = [row + node for row in (*_ROWS, TLS_PORT_STEP) for node in range(_CLUSTER_NODES)]
    return claim_block(_CLUSTER_BASES, offsets, lock_offset=_CLUSTER_NODES)


@functools.cache
def _own_block() -> range:
    """Claim a block until this process ends."""
    first, lock = claim_block(_BLOCKS, (), lock_offset=0)
    lock.detach()
    return range(first, first + _BLOCK_PORTS)


@functools.cache
def _turns(ports: range) -> Iterator[int]:
    return itertools.cycle(ports)


def _take(ports: range, width: int, rows: Sequence[int]) -> int:
    """Return the first of `width` consecutive ports that are free at each row's offset."""
    for _ in ports:
        base, *_ = itertools.islice(_turns(ports), width)
        wanted = (base + row + place for row in rows for place in range(width))
        if base + width <= ports.stop and are_free(wanted):
            return base
    raise AssertionError("no free ports")


def free_port(width: int = 1) -> int:
    """Return the first of `width` free ports."""
    return _take(_own_block()[len(_ROWS) * _ROW_PORTS :], width, rows=(0,))


def free_base_port(nodes: int = 3) -> int:
    """Return a base port at which the ports of a local cluster and of its gateway are free."""
    return _take(_own_block()[1:_ROW_PORTS], nodes, (*_ROWS, GATEWAY_PORT_STEP))
