"""The pending form of a change of an index, on the leader or on a node that forwards it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.resp.encoder import OK_BYTES
from raftkv.server.pipeline.audit import AuditedRun, Note
from raftkv.server.pipeline.request_pipeline import RequestPipeline, Single

_ONCE: Final = int(Opcode.ONCE)


def without_once(command: Command) -> Command:
    return command[ONCE_HEAD:] if command[0] == _ONCE else command


class IndexRun(AuditedRun):
    """Hands a successful drop to `drop_wait`, which completes it with `resolve_reply`."""

    def __init__(self, pipeline: RequestPipeline, single: Single, note: Note) -> None:
        requests, position, _, command = single
        super().__init__(pipeline, requests, position, note)
        command = without_once(command)
        self.is_drop: bool = command[0] == Opcode.FT_DROPINDEX
        self._name: bytes = command[1]
        self._drops = pipeline.context.drops
        self._must_wait = self.is_drop and _waits_here(pipeline)
        self._is_waiting = False

    def resolve(self, results: Sequence[object]) -> None:
        if self._must_wait and results[0] == OK:
            self._wait(is_applied=True)
        else:
            super().resolve(results)

    def resolve_encoded(self, replies: list[bytes]) -> None:
        if self._is_waiting:
            self.replies = replies
            self.asker.run_finished(self)
        elif self._must_wait and replies == [OK_BYTES]:
            self._wait(is_applied=False)
        else:
            super().resolve_encoded(replies)

    def _wait(self, *, is_applied: bool) -> None:
        self._note(OK)
        self._is_waiting = True
        self._drops.add(self, self._name, is_applied=is_applied)


def _waits_here(pipeline: RequestPipeline) -> bool:
    context = pipeline.context
    if not pipeline.settings.is_forwarded:
        return not context.leader_tracker.is_witness
    return pipeline.client.origin in [one.id for one in context.replica.configuration.witnesses]
