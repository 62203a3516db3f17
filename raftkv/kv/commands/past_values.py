"""Rebuilds a key's past entry from the edits in the history, in bounded steps.

A reader first follows the key forwards, to the next value that the history holds whole or to the
current one. It then applies the edits it has passed, newest first. That second part works on
immutable values, so neither writes nor compaction disturb it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.kv.algorithms import long_string
from raftkv.kv.commands.hash_value import edited_fields
from raftkv.kv.commands.json.value import Document
from raftkv.kv.state.entries import MODIFY_REVISION, VALUE, Entry, Value, is_string
from raftkv.kv.state.history.edits import Edit, Edits, Moved, unpack
from raftkv.kv.state.history.history import History

# Limit: changes examined per slice; well below 1 ms.
SLICE_CHANGES: Final = 8192
# Limit: small edits applied per slice; about 1 ms. A larger edit counts as several.
SLICE_EDITS: Final = 64
_EDIT_BYTES: Final = 64
# An edit of a document copies its text; this many bytes count as a small edit.
_COPIED_BYTES: Final = 32 * 1024


class Trail(NamedTuple):
    """The way from a past entry to a whole value.

    Attributes:
        edited: The past entry and those after it that hold `Edits`, oldest first.
        whole: The entry that follows them; the past entry itself if there are none.
    """

    edited: Sequence[Entry]
    whole: Entry | None


def trail_of(
    history: History,
    held: Callable[[bytes], Entry | None],
    key: bytes,
    revision: int,
    database: int | None = None,
) -> Generator[None, None, Trail]:
    """Follow a key from just after `revision` to a whole value.

    Args:
        history: The store's history.
        held: Returns the current entry of a key.
        key: Any key.
        revision: Not above the history's.
        database: The key's, if the reader may use the changes that only this node has.

    Raises:
        CompactedError: Changes that were still needed have been dropped.
    """
    edited: list[Entry] = []
    seen, newest = revision, history.revision
    while True:
        # Add twice the revisions written since the last step, so that writes cannot outrun this
        # loop.
        limit = SLICE_CHANGES + 2 * (history.revision - newest)
        newest = history.revision
        changes = history.changes_after(seen, limit, database)
        for change in changes:
            if change[2] == key and change[0] > revision:
                before = change[3]
                if before is None or not isinstance(before[VALUE], Edits):
                    return Trail(edited, before)
                edited.append(before)
                if isinstance(before[VALUE], Moved):
                    key, revision = before[VALUE].target, change[0]
        if len(changes) < limit:
            return Trail(edited, held(key))
        seen = changes[-1][0]
        yield


def versions(trail: Trail) -> Iterator[Entry | None]:
    """Yield the edited entries of a trail with their values, newest first; None ends a slice."""
    assert trail.whole is not None or not trail.edited
    value = trail.whole and trail.whole[VALUE]
    work = 0
    for entry in reversed(trail.edited):
        for packed in reversed(entry[VALUE].packed()):
            if work >= SLICE_EDITS:
                work = 0
                yield None
            if edit := unpack(packed):
                value = _reverted(value, edit)
                if type(value) is Document:
                    work += len(edit) * value.content_bytes // _COPIED_BYTES
            work += 1 + len(packed) // _EDIT_BYTES
        yield (value, *entry[1:])


def rebuild(trail: Trail) -> Generator[None, None, Entry | None]:
    """Return the past entry at which a trail starts."""
    found = trail.whole
    for entry in versions(trail):
        if entry is None:
            yield
        else:
            found = entry
    return found


def changed_fields(
    history: History, key: bytes, since: int, revision: int
) -> Generator[None, None, list[bytes] | None]:
    """Return the fields of a hash that were written between two of its modify revisions.

    Each change names the key's previous one, so other keys' revisions cost nothing, and `since`
    itself may be compacted. Returns None unless edits alone lead from `revision` back to `since`.
    """
    fields: dict[bytes, None] = {}
    work = 0
    while revision > max(since, history.compacted):
        changes = history.changes_after(revision - 1, 1)
        before = next((one[3] for one in changes if one[2] == key and one[0] == revision), None)
        if before is None or type(before[VALUE]) is not Edits:
            return None
        work += len(changes) * SLICE_EDITS // SLICE_CHANGES
        for packed in before[VALUE].packed():
            fields.update(dict.fromkeys(edited_fields(unpack(packed))))
            work += 1 + len(packed) // _EDIT_BYTES
            if work >= SLICE_EDITS:
                work = 0
                yield
        revision = before[MODIFY_REVISION]
    return list(fields) if revision == since else None


def _reverted(value: Value, edit: Edit) -> Value:
    return long_string.reverted(value, edit) if is_string(value) else value.reverted(edit)
