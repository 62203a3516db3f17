# Made from client/_async/lease.py by `python -m tests.tools.sync_client`: change it there.
"""A lease of the blocking client, renewed by a background thread.

client.leases decides how long the lease counts as valid. `remaining` reads the clock itself, so it
is correct even if the thread has not run for a while. After each renewal the thread also verifies
the keys that recipes hold under the lease.

A lease belongs to the process that was granted it. In a forked child it counts as lost, and is
neither renewed nor revoked.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import NamedTuple, NoReturn, Self

from raftkv.client._sync.driver import CallRunner, drive
from raftkv.client._sync.waiting import BackgroundJob, Event, Wakeup, finished
from raftkv.client.commands import Text
from raftkv.client.conversations import repeat
from raftkv.client.environment import REAL_ENV, boot_s, new_lease_id
from raftkv.client.lease_commands import build_lease_attach, build_lease_revoke
from raftkv.client.leases import LeaseState, grant, ttl_to_ms
from raftkv.client.recipes.locks import Claim, verify_claims
from raftkv.errors import LeaseLostError, RequestError
from raftkv.system.threads import PerProcess, ProcessIdentity, current_process


class _HeldKey(NamedTuple):
    """A lock key held under a lease; its database or user may differ from the lease's."""

    client: CallRunner
    claim: Claim
    on_lost: Callable[[], object]


def _lost_elsewhere(process: ProcessIdentity) -> Event:
    lost = Event()
    if not process.is_current():
        lost.set()
    return lost


class Lease:
    """A lease that is renewed in the background until it is closed or lost."""

    def __init__(
        self,
        client: CallRunner,
        tenure: LeaseState,
        on_lost: Callable[[Lease], object] | None = None,
    ) -> None:
        """Start renewing a newly granted lease; use `Client.lease` to get one.

        Args:
            client: Client that sends the renewals.
            tenure: State of the lease at the grant.
            on_lost: Called once, in the renewal thread, if the lease is lost.
        """
        self._client = client
        self._tenure = tenure
        self._callbacks: dict[object, Callable[[Lease], object]] = {}
        self._callback_jobs: list[BackgroundJob] = []
        self.tell(self, on_lost)
        self._held: dict[Claim, _HeldKey] = {}
        self._verified_s = tenure.renewed_s
        self._wakeup = Wakeup()
        self._process = current_process()
        self._lost = PerProcess(partial(_lost_elsewhere, self._process))
        try:
            self._worker = BackgroundJob(self._keep, f"raftkv lease {tenure.lease_id}")
        except BaseException:
            # An interrupted caller never receives the lease, so do not renew it.
            self._wakeup.stop()
            raise

    def __reduce__(self) -> NoReturn:
        raise TypeError("a lease or a held lock cannot leave its process; pass its client")

    @classmethod
    def granted(
        cls,
        client: CallRunner,
        ttl_s: float,
        on_lost: Callable[[Lease], object] | None = None,
    ) -> Lease:
        """Grant a lease and start renewing it; see `Client.lease`."""
        steps = grant(
            new_lease_id(), ttl_to_ms(ttl_s),
            end_s=boot_s() + client.deadline_s, env=REAL_ENV,
        )  # fmt: skip
        return cls(client, drive(client, steps), on_lost)

    @property
    def id(self) -> int:
        """The lease id used in commands."""
        return self._tenure.lease_id

    @property
    def ttl_s(self) -> float:
        """TTL of the lease in seconds."""
        return self._tenure.ttl_s

    @property
    def lost(self) -> Event:
        """Event that is set if the lease ends without being closed."""
        return self._lost.get()

    @property
    def _is_inherited(self) -> bool:
        return not self._process.is_current()

    def remaining(self) -> float:
        """Return how many more seconds the lease is guaranteed to last; 0 if it has ended.

        Measured from when the last successful renewal was sent, minus a tenth of the TTL to allow
        for clock drift.
        """
        return 0.0 if self._is_inherited else self._tenure.remaining_s(boot_s())

    def check(self) -> None:
        """Check that the lease is still valid.

        Raises:
            LeaseLostError: The lease has ended.
        """
        if self._is_inherited:
            raise LeaseLostError(f"lease {self.id} belongs to the parent of this process")
        if not self.remaining():
            raise LeaseLostError(f"lease {self.id} has ended")

    def attach(self, *keys: Text) -> int:
        """Attach keys to the lease and return how many of them exist."""
        return self._client.run(build_lease_attach(self.id, *keys))

    def tell(self, who: object, on_lost: Callable[[Lease], object] | None) -> None:
        """Register a callback for the loss of the lease under the key `who`; None removes it."""
        if on_lost is None:
            self._callbacks.pop(who, None)
        else:
            self._callbacks[who] = on_lost

    def _watch_claim(self, client: CallRunner, claim: Claim, on_lost: Callable[[], object]) -> None:
        """Check ownership of a key after each renewal; call `on_lost` once if it is lost."""
        self._held[claim] = _HeldKey(client, claim, on_lost)

    def _unwatch_claim(self, claim: Claim) -> None:
        self._held.pop(claim, None)

    def stop(self) -> None:
        """Stop renewing, so that the lease expires within its TTL unless it is revoked first."""
        self._tenure.ended = True
        self._wakeup.stop()
        if not self._is_inherited:
            self._worker.cancel()

    def close(self) -> bool:
        """Stop renewing and revoke the lease, which deletes its keys.

        Returns:
            False if the revocation failed. The lease then expires within its TTL.
        """
        self.stop()
        if self._is_inherited:
            return False
        steps = repeat(
            build_lease_revoke(self.id),
            end_s=boot_s() + self._client.deadline_s, env=REAL_ENV,
        )  # fmt: skip
        try:
            drive(self._client, steps)
        except RequestError as error:
            return getattr(error, "code", "") == "NOLEASE"
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Close the lease; raise if it was lost and no other exception is in progress."""
        was_lost = not self.remaining() and not self._wakeup.is_stopping
        self.close()
        if was_lost and kind is None:
            raise LeaseLostError(f"lease {self.id} was lost")

    def _between_renewals(self, seconds: float) -> None:
        end_s = boot_s() + seconds
        if self._verified_s != self._tenure.renewed_s:
            self._verified_s = self._tenure.renewed_s
            self._verify_keys(end_s)
        if self.remaining():
            self._wakeup.wait(end_s - boot_s())

    def _verify_keys(self, end_s: float) -> None:
        by_client: dict[CallRunner, list[_HeldKey]] = {}
        for held in tuple(self._held.values()):
            by_client.setdefault(held.client, []).append(held)
        for client, keys in by_client.items():
            steps = verify_claims([held.claim for held in keys], end_s=end_s, env=REAL_ENV)
            with suppress(RequestError):
                drive(client.in_background(), steps)
            for held in keys:
                if held.claim.is_lost and self._held.pop(held.claim, None) is not None:
                    held.on_lost()

    def _keep(self) -> None:
        try:
            steps = self._tenure.keep(REAL_ENV)
            drive(self._client.in_background(), steps, self._between_renewals)
        finally:
            self._tenure.ended = True
            if not self._wakeup.is_stopping and not self._is_inherited:
                self.lost.set()
                for on_lost in tuple(self._callbacks.values()):
                    self._call_back(on_lost)

    def _call_back(self, on_lost: Callable[[Lease], object]) -> None:
        """Call it; a coroutine gets its own thread, because closing the lease cancels this one."""
        if isinstance(result := on_lost(self), Coroutine):
            self._callback_jobs.append(BackgroundJob(partial(_finish, result), "raftkv lost lease"))


def _finish(result: object) -> None:
    finished(result)
