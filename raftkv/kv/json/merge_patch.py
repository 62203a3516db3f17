"""JSON Merge Patch (RFC 7396), as splices that leave the untouched members where they are."""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.json.outline import NULL, OBJECT, Outline, Span
from raftkv.kv.json.selection import bounded
from raftkv.kv.json.splices import Splices, outermost

# Up to this many members are looked up one by one; for more, the target's members are listed.
_FEW_MEMBERS: Final = 16


def merge(splices: Splices, matches: list[Span], patch: Outline) -> None:
    """Merge a patch into each match; as in Redis, into the inner ones first."""
    matches = in_order(matches)
    for target in outermost(matches):
        start = target.start
        inner = matches[bisect_left(matches, (start + 1,)) : bisect_left(matches, (target.end,))]
        if not inner or patch.kind(patch.root) != OBJECT:
            _merge(splices, target, patch, patch.root)
            continue
        # The changes may overlap, so they are made one after the other, to a copy of the target.
        moved = []
        for one in inner:
            patch.visit(one)
            level = one.level - target.level
            moved.append(Span(one.start - start, one.end - start, level, one.head - start))
        copy = Splices(splices.outline.text_of(target), splices.bytes_max)
        merge(copy, moved, patch)
        copy = Splices(copy.applied()[0], splices.bytes_max)
        _merge(copy, copy.outline.root, patch, patch.root)
        splices.replace(target, copy.applied()[0])


def _merge(splices: Splices, target: Span, patch: Outline, source: Span) -> None:
    """Merge the value `source` of a patch into the value `target`."""
    outline = splices.outline
    if patch.kind(source) != OBJECT or outline.kind(target) != OBJECT:
        splices.replace(target, _without_nulls(patch, source))
        return
    changes = {patch.name_of(one): one for one in bounded(patch.children(source))}
    if len(changes) <= _FEW_MEMBERS:
        members = {name: outline.member(target, name) for name in changes}
    else:
        named = ((outline.name_of(one), one) for one in outline.children(target))
        members = {name: one for name, one in named if name in changes}
    removed, added = [], []
    for name, change in changes.items():
        member = members.get(name)
        if patch.kind(change) == NULL:
            removed += [] if member is None else [member]
        elif member is None:
            added.append(name + _without_nulls(patch, change))
        else:
            _merge(splices, member, patch, change)
    is_emptied = bool(removed) and splices.remove(removed) == outline.length(target)
    if added:
        splices.append(target, b",".join(added), is_emptied=is_emptied)


def _without_nulls(patch: Outline, source: Span) -> bytes:
    """Return the result of merging a value into nothing."""
    if patch.kind(source) != OBJECT or patch.find(b'":null', source.start, source.end) < 0:
        return patch.text_of(source)
    members = []
    for one in bounded(patch.children(source)):
        if patch.kind(one) != NULL:
            members.append(patch.name_of(one) + _without_nulls(patch, one))
    return b"{%b}" % b",".join(members)
