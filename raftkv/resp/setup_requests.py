"""The requests with which clients set up a connection, and that need no leader behind a gateway.

They change only their own connection, and their replies say nothing about the data or the
cluster's health. So `PING` and `INFO`, with which clients test a server, are not among them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

_BYTES_MAX: Final = 4096
_ARGUMENTS_MAX: Final = 8
_OF_CLIENT: Final = (b"SETNAME", b"SETINFO", b"MAINT_NOTIFICATIONS")


def is_setup(request: Sequence[bytes]) -> bool:
    if not 0 < len(request) <= _ARGUMENTS_MAX or sum(map(len, request)) > _BYTES_MAX:
        return False
    name, first = request[0].upper(), request[1].upper() if request[1:] else b""
    if name == b"HELLO":
        return first in (b"", b"2", b"3")
    return name in (b"AUTH", b"SELECT") or (name == b"CLIENT" and first in _OF_CLIENT)
