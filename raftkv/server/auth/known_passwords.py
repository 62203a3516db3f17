"""Remembers the outcomes of slow password checks, as proofs that all nodes can use.

A proof is a hash, keyed with the peer secret, of a fact that stays true forever: that a password
matches a stored record, or that it matches none of a user's records. Whether a user still has that
record, and is on, is decided at each login. Without the secret, nobody can forge a proof or test a
guess against it. Proofs exist only in memory.
"""

from __future__ import annotations

import hmac
import secrets
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Final

from raftkv.kv.acl.passwords import redis_hash
from raftkv.kv.acl.users import User, Users

# A proof, and the record of the login that needed it.
type Known = tuple[bytes, bytes]

# Limit: the most users, each with a password in the form `user:password`.
PROOFS_MAX: Final = 20_000


def _ignore(_known: list[Known]) -> None:
    """Stand in for the sharing with other nodes."""


class KnownPasswords:
    """The proofs that one node has; the oldest are dropped first.

    Attributes:
        secret: Returns the peer secret. While it is empty, proofs are valid on this node only.
        on_new: Called with each proof that this node has found itself.
    """

    def __init__(self) -> None:
        self.secret: Callable[[], bytes] = bytes
        self.on_new: Callable[[list[Known]], None] = _ignore
        self._own_key = secrets.token_bytes(32)
        self._records: OrderedDict[bytes, bytes] = OrderedDict()

    def record_of(self, user: User, password: bytes) -> bytes | None:
        """Return the user's record that a password is known to match."""
        hashed = redis_hash(password)
        for record in user.passwords:
            if self._proof(b"right", record, hashed) in self._records:
                return record
        return None

    def add_right(self, record: bytes, password: bytes) -> None:
        self.add(self._proof(b"right", record, redis_hash(password)), record)

    def proof_of_wrong(self, name: bytes, user: User | None, password: bytes) -> bytes:
        """Identify wrong credentials; a change that could make them right changes the result."""
        records = b"".join(user.passwords) if user is not None and user.is_on else b""
        return self._proof(b"wrong", records, redis_hash(password), name)

    def __contains__(self, proof: bytes) -> bool:
        return proof in self._records

    def add(self, proof: bytes, record: bytes) -> None:
        """Keep and share a proof that has led to a login with `record`."""
        if proof not in self._records:
            self.adopt([(proof, record)])
            self.on_new([(proof, record)])

    def adopt(self, known: Iterable[Known]) -> None:
        self._records.update(known)
        while len(self._records) > PROOFS_MAX:
            self._records.popitem(last=False)

    def records(self) -> set[bytes]:
        """Return the records whose password is known."""
        return set(self._records.values())

    def in_use(self, users: Users) -> list[Known]:
        """Return the proofs for the records that users still have."""
        current = {record for user in users.by_name.values() for record in user.passwords}
        return [one for one in self._records.items() if one[1] in current]

    def _proof(self, *parts: bytes) -> bytes:
        # Only the last part may contain a NUL, and no other use of the secret has this prefix.
        text = b"\0".join((b"raftkv-password", *parts))
        return hmac.digest(self.secret() or self._own_key, text, "sha256")
