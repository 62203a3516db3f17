"""Runs one leadership transfer at a time, and reports its outcome to the requester."""

from __future__ import annotations

from raftkv.engine.core import RaftCore
from raftkv.seams import Completion, Failure
from raftkv.types import NodeId


class TransferTracker:
    """Tracks a leadership transfer from the request to its outcome."""

    def __init__(self, core: RaftCore, patience_ms: int) -> None:
        self._core = core
        self._patience_ms = patience_ms
        self._gave_up_ms: int | None = None
        self._target: NodeId | None = None
        self._completion: Completion | None = None

    @property
    def is_active(self) -> bool:
        """Whether a request waits for its outcome."""
        return self._completion is not None

    def begin(self, target: NodeId | None, completion: Completion) -> None:
        """Start a leadership transfer; `completion` receives the new leader's id."""
        refusal = self._core.transfer_refusal(target)
        if refusal or self._completion is not None:
            completion.fail(Failure(refusal or "a transfer is under way", definite=True))
            return
        self._target = self._core.begin_transfer(target)
        self._completion = completion
        self._gave_up_ms = None

    def turn(self, now_ms: int) -> None:
        """Complete the request once another node leads, or the transfer is abandoned."""
        completion = self._completion
        if completion is None:
            return
        leader = self._core.leader_id
        if not self._core.is_leader and leader is not None:
            self._completion = None
            completion.resolve([leader.encode()])
        elif self._core.is_leader and self._core.transfer_target is None:
            self._completion = None
            completion.fail(Failure(f"{self._target} did not take over in time", definite=True))
        elif not self._core.is_leader:
            if self._gave_up_ms is None:
                self._gave_up_ms = now_ms
            if now_ms - self._gave_up_ms > self._patience_ms:
                self._completion = None
                completion.fail(Failure("stepped down, but no new leader is known", definite=False))

    def close(self, failure: Failure) -> None:
        """Fail the waiting request, because the node is stopping."""
        completion, self._completion = self._completion, None
        if completion is not None:
            completion.fail(failure)
