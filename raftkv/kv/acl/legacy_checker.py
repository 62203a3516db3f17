"""How release 0.2.0 judged requests, for ACL DRYRUN below cluster version 4.

A DRYRUN that is pipelined with writes is in the log, so its result is part of the state hash and
must replay unchanged, mistakes included. No request is ever admitted by this judge.

Pure, and frozen. Tests: tests/unit/kv/catalog/test_key_specs.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import Judge, KeyRules, Refusal
from raftkv.kv.acl.key_flags import KeyUse, key_uses
from raftkv.kv.acl.requests import MALFORMED, wide_reads
from raftkv.kv.acl.selectors import Use
from raftkv.kv.acl.users import User
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import bare
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR


def _key_uses(name: bytes, words: Sequence[bytes]) -> Iterable[KeyUse]:
    if name == b"KV|LEASE" and len(words) == 4 and words[2] != b"DETACH":
        return ()
    if name in (b"SORT", b"SORT_RO"):
        return _with_stores(words, 2, (b"STORE",))
    if name in (b"GEORADIUS", b"GEORADIUSBYMEMBER"):
        return _with_stores(words, 4, (b"STORE", b"STOREDIST"))
    return key_uses(name, words)


def _with_stores(words: Sequence[bytes], first: int, options: tuple[bytes, ...]) -> list[KeyUse]:
    stores = [place + 1 for place in range(first, len(words)) if words[place].upper() in options]
    return [KeyUse(1, int(Use.READ)), *(KeyUse(place, int(Use.WRITE)) for place in stores)]


def _wide_reads(name: bytes, words: Sequence[bytes]) -> Iterable[tuple[bytes, bytes]]:
    is_prefix = len(words) > 3 and words[2].upper() == b"PREFIX"
    if name == b"KV|RANGE" and len(words) > 3:
        return [(bare(words[2 + is_prefix]), bare(_end(words) if is_prefix else words[3]))]
    if name == b"KV|WATCH" and is_prefix:
        return [(bare(words[3]), _end(words))]
    return wide_reads(name, words)


def _end(words: Sequence[bytes]) -> bytes:
    return prefix_end(bare(words[3]))


class Level3Judge(Judge):
    """Answers as the judge of release 0.2.0 did."""

    __slots__ = ()

    def __init__(self, user: User) -> None:
        """Make the tables of a user."""
        super().__init__(user, KeyRules(_key_uses, _wide_reads, bare))

    def _refusal_of(self, name: bytes, words: Sequence[bytes]) -> Refusal | None:
        if name == MALFORMED:
            raise CommandError(INTERNAL_ERROR.message)
        return super()._refusal_of(name, words)
