"""Assembles a node's live page from the event log, samples, peer reports, feed and page server.

It owns the timer that takes the samples, and the thread that measures the data directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from raftkv.admin.feed import Feed
from raftkv.admin.login import AdminAuthenticator
from raftkv.admin.pages import LivePages
from raftkv.admin.peer_reports import Links, ReportExchange
from raftkv.admin.reports import NodeReport, ReportExtras, node_report
from raftkv.admin.sample_exchange import SampleExchange
from raftkv.admin.samples import INTERVAL_S, Reading
from raftkv.config.schema import Config, is_loopback, is_wildcard, split_address
from raftkv.observe.event_log import EventLog
from raftkv.observe.latencies import Timings
from raftkv.replica.log.tail import LogTail
from raftkv.resp.busy_probe import Busy
from raftkv.seams import Observer
from raftkv.types import NodeId, Role, Status

# Number of log entries that a node reports.
TAIL_ENTRIES: Final = 20
# Maximum age of the data directory's measured size.
_DISK_S: Final = 5.0


class NodeViews(NamedTuple):
    """The read-only accessors that the live page needs from a node.

    Attributes:
        status: Returns the replica's status.
        log_tail: Returns up to the given number of the newest log entries.
        links: Returns, for each other member, `up` or the reason why the link is down.
        matches: Returns, for each other member, the last index at which it had this node's hash.
        numbers: Returns counters and gauges by name.
        is_draining: Returns whether the node is shutting down.
        failure: Returns the node's fatal error; empty while it is healthy.
        timings: The latency histograms.
        busy_peers: Returns the long command of each busy peer.
    """

    status: Callable[[], Status]
    log_tail: Callable[[int], LogTail]
    links: Callable[[], Mapping[str, str]]
    matches: Callable[[], Mapping[NodeId, int]]
    numbers: Callable[[], Mapping[str, int]]
    is_draining: Callable[[], bool]
    failure: Callable[[], str]
    timings: Timings
    busy_peers: Callable[[], Mapping[str, Busy]] = dict


class Live:
    """The live page of one node.

    Attributes:
        exchange: Handles report frames from other nodes.
        samples: Handles sample frames from other nodes.
        pages: The HTTP routes, for the admin server.
    """

    def __init__(
        self,
        *,
        config: Config,
        version: str,
        views: NodeViews,
        links: Links,
        journal: EventLog,
        observer: Observer,
        wall_ms: Callable[[], int],
        authenticator: AdminAuthenticator,
    ) -> None:
        """Connect the components; until a user opens a page, only samples are taken."""
        self._version = version
        self._views = views
        self._admin = config.listen.admin
        self._election_timeout_ms = config.timing.election_timeout_ms[0]
        self._started_ms = wall_ms()
        self._disk = _DiskGauge(config.node.data_dir)
        self.exchange = ReportExchange(
            links=links,
            report=self._report,
            journal=journal,
            observer=observer,
            monotonic_s=time.monotonic,
        )
        self.samples = SampleExchange(
            process=(config.node.id, self._started_ms),
            read=self._reading,
            links=links,
            observer=observer,
            monotonic_s=time.monotonic,
        )
        self._timer: asyncio.TimerHandle | None = None
        self._feed = Feed(
            self.exchange,
            self.samples,
            wall_ms=wall_ms,
            monotonic_s=time.monotonic,
            busy_peers=views.busy_peers,
        )
        self.pages = LivePages(
            self._feed,
            names=self.names,
            origins=lambda: self.exchange.origins,
            authenticator=authenticator,
        )
        self.exchange.served = self._served

    def start(self) -> None:
        """Take a sample once per interval."""
        self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._sample)

    def stop(self) -> None:
        """Stop taking samples."""
        if self._timer is not None:
            self._timer.cancel()

    def show_busy(self, busy: Busy) -> None:
        """Tell the open pages of this node's long command, without the event loop."""
        self.pages.interject(self._feed.while_busy(busy))

    def _sample(self) -> None:
        self.samples.sample(map(NodeId, self._views.links()))
        self.start()

    def _reading(self) -> Reading:
        views = self._views
        status, numbers, timings = views.status(), views.numbers(), views.timings
        uncommitted = status.last_index - status.commit_index if status.role is Role.LEADER else 0
        return Reading(
            commands=numbers["commands"],
            writes=tuple(timings.write.counts),
            reads=tuple(timings.read.counts),
            syncs=tuple(timings.sync.counts),
            uncommitted=uncommitted,
            held=numbers["connections_held"],
            led_term=status.term if status.leader_id else 0,
        )

    def names(self) -> list[str]:
        """Return the `host:port` addresses that are accepted in a browser's `Host` header."""
        members = self._views.status().configuration.members
        return [self._admin, *(one for member in members for one in (member.client, member.peer))]

    def _served(self) -> list[str]:
        """Return the origins of the open live pages that are known to come from this node.

        Loopback addresses are omitted if peers may be remote, because on a peer they would refer to
        a different machine.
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
            ReportExtras(
                started_ms=self._started_ms,
                version=self._version,
                page=page_address(self._admin, own.peer if own is not None else ""),
                election_timeout_ms=self._election_timeout_ms,
                draining=views.is_draining(),
                failure=views.failure(),
                disk_used_bytes=self._disk.used_bytes,
                disk_free_bytes=self._disk.free_bytes,
                links=views.links(),
                matches=views.matches(),
                numbers=views.numbers(),
                write_counts=views.timings.write.counts,
                read_counts=views.timings.read.counts,
                sync_counts=views.timings.sync.counts,
            ),
        )


def page_address(admin: str, peer: str) -> str:
    """Return the admin port's `host:port` for a remote browser; empty if there is none.

    Args:
        admin: `listen.admin`.
        peer: The address that other members dial; empty if the node is not a member.
    """
    if is_wildcard(admin):
        if not peer:
            return ""
        host = split_address(peer)[0]
        port = split_address(admin)[1]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    # In a cluster of several machines, a loopback port is not reachable from the others.
    if is_loopback(admin) and peer and not is_loopback(peer):
        return ""
    return admin


class _DiskGauge:
    """Measures the size of a data directory and the free space of its file system.

    Each measurement runs on a new daemon thread, so a hung disk blocks neither the event loop nor
    process exit.
    """

    def __init__(self, directory: str) -> None:
        self.used_bytes = 0
        self.free_bytes = 0
        self._directory = directory
        self._due_s = 0.0
        self._thread: threading.Thread | None = None

    def refresh(self) -> None:
        """Start a measurement if the last one is too old; later callers see the result."""
        now_s = time.monotonic()
        if now_s < self._due_s or (self._thread is not None and self._thread.is_alive()):
            return
        self._due_s = now_s + _DISK_S
        self._thread = threading.Thread(target=self._measure, name="raftkv-disk-size", daemon=True)
        self._thread.start()

    def _measure(self) -> None:
        # Keep the last values on error; disk failures are reported elsewhere.
        with contextlib.suppress(OSError):
            stats = os.statvfs(self._directory)
            self.used_bytes = sum(_sizes(self._directory))
            self.free_bytes = stats.f_bavail * stats.f_frsize


def _sizes(directory: str) -> Iterator[int]:
    """Yield the size of every file below a directory."""
    for path, _, names in os.walk(directory):
        for name in names:
            # Compaction may remove it meanwhile.
            with contextlib.suppress(FileNotFoundError):
                yield os.stat(os.path.join(path, name)).st_size
