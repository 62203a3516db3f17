"""Reads the one thing that the gateway needs from a client's saved settings: its user.

The node's `server/resume/connection_state.py` defines the whole frame.
"""

from __future__ import annotations

from typing import Final

import msgspec

# Clients without a login use the budgets under this name.
DEFAULT_USER: Final = b"default"


class _Login(msgspec.Struct, array_like=True):
    user: bytes


class _Settings(msgspec.Struct, array_like=True):
    login: _Login | None


_SETTINGS: Final = msgspec.msgpack.Decoder(_Settings)


def login_in(body: bytes) -> bytes:
    """Return the user that the body of a SETTINGS frame names; empty if it names none."""
    try:
        login = _SETTINGS.decode(body).login
    except msgspec.DecodeError:
        return b""
    return b"" if login is None else login.user
