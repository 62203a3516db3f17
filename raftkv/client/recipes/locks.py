"""Holding a key that nobody else holds: what locks, elections and semaphores share.

A key is held by who creates it, in one transaction with the lease it is bound to, and
is free again when that lease ends. The create revision of the key is the fencing
token: it grows with each holder, whatever became of the ones before.

Every claim writes a value of its own, so that a request whose answer was lost can be
sent again: the second one then finds the key held by this very claim.

Any client may delete or overwrite the key, so a live lease does not prove that it is held.
A claim changes or deletes the key only while it holds the claim's own value. Pure.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Generic, NamedTuple, TypeVar

from raftkv.client.calls import Call
from raftkv.client.commands import Text, build_delex, make_call
from raftkv.client.conversations import Ask, Outside, Steps, poll, repeat, run
from raftkv.client.lease_commands import Decided, Words, build_lease_revoke, build_lease_ttl, decide
from raftkv.client.leases import NO_LEASE_CODE, Tenure
from raftkv.client.protocol import Argument, encode_arguments
from raftkv.client.replies import to_bytes, to_integer
from raftkv.errors import CommandError, IndefiniteError, RequestError

# Behind a failure, the time for one request that may shorten the wait of others.
_FAREWELL_S: Final = 1.0
_KEYS_PER_READ: Final = 1000


V = TypeVar("V")


class Holding(NamedTuple, Generic[V]):
    """What a key says about who holds it.

    Attributes:
        value: Of the key.
        token: Its create revision.
        revision: Its modify revision.
    """

    value: V
    token: int
    revision: int


# Before the value of a key that says something: no two claims write the same.
MARK_BYTES: Final = 32


def unmarked(holding: Holding[bytes]) -> Holding[bytes]:
    """Return what the holder says."""
    return holding._replace(value=holding.value[MARK_BYTES:])


def to_holding(reply: Any) -> Holding[bytes] | None:
    """Take the reply of KV GET."""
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
    """Look who holds a key."""
    holding: Holding[bytes] | None = yield Ask(make_call(to_holding, "KV", "GET", key))
    return holding


class Claim:
    """One holder's claim to one of several keys.

    Attributes:
        key: That is held.
        token: Its create revision; grows with each holder of the key.
        tenure: Of the lease, if the claim has one of its own.
        is_lost: The key was found deleted or overwritten.
    """

    def __init__(
        self, keys: Sequence[Text], value: bytes, lease_id: int, *, own_ttl_ms: int | None,
        request_s_max: float,
    ) -> None:  # fmt: skip
        """Claim nothing yet.

        Args:
            keys: Any one of them will do.
            value: Like that of no other claim.
            lease_id: To bind the key to.
            own_ttl_ms: Of the lease, if it is to be granted together with the key;
                None if it is the caller's.
            request_s_max: Seconds until the outcome of a request has to be known.
        """
        self._keys = keys
        self._value = value
        self._lease_id = lease_id
        self._own_ttl_ms = own_ttl_ms
        self._request_s_max = request_s_max
        self.key: Text = keys[0]
        self.token = 0
        self.tenure: Tenure | None = None
        self.is_lost = False
        # The modify revision at which the key was last seen with a value of this claim.
        self._revision = 0
        self._is_given_back = False

    def take(self, *, end_s: float | None, outside: Outside) -> Steps[bool]:
        """Wait until a key is held, or the time is over.

        Args:
            end_s: When to give up if others hold all keys, on the clock; None for never.
            outside: Clock and chance.

        Returns:
            False when none is held. Where nobody knows whether the last request was
            executed, a key may be held by nobody until the lease ends by itself.

        Raises:
            RequestError: A request was certainly not executed.
        """

        def look() -> Steps[bool | None]:
            key = yield from self._choose(outside)
            return None if key is None else (yield from self._try(key, outside))

        try:
            return (yield from poll(look, end_s=end_s, outside=outside)) is not None
        except IndefiniteError:
            yield from self.abandon(outside)
            return False

    def abandon(self, outside: Outside) -> Steps[None]:
        """Give back a key that may be held, though nobody knows; in vain it ends by itself."""
        with suppress(RequestError):
            if self.token:
                yield from self.give_back(end_s=outside.clock() + _FAREWELL_S, outside=outside)
            elif self._own_ttl_ms is None:
                yield Ask(build_delex(self.key, ifeq=self._value), _FAREWELL_S)
            else:
                yield Ask(build_lease_revoke(self._lease_id), _FAREWELL_S)

    def _choose(self, outside: Outside) -> Steps[Text | None]:
        """Return a key to try, or None while others hold all."""
        if len(self._keys) == 1:
            return self._keys[0]
        revisions: list[int] = yield Ask(make_call(_to_integers, "KV", "REVISIONS", *self._keys))
        free = [key for key, one in zip(self._keys, revisions, strict=True) if not one]
        return free[int(outside.chance() * len(free)) % len(free)] if free else None

    def _try(self, key: Text, outside: Outside) -> Steps[bool | None]:
        """Create a key; None if somebody else holds it."""
        write: list[Argument] = ["KV", "SET", key, self._value, "LEASE", self._lease_id]
        taking: list[list[Argument]] = [write]
        if self._own_ttl_ms is not None:
            taking.insert(0, ["KV", "LEASE", "GRANT", self._own_ttl_ms, "ID", self._lease_id])
        self.key = key
        call = decide([(key, "CREATE", "=", 0)], taking, [["KV", "GET", key]])
        sent_s = outside.clock()
        # Sent again it finds its own value, if the first one was executed.
        decided = yield from repeat(call, end_s=sent_s + self._request_s_max, outside=outside)
        token = decided.revision
        if not decided.holds:
            holding = to_holding(decided.replies[0])
            if holding is None or holding.value != self._value:
                return None
            token = holding.token
        self.token = self._revision = token
        if self._own_ttl_ms is not None:
            # Of several requests the first one may have granted it.
            self.tenure = Tenure(self._lease_id, self._own_ttl_ms / 1000, sent_s)
        return True

    def give_back(self, *, end_s: float, outside: Outside) -> Steps[bool]:
        """Delete the key if it holds this claim's value, and revoke a lease of its own.

        Returns:
            False if it held another value, or none.
        """
        self._is_given_back = True
        commands: list[Words] = [["DEL", self.key]]
        if self.tenure is not None:
            commands.append(["KV", "LEASE", "REVOKE", self._lease_id])
        doubts: list[IndefiniteError] = []
        decided = yield from self._if_held(
            commands, lambda call: repeat(call, end_s=end_s, outside=outside, doubts=doubts)
        )
        if decided.holds:
            return True
        # After a lost reply, the earlier attempt may be what removed key and lease.
        self.is_lost = self.is_lost or not doubts
        yield from self._detach_foreign_value(decided, end_s=end_s, outside=outside)
        if self.tenure is not None:
            try:
                yield from repeat(build_lease_revoke(self._lease_id), end_s=end_s, outside=outside)
            except CommandError as error:
                if error.code != NO_LEASE_CODE:
                    raise
                return not self.is_lost
        return False

    def change(self, value: Argument, *, outside: Outside) -> Steps[bool]:
        """Write another value, if the key still holds this claim's; it keeps the lease."""
        (text,) = encode_arguments((value,))
        write: Words = ["SET", self.key, self._mark_of(text) + text, "KEEPTTL"]
        decided = yield from self._if_held([write], run)
        if decided.holds:
            self._revision = decided.revision
        else:
            end_s = outside.clock() + self._request_s_max
            yield from self._lose(decided, end_s=end_s, outside=outside)
        return decided.holds

    def verify(self, revision: int | None, *, end_s: float, outside: Outside) -> Steps[None]:
        """Set `is_lost` if the key was deleted or overwritten.

        Args:
            revision: The key's modify revision if it was just read; an unchanged one saves
                the request.
            end_s: When to give up, on the clock.
            outside: Clock and chance.
        """
        if revision != self._revision:
            decided = yield from self._if_held([], partial(repeat, end_s=end_s, outside=outside))
            if not decided.holds and not self._is_given_back:
                yield from self._lose(decided, end_s=end_s, outside=outside)

    def _if_held(
        self, commands: Sequence[Words], send: Callable[[Call[Decided]], Steps[Decided]]
    ) -> Steps[Decided]:
        """Execute commands if the key holds this claim's value; otherwise read the key."""
        while True:
            # Not by value: that comparison fails with an error on a key of another type.
            unchanged = (self.key, "MODIFY", "=", self._revision)
            decided = yield from send(decide([unchanged], commands, [["KV", "GET", self.key]]))
            if decided.holds or not decided.replies[0]:
                return decided
            found = _fields_of(decided.replies[0])
            if found[b"create_revision"] != self.token or not self._wrote(found[b"value"]):
                return decided
            self._revision = to_integer(found[b"modify_revision"])

    def _mark_of(self, text: bytes) -> bytes:
        """Return a mark by which this claim recognises a value without remembering it."""
        digest = hashlib.blake2b(self._value[:MARK_BYTES] + text, digest_size=MARK_BYTES // 2)
        return digest.hexdigest().encode()

    def _wrote(self, value: object) -> bool:
        return isinstance(value, bytes) and (
            value == self._value or value[:MARK_BYTES] == self._mark_of(value[MARK_BYTES:])
        )

    def _lose(self, decided: Decided, *, end_s: float, outside: Outside) -> Steps[None]:
        self.is_lost = True
        # Giving the key back tries again.
        with suppress(RequestError):
            yield from self._detach_foreign_value(decided, end_s=end_s, outside=outside)

    def _detach_foreign_value(
        self, decided: Decided, *, end_s: float, outside: Outside
    ) -> Steps[None]:
        """Keep the lease from deleting what APPEND or SET with KEEPTTL has left bound to it."""
        send = partial(repeat, end_s=end_s, outside=outside)
        found = _fields_of(decided.replies[0] or {})
        if found.get(b"create_revision") != self.token:
            return
        self.is_lost = True
        try:
            facts = yield from send(build_lease_ttl(self._lease_id, keys=True))
        except CommandError as error:
            if error.code != "NOPERM":
                raise
            # Only a user who may read all keys may list those of a lease.
            facts = yield from send(build_lease_ttl(self._lease_id))
        (key,) = encode_arguments((self.key,))
        if facts and facts["key_count"] and key in facts.get("keys", [key]):
            same_key = (self.key, "CREATE", "=", self.token)
            yield from send(decide([same_key], [["KV", "LEASE", "DETACH", self.key]]))


def verify_claims(claims: Sequence[Claim], *, end_s: float, outside: Outside) -> Steps[None]:
    """Find the claims whose keys were deleted or overwritten; one read where none was.

    Raises:
        RequestError: As of any call.
    """
    for start in range(0, len(claims), _KEYS_PER_READ):
        some = claims[start : start + _KEYS_PER_READ]
        call = make_call(_to_integers, "KV", "REVISIONS", *(claim.key for claim in some))
        revisions: Sequence[int | None] = [None] * len(some)
        # A user may be allowed to take locks, and not to send this command.
        with suppress(CommandError):
            revisions = yield from repeat(call, end_s=end_s, outside=outside)
        for claim, revision in zip(some, revisions, strict=True):
            yield from claim.verify(revision, end_s=end_s, outside=outside)


def _to_integers(reply: Any) -> list[int]:
    return [to_integer(one) for one in reply]
