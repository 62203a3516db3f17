"""Exclusive ownership of a key, the basis of locks, elections and semaphores.

The client that creates the key holds it. One transaction creates the key and attaches it to a
lease, and the key is freed when that lease ends. The key's create revision is the fencing token,
which increases with each holder.

Each claim writes a unique value, so a request whose reply was lost can be retried: the retry finds
the claim's own value.

Any client can delete or overwrite the key, so a valid lease does not prove ownership. A claim
changes or deletes the key only while it contains the claim's own value. No I/O.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from raftkv.client.calls import Call
from raftkv.client.commands import Text, build_delex, make_call
from raftkv.client.conversations import Ask, Environment, Steps, poll, repeat, run
from raftkv.client.lease_commands import (
    Args,
    TxnResult,
    build_lease_revoke,
    build_lease_ttl,
    txn_call,
)
from raftkv.client.leases import NO_LEASE_CODE, LeaseState
from raftkv.client.protocol import Argument, encode_arguments
from raftkv.client.replies import to_bytes, to_integer
from raftkv.errors import CommandError, IndefiniteError, RequestError

# Timeout for the best-effort release after a failure, which spares other clients a wait.
_CLEANUP_S: Final = 1.0
_KEYS_PER_READ: Final = 1000


class Holding[V](NamedTuple):
    """The current holder of a key.

    Attributes:
        value: Value of the key.
        token: Its create revision, which is the fencing token.
        revision: Its modify revision.
    """

    value: V
    token: int
    revision: int


# Length of the unique marker that precedes the holder's value.
MARK_BYTES: Final = 32


def unmarked(holding: Holding[bytes]) -> Holding[bytes]:
    """Return the holder's value without its unique marker prefix."""
    return holding._replace(value=holding.value[MARK_BYTES:])


def to_holding(reply: Any) -> Holding[bytes] | None:
    """Convert a KV GET reply to a `Holding`."""
    if not reply:
        return None
    pairs = _fields_of(reply)
    return Holding(
        to_bytes(pairs[b"value"]),
        to_integer(pairs[b"create_revision"]),
        to_integer(pairs[b"modify_revision"]),
    )


def _fields_of(reply: Any) -> dict[bytes, Any]:
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


def read_holding(key: Text) -> Steps[Holding[bytes] | None]:
    """Read the current holder of a lock key; None if it is free."""
    holding: Holding[bytes] | None = yield Ask(make_call(to_holding, "KV", "GET", key))
    return holding


class Claim:
    """Acquires and tracks ownership of one of several candidate lock keys.

    Attributes:
        key: The key that is held.
        token: Its create revision, which increases with each holder.
        tenure: Lease state, if the claim has its own lease.
        is_lost: The key was found deleted or overwritten.
    """

    def __init__(
        self, keys: Sequence[Text], value: bytes, lease_id: int, *, own_ttl_ms: int | None,
        request_s_max: float,
    ) -> None:  # fmt: skip
        """Create the claim without acquiring a key.

        Args:
            keys: Candidate keys, of which one is acquired.
            value: A value unique to this claim.
            lease_id: Lease to attach the key to.
            own_ttl_ms: TTL of a lease to grant together with the key; None if the caller supplies
                the lease.
            request_s_max: Seconds to retry a request whose outcome is unknown.
        """
        self._keys = keys
        self._value = value
        self._lease_id = lease_id
        self._own_ttl_ms = own_ttl_ms
        self._request_s_max = request_s_max
        self.key: Text = keys[0]
        self.token = 0
        self.tenure: LeaseState | None = None
        self.is_lost = False
        # The modify revision at which the key was last seen with a value of this claim.
        self._revision = 0
        self._is_released = False

    def take(self, *, end_s: float | None, env: Environment) -> Steps[bool]:
        """Wait until a key is acquired or the deadline passes.

        Args:
            end_s: Deadline on the clock; None to wait forever.
            env: Clock and random generator.

        Returns:
            False if no key was acquired. If the last request's outcome is unknown, a key may stay
            blocked until the lease expires.

        Raises:
            RequestError: A request was certainly not executed.
        """

        def look() -> Steps[bool | None]:
            untried = list(self._keys)
            # Another client may take the chosen key first, while others are still free.
            while untried and (key := (yield from self._choose(untried, env))) is not None:
                if (yield from self._try(key, env)):
                    return True
                untried.remove(key)
            return None

        try:
            return (yield from poll(look, end_s=end_s, env=env)) is not None
        except IndefiniteError:
            yield from self.abandon(env)
            return False

    def abandon(self, env: Environment) -> Steps[None]:
        """Try to release a key that may be held; on failure it expires with its lease."""
        with suppress(RequestError):
            if self.token:
                yield from self.release(end_s=env.clock() + _CLEANUP_S, env=env)
            elif self._own_ttl_ms is None:
                yield Ask(build_delex(self.key, ifeq=self._value), _CLEANUP_S)
            else:
                yield Ask(build_lease_revoke(self._lease_id), _CLEANUP_S)

    def _choose(self, keys: Sequence[Text], env: Environment) -> Steps[Text | None]:
        """Return one of these lock keys to try to acquire, or None if all are held."""
        if len(keys) == 1:
            return keys[0]
        revisions: list[int] = yield Ask(make_call(_to_integers, "KV", "REVISIONS", *keys))
        free = [key for key, one in zip(keys, revisions, strict=True) if not one]
        return free[int(env.rand() * len(free)) % len(free)] if free else None

    def _try(self, key: Text, env: Environment) -> Steps[bool | None]:
        """Try to acquire a lock key by creating it; return None if it is already held."""
        write: list[Argument] = ["KV", "SET", key, self._value, "LEASE", self._lease_id]
        taking: list[list[Argument]] = [write]
        if self._own_ttl_ms is not None:
            taking.insert(0, ["KV", "LEASE", "GRANT", self._own_ttl_ms, "ID", self._lease_id])
        self.key = key
        call = txn_call([(key, "CREATE", "=", 0)], taking, [["KV", "GET", key]])
        sent_s = env.clock()
        # Safe to retry: if the first attempt was executed, the retry finds its own value.
        decided = yield from repeat(call, end_s=sent_s + self._request_s_max, env=env)
        token = decided.revision
        if not decided.holds:
            holding = to_holding(decided.replies[0])
            if holding is None or holding.value != self._value:
                return None
            token = holding.token
        self.token = self._revision = token
        if self._own_ttl_ms is not None:
            # Measure from the first attempt, which may have granted the lease.
            self.tenure = LeaseState(self._lease_id, self._own_ttl_ms / 1000, sent_s)
        return True

    def release(self, *, end_s: float, env: Environment) -> Steps[bool]:
        """Delete the lock key if still owned, and revoke the lease unless it is shared.

        Returns:
            False if the key was deleted or overwritten.
        """
        self._is_released = True
        commands: list[Args] = [["DEL", self.key]]
        if self.tenure is not None:
            commands.append(["KV", "LEASE", "REVOKE", self._lease_id])
        indefinite_errors: list[IndefiniteError] = []
        decided = yield from self._if_held(
            commands,
            lambda call: repeat(call, end_s=end_s, env=env, indefinite_errors=indefinite_errors),
        )
        if decided.holds:
            return True
        # After a lost reply, the earlier attempt may be what removed key and lease.
        self.is_lost = self.is_lost or not indefinite_errors
        yield from self._detach_foreign_value(decided, end_s=end_s, env=env)
        if self.tenure is not None:
            try:
                yield from repeat(build_lease_revoke(self._lease_id), end_s=end_s, env=env)
            except CommandError as error:
                if error.code != NO_LEASE_CODE:
                    raise
                return not self.is_lost
        return False

    def change(self, value: Argument, *, env: Environment) -> Steps[bool]:
        """Replace the value if the key is still held, keeping its lease."""
        (text,) = encode_arguments((value,))
        write: Args = ["SET", self.key, self._mark_of(text) + text, "KEEPTTL"]
        decided = yield from self._if_held([write], run)
        if decided.holds:
            self._revision = decided.revision
        else:
            end_s = env.clock() + self._request_s_max
            yield from self._lose(decided, end_s=end_s, env=env)
        return decided.holds

    def verify(self, revision: int | None, *, end_s: float, env: Environment) -> Steps[None]:
        """Check that the lock key is still held; set `is_lost` if it was deleted or overwritten.

        Args:
            revision: The key's modify revision, if just read. If unchanged, no request is sent.
            end_s: Deadline on the clock.
            env: Clock and random generator.
        """
        if revision != self._revision:
            decided = yield from self._if_held([], partial(repeat, end_s=end_s, env=env))
            if not decided.holds and not self._is_released:
                yield from self._lose(decided, end_s=end_s, env=env)

    def _if_held(
        self, commands: Sequence[Args], send: Callable[[Call[TxnResult]], Steps[TxnResult]]
    ) -> Steps[TxnResult]:
        """Execute commands only if this claim still owns the lock key; otherwise read the key."""
        while True:
            # Compare the revision, because comparing the value fails on a key of another type.
            unchanged = (self.key, "MODIFY", "=", self._revision)
            decided = yield from send(txn_call([unchanged], commands, [["KV", "GET", self.key]]))
            if decided.holds or not decided.replies[0]:
                return decided
            found = _fields_of(decided.replies[0])
            if found[b"create_revision"] != self.token or not self._wrote(found[b"value"]):
                return decided
            self._revision = to_integer(found[b"modify_revision"])

    def _mark_of(self, text: bytes) -> bytes:
        """Return a hash of `text` unique to this claim, by which it recognizes its own values."""
        digest = hashlib.blake2b(self._value[:MARK_BYTES] + text, digest_size=MARK_BYTES // 2)
        return digest.hexdigest().encode()

    def _wrote(self, value: object) -> bool:
        return isinstance(value, bytes) and (
            value == self._value or value[:MARK_BYTES] == self._mark_of(value[MARK_BYTES:])
        )

    def _lose(self, decided: TxnResult, *, end_s: float, env: Environment) -> Steps[None]:
        self.is_lost = True
        # `release` retries this.
        with suppress(RequestError):
            yield from self._detach_foreign_value(decided, end_s=end_s, env=env)

    def _detach_foreign_value(
        self, decided: TxnResult, *, end_s: float, env: Environment
    ) -> Steps[None]:
        """Detach the lock key from the lease if another client changed its value in place.

        APPEND and SET KEEPTTL keep the lease, whose end would otherwise delete that client's value.
        """
        send = partial(repeat, end_s=end_s, env=env)
        found = _fields_of(decided.replies[0] or {})
        if found.get(b"create_revision") != self.token:
            return
        self.is_lost = True
        try:
            lease_info = yield from send(build_lease_ttl(self._lease_id, keys=True))
        except CommandError as error:
            if error.code != "NOPERM":
                raise
            # Listing a lease's keys requires permission to read all keys.
            lease_info = yield from send(build_lease_ttl(self._lease_id))
        (key,) = encode_arguments((self.key,))
        if lease_info and lease_info["key_count"] and key in lease_info.get("keys", [key]):
            same_key = (self.key, "CREATE", "=", self.token)
            yield from send(txn_call([same_key], [["KV", "LEASE", "DETACH", self.key]]))


def verify_claims(claims: Sequence[Claim], *, end_s: float, env: Environment) -> Steps[None]:
    """Mark locks as lost if their keys were deleted or overwritten; normally takes one read."""
    for start in range(0, len(claims), _KEYS_PER_READ):
        some = claims[start : start + _KEYS_PER_READ]
        call = make_call(_to_integers, "KV", "REVISIONS", *(claim.key for claim in some))
        revisions: Sequence[int | None] = [None] * len(some)
        # A user that may take locks may still lack permission for KV REVISIONS.
        with suppress(CommandError):
            revisions = yield from repeat(call, end_s=end_s, env=env)
        for claim, revision in zip(some, revisions, strict=True):
            yield from claim.verify(revision, end_s=end_s, env=env)


def _to_integers(reply: Any) -> list[int]:
    return [to_integer(one) for one in reply]
