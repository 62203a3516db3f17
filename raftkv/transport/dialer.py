"""Connects to one peer, and reconnects with exponential backoff for as long as it is a member.

The mesh creates each link and reports when it closes. It pauses the dialer while a link is up that
the peer dialed.

Invariants: there is at most one attempt at a time, and none while a link exists; delays are
jittered, so that nodes that disconnected together do not reconnect in lockstep.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import ssl
from collections.abc import Callable
from typing import Any, Final

from raftkv.config.schema import split_address
from raftkv.system.resolver import HOST_CACHE, LOOKUP_S_MAX, SocketAddress
from raftkv.transport.handshake import HandshakeState, RefusalReason
from raftkv.transport.link import HANDSHAKE_TIMED_OUT, PeerLink

_TLS_HANDSHAKE_TIMEOUT_S: Final = 5.0
# A link that closes sooner than this does not reset the backoff.
_GOOD_LINK_S: Final = 1.0


class Backoff:
    """Exponential backoff with jitter.

    The cap is low for an unreachable peer, because a restarted peer must be found within a fraction
    of an election timeout. It is high for a peer that refuses the link, because that needs an
    operator.
    """

    FIRST_S: Final = 0.03
    UNREACHABLE_S_MAX: Final = 0.15
    REFUSED_S_MAX: Final = 5.0

    def __init__(self, random_source: random.Random) -> None:
        self._random = random_source
        self._delay_s = self.FIRST_S

    def succeeded(self) -> None:
        """Reset the delay."""
        self._delay_s = self.FIRST_S

    def next_delay_s(self, *, refused: bool) -> float:
        """Return the next delay in seconds, a random 50-100 % of the current backoff."""
        bound = self.REFUSED_S_MAX if refused else self.UNREACHABLE_S_MAX
        delay = min(self._delay_s, bound)
        self._delay_s = min(self._delay_s * 2, self.REFUSED_S_MAX)
        return delay * (0.5 + 0.5 * self._random.random())


class Dialer:
    """Dials one address repeatedly.

    Attributes:
        address: `host:port` of the peer.
        failure: Why the last attempt failed; empty after a success.
    """

    def __init__(
        self,
        address: str,
        make_link: Callable[[], PeerLink],
        random_source: random.Random,
        *,
        connect_timeout_s: float,
        tls: Callable[[], ssl.SSLContext] | None,
        may_be_plain: bool = False,
        ip_address: str = "",
    ) -> None:
        """Start dialing immediately, in a new task.

        Args:
            address: `host:port` of the peer.
            make_link: Creates the link for one attempt.
            random_source: Random generator for the jitter.
            connect_timeout_s: TCP connect timeout. Keep it short: a new attempt sends a SYN
                immediately, whereas the kernel's retries back off.
            tls: Returns the TLS context for the next attempt; None for plain TCP.
            may_be_plain: Whether to fall back to plain TCP if the peer does not support TLS.
            ip_address: The host's IP address, if it is known and needs no lookup.
        """
        self.address = address
        self.failure = ""
        self._make_link = make_link
        self._backoff = Backoff(random_source)
        self._connect_timeout_s = connect_timeout_s
        self._tls = tls
        self._may_be_plain = may_be_plain
        self._ip_address = ip_address
        self._is_plain_next = False
        self._is_resolving = False
        self._is_in_tls_handshake = False
        self._host = ""
        self._link: PeerLink | None = None
        self._up_since_s = 0.0
        self._link_ended = asyncio.Event()
        self._stopped = False
        self._hurried = asyncio.Event()
        self._wanted = asyncio.Event()
        self._wanted.set()
        task = asyncio.get_running_loop().create_task(self._run())
        # Not kept once cancelled: its exception refers to this object, a cycle (ADR 22).
        self._running = {task}
        task.add_done_callback(self._running.discard)

    @property
    def may_be_admitted(self) -> bool:
        """Whether an attempt has sent its hello, so that the peer may already use it."""
        link = self._link
        if link is None or link.is_closed:
            return False
        return link.handshake.state is HandshakeState.EXPECT_HELLO

    def pause(self) -> None:
        """Withdraw the attempt in progress, and make no other until `resume`."""
        self._wanted.clear()
        self._backoff.succeeded()
        if self._link is not None and not self._link.is_closed:
            self._link.refuse(RefusalReason.WRONG_DIRECTION)
        self.failure = ""

    def resume(self) -> None:
        """Dial again after `pause`."""
        self._wanted.set()

    def hurry(self) -> None:
        """Make the next attempt without a delay, even after `pause`."""
        self._hurried.set()
        self._wanted.set()

    def link_up(self, link: PeerLink) -> None:
        """Record that the attempt succeeded."""
        if link is self._link:
            self.failure = ""
            self._up_since_s = asyncio.get_running_loop().time()

    def link_closed(self, link: PeerLink) -> None:
        """Record that the link closed, which allows the next attempt."""
        if link is self._link:
            self.failure = self._cause(link)
            now_s = asyncio.get_running_loop().time()
            if self._up_since_s and now_s - self._up_since_s >= _GOOD_LINK_S:
                self._backoff.succeeded()
            self._up_since_s = 0.0
            self._link_ended.set()

    def _cause(self, link: PeerLink) -> str:
        """Return why a link closed, with the step at which the attempt failed."""
        if link.close_reason == HANDSHAKE_TIMED_OUT:
            if self._is_resolving:
                return "name not resolved: the name server does not answer"
            return f"connected, but the peer is silent: {link.close_reason}"
        # In TLS 1.3, a rejected client certificate shows only after the handshake.
        if self._is_in_tls_handshake and not link.bytes_received:
            return f"TLS handshake failed: {link.close_reason}"
        return link.close_reason

    def stop(self) -> None:
        """Stop dialing. The caller closes the link, if there is one."""
        self._stopped = True
        self._link_ended.set()
        for task in self._running:
            task.cancel()

    async def wait_stopped(self) -> None:
        """Wait for the task to end after `stop`."""
        if self._running:
            await asyncio.wait(self._running)

    async def _run(self) -> None:
        while True:
            while not self._wanted.is_set():
                await self._wanted.wait()
            self._link_ended.clear()
            self._hurried.clear()
            self._link = link = self._make_link()
            try:
                await self._connect(link)
            except (TimeoutError, OSError, ValueError) as error:
                # ValueError: an address that is not host:port.
                link.close(_error_text(error))
            except asyncio.CancelledError:
                link.close("no longer wanted")
                raise
            await self._link_ended.wait()
            if self._stopped:
                link.close("no longer wanted")
                return
            # Also after a working link: the peer may have moved, and another service taken its
            # address.
            HOST_CACHE.refresh(self._host)
            refused = link.handshake.state is HandshakeState.REFUSED
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._backoff.next_delay_s(refused=refused)):
                    await self._hurried.wait()

    async def _connect(self, link: PeerLink) -> None:
        """Try each resolved address in turn; raise the last error if all fail."""
        host, port = split_address(self.address)
        self._host = self._ip_address or host
        self._is_resolving, self._is_in_tls_handshake = True, False
        try:
            endpoints = await _resolve(self._host, port)
        finally:
            self._is_resolving = False
        options: dict[str, Any] = {}
        is_plain, self._is_plain_next = self._is_plain_next, False
        if self._tls is not None and not is_plain:
            options = {
                "ssl": self._tls(),
                "server_hostname": host,
                "ssl_handshake_timeout": _TLS_HANDSHAKE_TIMEOUT_S,
            }
        loop = asyncio.get_running_loop()
        for position, endpoint in enumerate(endpoints, 1):
            self._is_in_tls_handshake = False
            try:
                async with asyncio.timeout(self._connect_timeout_s / len(endpoints)):
                    if not options:
                        # Not with a socket of ours: if the link closes at once, uvloop 0.23
                        # closes that descriptor twice.
                        await loop.create_connection(lambda: link, endpoint.host, port)
                        return
                    connected = await endpoint.connect()
                # The TLS handshake is CPU-bound, so the connect timeout does not apply to it.
                self._is_in_tls_handshake = True
                try:
                    await loop.create_connection(lambda: link, sock=connected, **options)
                except BaseException:
                    connected.close()
                    raise
                return
            except (TimeoutError, OSError) as error:
                if position == len(endpoints):
                    self._is_plain_next = bool(options) and self._speaks_no_tls(error)
                    raise

    def _speaks_no_tls(self, error: OSError) -> bool:
        """Whether plain TCP is allowed, and the peer closed the connection without a TLS reply."""
        return self._may_be_plain and isinstance(error, ssl.SSLEOFError | ConnectionResetError)


def _error_text(error: Exception) -> str:
    """Describe a failed connection attempt in words that do not depend on the event loop."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).lower().replace("_", " ")
    if isinstance(error, TimeoutError):
        return "connection attempt timed out"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return str(error) or "closed by the peer"


async def _resolve(host: str, port: int) -> list[SocketAddress]:
    """Only the first lookup of a name waits, so a slow name server does not delay reconnects."""
    try:
        async with asyncio.timeout(LOOKUP_S_MAX):
            return await HOST_CACHE.wait_for(host, port)
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or str(error) or "DNS lookup timed out"
        raise OSError(f"name not resolved: {host}: {reason}") from None
