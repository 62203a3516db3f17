# Made from client/_async/recipes.py by `python -m tests.tools.sync_client`: change it there.
"""The recipes of the blocking client, one class each; what they do is in the pure modules.

A recipe object is one holder: use one for each thread that wants to hold something. What it
knows of the client is `Asker`. Waiting goes by `client.conversations.poll`.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from raftkv.client._sync.driver import Asker, drive
from raftkv.client._sync.lease import Lease
from raftkv.client._sync.waiting import Worker, caller
from raftkv.client.collection_commands import build_llen, build_rpush
from raftkv.client.commands import Text, build_delete, build_get, build_incrby, build_set
from raftkv.client.conversations import Steps
from raftkv.client.environment import OUTSIDE, boot_s, new_lease_id, new_mark
from raftkv.client.leases import ttl_to_ms
from raftkv.client.protocol import Argument, encode_arguments
from raftkv.client.recipes.barriers import until_gone, until_held_anew
from raftkv.client.recipes.locks import Claim, Holding, read_holding, unmarked
from raftkv.client.recipes.queues import ID_BYTES, QueueSteps, Taken
from raftkv.client.replies import decoded
from raftkv.errors import LeaseLostError, LockTimeoutError, RaftKvError, RequestError

OnLost = Callable[[Lease], object]
T = TypeVar("T")
V = TypeVar("V")


def _end_s(wait_s: float | None) -> float | None:
    """Return when a wait that begins is over, or None for never."""
    return None if wait_s is None or wait_s == math.inf else boot_s() + wait_s


class _Holder:
    """Holds one of several keys, with a lease of its own or one that is shared.

    Attributes:
        wait_s: Seconds to wait for other holders where no other number is given.
    """

    wait_s: float | None = None

    def __init__(
        self, client: Asker, keys: Sequence[Text], *, ttl_s: float,
        wait_s: float | None, lease: Lease | None, on_lost: OnLost | None,
    ) -> None:  # fmt: skip
        self._client = client
        self._keys = keys
        self._ttl_ms = ttl_to_ms(ttl_s)
        self._shared = lease
        self._on_lost = on_lost
        self._claim: Claim | None = None
        self._lease: Lease | None = None
        self._farewell: Worker | None = None
        self._notice: Worker | None = None
        self.wait_s = wait_s

    def _drive(self, steps: Steps[T]) -> T:
        return drive(self._client, steps)

    @property
    def _end_of_request_s(self) -> float:
        return boot_s() + self._client.deadline_s

    def _take(self, value: bytes, wait_s: float | None) -> bool:
        if self.is_held:
            raise RuntimeError("held already")
        if self._claim is not None:
            self._give_back()  # It was lost.
        if self._shared is not None:
            self._shared.check()
        end_s = _end_s(self.wait_s if wait_s is None else wait_s)
        claim = self._new_claim(value)
        try:
            while not self._drive(claim.take(end_s=end_s, outside=OUTSIDE)):
                if end_s is not None:
                    return False
                # Nobody knows the fate of the last request. Under another lease nothing of it
                # is taken for this one; under a shared lease it has to be recognised.
                if self._shared is None:
                    claim = self._new_claim(value)
            self._hold(claim)
        except RaftKvError:
            raise
        except BaseException:
            self._abandon(claim)
            raise
        return True

    def _abandon(self, claim: Claim) -> None:
        """Give back beside the calls what an interrupted caller may hold without knowing it."""
        if self._shared is not None:
            self._shared._unwatch_claim(claim)
        self._claim = self._lease = None
        work = partial(_give_back, self._client.in_background(), claim)
        self._farewell = Worker(work, "raftkv farewell")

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
        """End a lease of its own; a shared one goes on for its other keys."""
        if claim.tenure is not None:
            claim.tenure.ended = True
        elif self._on_lost is not None and self._claim is claim:
            lease.tell(self, None)
            # Apart from the renewals, which a slow or failing callback must not stop.
            self._notice = Worker(partial(_notify, self._on_lost, lease), "raftkv lost key")

    def _new_claim(self, value: bytes) -> Claim:
        shared_id = None if self._shared is None else self._shared.id
        return Claim(
            self._keys,
            new_mark() + value,
            shared_id or new_lease_id(),
            own_ttl_ms=None if shared_id else self._ttl_ms,
            request_s_max=self._client.deadline_s,
        )

    def _give_back(self) -> bool:
        """Let others have the key; False if it was lost before."""
        claim, lease = self._claim, self._lease
        if claim is None or lease is None:
            raise RuntimeError("not held")
        was_held = self.is_held
        try:
            self._claim = self._lease = None
            lease._unwatch_claim(claim)
            steps = claim.give_back(end_s=self._end_of_request_s, outside=OUTSIDE)
            if lease is self._shared:
                lease.tell(self, None)
                return lease.remaining() > 0 and self._drive(steps) and was_held
            lease.stop()
            return self._drive(steps) and was_held
        except RequestError:
            if lease is self._shared:
                raise
            # The cluster cannot be told, and the lease ends by itself.
            return was_held and not claim.is_lost
        except RaftKvError:
            raise
        except BaseException:
            if lease is not self._shared:
                lease.stop()
            self._abandon(claim)
            raise

    @property
    def lease(self) -> Lease | None:
        """The lease that what is held depends on; None while nothing is held."""
        return self._lease

    @property
    def is_held(self) -> bool:
        """Whether it is held at this moment; a deleted key is noticed at the next renewal."""
        return self.remaining() > 0

    def remaining(self) -> float:
        """Return for how many seconds from now it is certainly held; see `Lease.remaining`."""
        claim, lease = self._claim, self._lease
        return 0.0 if claim is None or lease is None or claim.is_lost else lease.remaining()

    def check(self) -> int:
        """Return the fencing token, for a request to what is protected.

        Raises:
            LeaseLostError: It is not held any more, or never was.
        """
        if self._claim is None or not self.remaining():
            raise LeaseLostError(f"{_shown(self._keys[0])} is not held")
        return self._claim.token


class _Guard(_Holder):
    """A holder that `with` acquires and releases."""

    def acquire(self, *, wait_s: float | None = None) -> bool:
        """Wait until something is held.

        Args:
            wait_s: Seconds to wait for other holders; 0 to try once, `math.inf` to wait for
                ever, None for what was given when this object was made.

        Returns:
            False when others held it all the time, or nobody knows.

        Raises:
            RequestError: A request was certainly not executed.
        """
        return self._take(b"", wait_s)

    def release(self) -> None:
        """Let others have what is held.

        Raises:
            LeaseLostError: It was lost before.
        """
        if not self._give_back():
            raise LeaseLostError(f"{_shown(self._keys[0])} was lost")

    @property
    def token(self) -> int:
        """The fencing token; see `check`."""
        return self.check()

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockTimeoutError(f"{_shown(self._keys[0])} is held by others")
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
    """A lock that one holder has at a time; made by `Client.lock`.

    With `with` it is acquired and released. If it was lost meanwhile, leaving the
    block raises `LeaseLostError`, unless something else is raised already.
    """

    def __init__(
        self, client: Asker, name: Text, *, ttl_s: float = 10.0, reentrant: bool = False,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> None:  # fmt: skip
        """Acquire nothing yet.

        Args:
            client: Sends the requests.
            name: The key that stands for the lock.
            ttl_s: Seconds after which others may have it when this holder dies.
            reentrant: The thread that holds it may acquire it again, and releases it as
                often.
            wait_s: Seconds to wait for other holders; 0 to try once, None for ever.
            lease: One to share with other recipes, instead of one of its own; `ttl_s` is
                then that of the lease.
            on_lost: Called in a background thread when the lease or the key is lost while held.
        """
        super().__init__(client, [name], ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)
        self._reentrant = reentrant
        self._owner: object = None
        self._depth = 0

    def acquire(self, *, wait_s: float | None = None) -> bool:
        """Wait until the lock is held.

        Args:
            wait_s: Seconds to wait for other holders; 0 to try once, `math.inf` to wait for
                ever, None for what was given when the lock was made.

        Returns:
            False when others held it all the time, or nobody knows.

        Raises:
            RequestError: A request was certainly not executed.
            LeaseLostError: It is acquired again, and was lost before.
        """
        if self._reentrant and self._owner == caller():
            self.check()
            self._depth += 1
            return True
        if not self._take(b"", wait_s):
            return False
        self._owner, self._depth = caller(), 1
        return True

    def release(self) -> None:
        """Let others have the lock.

        Raises:
            LeaseLostError: It was lost before.
        """
        if self._depth > 1:
            self._depth -= 1
            return
        self._owner, self._depth = None, 0
        super().release()


class Semaphore(_Guard):
    """Permits of which each has one holder at a time; made by `Client.semaphore`."""

    def __init__(
        self, client: Asker, name: str, permits: int, *, ttl_s: float = 10.0,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> None:  # fmt: skip
        """Acquire nothing yet; arguments as of `Lock`.

        Args:
            client: Sends the requests.
            name: Permit number n is the key `name/n`.
            permits: How many there are; the same for everybody.
            ttl_s: As of `Lock`.
            wait_s: As of `Lock`.
            lease: As of `Lock`.
            on_lost: As of `Lock`.
        """
        if permits < 1:
            raise ValueError("a semaphore has a permit or more")
        keys = [f"{name}/{number}" for number in range(permits)]
        super().__init__(client, keys, ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)


class Election(_Holder, Generic[V]):
    """One leader among candidates, whom everybody can ask for; made by `Client.election`."""

    def __init__(
        self, client: Asker, name: Text, *, ttl_s: float = 10.0, wait_s: float | None = None,
        lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> None:  # fmt: skip
        """Stand for nothing yet; arguments as of `Lock`."""
        super().__init__(client, [name], ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)

    def campaign(self, value: Argument, *, wait_s: float | None = None) -> bool:
        """Wait until this candidate leads; as `Lock.acquire`.

        Args:
            value: What the leader says of itself, such as its address.
            wait_s: Seconds to wait for other leaders to go; as of `Lock.acquire`.
        """
        return self._take(encode_arguments((value,))[0], wait_s)

    def proclaim(self, value: Argument) -> None:
        """Say something else of the leader, who stays the same.

        Raises:
            LeaseLostError: This candidate does not lead any more.
        """
        self.check()
        assert self._claim is not None
        if not self._drive(self._claim.change(value, outside=OUTSIDE)):
            raise LeaseLostError(f"{_shown(self._keys[0])} is not held")

    def resign(self) -> bool:
        """Let others lead; False if leadership was lost before."""
        return self._give_back()

    def leader(self) -> Holding[V] | None:
        """Return who leads: `value`, `token`; None while nobody does."""
        holding = self._drive(read_holding(self._keys[0]))
        return None if holding is None else self._shown(holding)

    def observe(self, *, wait_s: float | None = None) -> Iterator[Holding[V]]:
        """Yield each leader that is seen, and each thing a leader says.

        Args:
            wait_s: End when nothing new was seen for so many seconds; None for never.
        """
        known: Holding[bytes] | None = None
        while True:
            end_s = _end_s(wait_s)
            steps = until_held_anew(self._keys[0], known, end_s=end_s, outside=OUTSIDE)
            known = self._drive(steps)
            if known is None:
                return
            yield self._shown(known)

    def _shown(self, holding: Holding[bytes]) -> Holding[V]:
        value: Any = unmarked(holding).value
        value = decoded(value) if self._client.decode else value
        return Holding(value, holding.token, holding.revision)


class Barrier:
    """A gate that one closes and others wait at; made by `Client.barrier`."""

    def __init__(self, client: Asker, name: Text) -> None:
        self._client = client
        self._name = name

    def hold(self, lease: Lease | None = None) -> None:
        """Close the barrier; bound to a lease it opens when that ends."""
        lease_id = None if lease is None else lease.id
        self._client.run(build_set(self._name, b"", lease=lease_id))

    def release(self) -> None:
        """Open the barrier."""
        self._client.run(build_delete(self._name))

    def wait(self, *, wait_s: float | None = None) -> bool:
        """Wait until the barrier is open; False when the time is over before."""
        steps = until_gone(self._name, end_s=_end_s(wait_s), outside=OUTSIDE)
        return drive(self._client, steps)


class Counter:
    """A number that everybody adds to; made by `Client.counter`."""

    def __init__(self, client: Asker, name: Text) -> None:
        self._client = client
        self._name = name

    def add(self, amount: int = 1) -> int:
        """Add to the number and return it.

        Raises:
            IndefiniteError: Perhaps it was added.
        """
        return self._client.run(build_incrby(self._name, amount))

    def value(self) -> int:
        """Return the number."""
        return int(self._client.run(build_get(self._name)) or 0)


class Queue(Generic[V]):
    """A queue of work; each item is done at least once. Made by `Client.queue`."""

    def __init__(self, client: Asker, name: str) -> None:
        self._client = client
        self._name = name
        self._steps = QueueSteps(name, request_s_max=client.deadline_s, outside=OUTSIDE)

    def put(self, value: Argument) -> None:
        """Add an item at the end.

        Raises:
            IndefiniteError: Perhaps it was added.
        """
        element = os.urandom(ID_BYTES) + encode_arguments((value,))[0]
        self._client.run(build_rpush(self._name, element))

    def take(self, lease: Lease, *, wait_s: float | None = None) -> Taken[V] | None:
        """Wait for an item that nobody works on.

        Args:
            lease: Others take the item when it ends.
            wait_s: Seconds to wait; 0 to look once, None for ever.

        Returns:
            The item, with `value` and the fencing `token`, or None.
        """
        lease.check()
        steps = self._steps.take(lease.id, new_mark(), end_s=_end_s(wait_s))
        taken: Any = drive(self._client, steps)
        if taken is not None and self._client.decode:
            taken = taken._replace(value=decoded(taken.value))
        shown: Taken[V] | None = taken
        return shown

    def done(self, taken: Taken[V]) -> bool:
        """Remove an item for good; False if it was lost to others before."""
        return drive(self._client, self._steps.done(taken))

    def put_back(self, taken: Taken[V]) -> bool:
        """Let others take an item; False if it was lost to them before."""
        return drive(self._client, self._steps.put_back(taken))

    def size(self) -> int:
        """Return how many items are not done."""
        return self._client.run(build_llen(self._name))

    def __len__(self) -> int:
        return self.size()


class Recipes(Generic[V]):
    """What the blocking client offers on leases; a part of `Client`."""

    def lease(self: Asker, ttl_s: float, *, on_lost: OnLost | None = None) -> Lease:
        """Grant a lease, and renew it in a thread until it is closed or lost.

        Args:
            ttl_s: Seconds that it lives without being renewed, from 0.1.
            on_lost: Called in that thread when it is lost.
        """
        return Lease.granted(self, ttl_s, on_lost)

    def lock(
        self: Asker, name: Text, *, ttl_s: float = 10.0, reentrant: bool = False,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> Lock:  # fmt: skip
        """Return a lock, not yet acquired; arguments as of `Lock`."""
        return Lock(
            self, name, ttl_s=ttl_s, reentrant=reentrant, wait_s=wait_s, lease=lease,
            on_lost=on_lost,
        )  # fmt: skip

    def semaphore(
        self: Asker, name: str, permits: int, *, ttl_s: float = 10.0,
        wait_s: float | None = None, lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> Semaphore:  # fmt: skip
        """Return a semaphore, not yet acquired; arguments as of `Semaphore`."""
        return Semaphore(
            self, name, permits, ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost
        )

    def election(
        self: Asker, name: Text, *, ttl_s: float = 10.0, wait_s: float | None = None,
        lease: Lease | None = None, on_lost: OnLost | None = None,
    ) -> Election[V]:  # fmt: skip
        """Return a candidate who does not stand yet; arguments as of `Lock`."""
        return Election(self, name, ttl_s=ttl_s, wait_s=wait_s, lease=lease, on_lost=on_lost)

    def barrier(self: Asker, name: Text) -> Barrier:
        """Return a barrier, as open or closed as it is."""
        return Barrier(self, name)

    def counter(self: Asker, name: Text) -> Counter:
        """Return a counter."""
        return Counter(self, name)

    def queue(self: Asker, name: str) -> Queue[V]:
        """Return a queue of work."""
        return Queue(self, name)


def _give_back(client: Asker, claim: Claim) -> None:
    """Give back what may be held; if that fails it ends with its lease."""
    with suppress(RaftKvError):
        drive(client, claim.abandon(OUTSIDE))


def _notify(on_lost: OnLost, lease: Lease) -> None:
    on_lost(lease)


def _shown(key: Text) -> str:
    return key if isinstance(key, str) else repr(bytes(key))
