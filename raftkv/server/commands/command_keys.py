"""The flags of each key in a request, for COMMAND GETKEYSANDFLAGS.

A row of the command table has the flags of the first key. Those of the others follow from the
access that the ACL check requires for them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.kv.acl.key_flags import key_uses
from raftkv.kv.acl.requests import requests_in
from raftkv.kv.acl.selectors import Use
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.table import ROWS

Flags = tuple[str, ...]

_OF_FIRST_KEY: Final[dict[bytes, Flags]] = {
    **{row.name.encode(): row.key_flags for row in ROWS},
    # COMMAND INFO keeps the released flags, which are those of Redis 7.0.
    b"SINTERSTORE": ("OW", "update"),
}
_BY_USE: Final[dict[int, Flags]] = {
    0: ("RO",),
    Use.READ: ("RO", "access"),
    Use.WRITE: ("OW", "update"),
    Use.READ | Use.WRITE: ("RW", "access", "update"),
}
# The destinations that are not overwritten.
_OF_SECOND_KEY: Final[dict[bytes, Flags]] = {
    **dict.fromkeys((b"LMOVE", b"BLMOVE", b"RPOPLPUSH", b"BRPOPLPUSH", b"SMOVE"), ("RW", "insert")),
    b"RENAMENX": ("OW", "insert"),
}


def keys_with_flags(request: Sequence[bytes]) -> Iterator[tuple[bytes, Flags]]:
    """Yield the keys of a request, including those of the commands that it wraps."""
    for name, args in requests_in(name_of(request), request):
        listed = _OF_FIRST_KEY.get(name)
        if listed is None:
            continue
        keys = list(key_uses(name, args))
        for number, (position, uses) in enumerate(keys):
            if number and name in _OF_SECOND_KEY:
                flags = _OF_SECOND_KEY[name]
            elif name == b"DELEX":
                flags = ("RW", "access", "delete") if uses & Use.READ else ("RM", "delete")
            elif not listed or "variable_flags" in listed or uses != keys[0].uses:
                flags = _BY_USE[uses]
            else:
                flags = listed
            yield args[position], flags
