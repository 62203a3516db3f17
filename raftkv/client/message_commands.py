"""Typed builders for publishing, streams and scripts, with the parameters of redis-py.

As in `client.commands`, a builder `build_x` becomes the method `x` of both clients and of
pipelines.

Source: names, arguments and replies are documented at redis.io/commands.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raftkv.client.calls import Call
from raftkv.client.commands import Text, build_execute, make_call
from raftkv.client.protocol import Argument
from raftkv.client.replies import (
    to_entries,
    to_integer,
    to_name,
    to_nothing,
    to_optional,
    to_streams,
)


def _given(**options: Argument | None) -> list[Argument]:
    """Return the name and value of each option that is not None."""
    return [word for name, value in options.items() if value is not None for word in (name, value)]


def build_publish(channel: Text, message: Argument) -> Call[int]:
    """Send a message to a channel, at most once, and return the number of receivers."""
    return make_call(to_integer, "PUBLISH", channel, message)


# ---------------------------------------------------------------- streams


def build_xadd(
    key: Text, fields: Mapping[Any, Argument],
    id: Text = "*",  # noqa: A002
    maxlen: int | None = None, approximate: bool = True, nomkstream: bool = False,
    minid: Text | None = None, limit: int | None = None,
) -> Call[bytes | None]:  # fmt: skip
    """Append an entry to a stream and return its id.

    Args:
        key: Name of the key.
        fields: Fields and values of the entry.
        id: Id of the entry; `*` to generate one.
        maxlen: Trim the stream to this many entries.
        approximate: Allow trimming to keep a few more entries.
        nomkstream: Return None instead of creating the stream.
        minid: Trim the entries with lower ids.
        limit: Maximum number of entries to trim.
    """
    if not fields:
        raise ValueError("XADD needs at least one field")
    options: list[Argument] = ["NOMKSTREAM"] if nomkstream else []
    for name, bound in (("MAXLEN", maxlen), ("MINID", minid)):
        if bound is not None:
            options += [name, "~" if approximate else "=", bound]
    options += _given(LIMIT=limit)
    pairs = [word for pair in fields.items() for word in pair]
    return make_call(to_optional, "XADD", key, *options, id, *pairs, holds_text=True)


def build_xlen(key: Text) -> Call[int]:
    """Return the number of entries in a stream; 0 for a missing key."""
    return make_call(to_integer, "XLEN", key)


def build_xrange(
    key: Text,
    min: Text = "-",  # noqa: A002
    max: Text = "+",  # noqa: A002
    count: int | None = None,
) -> Call[list[tuple[Any, dict[Any, Any]]]]:
    """Return the id and fields of each entry from `min` to `max` inclusive."""
    return make_call(to_entries, "XRANGE", key, min, max, *_given(COUNT=count), holds_text=True)


def _reading(
    streams: Mapping[Any, Argument], count: int | None, block: int | None
) -> list[Argument]:
    if not streams:
        raise ValueError("at least one stream is required")
    if block is not None and block <= 0:
        raise ValueError(f"block must be greater than 0 ms, got {block}; loop to wait for ever")
    return [*_given(COUNT=count, BLOCK=block), "STREAMS", *streams, *streams.values()]


def build_xread(
    streams: Mapping[Any, Argument], count: int | None = None, block: int | None = None
) -> Call[list[list[Any]]]:
    """Return `[key, entries]` for each stream that has entries after the given id.

    Args:
        streams: Mapping from key to the last id seen, or to `$` for new entries only.
        count: Maximum number of entries from each stream.
        block: Milliseconds to wait for an entry. The client's deadline is added.
    """
    return make_call(to_streams, "XREAD", *_reading(streams, count, block), holds_text=True)


def build_xgroup_create(
    key: Text, groupname: Text,
    id: Argument = "$",  # noqa: A002
    mkstream: bool = False,
) -> Call[None]:  # fmt: skip
    """Create a consumer group that reads the entries after `id`."""
    options = ["MKSTREAM"] if mkstream else []
    return make_call(to_nothing, "XGROUP", "CREATE", key, groupname, id, *options)


def build_xreadgroup(
    groupname: Text, consumername: Text, streams: Mapping[Any, Argument],
    count: int | None = None, block: int | None = None, noack: bool = False,
) -> Call[list[list[Any]]]:  # fmt: skip
    """Read like `xread` as a consumer of a group; the id `>` asks for undelivered entries."""
    options = (*(["NOACK"] if noack else []), *_reading(streams, count, block))
    args = ("GROUP", groupname, consumername, *options)
    return make_call(to_streams, "XREADGROUP", *args, holds_text=True)


def build_xack(key: Text, groupname: Text, *ids: Text) -> Call[int]:
    """Acknowledge entries of a group and return how many were pending."""
    return make_call(to_integer, "XACK", key, groupname, *ids)


# ---------------------------------------------------------------- scripts


def build_eval(script: Text, numkeys: int, *keys_and_args: Argument) -> Call[Any]:
    """Run a Lua script and return its reply; the first `numkeys` arguments are keys."""
    return build_execute("EVAL", script, numkeys, *keys_and_args)


def build_evalsha(sha: Text, numkeys: int, *keys_and_args: Argument) -> Call[Any]:
    """Run a script like `eval`, by the digest that `script_load` returned."""
    return build_execute("EVALSHA", sha, numkeys, *keys_and_args)


def build_script_load(script: Text) -> Call[str]:
    """Cache a Lua script and return its SHA-1 digest."""
    return make_call(to_name, "SCRIPT", "LOAD", script)
