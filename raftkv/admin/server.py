"""The admin port: health checks, metrics and status over HTTP.

This module owns the HTTP server and the readiness check. It reads the node through callables and
changes nothing.

    /livez        200 while the process works at all
    /readyz       200 while clients should be routed here, else 503 and the reasons
    /metrics      Prometheus text format
    /api/status   the node's status as JSON, for authorized users (`admin.login`)
    /api/client   a client connection over a WebSocket (`admin.console_socket`)
    /             the live page for browsers (`admin.pages`), the list of paths for others

Invariants:
* Every response reflects the state at the time of the request.
* The number of connections is bounded. A new one evicts the oldest, so idle connections cannot
  block a health check.
"""

from __future__ import annotations

import asyncio
import dataclasses
import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from raftkv.admin.console_socket import Channels
from raftkv.admin.login import AdminAuthenticator, check_request
from raftkv.admin.origin_check import is_from_browser
from raftkv.admin.pages import LivePages
from raftkv.encoding.text import as_json
from raftkv.observe.prometheus_metrics import CONTENT_TYPE
from raftkv.seams import Observer
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener
from raftkv.types import MemberRole, Status
from raftkv.types.own_databases import status_within

# Limit: concurrent connections.
CONNECTIONS_MAX: Final = 128
# Limit: a request is one line and a few headers, with no body.
_REQUEST_BODY_BYTES_MAX: Final = 1024
_HEADER_BYTES_MAX: Final = 8190
_KEEPALIVE_S: Final = 75.0
_SHUTDOWN_S: Final = 0.5
# A follower that lags this far behind its known commit index serves stale data.
READY_LAG_ENTRIES_MAX: Final = 10_000

# aiohttp logs handler exceptions and malformed requests here.
_LOGGER: Final = logging.getLogger("aiohttp.server.admin")

_PATHS: Final = ("/livez", "/readyz", "/metrics", "/api/status")


def unready_reasons(
    status: Status,
    *,
    draining: bool,
    allow_witness: bool = False,
    awaited: tuple[str, ...] = (),
    tls_outage: str = "",
    lag_entries_max: int = READY_LAG_ENTRIES_MAX,
) -> list[str]:
    """Return the reasons why a node is not ready for clients; empty if it is ready.

    Args:
        status: The node's current status.
        draining: The node is shutting down.
        allow_witness: The caller asks about health, and will send no clients to a witness.
        awaited: Members whose first link since the start the node still waits for.
        tls_outage: Why clients refuse the certificate of its only client port.
        lag_entries_max: Maximum number of committed but unapplied entries.
    """
    reasons = []
    if draining:
        reasons.append("draining: this node is stopping")
    if tls_outage:
        reasons.append(f"certificate: {tls_outage}")
    if status.waits_to_be_added:
        node = status.node_id
        reasons.append(f"no member yet: add it with `raftkv member add {node} CLIENT PEER`")
    elif not status.admitted:
        reasons.append("not admitted: the cluster does not count this node's disk yet")
    if status.waiting_for:
        reasons.append(f"founding: waiting for {', '.join(status.waiting_for)}")
    elif awaited:
        reasons.append(f"not linked: waiting for {', '.join(awaited)}")
    if status.files.repairing:
        reasons.append(status.damage_warning)
    if status.address_warning:
        reasons.append(f"another address: {status.address_warning}")
    if status.leader_id is None:
        reasons.append("no leader: none is known")
    elif not status.has_leader:
        witness = status.leader_id
        reasons.append(f"no leader: the witness {witness} is bringing a data voter up to date")
    if status.member_role is MemberRole.WITNESS and not allow_witness:
        reasons.append("witness: it holds no data; check its health with /readyz?allow_witness")
    if status.lag_warning or status.lag_entries > lag_entries_max:
        lag = f"behind: {status.lag_entries} committed entries are not applied yet"
        reasons.append(status.lag_warning if status.is_too_early and status.lag_warning else lag)
    elif status.is_behind and not reasons:
        reasons.append("behind: waiting for the leader's commit index")
    # Only after a start: all nodes build a new index at once.
    if status.is_warming and status.search_builds:
        reasons.append(f"indexing: building {status.search_builds} of its search indexes")
    return reasons


def status_document(status: Status) -> dict[str, object]:
    """Return a status as plain JSON types, with derived fields added."""
    document: dict[str, object] = dataclasses.asdict(status)
    leader = status.leader
    document["leader_client"] = None if leader is None or leader.is_witness else leader.client
    members = status.configuration.members
    document["configuration"] = {
        "cluster_id": status.configuration.cluster_id,
        "members": [dataclasses.asdict(member) | {"voter": member.voter} for member in members],
    }
    document["member_role"] = status.member_role
    document["quorum"] = status.quorum
    document["apply_lag_entries"] = status.lag_entries
    document["dataset_full"] = status.dataset_full
    document["caches"] = as_json(document["caches"])
    document["search_indexes"] = as_json(document["search_indexes"])
    document["warnings"] = list(status.warnings)
    return document


class AdminServer:
    """The admin HTTP server of one node."""

    def __init__(
        self,
        *,
        address: str,
        version: str,
        status: Callable[[], Status],
        metrics: Callable[[], bytes],
        is_draining: Callable[[], bool],
        failure: Callable[[], str],
        observer: Observer,
        details: Callable[[], Mapping[str, object]] = dict,
        awaited: Callable[[], tuple[str, ...]] = tuple,
        tls_outage: Callable[[], str] = str,
        listener: SocketListener | None = None,
        pages: LivePages | None = None,
        channels: Channels | None = None,
        authenticator: AdminAuthenticator | None = None,
    ) -> None:
        """Configure the server; nothing is bound until `start`.

        Args:
            address: `host:port` to bind.
            version: The package version.
            status: Returns the replica's status.
            metrics: Returns the text of one scrape, like `NodeMetrics.text`.
            is_draining: Returns whether the node is shutting down.
            failure: Returns the node's fatal error; empty while it is healthy.
            observer: Receives events for accept() failures and rejected requests.
            details: Returns extra JSON for the `details` key of `/api/status`.
            awaited: Returns the members whose first link readiness waits for.
            tls_outage: Returns why clients refuse the certificate of the only client port.
            listener: A listener to use instead of a new one; it may already be bound.
            pages: The live page; without it, `/` always returns the list of paths.
            channels: Serves `/api/client`; without it, pages cannot send commands.
            authenticator: Authorizes access to the status; without it, the status is public.
        """
        self._version = version
        self._status = status
        self._metrics = metrics
        self._is_draining = is_draining
        self._failure = failure
        self._details = details
        self._awaited = awaited
        self._tls_outage = tls_outage
        self._pages = pages
        self._channels = channels
        self._authenticator = authenticator
        self._observer = observer
        application = web.Application(
            client_max_size=_REQUEST_BODY_BYTES_MAX, middlewares=[self._handle_errors]
        )
        application.on_response_prepare.append(_name_server)
        application.router.add_get("/", self._handle_index)
        application.router.add_get("/livez", self._handle_livez)
        application.router.add_get("/readyz", self._handle_readyz)
        application.router.add_get("/metrics", self._handle_metrics)
        application.router.add_get("/api/status", self._handle_status)
        if pages is not None:
            pages.add_routes(application)
        if channels is not None:
            channels.add_routes(application)
        self._runner = web.AppRunner(
            application,
            handle_signals=False,
            access_log=None,
            logger=_LOGGER,
            keepalive_timeout=_KEEPALIVE_S,
            shutdown_timeout=_SHUTDOWN_S,
            max_line_size=_HEADER_BYTES_MAX,
            max_field_size=_HEADER_BYTES_MAX,
        )
        if listener is None:
            listener = SocketListener(address, self._make_protocol, observer, port=Port.ADMIN)
        listener.make_protocol = self._make_protocol
        self._listener = listener

    async def start(self) -> None:
        """Bind the address and start serving.

        Raises:
            OSError: The address is in use or does not belong to this machine.
        """
        await self._runner.setup()
        try:
            await self._listener.start()
        except OSError:
            await self._runner.cleanup()
            raise

    async def stop(self) -> None:
        """Release the address and close every connection."""
        self._listener.stop()
        await self._runner.cleanup()

    def _make_protocol(self) -> asyncio.Protocol:
        server = self._runner.server
        assert server is not None
        # Closed connections stay in the list for one more loop iteration.
        still_open = [one for one in server.connections if one.transport is not None]
        surplus = len(still_open) - CONNECTIONS_MAX + 1
        if surplus > 0:
            if self._channels is not None:
                keeps = self._channels.keeps
                still_open = [one for one in still_open if not keeps(one.transport)]
            for oldest in still_open[:surplus]:
                oldest.force_close()
        return server()

    # ------------------------------------------------------------ handlers

    @web.middleware
    async def _handle_errors(
        self,
        request: web.Request,
        handler: Callable[[web.Request], Awaitable[web.StreamResponse]],
    ) -> web.StreamResponse:
        """Convert HTTP errors to JSON, and log forbidden requests."""
        try:
            return _without_traceback(await handler(request))
        except web.HTTPException as error:
            if error.status < 400:
                raise
            # The request keeps the router's error, whose frames keep the request (ADR 22).
            error.__traceback__ = None
            if error.status == web.HTTPForbidden.status_code:
                address = request.remote or ""
                self._observer.event(
                    "admin_refused", path=request.path, address=address, reason=error.reason
                )
            response = _json({"error": error.reason, "paths": _PATHS}, http_status=error.status)
            for name in ("Allow", "WWW-Authenticate"):
                if name in error.headers:
                    response.headers[name] = error.headers[name]
            return response

    async def _handle_index(self, request: web.Request) -> web.StreamResponse:
        if self._pages is not None and "text/html" in request.headers.get("Accept", ""):
            return await self._pages.index(request)
        text = "".join(f"{path}\n" for path in _PATHS)
        return web.Response(text=text, headers={"Vary": "Accept"})

    async def _handle_livez(self, request: web.Request) -> web.Response:
        failure = self._failure()
        document = {"live": not failure, "reasons": [failure] if failure else []}
        return _json(document, http_status=503 if failure else 200)

    async def _handle_readyz(self, request: web.Request) -> web.Response:
        status = self._status()
        failure = self._failure()
        reasons = [failure] if failure else []
        reasons += unready_reasons(
            status,
            draining=self._is_draining(),
            allow_witness="allow_witness" in request.query,
            awaited=self._awaited(),
            tls_outage=self._tls_outage(),
        )
        document = {
            "ready": not reasons,
            "reasons": reasons,
            # A full disk stops writes, not reads: routing away would not help.
            "warnings": list(status.without_user_names().warnings),
            "node": status.node_id,
            "role": status.role.value,
            "member_role": status.member_role.value,
            "leader": status.leader_id,
        }
        return _json(document, http_status=503 if reasons else 200)

    def _check_browser(self, request: web.Request) -> None:
        if self._pages is not None and is_from_browser(request.headers):
            self._pages.check_host(request)

    async def _handle_metrics(self, request: web.Request) -> web.Response:
        self._check_browser(request)
        return web.Response(body=self._metrics(), headers={"Content-Type": CONTENT_TYPE})

    async def _handle_status(self, request: web.Request) -> web.Response:
        self._check_browser(request)
        databases = None
        if self._authenticator is not None:
            databases = await check_request(request, self._authenticator)
        document = status_document(status_within(self._status(), databases).without_user_names())
        document["version"] = self._version
        document["draining"] = self._is_draining()
        document["details"] = dict(self._details())
        return _json(document)


def _without_traceback(response: web.StreamResponse) -> web.StreamResponse:
    """Break the cycle between a WebSocket and the frames of the error that ended it (ADR 22)."""
    if isinstance(response, web.WebSocketResponse) and (error := response.exception()):
        error.__traceback__ = error.__context__ = error.__cause__ = None
    return response


def _is_our_fault(record: logging.LogRecord) -> bool:
    """Filter out log records about malformed requests, so a client cannot flood the log."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


_LOGGER.addFilter(_is_our_fault)


async def _name_server(request: web.Request, response: web.StreamResponse) -> None:
    """Hide the Python and aiohttp versions from the `Server` header."""
    response.headers["Server"] = "raftkv"


def _json(document: Mapping[str, object], *, http_status: int = 200) -> web.Response:
    return web.Response(
        text=json.dumps(document, indent=2) + "\n",
        status=http_status,
        content_type="application/json",
        headers={"Cache-Control": "no-store"},
    )
