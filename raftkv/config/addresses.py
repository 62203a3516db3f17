"""Parses and classifies addresses of the form `host:port`."""

from __future__ import annotations

import ipaddress
import re
from typing import Final

# The host of a listener for every address of the machine, in each IP version that it has.
ANY_HOST: Final = "*"
# A trailing dot marks a fully qualified name, to which no search domain is appended.
_HOST_NAME = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]{0,251}[A-Za-z0-9_])?\.?")


def split_address(text: str) -> tuple[str, int]:
    """Split `host:port`, `[IPv6]:port` or `*:port` into a bare host and a port.

    Raises:
        ValueError: The address is malformed. The message is worded to be appended to the address.
    """
    host, colon, port_text = text.rpartition(":")
    if not colon:
        raise ValueError("has no port")
    if not (port_text.isascii() and port_text.isdigit() and 1 <= int(port_text) <= 65535):
        raise ValueError(f"has port {port_text!r}, which must be in 1..65535")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        try:
            ipaddress.IPv6Address(host)
        except ValueError:
            raise ValueError(f"has {host!r} in brackets, which is not an IPv6 address") from None
    elif ":" in host:
        raise ValueError("has an IPv6 address without brackets")
    elif host != ANY_HOST and not _HOST_NAME.fullmatch(host):
        raise ValueError(f"has an invalid host name {host!r}")
    return host, int(port_text)


def bound_host(host: str) -> str | None:
    """Return the host of a listener as `getaddrinfo` takes it."""
    return None if host == ANY_HOST else host


def local_address(text: str) -> str:
    """Return the address at which this machine reaches its own listener."""
    if not is_wildcard(text):
        return text
    host, port = split_address(text)
    return f"[::1]:{port}" if ":" in host else f"127.0.0.1:{port}"


def with_any_host(text: str) -> str:
    """Turn a port into `*:port`. An address that has a host stays as it is."""
    return text if ":" in text else f"{ANY_HOST}:{text}"


def is_loopback(text: str) -> bool:
    """Whether a well-formed address is reachable only from this machine."""
    host, _ = split_address(text)
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_wildcard(text: str) -> bool:
    """Whether a well-formed address is a wildcard, which can be bound but not dialed."""
    host, _ = split_address(text)
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return host == ANY_HOST


def can_be_dialed(text: str) -> bool:
    """Whether a well-formed address is no wildcard, multicast or broadcast, in any spelling."""
    host, _ = split_address(text)
    # Resolvers also read `0` and `0x0.0` as 0.0.0.0.
    if all(re.fullmatch("0[xX]?0*", part) for part in host.removesuffix(".").split(".")):
        return False
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host != ANY_HOST
    address = getattr(address, "ipv4_mapped", None) or address
    return not (address.is_unspecified or address.is_multicast or address.packed == b"\xff" * 4)
