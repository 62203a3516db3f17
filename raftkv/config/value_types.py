"""Value types of settings.

`schema` and `limits` annotate each setting with one of these types, and `validation` checks values
against it. The `allowed` property of a type describes its valid values to users.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

_NODE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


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
    """A boolean; with `may_be_unset`, None stands for a setting that nobody has given."""

    meaning: str
    may_be_unset: bool = False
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
