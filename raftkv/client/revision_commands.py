"""Typed builders for revision commands: historical reads and ordered key ranges.

As in `client.commands`, a builder `build_x` becomes the method `x` of both clients and of
pipelines.
"""

from __future__ import annotations

from typing import Any

from raftkv.client.calls import Call
from raftkv.client.commands import Text, make_call
from raftkv.client.protocol import Argument, decode_text, encode_text
from raftkv.client.replies import to_integer, to_mapping
from raftkv.errors import ProtocolError

_ITEM = ("key", "value", "create_revision", "modify_revision", "version")


def build_get_revision(key: Text, revision: int | None = None) -> Call[dict[str, Any] | None]:
    """Return a key of any type with its revision metadata, now or at a past revision.

    Args:
        key: Name of the key.
        revision: Revision to read at; the latest by default.

    Returns:
        A dict of `value` (all of a collection, the text of a JSON document), `create_revision`,
        `modify_revision`, `version` and `type`, or None if the key does not exist at that revision.

    Raises:
        CommandError: The revision is compacted or in the future.
    """
    at: list[Argument] = [] if revision is None else ["REV", revision]
    return make_call(_to_entry, "KV", "GET", key, *at, holds_text=True)


def changes_call(key: Text, revision: int) -> Call[dict[str, Any] | None]:
    """Build a KV GET that may return only the fields `changed` since a hash's modify revision."""
    return make_call(_to_entry, "KV", "GET", key, "SINCE", revision)


def build_range_page(
    start: Text = "", end: Text = "", *, prefix: Text | None = None,
    resume: Text | None = None, limit: int | None = None, revision: int | None = None,
    keys_only: bool = False,
) -> Call[dict[str, Any]]:  # fmt: skip
    """Return one page of keys in ascending order; `range_iter` iterates over all pages.

    Args:
        start: First key, inclusive.
        end: Last key, exclusive; empty for no upper bound.
        prefix: Key prefix, instead of `start` and `end`.
        resume: The `next` value of the previous page.
        limit: Maximum number of keys per page; 1000 by default, at most 10,000.
        revision: Revision to read at; the latest by default.
        keys_only: Omit values and revisions.

    Returns:
        A dict of `revision`, `next` (None on the last page) and `items`. Each item is a dict of
        `key`, `value`, `create_revision`, `modify_revision` and `version`, or just the key with
        `keys_only`.

    Raises:
        CommandError: The revision is compacted or in the future.
    """
    options: list[Argument] = []
    for name, value in (("FROM", resume), ("LIMIT", limit), ("REV", revision)):
        if value is not None:
            options += [name, value]
    if keys_only:
        options.append("KEYSONLY")
    bounds = _bounds(start, end, prefix)
    return make_call(_to_page, "KV", "RANGE", *bounds, *options, holds_text=True)


def build_range_count(
    start: Text = "", end: Text = "", *, prefix: Text | None = None, revision: int | None = None
) -> Call[int]:
    """Return the number of keys in a range; see `range_page` for the arguments."""
    at: list[Argument] = [] if revision is None else ["REV", revision]
    return make_call(to_integer, "KV", "RANGE", *_bounds(start, end, prefix), "COUNT", *at)


def build_history() -> Call[dict[str, Any]]:
    """Return the `oldest` and `newest` readable revisions, and the size of the history."""
    return make_call(to_mapping, "KV", "HISTORY")


def _bounds(start: Text, end: Text, prefix: Text | None) -> list[Argument]:
    if prefix is not None:
        if start or end:
            raise ValueError("prefix cannot be combined with start or end")
        return ["PREFIX", prefix]
    if _upper(start) == b"PREFIX":
        # The server would parse this key as the PREFIX keyword.
        return ["", end, "FROM", start]
    return [start, end]


def _upper(text: Text) -> bytes:
    return (encode_text(text) if isinstance(text, str) else bytes(text)).upper()


def _fields(reply: Any) -> dict[str, Any]:
    """Convert a RESP2 or RESP3 map, decoding only its keys."""
    if isinstance(reply, dict):
        return {decode_text(key): value for key, value in reply.items()}
    if not isinstance(reply, list) or len(reply) % 2:
        raise ProtocolError("the reply is not a map")
    return {decode_text(key): value for key, value in zip(reply[::2], reply[1::2], strict=True)}


def _to_entry(reply: Any) -> dict[str, Any] | None:
    if reply is None:
        return None
    fields = _fields(reply)
    fields["type"] = decode_text(fields["type"])
    return fields


def _to_page(reply: Any) -> dict[str, Any]:
    fields = _fields(reply)
    if not {"revision", "next", "items"} <= fields.keys():
        raise ProtocolError("the KV RANGE reply lacks revision, next or items")
    items = [
        dict(zip(_ITEM, item, strict=True)) if isinstance(item, list) else item
        for item in fields["items"]
    ]
    return {"revision": fields["revision"], "next": fields["next"], "items": items}
