"""JSON Merge Patch (RFC 7396), as splices that leave the untouched members where they are."""

from __future__ import annotations

from typing import Final

from raftkv.kv.json.outline import NULL, OBJECT, Node, Outline
from raftkv.kv.json.selection import bounded
from raftkv.kv.json.splices import Splices

# Up to this many members are looked up one by one; for more, the target's members are listed.
_FEW_MEMBERS: Final = 16


def merge(splices: Splices, target: Node, patch: Outline, source: Node) -> None:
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
            merge(splices, member, patch, change)
    is_emptied = bool(removed) and splices.remove(removed) == outline.length(target)
    if added:
        splices.append(target, b",".join(added), is_emptied=is_emptied)


def _without_nulls(patch: Outline, source: Node) -> bytes:
    """Return the result of merging a value into nothing."""
    if patch.kind(source) != OBJECT or patch.find(b'":null', source.start, source.end) < 0:
        return patch.text_of(source)
    members = []
    for one in bounded(patch.children(source)):
        if patch.kind(one) != NULL:
            members.append(patch.name_of(one) + _without_nulls(patch, one))
    return b"{%b}" % b",".join(members)
