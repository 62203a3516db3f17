"""Finds free loopback ports, without races between processes that look at the same time.

A port that was found free stays unused until its node starts, and again while the node is down. So
ports come in blocks, and the owner of a block keeps one further port bound, as a lock. Only the
owner probes the block, because a probe briefly takes the port. The lock ends with its process.

Blocks must lie below the ephemeral range, where any outgoing connection may take a port.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterable, Sequence

from raftkv.config.addresses import bound_host
from raftkv.config.schema import split_address
from raftkv.deploy.cluster_files import LOCAL_HOST
from raftkv.errors import RaftKvError


class NoPortsError(RaftKvError):
    """No block of ports is free."""


def is_free(address: str) -> bool:
    """Whether a node could listen on `address`."""
    host, port = split_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        # Bind as a node does: connections of an earlier run may still be in TIME_WAIT.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((bound_host(host) or "", port))
            probe.listen(1)
        except OSError:
            return False
    return True


def are_free(ports: Iterable[int]) -> bool:
    """Whether a node could listen on all of these loopback ports."""
    return all(is_free(f"{LOCAL_HOST}:{port}") for port in ports)


def claim_block(
    bases: Sequence[int], offsets: Sequence[int], *, lock_offset: int
) -> tuple[int, socket.socket]:
    """Return the base port of a free block, and a socket that reserves the block while it is open.

    Args:
        bases: The base ports of all blocks, in ascending order.
        offsets: The ports that must be free, relative to the base.
        lock_offset: The port that serves as the lock; the same for all users of `bases`.

    Raises:
        NoPortsError: Every block is reserved or in use.
    """
    # Each process begins elsewhere, so it rarely gets ports that another's clients still dial.
    first = os.getpid() % len(bases)
    for base in (*bases[first:], *bases[:first]):
        lock = socket.socket()
        try:
            lock.bind((LOCAL_HOST, base + lock_offset))
        except OSError:
            lock.close()
            continue
        if are_free(base + offset for offset in offsets):
            return base, lock
        lock.close()
    raise NoPortsError(
        f"no free ports between {bases[0]} and {bases[-1] + max(offsets, default=0)}"
    )
