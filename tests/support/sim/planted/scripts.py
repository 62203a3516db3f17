"""Planted bugs in how the leader runs scripts."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from raftkv.engine.core import RaftCore
from raftkv.kv.apply import chunked_commands
from raftkv.kv.store import KvStore
from raftkv.replica.writes.chunked_effects import ChunkedEffects
from raftkv.replica.writes.proposals import Batches
from raftkv.replica.writes.script_barrier import ScriptBarrier
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.sim.planted.registry import mutant, patch_bug, patched

_TAKE_CHUNKS, _FAIL_NEW = ScriptBarrier.take_chunks, Batches.fail_new


def _whenever_it_leads(self: ScriptBarrier, _store: KvStore) -> bool:
    return self._core.has_own_noop


patch_bug("script early", "a script waits until the whole log is applied",
          ScriptBarrier, may_run=_whenever_it_leads)  # fmt: skip


@mutant("effects overtaken", "no write passes the chunks of a script", FIRST_MISHAP_SEED)
def _overtaken() -> contextlib.AbstractContextManager[type[RaftCore]]:
    def take_chunks(self: Any, effects: ChunkedEffects, now_ms: int, store: KvStore) -> Any:
        chunks, batches = _TAKE_CHUNKS(self, effects, now_ms, store), self._batches
        may_pass = batches.is_held and not batches.needs_dry_run
        return chunks + (batches.take(now_ms, effects.entry.encode) if may_pass else [])

    return patched(ScriptBarrier, take_chunks=take_chunks)


@mutant("effects expire", "the chunks of a script expire nothing", FIRST_MISHAP_SEED)
def _expiring() -> contextlib.AbstractContextManager[type[RaftCore]]:
    return patched(chunked_commands, holds_still=lambda _commands: False)


@mutant("effects outlive", "the chunks of a script end with their term", FIRST_MISHAP_SEED)
@contextlib.contextmanager
def _outliving() -> Iterator[type[RaftCore]]:
    def fail_new(self: Batches, failure: Any) -> None:
        effects, self.effects = self.effects, None
        _FAIL_NEW(self, failure)
        self.effects = effects

    def follow_term(self: Any, *_: Any) -> None:
        self._term = self._core.term

    with (
        patched(Batches, fail_new=fail_new),
        patched(ScriptBarrier, _failure_of=follow_term),
        patched(ChunkedEffects, fail=lambda self, _failure: self.resolve(["OK"])),
    ):
        yield RaftCore
