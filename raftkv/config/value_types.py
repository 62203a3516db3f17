"""Kinds of settings: what forms a value may have, and how people are told.

The form of an address is here too. Pure. Used by `config` and `limits`, which say what each
setting means, and by `setting_rules`, which judges values.
"""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

_NODE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
# A dot at the end says that the name is whole, and no domain is to be tried behind it.
_HOST_NAME = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_.-]{0,251}[A-Za-z0-9_])?\.?")

# ------------------------------------------------------------------ addresses


def split_address(text: str) -> tuple[str, int]:
    """Split `host:port` or `[IPv6]:port` into a bare host and a port.

    Raises:
        ValueError: It has another form; the text says which part is wrong.
    """
    host, colon, port_text = text.rpartition(":")
    if not colon:
        raise ValueError("has no port")
    if not (port_text.isascii() and port_text.isdigit() and 1 <= int(port_text) <= 65535):
        raise ValueError(f"has the port {port_text!r} outside 1..65535")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        try:
            ipaddress.IPv6Address(host)
        except ValueError:
            raise ValueError(f"has {host!r} in brackets, which is no IPv6 address") from None
    elif ":" in host:
        raise ValueError("has an IPv6 address without brackets")
    elif not _HOST_NAME.fullmatch(host):
        raise ValueError(f"has {host!r}, which is no host name")
    return host, int(port_text)


def is_loopback(text: str) -> bool:
    """Whether a well-formed address can be reached from the same machine only."""
    host, _ = split_address(text)
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_wildcard(text: str) -> bool:
    """Whether a well-formed address names every interface, which nobody can dial."""
    host, _ = split_address(text)
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


# ----------------------------------------------------------- kinds of settings


@dataclass(frozen=True, slots=True)
class Number:
    """A whole number from `low` to `high`, both included, in `unit`."""

    low: int
    high: int
    unit: str
    meaning: str

    @property
    def allowed(self) -> str:
        """The range, for people."""
        return f"{self.low}..{self.high} {self.unit}"


@dataclass(frozen=True, slots=True)
class NumberPair:
    """Two whole numbers within `low` to `high`, the first below the second."""

    low: int
    high: int
    unit: str
    meaning: str

    @property
    def allowed(self) -> str:
        """The range, for people."""
        return f"two numbers in {self.low}..{self.high} {self.unit}, the first below the second"


@dataclass(frozen=True, slots=True)
class Choice:
    """One of some words."""

    values: tuple[str, ...]
    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        """The words, for people."""
        return " | ".join(self.values)


@dataclass(frozen=True, slots=True)
class Address:
    """`host:port` or `[IPv6]:port`."""

    meaning: str
    may_be_empty: bool = False
    unit: str = ""

    @property
    def allowed(self) -> str:
        """The form, for people."""
        return "host:port, or empty" if self.may_be_empty else "host:port"


@dataclass(frozen=True, slots=True)
class Name:
    """The name of a node."""

    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        """The form, for people."""
        return "1..63 letters, digits, `.`, `_` or `-`, the first a letter or digit"


@dataclass(frozen=True, slots=True)
class FilePath:
    """A path; relative ones start at the working directory."""

    meaning: str
    may_be_empty: bool = False
    unit: str = ""

    @property
    def allowed(self) -> str:
        """The form, for people."""
        return "path, or empty" if self.may_be_empty else "path"


@dataclass(frozen=True, slots=True)
class Exceptions:
    """Limits of single users, as `limits.exceptions_in` reads them."""

    meaning: str
    unit: str = ""

    @property
    def allowed(self) -> str:
        """The form, for people."""
        return "`USER LIMIT=NUMBER ...` or `USER unlimited`, with `;` between users"


SettingKind = Number | NumberPair | Choice | Address | Name | FilePath | Exceptions


def is_node_id(text: str) -> bool:
    """Whether a text may name a node."""
    return _NODE_ID.fullmatch(text) is not None
