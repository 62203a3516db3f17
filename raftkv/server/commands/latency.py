"""SLOWLOG and LATENCY: request latency on this node, as clients experience it.

`diagnostics.slowlog_sampler` describes what is measured. The histogram is the one kept for metrics
and covers all writes together: they run in batches, so commands are not timed individually.
"""

from __future__ import annotations

from itertools import accumulate
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.resp.encoder import Verbatim
from raftkv.server.commands.context import CommandContext, help_handler
from raftkv.server.ports import WriteTimes

SLOWLOG_HELP = """SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
GET [<count>]
    Return the newest <count> entries (default: 10, -1 for all). Each has an ID, a Unix time,
    the microseconds from request to reply, the arguments, and the client's address and name.
LEN
    Return the number of entries.
RESET
    Delete all entries.
HELP
    Print this help."""

LATENCY_HELP = """LATENCY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
DOCTOR
    Return a readable summary of request latency.
HISTORY <event>
    Return the timestamp and peak latency of each second in which <event> was slow.
LATEST
    Return each event's latest sample and its maximum latency since the last reset.
RESET [<event> ...]
    Delete the samples of the given events (default: all).
HISTOGRAM [<name> ...]
    Return a cumulative histogram of write latency, named `write`.
HELP
    Print this help."""

_COUNT_DEFAULT: Final = 10
_COUNT_WRONG: Final = "ERR count should be greater than or equal to -1"
_HISTOGRAM: Final = b"write"


def handle_slowlog_get(context: CommandContext, arguments: list[bytes]) -> object:
    """SLOWLOG GET [count]"""
    if len(arguments) > 3:
        raise CommandError("ERR wrong number of arguments for 'slowlog|get' command")
    count: int | None = _COUNT_DEFAULT
    if len(arguments) == 3:
        count = parse_integer(arguments[2])
        if count is None or count < -1:
            raise CommandError(_COUNT_WRONG)
    log = context.node.slow_requests.log
    entries = log.newest(None if count == -1 else count, context.client.settings.acl_checker)
    return [list(entry) for entry in entries]


def handle_slowlog_len(context: CommandContext, arguments: list[bytes]) -> object:
    """SLOWLOG LEN"""
    return len(context.node.slow_requests.log)


def handle_slowlog_reset(context: CommandContext, arguments: list[bytes]) -> object:
    """SLOWLOG RESET"""
    context.node.slow_requests.log.clear()
    return "OK"


def handle_latest(context: CommandContext, arguments: list[bytes]) -> object:
    """LATENCY LATEST"""
    latest = context.node.slow_requests.latency.latest()
    return [[name.encode(), *numbers] for name, *numbers in latest]


def _name(arg: bytes) -> str:
    return arg.decode("utf-8", "surrogateescape")


def handle_history(context: CommandContext, arguments: list[bytes]) -> object:
    """LATENCY HISTORY event"""
    history = context.node.slow_requests.latency.history(_name(arguments[2]))
    return [list(second) for second in history]


def handle_reset(context: CommandContext, arguments: list[bytes]) -> object:
    """LATENCY RESET [event ...]"""
    names = list(map(_name, arguments[2:])) or None
    return context.node.slow_requests.latency.clear(names)


def handle_histogram(context: CommandContext, arguments: list[bytes]) -> object:
    """LATENCY HISTOGRAM [name ...]"""
    times = context.node.info.write_times
    names = [name.lower() for name in arguments[2:]] or [_HISTOGRAM]
    if times is None or not any(times.counts) or _HISTOGRAM not in names:
        return {}
    return {_HISTOGRAM: {b"calls": sum(times.counts), b"histogram_usec": _cumulative(times)}}


def _cumulative(times: WriteTimes) -> dict[int, int]:
    """Return cumulative counts by upper bound in microseconds, skipping empty buckets."""
    found: dict[int, int] = {}
    before = 0
    for bound_ms, count in zip(times.bounds_ms, accumulate(times.counts), strict=False):
        if count > before:
            found[round(bound_ms * 1000)] = before = count
    return found


def handle_doctor(context: CommandContext, arguments: list[bytes]) -> object:
    """LATENCY DOCTOR"""
    slow = context.node.slow_requests
    lines = []
    if not slow.latency_threshold_ms:
        lines.append(
            "The latency monitor is off. CONFIG SET latency-monitor-threshold <milliseconds> "
            "turns it on until the node stops."
        )
    for name, _, _, longest_ms in slow.latency.latest():
        seconds = len(slow.latency.history(name))
        lines.append(
            f"{name}: slower than {slow.latency_threshold_ms} ms in {seconds} of the seconds "
            f"since the last reset; the maximum was {longest_ms} ms. "
            "SLOWLOG GET lists the slow requests."
        )
    if slow.latency_threshold_ms and len(lines) == 0:
        lines.append(f"No request took {slow.latency_threshold_ms} ms or more.")
    times = context.node.info.write_times
    if times is not None and (count := sum(times.counts)):
        within = [
            f"{share}% within {_bound_of(times, count * share / 100)}" for share in (50, 90, 99)
        ]
        lines.append(f"Write latency since this node started: {', '.join(within)}.")
    return Verbatim("".join(f"{line}\n" for line in lines).encode())


def _bound_of(times: WriteTimes, wanted: float) -> str:
    """Format the lowest histogram bound within which at least `wanted` writes completed."""
    for bound_ms, count in zip(times.bounds_ms, accumulate(times.counts), strict=False):
        if count >= wanted:
            return f"{bound_ms:g} ms"
    return "more than " + f"{times.bounds_ms[-1]:g} ms"


HANDLERS = {
    "slowlog|get": handle_slowlog_get,
    "slowlog|len": handle_slowlog_len,
    "slowlog|reset": handle_slowlog_reset,
    "slowlog|help": help_handler(SLOWLOG_HELP),
    "latency|latest": handle_latest,
    "latency|history": handle_history,
    "latency|reset": handle_reset,
    "latency|histogram": handle_histogram,
    "latency|doctor": handle_doctor,
    "latency|help": help_handler(LATENCY_HELP),
}
