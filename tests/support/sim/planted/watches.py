"""Planted bugs in the watch hub."""

from __future__ import annotations

from typing import Any

from raftkv.engine.ready import KIND_COMMANDS
from raftkv.kv.apply.batch_codec import decode_batch
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.state.history.history import PUT, CompactedError, History
from raftkv.replica.replica import Replica
from raftkv.server.push import key_watches
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.watch_index import KeyWatch
from tests.support.sim.planted.registry import patch_bug

_add = WatchHub.add
_revisions = key_watches._revisions
_wait = WatchHub._wait


def _falls_behind_too_late(hub: Any, watch: KeyWatch, *arguments: Any) -> None:
    """Mark a revision as delivered although the watcher's buffer was full."""
    if not watch.watcher.has_room():
        hub._leave_index(watch)
        watch.position = max(watch.position, arguments[0])
        _wait(hub, watch)
        return
    hub._push(watch, *arguments)


def _leaves_unread(hub: Any, watch: KeyWatch, *arguments: Any) -> None:
    """Skip a watcher whose buffer is full."""
    if watch.watcher.has_room():
        hub._push(watch, *arguments)


def _adds_live(hub: Any, watch: KeyWatch, first_revision: int | None) -> int:
    """Make a watch from a past revision live without catching up."""
    position = int(_add(hub, watch, first_revision))
    if not watch.is_live:
        hub._behind.clear()
        hub._make_live(watch)
    return position


def _half_revisions(history: History, after: int, limit: int) -> Any:
    """End a slice in the middle of a revision."""
    for revision, changes in _revisions(history, after, limit):
        yield revision, changes[: max(1, len(changes) // 2)]


def _tells_again(hub: Any, changes: Any, find: Any = WatchHub._find) -> Any:
    """Resend changes that a live watch already received while catching up."""
    found = find(hub, changes)
    for watches, _ in found.values():
        for watch in watches:
            watch.position = min(watch.position, hub.position)
    return found


def _progress_of_the_store(hub: Any, watch: KeyWatch) -> int:
    """Report the store's revision as progress, instead of the last delivered one."""
    return int(hub._history().revision)


def _never_compacted(history: History, revision: int, _database: int | None = None) -> None:
    if revision < 0:
        raise CompactedError(history.compacted)


def _foreseen(replica: Any) -> History:
    """Expose the next plain SET in the log before it is committed."""
    store = replica.store
    history: History = store.history
    entry = replica._core.log.entry_at(store.applied_index + 1)
    if entry is None or entry[0][0] != KIND_COMMANDS:
        return history
    command = decode_batch(entry[0][1:]).commands[0]
    if command[0] != Opcode.SET or len(command) != 3:
        return history
    _, key, value = command
    chunks, revision = history.freeze(), history.revision + 1
    before = store._keyspace.held(key)
    create_revision, version = (before[2], before[4] + 1) if before else (revision, 1)
    foreseen = History.restored(history.compacted, history.revision, chunks, [0] * len(chunks))
    foreseen.add(revision, PUT, key, before, (value, 0, create_revision, revision, version))
    return foreseen


patch_bug("watch skips", "a lagging watch resumes at the first undelivered change",
          WatchHub, _deliver=_falls_behind_too_late)  # fmt: skip
patch_bug("watch unread", "a watch with a full buffer lags instead of dropping changes",
          WatchHub, _deliver=_leaves_unread)  # fmt: skip
patch_bug("watch from now", "a watch from the past catches up before it is live",
          WatchHub, add=_adds_live)  # fmt: skip
patch_bug("watch halves", "all changes of a revision are delivered together",
          key_watches, _revisions=_half_revisions)  # fmt: skip
patch_bug("watch twice", "a live watch receives no change twice",
          WatchHub, _find=_tells_again)  # fmt: skip
patch_bug("watch progress", "progress reports only what was delivered",
          WatchHub, reached=_progress_of_the_store)  # fmt: skip
patch_bug("watch gap", "a watch that misses changes gets an error",
          History, check=_never_compacted)  # fmt: skip
patch_bug("watch early", "a watch receives only applied changes",
          Replica, history=property(_foreseen))  # fmt: skip
