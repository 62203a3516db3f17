"""Value types of settings, and address parsing.

`schema` and `limits` annotate each setting with one of these types, and `validation` checks values
against it. The `allowed` property of a type describes its valid values to users.
"""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

_NODE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
# A trailing dot marks a fully qualified name, to which no search domain is appended.
_HOST_NAME = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]{0,251}[A-Za-z0-9_])?\.?")

# ------------------------------------------------------------------ addresses


def split_address(text: str) -> tuple[str, int]:
    """Split `host:port` or `[IPv6]:port` into a bare host and a port.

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
    elif not _HOST_NAME.fullmatch(host):
        raise ValueError(f"has an invalid host name {host!r}")
    return host, int(port_text)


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
        return False


def can_be_dialed(text: str) -> bool:
    """Whether a well-formed address is no wildcard, multicast or broadcast, in any spelling."""
    host, _ = split_address(text)
    # Resolvers also read `0` and `0x0.0` as 0.0.0.0.
    if all(re.fullmatch("0[xX]?0*", part) for part in host.removesuffix(".").split(".")):
        return False
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return True
    address = getattr(address, "ipv4_mapped", None) or address
    return not (address.is_unspecified or address.is_multicast or address.packed == b"\xff" * 4)


# ----------------------------------------------------------------- value types


@dataclass(frozen=True, slots=True)
class Number:
    """An integer from `low` to `high` inclusive, in `unit`."""

    low: int
    high: int
    unit: str
    meaning: str

    @property
    def allowed(self) -> str:
        return f"{self.low}..{self.high} {self.unit}"


@dataclass(frozen=True, slots=True)
class NumberPair:
    """Two integers from `low` to `high`, the first less than the second."""

    low: int
    high: int
    unit: str
    meaning: str

    @property
    def allowed(self) -> str:
        return f"two numbers in {self.low}..{self.high} {self.unit}, the first below the second"


@dataclass(frozen=True, slots=True)
class Choice:
    """One of a fixed set of strings."""

    values: tuple[str, ...]
    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        return " | ".join(self.values)


@dataclass(frozen=True, slots=True)
class Switch:
    """A boolean."""

    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        return "true | false"


@dataclass(frozen=True, slots=True)
class Address:
    """`host:port` or `[IPv6]:port`."""

    meaning: str
    may_be_empty: bool = False
    unit: str = ""

    @property
    def allowed(self) -> str:
        return "host:port, or empty" if self.may_be_empty else "host:port"


@dataclass(frozen=True, slots=True)
class Name:
    """The name of a node or a cluster."""

    meaning: str
    unit: str = ""
    may_be_empty: bool = False

    @property
    def allowed(self) -> str:
        return "1..63 letters, digits, `.`, `_` or `-`, the first a letter or digit"


@dataclass(frozen=True, slots=True)
class ClusterId:
    """The id of a cluster, or empty."""

    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        return "32 hex digits in lower case, or empty"


@dataclass(frozen=True, slots=True)
class FilePath:
    """A file path, absolute or relative to the working directory."""

    meaning: str
    may_be_empty: bool = False
    unit: str = ""

    @property
    def allowed(self) -> str:
        return "path, or empty" if self.may_be_empty else "path"


@dataclass(frozen=True, slots=True)
class UserOverrides:
    """Per-user limit overrides, as parsed by `limits.parse_user_overrides`."""

    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        return "`USER LIMIT=NUMBER ...` or `USER unlimited`, with `;` between users"


@dataclass(frozen=True, slots=True)
class EventFlags:
    """Flags of keyspace notifications, as parsed by `event_flags.parse_event_flags`."""

    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        return "any of the characters `KEAg$lshzxetdmn`"


SettingKind = (
    Number
    | NumberPair
    | Choice
    | Switch
    | Address
    | Name
    | ClusterId
    | FilePath
    | UserOverrides
    | EventFlags
)


def is_node_id(text: str) -> bool:
    """Whether `text` is a valid node name."""
    return _NODE_ID.fullmatch(text) is not None
