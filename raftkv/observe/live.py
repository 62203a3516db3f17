"""Puts the live page of one node together: journal, exchange, feed and pages.

Owns nothing that changes but the size of the data directory, which a thread looks up.
Who calls: `node`, with what it may be asked.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from raftkv.config.schema import Config, is_loopback, is_wildcard, split_address
from raftkv.observe.event_log import Journal
from raftkv.observe.feed import Feed
from raftkv.observe.latencies import Timings
from raftkv.observe.login import Visitors
from raftkv.observe.pages import LivePages
from raftkv.observe.peer_reports import Exchange, Links
from raftkv.observe.reports import NodeReport, Surroundings, node_report
from raftkv.replica.log.tail import LogTail
from raftkv.seams import Observer
from raftkv.types import Status

# Entries of the log that a node shows.
TAIL_ENTRIES: Final = 20
# How old the size of the directory may be.
_DISK_S: Final = 5.0


class NodeViews(NamedTuple):
    """What a node lets be seen of it.

    Attributes:
        status: As the replica gives it.
        log_tail: At most so many of its newest log entries.
        links: `up` or why not, for each other member.
        numbers: Counters and gauges by name.
        is_draining: Whether it is stopping.
        failure: Why it cannot go on; empty while it can.
        timings: How long things take on it.
    """

    status: Callable[[], Status]
    log_tail: Callable[[int], LogTail]
    links: Callable[[], Mapping[str, str]]
    numbers: Callable[[], Mapping[str, int]]
    is_draining: Callable[[], bool]
    failure: Callable[[], str]
    timings: Timings


class Live:
    """The live page of one node.

    Attributes:
        exchange: Takes the frames of other nodes.
        pages: For the admin server.
    """

    def __init__(
        self,
        *,
        config: Config,
        version: str,
        views: NodeViews,
        links: Links,
        journal: Journal,
        observer: Observer,
        wall_ms: Callable[[], int],
        visitors: Visitors,
    ) -> None:
        """Prepare; nothing is computed before somebody looks who may."""
        self._version = version
        self._views = views
        self._admin = config.listen.admin
        self._election_timeout_ms = config.timing.election_timeout_ms[0]
        self._started_ms = wall_ms()
        self._disk = _DiskGauge(config.node.data_dir)
        self.exchange = Exchange(
            links=links,
            report=self._report,
            journal=journal,
            observer=observer,
            monotonic_s=time.monotonic,
        )
        feed = Feed(self.exchange, wall_ms=wall_ms, monotonic_s=time.monotonic)
        self.pages = LivePages(
            feed,
            names=self.names,
            origins=lambda: self.exchange.origins,
            visitors=visitors,
        )
        self.exchange.served = self._served

    def names(self) -> list[str]:
        """Return `host:port` by which browsers may come."""
        members = self._views.status().configuration.members
        return [self._admin, *(one for member in members for one in (member.client, member.peer))]

    def _served(self) -> list[str]:
        """Return under which addresses this node has certainly served pages that are open.

        One of loopback is somebody else's on another machine.
        """
        status = self._views.status()
        own = status.configuration.member(status.node_id)
        is_alone = own is not None and is_loopback(own.peer)
        return [page for page in self.pages.served if is_alone or not is_loopback(page)]

    def _report(self) -> NodeReport:
        views, status = self._views, self._views.status()
        own = status.configuration.member(status.node_id)
        self._disk.refresh()
        return node_report(
            status,
            views.log_tail(TAIL_ENTRIES),
            Surroundings(
                started_ms=self._started_ms,
                version=self._version,
                page=page_address(self._admin, own.peer if own is not None else ""),
                election_timeout_ms=self._election_timeout_ms,
                draining=views.is_draining(),
                failure=views.failure(),
                disk_used_bytes=self._disk.used_bytes,
                disk_free_bytes=self._disk.free_bytes,
                links=views.links(),
                numbers=views.numbers(),
                write_counts=views.timings.write.counts,
                read_counts=views.timings.read.counts,
                sync_counts=views.timings.sync.counts,
            ),
        )


def page_address(admin: str, peer: str) -> str:
    """Return `host:port` of the admin port for a browser elsewhere; empty where there is none.

    Args:
        admin: `listen.admin`.
        peer: The address that the other members dial; empty for a node that is no member.
    """
    if is_wildcard(admin):
        if not peer:
            return ""
        host = split_address(peer)[0]
        port = split_address(admin)[1]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    # On a machine of its own such a port can be reached from there only.
    if is_loopback(admin) and peer and not is_loopback(peer):
        return ""
    return admin


class _DiskGauge:
    """Size of a data directory and the space around it, looked up by a thread.

    Each time by a new one, which keeps nothing waiting where the disk does not answer: not
    the loop, and not the end of the process.
    """

    def __init__(self, directory: str) -> None:
        self.used_bytes = 0
        self.free_bytes = 0
        self._directory = directory
        self._due_s = 0.0
        self._looking: threading.Thread | None = None

    def refresh(self) -> None:
        """Look again if what is known is old; the answer is for the next one who asks."""
        now_s = time.monotonic()
        if now_s < self._due_s or (self._looking is not None and self._looking.is_alive()):
            return
        self._due_s = now_s + _DISK_S
        self._looking = threading.Thread(target=self._look, name="raftkv-disk-size", daemon=True)
        self._looking.start()

    def _look(self) -> None:
        # What cannot be read keeps its last size; that the disk failed, others say.
        with contextlib.suppress(OSError):
            around = os.statvfs(self._directory)
            self.used_bytes = sum(_sizes(self._directory))
            self.free_bytes = around.f_bavail * around.f_frsize


def _sizes(directory: str) -> Iterator[int]:
    """Yield the size of every file below a directory."""
    for path, _, names in os.walk(directory):
        for name in names:
            # Compaction may remove it meanwhile.
            with contextlib.suppress(FileNotFoundError):
                yield os.stat(os.path.join(path, name)).st_size
