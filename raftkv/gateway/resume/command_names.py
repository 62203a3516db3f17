"""What the gateway knows about commands. It resumes clients without loading the command table."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

# The commands that the table flags as `blocking`.
BLOCKING: Final = frozenset((
    b"BLMOVE", b"BLMPOP", b"BLPOP", b"BRPOP", b"BRPOPLPUSH", b"BZMPOP", b"BZPOPMAX", b"BZPOPMIN",
    b"XREAD", b"XREADGROUP",
))  # fmt: skip
# Those whose elements the cluster can put back. A move loses nothing.
RETURNABLE: Final = frozenset((b"BLMPOP", b"BLPOP", b"BRPOP", b"BZMPOP", b"BZPOPMAX", b"BZPOPMIN"))


def may_block(request: Sequence[bytes]) -> bool:
    return request[0].upper() in BLOCKING


def is_blocking_pop(request: Sequence[bytes]) -> bool:
    return may_block(request) and not request[0].upper().startswith(b"XREAD")


def is_returnable(request: Sequence[bytes]) -> bool:
    return request[0].upper() in RETURNABLE


def may_close(request: Sequence[bytes]) -> bool:
    """Whether a node may close the connection after this request, which it executes alone."""
    return request[0].upper() in (b"QUIT", b"SELECT", b"POST", b"HOST:")


def logged_name(request: Sequence[bytes]) -> str:
    """Return the name of a request's command. An unknown name could be a secret, and is hidden."""
    from raftkv.kv.catalog.key_specs import name_of
    from raftkv.kv.catalog.table import ROWS

    name = name_of(request).decode(errors="replace")
    return name.replace("|", " ") if any(row.name == name for row in ROWS) else "a newer command"
