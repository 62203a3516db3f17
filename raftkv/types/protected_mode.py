"""Protected mode: while `default` needs no password, clients from other machines are refused.

Nodes, gateways and clients share the meaning of "another machine", and the refusal.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

DENIED: Final = (
    "DENIED The cluster has no password, so it refuses clients from other machines. To set one, "
    "run `raftkv acl reset --config FILE` on a node's machine. To let in everybody who can reach "
    "the cluster, set security.protected_mode = false on every node."
)
# Needs no login. The reply is 1 if the port would refuse a client from another machine.
ASK_PROTECTED: Final = (b"HELLO", b"PROTECTED")


def denial_in(replies: Sequence[object]) -> str:
    """Return the refusal if it is among these parsed replies; otherwise ""."""
    errors = (str(reply) for reply in replies if isinstance(reply, Exception))
    return next((error for error in errors if error.startswith("DENIED ")), "")


# Each new connection asks, and parsing an address is slow.
@lru_cache(maxsize=1024)
def is_other_machine(peer: str, own: str) -> bool:
    """Whether a connection from the IP address `peer` to `own` comes from another machine.

    A program that dials an address of its own machine gets that address as its source.
    """
    address = _parsed(peer)
    return address is None or not (address.is_loopback or address == _parsed(own))


def is_from_other_machine(peer: object, own: object) -> bool:
    """The same for the two names of a socket, which may be a Unix socket."""
    if isinstance(peer, tuple) and isinstance(own, tuple):
        return is_other_machine(peer[0], own[0])
    # A TCP connection that has been reset has no peer name, but may still have input.
    return isinstance(own, tuple)


def _parsed(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        address = ipaddress.ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
