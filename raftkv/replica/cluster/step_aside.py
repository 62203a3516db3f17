"""Transfers leadership from an unfit leader (see `fitness`) to a fit, up-to-date voter (ADR 84).

Nearly full disks look well after each compaction. So that such nodes do not take turns, a voter
that was recently ill gets the lead only if the difference lasts, or if writes are about to stop.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.replica.cluster.address_check import RETRY_MS, RETRY_MS_MAX, AddressCheck
from raftkv.replica.cluster.fitness import RECOVERED_MS, Fitness
from raftkv.replica.cluster.leader_transfer import TransferTracker
from raftkv.replica.context import ReplicaContext
from raftkv.seams import Failure
from raftkv.types import NodeId

# A difference lasts if the leader has been unfit, and the voter well, for this long.
LASTING_MS: Final = 60_000
# If writes are about to stop, the voter must have been well for this long.
URGENT_MS: Final = 10_000


class StepAside:
    """Chooses the moment and the successor, and receives the outcome of the transfer."""

    def __init__(
        self,
        context: ReplicaContext,
        fitness: Fitness,
        transfer: TransferTracker,
        addresses: AddressCheck,
    ) -> None:
        self._context = context
        self._fitness = fitness
        self._transfer = transfer
        self._addresses = addresses
        self._fit_ms = self._due_ms = context.clock.now_ms()
        self._pause_ms = RETRY_MS
        self._tried: NodeId | None = None

    def turn(self, now_ms: int, *, is_urgent: bool) -> None:
        """Begin a transfer if this node leads, is unfit, and has a successor."""
        context, core, reason = self._context, self._context.core, self._fitness.reason
        if not reason and self._fitness.has_lost_index:
            reason = "a search index is not available"
        if not reason:
            self._fit_ms = now_ms
            return
        if not core.serves or context.draining or self._transfer.is_active or now_ms < self._due_ms:
            return
        well_ms_min = LASTING_MS if now_ms - self._fit_ms >= LASTING_MS else RECOVERED_MS
        successors = [
            node
            for node, well_ms in self._fitness.fit_peers(now_ms).items()
            if well_ms >= (URGENT_MS if is_urgent else well_ms_min)
            and core.could_take_over(node)
            # It would hand back.
            and not self._addresses.is_misplaced(node)
        ]
        if successors:
            target = max(successors, key=lambda one: (one != self._tried, core.successor_rank(one)))
            self._tried = target
            context.observer.event("handing_over", to=target, reason=reason)
            self._transfer.begin(target, self)
            context.wake()

    def resolve(self, _results: Sequence[object], /) -> None:
        """Forget the failed attempts, because another node leads."""
        self._pause_ms, self._tried = RETRY_MS, None

    def fail(self, failure: Failure) -> None:
        """Try again later, and ever more rarely: writes wait during each attempt."""
        self._context.observer.event("handover_failed", reason=failure.reason)
        self._due_ms = self._context.clock.now_ms() + self._pause_ms
        self._pause_ms = min(2 * self._pause_ms, RETRY_MS_MAX)
