"""The timeouts and TLS settings of peer links."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshTiming:
    """Timeouts of peer links.

    Attributes:
        tick_s: Interval at which all links are checked, in seconds.
        ping_ticks: Silence after which a ping is sent.
        dead_ticks: Silence after which a link is closed. Well above an election timeout, to catch
            dead routes but not slow peers.
        accept_ticks: Handshake timeout for an accepted connection.
        dial_ticks: Handshake timeout for a dialed connection. Shorter than `accept_ticks`, because
            a new connection resends lost data sooner than the kernel's backoff would. Longer than
            `probe_ticks`.
        probe_ticks: Time for an existing link to answer a ping when another process with the same
            id connects.
        knock_ticks: Time without a link after which the node with the lower id dials too. The
            delay makes it rare for dials to cross.
        connect_timeout_s: TCP connect timeout.
    """

    tick_s: float = 0.25
    ping_ticks: int = 2
    dead_ticks: int = 8
    accept_ticks: int = 20
    dial_ticks: int = 8
    probe_ticks: int = 4
    knock_ticks: int = 2
    connect_timeout_s: float = 1.5


class TlsContexts:
    """TLS settings for peer links. The owner may replace them; later links use the new ones.

    Attributes:
        accepting: Server context.
        dialing: Client context.
        certified: Returns the node ids that a certificate names.
        is_required: Whether links without TLS are rejected.
    """

    __slots__ = ("accepting", "certified", "dialing", "is_required")

    def __init__(
        self,
        *,
        accepting: ssl.SSLContext,
        dialing: ssl.SSLContext,
        certified: Callable[[Any], Collection[str]] | None = None,
        is_required: bool = True,
    ) -> None:
        self.accepting = accepting
        self.dialing = dialing
        self.certified = certified
        self.is_required = is_required
