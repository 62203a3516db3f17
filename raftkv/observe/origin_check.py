"""Who may read a node through a browser.

Owns the rules about `Host`, `Origin` and what the page itself may load. A browser sends
requests for every page that it shows, so a foreign page could read this node through it:
over a WebSocket, which the same-origin policy does not cover, or under a name of its own
that it lets point here. So a browser must have come by an address or a name that is the
cluster's own, and from a page of the cluster.

Pure. Who calls: `observe.pages`, `observe.admin_http`. Tests:
tests/unit/observe/test_origin_check.py.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from typing import Final

# For the page itself. It talks to the node that it came from and, when that one dies, to
# any other, whose admin port may be in another network than its members' addresses.
CONTENT_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
    "connect-src 'self' ws: wss:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_AUTHORITY: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([0-9a-z._-]+))(?::[0-9]{1,5})?")


def host_of(authority: str) -> str:
    """Return the host of `host[:port]`, in lower case and without brackets; empty if malformed."""
    match = _AUTHORITY.fullmatch(authority.lower())
    return "" if match is None else (match[1] or match[2]).rstrip(".")


def is_from_browser(headers: Iterable[str]) -> bool:
    """Whether a request has a header that browsers send, and probes and Prometheus do not.

    Args:
        headers: Names.
    """
    names = [name.lower() for name in headers]
    return any(
        name in ("origin", "accept-language") or name.startswith("sec-fetch-") for name in names
    )


def is_own_host(authority: str, names: Iterable[str]) -> bool:
    """Whether a request came by an address, by `localhost`, or by a name of the cluster.

    Nobody else can let an address point here; a name, its owner can.

    Args:
        authority: The `Host` header.
        names: Hosts that the cluster is known by.
    """
    host = host_of(authority)
    if not host:
        return False
    if host == "localhost" or host.endswith(".localhost") or _is_address(host):
        return True
    return host in {host_of(name) for name in names}


def is_own_origin(origin: str | None, authority: str, others: Iterable[str]) -> bool:
    """Whether a page that opens a WebSocket is one of this cluster.

    Args:
        origin: The `Origin` header; every browser sends one, other programs need none.
        authority: The `Host` header.
        others: `host:port` under which pages are open at other nodes.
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
    """Whether a page may act through this node; stricter than `is_own_origin`.

    Args:
        origin: The `Origin` header.
        authority: The `Host` header.
        others: `host:port` of pages that other nodes have served, as `is_served_at` found.
        is_secure: This port speaks TLS: a page that came without could be anybody's.
    """
    if origin is not None and is_secure and not origin.lower().startswith("https://"):
        return False
    return is_own_origin(origin, authority, others)


def is_served_at(origin: str, local: object, names: Iterable[str]) -> bool:
    """Whether a page that says it came from somewhere did come from this node.

    Whoever writes the headers can name any address in both `Origin` and `Host`, and have his
    page taken for one of the cluster by the other nodes. So the address must be the one that his
    connection has reached.

    Args:
        origin: `host:port` of the page.
        local: This side of its connection, as sockets name it.
        names: Hosts that the cluster is known by.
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
    """Whether a request comes from this machine, by an address or name that can be no other's.

    Args:
        peer: Address of whoever asks.
        authority: The `Host` header.
    """
    name = host_of(authority)
    return is_loopback_host(peer) and (name == "localhost" or is_loopback_host(name))


def is_loopback_host(address: str) -> bool:
    """Whether an address can be reached from its own machine only; a name is none."""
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
