"""The gateway's metrics, named without their prefix `raftkv_gateway_`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftkv.gateway.server import Gateway
from raftkv.gateway.tls import ListenerTls

GATEWAY_METRICS: Final[Mapping[str, str]] = {
    "ready": "1 while `/readyz` answers 200",
    "connections_resumable": "Open connections that would survive a failover",
    "connections_relayed": "Open connections that would close with their node",
    "connections_waiting": "Connections that wait for a node",
    "sessions": "Sessions that the gateway holds in the cluster",
    "buffer_bytes": "Bytes buffered for resumable connections",
    "accepted_total": "Connections accepted",
    "resumed_total": "Times that a connection was resumed",
    "subscribers_resumed_total": "Times that a subscriber was resumed without a gap",
    "subscribers_closed_total": "Subscribers that lost their node and were not resumed",
    "relayed_total": "Connections that became relays, by `reason`",
    "unprotected_total": "Batches sent without a session, which a failover would not resume",
    "closed_total": "Connections that the gateway closed or refused, by `reason`",
    "tls_chain_ends_seconds": "Earliest expiry of `--listen-cert` and its CAs, as Unix time",
    "tls_files_refused": "1 while a changed file of the TLS listener is invalid and not in use",
}


def read_metrics(gateway: Gateway, tls: ListenerTls | None) -> dict[str, int | Mapping[str, int]]:
    """Return the current values; a mapping holds one for each reason."""
    now = gateway.statistics()
    values: dict[str, int | Mapping[str, int]] = {
        "ready": int(not gateway.unready_reason),
        "connections_resumable": now.resumable,
        "connections_relayed": now.relayed,
        "connections_waiting": now.waiting,
        "sessions": now.sessions,
        "buffer_bytes": now.buffer_bytes,
        "accepted_total": now.accepted_total,
        "resumed_total": now.resumed_total,
        "subscribers_resumed_total": now.subscribers_resumed_total,
        "subscribers_closed_total": now.subscribers_closed_total,
        "relayed_total": now.relayed_total,
        "unprotected_total": now.unprotected_total,
        "closed_total": now.closed_total,
    }
    if tls is not None:
        values["tls_chain_ends_seconds"] = min(tls.chain).ends_s
        values["tls_files_refused"] = int(bool(tls.refusal))
    return values
