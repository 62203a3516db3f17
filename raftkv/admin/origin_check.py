"""`Host` and `Origin` checks, and the content security policy of the live page.

Another site's page could read this node through the user's browser: over a WebSocket, which the
same-origin policy does not cover, or by DNS rebinding. A browser must therefore use an IP address
or one of the cluster's own names, and its request must come from a page of the cluster.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from typing import Final

# The page connects to the node that served it and, if that one fails, to any other. Those admin
# ports may be on another network than the member addresses.
CONTENT_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
    "connect-src 'self' ws: wss:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
# Headers which show that a request came through a proxy.
_PROXY_HEADERS: Final = frozenset(("forwarded", "via", "x-forwarded-for", "x-real-ip"))
_AUTHORITY: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([0-9a-z._-]+))(?::[0-9]{1,5})?")


def host_of(authority: str) -> str:
    """Return the host of `host[:port]`, in lower case and without brackets; empty if malformed."""
    match = _AUTHORITY.fullmatch(authority.lower())
    return "" if match is None else (match[1] or match[2]).rstrip(".")


def is_from_browser(headers: Iterable[str]) -> bool:
    """Whether a request has a header that browsers send, but probes and Prometheus do not.

    Args:
        headers: The header names.
    """
    names = [name.lower() for name in headers]
    return any(
        name in ("origin", "accept-language") or name.startswith("sec-fetch-") for name in names
    )


def is_by_proxy(headers: Iterable[str]) -> bool:
    """Whether the names of a request's headers include one that proxies add."""
    return not _PROXY_HEADERS.isdisjoint(map(str.lower, headers))


def is_own_host(authority: str, names: Iterable[str]) -> bool:
    """Whether a request's host is an IP address, `localhost`, or a name of the cluster.

    Any other name could be pointed at this node by DNS rebinding; an IP address cannot.

    Args:
        authority: The `Host` header.
        names: The cluster's known hosts.
    """
    host = host_of(authority)
    if not host:
        return False
    if host == "localhost" or host.endswith(".localhost") or _is_address(host):
        return True
    return host in {host_of(name) for name in names}


def is_own_origin(origin: str | None, authority: str, others: Iterable[str]) -> bool:
    """Whether a page that opens a WebSocket belongs to this cluster.

    Args:
        origin: The `Origin` header; browsers always send one, and other programs need not.
        authority: The `Host` header.
        others: `host:port` of the pages that are open at other nodes.
    """
    if origin is None:
        return True
    scheme, _, rest = origin.lower().partition("://")
    if scheme not in ("http", "https") or not rest:
        return False
    return rest == authority.lower() or rest in others


def is_acting_origin(
    origin: str | None, authority: str, others: Iterable[str], *, is_secure: bool
) -> bool:
    """Whether a page may send commands to this node; stricter than `is_own_origin`.

    Args:
        origin: The `Origin` header.
        authority: The `Host` header.
        others: `host:port` of pages that other nodes have served, verified by `is_served_at`.
        is_secure: This port uses TLS, so a page loaded without TLS is not trusted.
    """
    if origin is not None and is_secure and not origin.lower().startswith("https://"):
        return False
    return is_own_origin(origin, authority, others)


def is_served_at(origin: str, local: object, names: Iterable[str]) -> bool:
    """Whether a page's `Origin` header really refers to this node.

    An attacker who controls the headers can put any address in both `Origin` and `Host`, and the
    other nodes would then trust pages from that address. The origin must therefore be the address
    that the connection actually reached.

    Args:
        origin: `host:port` of the page.
        local: The connection's local socket address.
        names: The cluster's known hosts.
    """
    if not isinstance(local, tuple) or len(local) < 2:
        return False
    host, port = host_of(origin), origin.rpartition(":")[2]
    if not host or port != str(local[1]):
        return False
    if _is_address(host):
        return ipaddress.ip_address(host) == ipaddress.ip_address(local[0])
    if host == "localhost":
        return is_loopback_host(local[0])
    return host in {host_of(name) for name in names}


def is_here(peer: str, authority: str) -> bool:
    """Whether a request comes from this machine and names a loopback host.

    Args:
        peer: The client's IP address.
        authority: The `Host` header.
    """
    name = host_of(authority)
    return is_loopback_host(peer) and (name == "localhost" or is_loopback_host(name))


def is_loopback_host(address: str) -> bool:
    """Whether `address` is a loopback IP address; False for any host name."""
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return False


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
