"""Limits that have to hold others: how they follow those that are set, and what is wrong.

A file that sets one limit means the others to fit it. So limits that nobody has set grow with
what they have to hold, and give way where something that is set is too small for their defaults;
a problem is left only where two that are set do not fit. Pure. Used by `setting_rules` and
`settings`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from raftkv.config.limits import OLD_REQUEST_ARGUMENTS_MAX, Limits
from raftkv.config.schema import ARGUMENT_OVERHEAD_BYTES, OVERHEAD_BYTES


@dataclass(frozen=True, slots=True)
class _Holding:
    """A limit that has to hold others.

    Attributes:
        whole: Its name.
        parts: Names of the others; the first gives way where nobody has set it.
        needed: What the whole has to be, at least, for these parts. Grows as fast as the first.
        rule: What must hold, for people.
    """

    whole: str
    parts: tuple[str, ...]
    needed: Callable[..., int]
    rule: str


# What is held stands above what holds it.
_HOLDINGS = (
    _Holding(
        "request_bytes_max",
        ("value_bytes_max", "key_bytes_max"),
        lambda value, key: value + key + OVERHEAD_BYTES,
        "must hold a key of limits.key_bytes_max, a value of limits.value_bytes_max and 64 KiB",
    ),
    _Holding(
        "output_buffer_bytes_max",
        ("value_bytes_max",),
        lambda value: value + OVERHEAD_BYTES,
        "must hold a value of limits.value_bytes_max and 64 KiB",
    ),
    _Holding(
        "uncommitted_bytes_max",
        ("request_bytes_max", "batch_bytes_max"),
        lambda request, batch: request + batch,
        "must hold limits.request_bytes_max and limits.batch_bytes_max together",
    ),
    _Holding(
        "wal_segment_bytes",
        ("batch_bytes_max",),
        lambda batch: batch + 4 * OVERHEAD_BYTES,
        "must hold limits.batch_bytes_max and 256 KiB together",
    ),
    _Holding(
        "peer_frame_bytes_max",
        (
            "request_bytes_max",
            "request_arguments_max",
            "batch_bytes_max",
            "append_bytes_max",
            "snapshot_chunk_bytes",
        ),
        lambda request, arguments, *others: (
            request + max(arguments * ARGUMENT_OVERHEAD_BYTES, *others) + OVERHEAD_BYTES
        ),
        "must hold limits.request_bytes_max, the largest of limits.batch_bytes_max, "
        "limits.append_bytes_max, limits.snapshot_chunk_bytes and 16 bytes for each of "
        "limits.request_arguments_max, and 64 KiB together",
    ),
    _Holding(
        "peer_queue_bytes_max",
        ("peer_frame_bytes_max",),
        lambda frame: frame,
        "must hold one message of limits.peer_frame_bytes_max",
    ),
    _Holding(
        "snapshot_log_bytes",
        ("snapshot_keep_log_bytes",),
        lambda keep: keep,
        "must be at least limits.snapshot_keep_log_bytes",
    ),
)


def _key(name: str) -> str:
    return f"limits.{name}"


def fit_limits(values: Mapping[str, Any], given: Container[str]) -> dict[str, int]:
    """Return the limits that are not as their defaults, because others are set.

    Args:
        values: By key, defaults included.
        given: Keys that somebody has set.
    """
    found: dict[str, int] = {
        name: values[_key(name)] for name in Limits.__dataclass_fields__ if _key(name) in values
    }
    known = [one for one in _HOLDINGS if found.keys() >= {one.whole, *one.parts}]
    fixed = {name for name in found if _key(name) in given}
    _keep_old_configs(found, fixed)
    for one in reversed(known):
        first, *others = one.parts
        if one.whole in fixed and first not in fixed:
            room = found[one.whole] - one.needed(0, *(found[name] for name in others))
            if 0 < room < found[first]:
                found[first] = room
                fixed.add(first)
    for one in known:
        if _key(one.whole) not in given:
            needed = one.needed(*(found[name] for name in one.parts))
            found[one.whole] = max(found[one.whole], needed)
    return {_key(name): value for name, value in found.items() if value != values[_key(name)]}


def _keep_old_configs(found: dict[str, int], fixed: Container[str]) -> None:
    """Adjust the defaults that have risen since 0.2.0, so that its configs mean what they did."""
    if len(found) < len(Limits.__dataclass_fields__):
        return
    if "transaction_commands_max" not in fixed:
        # It used to be the limit of transactions.
        found["transaction_commands_max"] = max(
            found["transaction_commands_max"], found["batch_commands_max"]
        )
    frames = [
        found[name] for name in ("peer_frame_bytes_max", "peer_queue_bytes_max") if name in fixed
    ]
    if frames and "request_arguments_max" not in fixed:
        request = found["request_bytes_max"]
        if "request_bytes_max" not in fixed:
            request = max(
                request, found["value_bytes_max"] + found["key_bytes_max"] + OVERHEAD_BYTES
            )
        fitting = (min(frames) - request - OVERHEAD_BYTES) // ARGUMENT_OVERHEAD_BYTES
        found["request_arguments_max"] = min(
            found["request_arguments_max"], max(fitting, OLD_REQUEST_ARGUMENTS_MAX)
        )


def check_limits(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the key of each limit that is too small, and what is wrong with it."""
    for one in _HOLDINGS:
        parts = {_key(name): values.get(_key(name)) for name in one.parts}
        whole = values.get(_key(one.whole))
        if whole is None or None in parts.values() or whole >= one.needed(*parts.values()):
            continue
        others = ", ".join(f"{key} = {value}" for key, value in parts.items())
        yield _key(one.whole), f"{whole} {one.rule} ({others})"
