"""Planted bugs in how the leader runs scripts."""

from __future__ import annotations

from raftkv.kv.store import KvStore
from raftkv.replica.writes.script_barrier import ScriptBarrier
from tests.support.sim.planted.registry import patch_bug


def _whenever_it_leads(self: ScriptBarrier, _store: KvStore) -> bool:
    return self._core.has_own_noop


patch_bug("script early", "a script waits until the whole log is applied",
          ScriptBarrier, may_run=_whenever_it_leads)  # fmt: skip
