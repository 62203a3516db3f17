"""Planted bugs in how the leader runs scripts; see `consensus`."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from raftkv.engine.core import RaftCore
from raftkv.kv.store import KvStore
from raftkv.replica.writes.script_barrier import ScriptBarrier


def _whenever_it_leads(self: ScriptBarrier, _store: KvStore) -> bool:
    return self._core.has_own_noop


def plant_all(mutant: Callable[..., Any], patched: Callable[..., Any]) -> None:
    """Register this module's bugs, using the helpers of `consensus`."""

    def plant(name: str, rule: str, owner: Any, **replacements: Any) -> None:
        @mutant(name, rule)
        @contextlib.contextmanager
        def planted() -> Iterator[type[RaftCore]]:
            with patched(owner, **replacements) as core_class:
                yield core_class

    plant(
        "script early", "a script waits until the whole log is applied",
        ScriptBarrier, may_run=_whenever_it_leads,
    )  # fmt: skip
