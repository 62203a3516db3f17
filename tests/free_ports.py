"""Ports of loopback that stay free until the test that asked for them listens there.

A port that the system has chosen is safe only while its socket is open: afterwards any
outgoing connection may take it, and its neighbours at any time. So each process claims a
block below the system's range, and hands out its ports in turn.

Others keep out of these blocks: labs use 17400 to 25400, `integration.cluster` 28000 to
30700, and benchmarks 31000 and up.
"""

from __future__ import annotations

import functools
import itertools
import socket
from collections.abc import Iterator, Sequence

_BLOCK_PORTS = 400
_BLOCKS = (*range(10000, 16800, _BLOCK_PORTS), *range(25600, 28000, _BLOCK_PORTS))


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
def _own_block() -> tuple[range, Iterator[int]]:
    """Claim a block by holding its first port until this process ends."""
    for first in _BLOCKS:
        with socket.socket() as claim:
            try:
                claim.bind(("127.0.0.1", first))
            except OSError:
                continue
            claim.detach()
        block = range(first + 1, first + _BLOCK_PORTS)
        return block, itertools.cycle(block)
    raise AssertionError("other processes have claimed every block of ports")


def free_port(width: int = 1, rows: Sequence[int] = (0,)) -> int:
    """Return the first of `width` free ports, which are free at the offset of each row too."""
    block, turns = _own_block()
    for _ in block:
        base, *_ = itertools.islice(turns, width)
        wanted = (base + row + place for row in rows for place in range(width))
        if all(port in block and can_listen(port) for port in wanted):
            return base
    raise AssertionError("no free ports")


def free_base_port() -> int:
    """Return a port from which a local cluster of three finds all its nine ports free."""
    return free_port(3, rows=(0, 100, 200))
