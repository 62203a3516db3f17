"""Planted bugs in reads of past revisions and key ranges."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from raftkv.errors import CommandError
from raftkv.kv import store as store_module
from raftkv.kv.apply.registry import SLICED_HANDLERS
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands import mvcc_reads, ranges
from raftkv.kv.state.keyspace import Keyspace
from raftkv.replica.reads.read_path import ReadPath
from tests.support.sim.planted.registry import patch_bug

# Number of retained revisions that are wrongly rejected.
REFUSED = 20

_check = mvcc_reads.check_revision
_take_back = ranges._Past._take_back
_page = ranges._page
_read_sliced = ReadPath.read_sliced


def _get_of_the_next(keyspace: Keyspace, command: Command) -> Generator[None, None, object]:
    """Read one revision later than requested."""
    opcode, key, revision = command
    return mvcc_reads.get_at(keyspace, (opcode, key, min(revision + 1, keyspace.revision)))


def _take_back_without_gone(past: Any, changes: Any) -> None:
    """Omit keys that have been deleted since the revision."""
    _take_back(past, changes)
    past.gone.clear()


def _take_back_nothing(past: Any, changes: Any) -> None:
    """Return current values instead of past ones."""


def _skip_changed(past: Any, changes: Any) -> None:
    """Omit keys that have changed since the revision."""
    _take_back(past, changes)
    past.entries = dict.fromkeys(past.entries)


def _page_behind_the_next(*arguments: Any) -> Generator[None, None, object]:
    """Skip the first key that did not fit on the page."""
    answer: Any = yield from _page(*arguments)
    if answer[5] is not None:
        answer[5] += b"\0"
    return answer


def _compacted_early(keyspace: Keyspace, revision: int) -> None:
    """Reject the oldest retained revisions as compacted."""
    _check(keyspace, revision)
    oldest = keyspace.history.compacted
    if revision < oldest + REFUSED and oldest:
        raise CommandError(
            f"ERR revision {revision} is compacted; the oldest available is {oldest}"
        )


def _read_at_once(reads: Any, command: Command, completion: Any, *, linearizable: bool) -> None:
    """Serve a range read without a confirmation round."""
    if command[0] == Opcode.KV_RANGE and reads._core.serves:
        reads.read_covered([command], completion, sliced=True)
    else:
        _read_sliced(reads, command, completion, linearizable=linearizable)


patch_bug("past off by one", "a past read returns the key as of the requested revision",
          store_module,
          SLICED_HANDLERS={**SLICED_HANDLERS, Opcode.KV_GET_AT: _get_of_the_next})  # fmt: skip
patch_bug("range of today", "a past range undoes the changes made since its revision",
          ranges._Past, _take_back=_take_back_nothing)  # fmt: skip
patch_bug("range without removed", "a past range includes the keys removed since",
          ranges._Past, _take_back=_take_back_without_gone)  # fmt: skip
patch_bug("range without changed", "a past range includes the keys changed since",
          ranges._Past, _take_back=_skip_changed)  # fmt: skip
patch_bug("range skips", "the next page begins with the first key that did not fit",
          ranges, _page=_page_behind_the_next)  # fmt: skip
patch_bug("range at once", "a linearizable range waits for a round",
          ReadPath, read_sliced=_read_at_once)  # fmt: skip
patch_bug("compacted early", "the oldest retained revisions can be read",
          ranges, check_revision=_compacted_early)  # fmt: skip
