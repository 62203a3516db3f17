"""Faults as context managers: entering injects the fault, leaving reverts it.

Several faults can be active at once, including faults of the same kind; each reverts only its own
changes. The caller chooses the targets: `raftkv lab` by scenario or by the user's clicks, the
scripts in tests/chaos at random.
"""

from __future__ import annotations

import signal
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from raftkv.lab.links import ClusterLinks, Direction
from raftkv.lab.nodes import ManagedNode


@contextmanager
def cut(links: ClusterLinks, directions: Iterable[Direction]) -> Iterator[None]:
    """Block all traffic on the given directed links."""
    # Directions that are already cut belong to another fault, which restores them.
    fresh = [one for one in directions if not links.is_cut(one)]
    links.cut(fresh)
    try:
        yield
    finally:
        links.restore(fresh)


@contextmanager
def slow_links(
    links: ClusterLinks, directions: Iterable[Direction], delay_s: float
) -> Iterator[None]:
    """Delay all traffic on the given directed links by `delay_s`."""
    directions = list(directions)
    links.slow(directions, delay_s)
    try:
        yield
    finally:
        links.slow(directions, 0.0)


@contextmanager
def killed(nodes: Sequence[ManagedNode]) -> Iterator[None]:
    """Kill the nodes simultaneously; on exit, restart those that are still down."""
    for node in nodes:
        if node.is_running:
            node.signal(signal.SIGKILL)
    for node in nodes:
        node.kill()
    try:
        yield
    finally:
        restart_nodes(nodes)


def restart_nodes(nodes: Iterable[ManagedNode]) -> None:
    """Resume frozen nodes and start stopped ones."""
    for node in nodes:
        node.resume()
        if not node.is_running:
            node.spawn()


@contextmanager
def frozen(nodes: Sequence[ManagedNode]) -> Iterator[None]:
    """Freeze the running nodes among `nodes`; resume them on exit."""
    victims = [node for node in nodes if node.is_running]
    for node in victims:
        node.pause()
    try:
        yield
    finally:
        for node in victims:
            node.resume()


@contextmanager
def slow_disks(delays_s: dict[ManagedNode, float]) -> Iterator[None]:
    """Delay every sync of each node by the given number of seconds."""
    before_us = {node: node.fault_flags.sync_delay_us for node in delays_s}
    for node, delay_s in delays_s.items():
        node.fault_flags.sync_delay_us = round(delay_s * 1e6)
    try:
        yield
    finally:
        for node, delay_us in before_us.items():
            node.fault_flags.sync_delay_us = delay_us


@contextmanager
def full_disks(nodes: Sequence[ManagedNode]) -> Iterator[None]:
    """Make the nodes' disks report that they are full."""
    for node in nodes:
        node.fill_disk()
    try:
        yield
    finally:
        for node in nodes:
            node.free_disk()


@contextmanager
def wrong_clocks(offsets_ms: dict[ManagedNode, int]) -> Iterator[None]:
    """Shift each node's wall clock by the given offset."""
    for node, offset_ms in offsets_ms.items():
        node.fault_flags.wall_offset_ms = offset_ms
    try:
        yield
    finally:
        for node in offsets_ms:
            node.fault_flags.wall_offset_ms = 0
