# Made from client/_async/recipes.py by `python -m tests.tools.sync_client`: change it there.
"""Locks, semaphores, elections, barriers, counters and queues of the blocking client.

The logic is in client.recipes. Each recipe object is one holder, so use one per thread. Recipes
reach the client through `CallRunner` and wait with `client.conversations.poll`.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Self

from raftkv.client._sync.driver import CallRunner, drive
from raftkv.client._sync.lease import Lease
from raftkv.client._sync.waiting import BackgroundJob, caller, finished
from raftkv.client.collection_commands import build_llen, build_rpush
from raftkv.client.commands import Text, build_delete, build_get, build_incrby, build_set
from raftkv.client.conversations import Steps
from raftkv.client.environment import REAL_ENV, boot_s, new_lease_id, new_mark
from raftkv.client.leases import ttl_to_ms
from raftkv.client.protocol import Argument, encode_arguments
from raftkv.client.recipes.barriers import until_gone, until_holder_changes
from raftkv.client.recipes.locks import Claim, Holding, read_holding, unmarked
from raftkv.client.recipes.queues import ID_BYTES, QueueSteps, Taken
from raftkv.client.redis_py import explained
from raftkv.client.replies import decoded
from raftkv.errors import LeaseLostError, LockTimeoutError, RaftKvError, RequestError
from raftkv.system.threads import current_process

OnLost = Callable[[Lease], object]


def _end_s(wait_s: float | None) -> float | None:
    """Return the deadline of a wait that starts now, or None if it is unlimited."""
    return None if wait_s is None or wait_s == math.inf else boot_s() + wait_s


class _Holder:
    """Base class of locks, semaphores and elections: owns one key under a lease.

    Attributes:
        wait_s: Default number of seconds to wait for other holders.
    """

    wait_s: float | None = None

    def __init__(
        self, client: CallRunner, keys: Sequence[Text], *, ttl_s: float,
        wait_s: float | None, lease: Lease | None, on_lost: OnLost | None,
    ) -> None:  # fmt: skip
        self._client = client
        self._keys = keys
        self._ttl_ms = ttl_to_ms(ttl_s)
        self._shared = lease
        self._on_lost = on_lost
        self._claim: Claim | None = None
        self._lease: Lease | None = None
        self._cleanup: BackgroundJob | None = None
        self._notifier: BackgroundJob | None = None
        self.wait_s = wait_s

    def _drive[T](self, steps: Steps[T]) -> T:
        return drive(self._client, steps)

    @property
    def _end_of_request_s(self) -> float:
        return boot_s() + self._client.deadline_s

    def _take(self, value: bytes, wait_s: float | None) -> bool:
        if self.is_held:
            raise RuntimeError(
                f"cannot acquire {_shown(self._keys[0])}: this object already holds it"
            )
        if self._claim is not None:
            self._release_claim()  # The previous claim was lost.
        if self._shared is not None:
            self._shared.check()
        end_s = _end_s(self.wait_s if wait_s is None else wait_s)
        claim = self._new_claim(value)
        process = current_process()
        try:
            while not self._drive(claim.take(end_s=end_s, env=REAL_ENV)):
                if end_s is not None:
                    return False
                # The outcome of the last request is unknown. A new lease keeps a late copy from
                # being mistaken for the next attempt. With a shared lease, the claim must stay the
                # same so that it recognizes its own key.
                if self._shared is None:
                    claim = self._new_claim(value)
            self._hold(claim)
        except RaftKvError:
            raise
        except BaseException:
            if process.is_current():
                self._abandon(claim)
            raise
        return True

    def _abandon(self, claim: Claim) -> None:
        """Release, in the background, a key that an interrupted caller may have acquired."""
        if self._shared is not None:
            self._shared._unwatch_claim(claim)
        self._claim = self._lease = None
        work = partial(_release_claim, self._client.in_background(), claim)
        self._cleanup = BackgroundJob(work, "raftkv farewell")

    def _hold(self, claim: Claim) -> None:
        self._claim = claim
        lease = self._shared
        if lease is None:
            assert claim.tenure is not None
            lease = Lease(self._client, claim.tenure, self._on_lost)
        else:
            lease.tell(self, self._on_lost)
        self._lease = lease
        lease._watch_claim(self._client, claim, partial(self._key_lost, claim, lease))

    def _key_lost(self, claim: Claim, lease: Lease) -> None:
        """Handle the loss of the lock key: end its lease, unless other keys share the lease."""
        if claim.tenure is not None:
            claim.tenure.ended = True
        elif self._on_lost is not None and self._claim is claim:
            lease.tell(self, None)
            # Use a separate worker: a slow or failing callback must not stop the renewals.
            self._notifier = BackgroundJob(
                partial(_notify, self._on_lost, lease), "raftkv lost key"
            )

    def _new_claim(self, value: bytes) -> Claim:
        shared_id = None if self._shared is None else self._shared.id
        return Claim(
            self._keys,
            new_mark() + value,
            shared_id or new_lease_id(),
            own_ttl_ms=None if shared_id else self._ttl_ms,
            request_s_max=self._client.deadline_s,
        )

    def _release_claim(self) -> bool:
        """Release the key; return False if it was already lost."""
        claim, lease = self._claim, self._lease
        if claim is None or lease is None:
            raise RuntimeError(
                f"cannot release {_shown(self._keys[0])}: this object does not hold it"
            )
        was_held = self.is_held
        try:
            self._claim = self._lease = None
            if lease._is_inherited:
                return False
            lease._unwatch_claim(claim)
            steps = claim.release(end_s=self._end_of_request_s, env=REAL_ENV)
            if lease is self._shared:
                lease.tell(self, None)
                return lease.remaining() > 0 and self._drive(steps) and was_held
            lease.stop()
            return self._drive(steps) and was_held
        except RequestError:
            if lease is self._shared:
                raise
            # The release failed, but the lease will expire.
            return was_held and not claim.is_lost
        except RaftKvError:
            raise
        except BaseException:
            if lease is not self._shared:
                lease.stop()
            if not lease._is_inherited:
                self._abandon(claim)
            raise

    @property
    def lease(self) -> Lease | None:
        """The lease that the held key is attached to, or None if no key is held."""
        return self._lease

    @property
    def is_held(self) -> bool:
        """Whether the key is held now; a deleted key is noticed at the next renewal."""
        return self.remaining() > 0

    def remaining(self) -> float:
        """Return how many more seconds the lock key is guaranteed to be held."""
        claim, lease = self._claim, self._lease
        return 0.0 if claim is None or lease is None or claim.is_lost else lease.remaining()

    def check(self) -> int:
        """Return the fencing token to send with requests to the protected resource.

        Raises:
            LeaseLostError: The key is not held.
        """
        if self._claim is None or not self.remaining():
            raise LeaseLostError(f"{_shown(self._keys[0])} is not held")
        return self._claim.token


class _Guard(_Holder):
    """Base class of locks and semaphores, which `with` acquires and releases."""

    def acquire(self, *, wait_s: float | None = None) -> bool:
        """Acquire the key, waiting for other holders if necessary.

        Args:
            wait_s: Seconds to wait; 0 to try once, `math.inf` to wait forever, None for the value
                given to the constructor.

        Returns:
            False if the wait timed out or the outcome is unknown.

        Raises:
            RequestError: A request was certainly not executed.
        """
        return self._take(b"", wait_s)

    def release(self) -> None:
        """Release the key.

        Raises:
            LeaseLostError: The key was already lost.
        """
        if not self._release_claim():
            raise LeaseLostError(f"{_shown(self._keys[0])} was lost")

    @property
    def token(self) -> int:
        """The fencing token to send with requests to the protected resource."""
        return self.check()

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockTimeoutError(f"{_shown(self._keys[0])} is held by another client")
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            self.release()
        except LeaseLostError:
            if kind is None:
                raise


class Lock(_Guard):
    """A distributed lock; created by `Client.lock`.

    `with` acquires and releases it. If the lock was lost inside the block, leaving the block
    raises `LeaseLostError`, unless another exception is in progress.
    """

    def __init__(
        self, client: CallRunner, name: Text, *, ttl_s: float = 10.0, reentrant: bool = False,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> None:  # fmt: skip
        """Create the lock without acquiring it.

        Args:
            client: Client that sends the requests.
            name: Key of the lock.
            ttl_s: Seconds after which the lock is released if its holder crashes.
            reentrant: True to let the holding thread acquire the lock again. Each acquire needs a
                matching release.
            wait_s: Seconds to wait for other holders; 0 to try once, None to wait forever.
            lease: Existing lease to use instead of a new one; its TTL replaces `ttl_s`.
            on_lost: Called in a background thread if the lease or key is lost while held.
        """
        super().__init__(client, [name], ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)
        self._reentrant = reentrant
        self._owner: object = None
        self._depth = 0

    def acquire(self, *, wait_s: float | None = None) -> bool:
        """Acquire the lock, waiting for other holders if necessary.

        Args:
            wait_s: Seconds to wait; 0 to try once, `math.inf` to wait forever, None for the value
                given to the constructor.

        Returns:
            False if the wait timed out or the outcome is unknown.

        Raises:
            RequestError: A request was certainly not executed.
            LeaseLostError: This is a reentrant acquire, and the lock has been lost.
        """
        if self._reentrant and self._owner == (current_process(), caller()):
            self.check()
            self._depth += 1
            return True
        if not self._take(b"", wait_s):
            return False
        self._owner, self._depth = (current_process(), caller()), 1
        return True

    def release(self) -> None:
        """Release the lock.

        Raises:
            LeaseLostError: The lock was already lost.
        """
        if self._depth > 1:
            self._depth -= 1
            return
        self._owner, self._depth = None, 0
        super().release()


class Semaphore(_Guard):
    """A distributed counting semaphore; created by `Client.semaphore`."""

    def __init__(
        self, client: CallRunner, name: str, permits: int, *, ttl_s: float = 10.0,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> None:  # fmt: skip
        """Create the semaphore without acquiring a permit.

        Args:
            client: Client that sends the requests.
            name: Key prefix; permit n is the key `name/n`.
            permits: Number of permits. All clients must use the same number.
            ttl_s: See `Lock`.
            wait_s: See `Lock`.
            lease: See `Lock`.
            on_lost: See `Lock`.
        """
        if permits < 1:
            raise ValueError(f"permits must be at least 1, got {permits}")
        keys = [f"{name}/{number}" for number in range(permits)]
        super().__init__(client, keys, ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)


class Election[V](_Holder):
    """A candidate in a leader election; created by `Client.election`."""

    def __init__(
        self, client: CallRunner, name: Text, *, ttl_s: float = 10.0,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> None:  # fmt: skip
        """Create the candidate without campaigning; see `Lock` for the arguments."""
        super().__init__(client, [name], ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)

    def campaign(self, value: Argument, *, wait_s: float | None = None) -> bool:
        """Wait until this candidate is the leader; works like `Lock.acquire`.

        Args:
            value: Value to publish as leader, such as an address.
            wait_s: Seconds to wait; see `Lock.acquire`.
        """
        return self._take(encode_arguments((value,))[0], wait_s)

    def proclaim(self, value: Argument) -> None:
        """Publish a new value without giving up leadership.

        Raises:
            LeaseLostError: This candidate is not the leader.
        """
        self.check()
        assert self._claim is not None
        if not self._drive(self._claim.change(value, env=REAL_ENV)):
            raise LeaseLostError(f"{_shown(self._keys[0])} is not held")

    def resign(self) -> bool:
        """Give up leadership; return False if it was already lost."""
        return self._release_claim()

    def leader(self) -> Holding[V] | None:
        """Return the leader's `value` and `token`, or None if there is no leader."""
        holding = self._drive(read_holding(self._keys[0]))
        return None if holding is None else self._shown(holding)

    def observe(self, *, wait_s: float | None = None) -> Iterator[Holding[V]]:
        """Poll the election, and yield the leader whenever it or its value changes.

        Args:
            wait_s: Stop after this many seconds without a change; None to never stop.
        """
        known: Holding[bytes] | None = None
        while True:
            end_s = _end_s(wait_s)
            steps = until_holder_changes(self._keys[0], known, end_s=end_s, env=REAL_ENV)
            known = self._drive(steps)
            if known is None:
                return
            yield self._shown(known)

    def _shown(self, holding: Holding[bytes]) -> Holding[V]:
        value: Any = unmarked(holding).value
        value = decoded(value) if self._client.decode else value
        return Holding(value, holding.token, holding.revision)


class Barrier:
    """A barrier that blocks waiters while it is held; created by `Client.barrier`."""

    def __init__(self, client: CallRunner, name: Text) -> None:
        self._client = client
        self._name = name

    def hold(self, lease: Lease | None = None) -> None:
        """Close the barrier. With a `lease`, it opens when the lease ends."""
        lease_id = None if lease is None else lease.id
        self._client.run(build_set(self._name, b"", lease=lease_id))

    def release(self) -> None:
        """Open the barrier."""
        self._client.run(build_delete(self._name))

    def wait(self, *, wait_s: float | None = None) -> bool:
        """Wait until the barrier is open; return False on timeout."""
        steps = until_gone(self._name, end_s=_end_s(wait_s), env=REAL_ENV)
        return drive(self._client, steps)


class Counter:
    """A shared integer counter; created by `Client.counter`."""

    def __init__(self, client: CallRunner, name: Text) -> None:
        self._client = client
        self._name = name

    def add(self, amount: int = 1) -> int:
        """Add `amount` and return the new value.

        Raises:
            IndefiniteError: The amount may or may not have been added.
        """
        return self._client.run(build_incrby(self._name, amount))

    def value(self) -> int:
        """Return the current value."""
        return int(self._client.run(build_get(self._name)) or 0)


class Queue[V]:
    """A work queue with at-least-once delivery; created by `Client.queue`."""

    def __init__(self, client: CallRunner, name: str) -> None:
        self._client = client
        self._name = name
        self._steps = QueueSteps(name, request_s_max=client.deadline_s, env=REAL_ENV)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._client, self._name)

    def put(self, value: Argument) -> None:
        """Append an item.

        Raises:
            IndefiniteError: The item may or may not have been added.
        """
        element = os.urandom(ID_BYTES) + encode_arguments((value,))[0]
        self._client.run(build_rpush(self._name, element))

    def take(self, lease: Lease, *, wait_s: float | None = None) -> Taken[V] | None:
        """Wait for an unclaimed item and claim it.

        Args:
            lease: Lease of the claim. When it ends, other workers can take the item.
            wait_s: Seconds to wait; 0 to try once, None to wait forever.

        Returns:
            The item, with its `value` and fencing `token`, or None on timeout.
        """
        lease.check()
        steps = self._steps.take(lease.id, new_mark(), end_s=_end_s(wait_s))
        taken: Any = drive(self._client, steps)
        if taken is not None and self._client.decode:
            taken = taken._replace(value=decoded(taken.value))
        shown: Taken[V] | None = taken
        return shown

    def done(self, taken: Taken[V]) -> bool:
        """Remove a finished item; return False if the claim was already lost."""
        return drive(self._client, self._steps.done(taken))

    def put_back(self, taken: Taken[V]) -> bool:
        """Return an item to the queue; return False if the claim was already lost."""
        return drive(self._client, self._steps.put_back(taken))

    def size(self) -> int:
        """Return the number of unfinished items, including claimed ones."""
        return self._client.run(build_llen(self._name))

    def __len__(self) -> int:
        return self.size()


class Recipes[V]:
    """The lease and recipe methods of `Client`."""

    def lease(self: CallRunner, ttl_s: float, *, on_lost: OnLost | None = None) -> Lease:
        """Grant a lease and renew it in a background thread until it is closed or lost.

        Args:
            ttl_s: TTL in seconds, at least 0.1.
            on_lost: Called in that thread if the lease is lost.
        """
        return Lease.granted(self, ttl_s, on_lost)

    @explained("lock")
    def lock(
        self: CallRunner, name: Text, *, ttl_s: float = 10.0, reentrant: bool = False,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> Lock:  # fmt: skip
        """Return a lock that is not yet acquired; see `Lock` for the arguments."""
        return Lock(
            self, name, ttl_s=ttl_s, reentrant=reentrant, wait_s=wait_s, lease=lease,
            on_lost=on_lost,
        )  # fmt: skip

    def semaphore(
        self: CallRunner, name: str, permits: int, *, ttl_s: float = 10.0,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> Semaphore:  # fmt: skip
        """Return a semaphore that is not yet acquired; see `Semaphore`."""
        return Semaphore(
            self, name, permits, ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost
        )

    def election(
        self: CallRunner, name: Text, *, ttl_s: float = 10.0, wait_s: float | None = None,
        lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> Election[V]:  # fmt: skip
        """Return a candidate for a leader election; see `Lock` for the arguments."""
        return Election(self, name, ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)

    def barrier(self: CallRunner, name: Text) -> Barrier:
        """Return the barrier stored at the key `name`, without changing its state."""
        return Barrier(self, name)

    def counter(self: CallRunner, name: Text) -> Counter:
        """Return the counter stored at the key `name`."""
        return Counter(self, name)

    def queue(self: CallRunner, name: str) -> Queue[V]:
        """Return the work queue stored at the key `name`."""
        return Queue(self, name)


def _release_claim(client: CallRunner, claim: Claim) -> None:
    """Release a lock key that may be held; on failure it expires with its lease."""
    with suppress(RaftKvError):
        drive(client, claim.abandon(REAL_ENV))


def _notify(on_lost: OnLost, lease: Lease) -> None:
    finished(on_lost(lease))


def _shown(key: Text) -> str:
    return key if isinstance(key, str) else repr(bytes(key))
