"""Loopback ports that stay free until the test that requested them listens there.

An ephemeral port is safe only while its socket is open: afterwards any outgoing connection may take
it. So each process claims a block below the ephemeral range and hands out its ports in turn. The
first half of a block is for clusters, which need three rows of ports, and the second half for
single ports.

Other ranges in use: labs 17400 to 25400, `tests.support.cluster.processes` 28000 to 30700,
benchmarks 31000 and up.
"""

from __future__ import annotations

import functools
import itertools
import socket
from collections.abc import Iterator, Sequence

_ROW_PORTS = 100
_ROWS = (0, 100, 200)
_BLOCK_PORTS = 600
_BLOCKS = (*range(10000, 16600, _BLOCK_PORTS), *range(25600, 28000, _BLOCK_PORTS))


def can_listen(port: int) -> bool:
    """Whether nothing listens on a port."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


@functools.cache
def _own_block() -> range:
    """Claim a block by holding its first port until this process ends."""
    for first in _BLOCKS:
        with socket.socket() as claim:
            try:
                claim.bind(("127.0.0.1", first))
            except OSError:
                continue
            claim.detach()
        return range(first, first + _BLOCK_PORTS)
    raise AssertionError("other processes have claimed every block of ports")


@functools.cache
def _turns(ports: range) -> Iterator[int]:
    return itertools.cycle(ports)


def _take(ports: range, width: int, rows: Sequence[int]) -> int:
    """Return the first of `width` consecutive ports that are free at each row's offset."""
    for _ in ports:
        base, *_ = itertools.islice(_turns(ports), width)
        wanted = (base + row + place for row in rows for place in range(width))
        if base + width <= ports.stop and all(map(can_listen, wanted)):
            return base
    raise AssertionError("no free ports")


def free_port(width: int = 1) -> int:
    """Return the first of `width` free ports."""
    return _take(_own_block()[len(_ROWS) * _ROW_PORTS :], width, rows=(0,))


def free_base_port(nodes: int = 3) -> int:
    """Return a base port at which all three ports of each node of a local cluster are free."""
    return _take(_own_block()[1:_ROW_PORTS], nodes, _ROWS)
