"""The ACL checks of earlier releases, kept for ACL DRYRUN at their cluster versions.

A DRYRUN that is pipelined with writes enters the log, so its result is part of the state hash and
must replay unchanged, bugs included. They never admit a real request. Keep their results.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker, AclRefusal, CommandRules, KeyRules
from raftkv.kv.acl.command_sets import covered_by
from raftkv.kv.acl.key_flags import KeyUse, key_uses
from raftkv.kv.acl.requests import MALFORMED, read_ranges
from raftkv.kv.acl.selectors import Use
from raftkv.kv.acl.users import User
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import bare
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR


def _covered_by(operand: str) -> frozenset[str]:
    covered = covered_by(operand)
    return covered - {"wait", "waitaof"} if operand == "@blocking" else covered


def _name_as_given(name: bytes, _args: Sequence[bytes]) -> bytes:
    return name


# Up to release 0.4.0, WAIT is not in @blocking, and the subcommands of COMMAND count as COMMAND.
LEGACY_COMMAND_RULES: Final = CommandRules(_covered_by, _name_as_given)


def _key_uses(name: bytes, args: Sequence[bytes]) -> Iterable[KeyUse]:
    if name == b"KV|LEASE" and len(args) == 4 and args[2] != b"DETACH":
        return ()
    if name in (b"SORT", b"SORT_RO"):
        return _with_stores(args, 2, (b"STORE",))
    if name in (b"GEORADIUS", b"GEORADIUSBYMEMBER"):
        return _with_stores(args, 4, (b"STORE", b"STOREDIST"))
    return key_uses(name, args)


def _with_stores(args: Sequence[bytes], first: int, options: tuple[bytes, ...]) -> list[KeyUse]:
    stores = [at + 1 for at in range(first, len(args)) if args[at].upper() in options]
    return [KeyUse(1, int(Use.READ)), *(KeyUse(at, int(Use.WRITE)) for at in stores)]


def _wide_reads(name: bytes, args: Sequence[bytes]) -> Iterable[tuple[bytes, bytes]]:
    is_prefix = len(args) > 3 and args[2].upper() == b"PREFIX"
    if name == b"KV|RANGE" and len(args) > 3:
        return [(bare(args[2 + is_prefix]), bare(_end(args) if is_prefix else args[3]))]
    if name == b"KV|WATCH" and is_prefix:
        return [(bare(args[3]), _end(args))]
    return read_ranges(name, args)


def _end(args: Sequence[bytes]) -> bytes:
    return prefix_end(bare(args[3]))


class LegacyAclChecker(AclChecker):
    """Gives the same results as the checker of release 0.2.0."""

    __slots__ = ()

    def __init__(self, user: User) -> None:
        super().__init__(user, KeyRules(_key_uses, _wide_reads, bare), LEGACY_COMMAND_RULES)

    def _refusal_of(self, name: bytes, args: Sequence[bytes]) -> AclRefusal | None:
        if name == MALFORMED:
            raise CommandError(INTERNAL_ERROR.message)
        return super()._refusal_of(name, args)
