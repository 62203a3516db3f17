"""Keeps limits consistent: an outer limit (request size) must cover inner ones (value size).

Limits that are not set explicitly adapt to those that are. An unset outer limit grows to fit its
inner limits, and an unset inner limit shrinks to fit a smaller outer limit. An error remains only
if explicit values conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from raftkv.config.limits import Limits
from raftkv.config.schema import ARGUMENT_OVERHEAD_BYTES, OVERHEAD_BYTES

_FITTED_ARGUMENTS_MIN = 65_536


@dataclass(frozen=True, slots=True)
class _Constraint:
    """Requires one ("outer") limit to be large enough for other ("inner") limits.

    Attributes:
        outer: Name of the outer limit.
        inner: Names of the inner limits. The first one shrinks if it is not set explicitly.
        needed: Returns the minimum outer value for the inner values. Grows one for one with the
            first.
        rule: The constraint as shown to users.
    """

    outer: str
    inner: tuple[str, ...]
    needed: Callable[..., int]
    rule: str


# Ordered from the innermost limit to the outermost.
_CONSTRAINTS = (
    _Constraint(
        "request_bytes_max",
        ("value_bytes_max", "key_bytes_max"),
        lambda value, key: value + key + OVERHEAD_BYTES,
        "must be at least limits.key_bytes_max + limits.value_bytes_max + 64 KiB",
    ),
    _Constraint(
        "output_buffer_bytes_max",
        ("value_bytes_max",),
        lambda value: value + OVERHEAD_BYTES,
        "must be at least limits.value_bytes_max + 64 KiB",
    ),
    _Constraint(
        "uncommitted_bytes_max",
        ("request_bytes_max", "batch_bytes_max"),
        lambda request, batch: request + batch,
        "must be at least limits.request_bytes_max + limits.batch_bytes_max",
    ),
    _Constraint(
        "wal_segment_bytes",
        ("batch_bytes_max",),
        lambda batch: batch + 4 * OVERHEAD_BYTES,
        "must be at least limits.batch_bytes_max + 256 KiB",
    ),
    _Constraint(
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
        "must be at least limits.request_bytes_max + 64 KiB + the largest of "
        "limits.batch_bytes_max, limits.append_bytes_max, limits.snapshot_chunk_bytes and "
        "16 * limits.request_arguments_max",
    ),
    _Constraint(
        "peer_queue_bytes_max",
        ("peer_frame_bytes_max",),
        lambda frame: frame,
        "must be at least limits.peer_frame_bytes_max",
    ),
    _Constraint(
        "snapshot_log_bytes",
        ("snapshot_keep_log_bytes",),
        lambda keep: keep,
        "must be at least limits.snapshot_keep_log_bytes",
    ),
)


def _key(name: str) -> str:
    return f"limits.{name}"


def fit_limits(values: Mapping[str, Any], given: Container[str]) -> dict[str, int]:
    """Return adjusted defaults for the limits that would conflict with explicit settings.

    Args:
        values: Settings by key, including defaults.
        given: Keys that were set explicitly.
    """
    found: dict[str, int] = {
        name: values[_key(name)] for name in Limits.__dataclass_fields__ if _key(name) in values
    }
    known = [
        constraint
        for constraint in _CONSTRAINTS
        if found.keys() >= {constraint.outer, *constraint.inner}
    ]
    fixed = {name for name in found if _key(name) in given}
    _derive_defaults(found, fixed)
    for constraint in reversed(known):
        first, *others = constraint.inner
        if constraint.outer in fixed and first not in fixed:
            room = found[constraint.outer] - constraint.needed(0, *(found[name] for name in others))
            if 0 < room < found[first]:
                found[first] = room
                fixed.add(first)
    for constraint in known:
        if _key(constraint.outer) not in given:
            needed = constraint.needed(*(found[name] for name in constraint.inner))
            found[constraint.outer] = max(found[constraint.outer], needed)
    fitted = {_key(name): value for name, value in found.items()} | _fit_timeouts(values, given)
    return {key: value for key, value in fitted.items() if value != values[key]}


def _fit_timeouts(values: Mapping[str, Any], given: Container[str]) -> dict[str, int]:
    """Let the scripts of a transaction have their time, unless commands are given less."""
    script, command = "timing.script_timeout_ms", "timing.command_timeout_ms"
    if command in given or not values.keys() >= {script, command}:
        return {}
    return {command: max(values[command], 3 * values[script] + 1000)}


def _derive_defaults(found: dict[str, int], fixed: Container[str]) -> None:
    """Set the defaults that depend on other limits."""
    if len(found) < len(Limits.__dataclass_fields__):
        return
    if "transaction_commands_max" not in fixed:
        found["transaction_commands_max"] = max(
            found["transaction_commands_max"], found["batch_commands_max"]
        )
    if "snapshot_log_bytes" in fixed and "snapshot_log_percent" not in fixed:
        found["snapshot_log_percent"] = 0
    sizes = ("snapshot_log_bytes", "snapshot_log_percent")
    is_raised = any(name in fixed and found[name] > getattr(Limits(), name) for name in sizes)
    if is_raised and "snapshot_replay_percent" not in fixed:
        found["snapshot_replay_percent"] = 0
    frames = [
        found[name] for name in ("peer_frame_bytes_max", "peer_queue_bytes_max") if name in fixed
    ]
    if frames and "request_arguments_max" not in fixed:
        # A small frame costs arguments before it costs the size of a request.
        request = found["request_bytes_max"]
        if "request_bytes_max" not in fixed:
            request = max(
                request, found["value_bytes_max"] + found["key_bytes_max"] + OVERHEAD_BYTES
            )
        fitting = (min(frames) - request - OVERHEAD_BYTES) // ARGUMENT_OVERHEAD_BYTES
        found["request_arguments_max"] = min(
            found["request_arguments_max"], max(fitting, _FITTED_ARGUMENTS_MIN)
        )


def check_limits(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the key and an error message for each limit that is too small."""
    for constraint in _CONSTRAINTS:
        inner = {_key(name): values.get(_key(name)) for name in constraint.inner}
        outer = values.get(_key(constraint.outer))
        if outer is None or None in inner.values() or outer >= constraint.needed(*inner.values()):
            continue
        others = ", ".join(f"{key} = {value}" for key, value in inner.items())
        yield _key(constraint.outer), f"{outer} {constraint.rule} ({others})"
