"""Decides which requests of other clients a user may see in MONITOR, SLOWLOG and RAFT TOP.

A request reveals keys and values, so the viewer must be allowed both to send it and to read every
key in it. A script may write its arguments to any key, and a query may quote any document.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.requests import requests_in
from raftkv.kv.catalog.key_specs import key_positions, name_of

_OF_ANY_KEY: Final = frozenset(
    b"EVAL EVALSHA FCALL EVAL_RO EVALSHA_RO FCALL_RO".split()
    + b"FT.SEARCH FT.AGGREGATE FT.HYBRID FT.CREATE".split()
)


def may_see(
    acl_checker: AclChecker | None, args: Sequence[bytes], *, is_whole: bool = True
) -> bool:
    """Whether a user may see a request.

    Args:
        acl_checker: The user's ACL checker; None if everything is allowed.
        args: A request for a known command.
        is_whole: False if the request was truncated, so that some keys may be missing.
    """
    if acl_checker is None:
        return True
    if acl_checker.refusal(args) is not None:
        return False
    if acl_checker.may_read_all_keys:
        return True
    if not is_whole or any(name in _OF_ANY_KEY for name, _ in requests_in(name_of(args), args)):
        return False
    return all(
        acl_checker.may_read(args[position])
        for position in key_positions(args)
        if position < len(args)
    )


def may_see_key(acl_checker: AclChecker | None, key: bytes, *, is_whole: bool) -> bool:
    """Whether a user may see the name of a key; `is_whole` is False for a truncated name."""
    if acl_checker is None or acl_checker.may_read_all_keys:
        return True
    return is_whole and acl_checker.may_read(key)
