"""Structured event logging to standard error, as text or JSON.

`LogObserver` implements `seams.Observer`. Lower layers only name an event, from any thread; this
module defines the line format, each event's severity, and its rate limit.

Invariants:
* An event is exactly one line, whatever its fields contain.
* No event exceeds its rate limit; suppressed lines are counted and reported.
* An event is counted even if it is not written.
* Logging never waits for standard error, except for a line that announces a fatal error.
"""

from __future__ import annotations

import contextlib
import json
import logging
import math
import queue
import sys
import threading
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final, TextIO

from raftkv.observe.event_log import EventLog

LOGGER_NAME: Final = "raftkv"
# Limit: each kind of event may write this many lines in a burst, then one per period.
BURST_LINES: Final = 20
REFILL_PERIOD_S: Final = 1.0
# Seconds between two lines, for events that any client can trigger and whose repeats add nothing.
_SLOW_REFILL_S: Final[Mapping[str, float]] = {"tls_on_plain_port": 60.0}
# Events that a failing or flapping peer repeats for hours. Each peer or port has its own burst, and
# then one line per period.
_LINK_EVENTS: Final = frozenset(
    ("peer_handshake_failed", "peer_link_down", "peer_link_up", "tls_handshake_failed")
)
LINK_REFILL_PERIOD_S: Final = 60.0
# Limit: characters per field; an error message may quote an attacker's input.
FIELD_CHARACTERS_MAX: Final = 1000

# Limit: lines queued while standard error is blocked.
WAITING_LINES_MAX: Final = 10_000
# Maximum wait for standard error at process exit or after a critical line.
_FLUSH_S: Final = 0.5

# Events that are not listed have the level `info`.
EVENT_LEVELS: Final[Mapping[str, int]] = {
    "address_in_use": logging.CRITICAL,
    "admin_accept_failed": logging.ERROR,
    "answer_failed": logging.ERROR,
    "archive_behind": logging.WARNING,
    "node_behind": logging.WARNING,
    "backup_overdue": logging.WARNING,
    "certificate_expires": logging.WARNING,
    "client_accept_failed": logging.ERROR,
    "client_not_resumed": logging.WARNING,
    "subscribers_closed": logging.WARNING,
    "client_stuck": logging.WARNING,
    "client_too_slow": logging.WARNING,
    "clients_evicted": logging.WARNING,
    "clients_limited": logging.WARNING,
    "clients_refused": logging.WARNING,
    "clock_error": logging.WARNING,
    "clock_stepped": logging.WARNING,
    "command_failed": logging.ERROR,
    "search_failed": logging.ERROR,
    "search_unavailable": logging.WARNING,
    "script_refused": logging.WARNING,
    "budget_exhausted": logging.WARNING,
    "gateway_silent": logging.WARNING,
    "pop_not_returned": logging.WARNING,
    "trunk_failed": logging.WARNING,
    "handing_over": logging.WARNING,
    "handover_failed": logging.WARNING,
    "unfit_to_lead": logging.WARNING,
    "hung": logging.ERROR,
    "entry_interrupted": logging.WARNING,
    "command_refused": logging.WARNING,
    "config_refused": logging.CRITICAL,
    "connection_failed": logging.ERROR,
    "credentials_refused": logging.ERROR,
    "damaged_data": logging.CRITICAL,
    "directory_in_use": logging.CRITICAL,
    "disk_failed": logging.CRITICAL,
    "disk_full": logging.ERROR,
    "disk_nearly_full": logging.WARNING,
    "disk_slow": logging.WARNING,
    "disk_stalled": logging.ERROR,
    "entry_failed": logging.CRITICAL,
    "entry_skipped": logging.WARNING,
    "forward_malformed": logging.WARNING,
    "http_on_client_port": logging.WARNING,
    "identity_refused": logging.CRITICAL,
    "listener_failed": logging.ERROR,
    "long_command": logging.WARNING,
    "majority_lost": logging.WARNING,
    "maxmemory_near": logging.WARNING,
    "maxmemory_reached": logging.WARNING,
    "memory_full": logging.WARNING,
    "memory_near_limit": logging.WARNING,
    "no_password": logging.WARNING,
    "notify_failed": logging.WARNING,
    "old_copy_detected": logging.ERROR,
    "peer_accept_failed": logging.ERROR,
    "peer_handshake_failed": logging.WARNING,
    "peer_link_down": logging.WARNING,
    "peer_link_refused": logging.WARNING,
    "peer_log_regressed": logging.ERROR,
    "peer_protocol_error": logging.WARNING,
    "peer_unreachable": logging.WARNING,
    "pin_warning": logging.WARNING,
    "removed": logging.CRITICAL,
    "script_debug": logging.DEBUG,
    "script_warning": logging.WARNING,
    "secret_file_warning": logging.WARNING,
    "reply_failed": logging.ERROR,
    "settings_ignored": logging.WARNING,
    "snapshot_postponed": logging.WARNING,
    "file_check_failed": logging.WARNING,
    "file_damaged": logging.ERROR,
    "file_repaired": logging.WARNING,
    "snapshot_refused": logging.ERROR,
    "snapshot_unverified": logging.WARNING,
    "state_differs": logging.ERROR,
    "state_diverged": logging.CRITICAL,
    "stopped": logging.CRITICAL,
    "tls_handshake_failed": logging.WARNING,
    "tls_on_plain_port": logging.WARNING,
    "tracking_failed": logging.ERROR,
    "waiting_to_be_added": logging.WARNING,
    "wal_tail_dropped": logging.WARNING,
    "watches_failed": logging.ERROR,
}

_FIELDS: Final = "raftkv_fields"


class TextFormatter(logging.Formatter):
    """Formats an event as one line of text.

    For example: `2026-01-31T12:00:00.123Z WARNING peer_link_down node=n2 reason="connection lost"`.
    """

    def format(self, record: logging.LogRecord) -> str:
        parts = [_timestamp(record), record.levelname, _one_line(record.getMessage())]
        fields: Mapping[str, object] = getattr(record, _FIELDS, {})
        parts += [f"{name}={_text(value)}" for name, value in fields.items()]
        if record.exc_info:
            parts.append(f"exception={json.dumps(self.formatException(record.exc_info))}")
        return " ".join(parts)


class JsonFormatter(logging.Formatter):
    """Formats an event as one JSON object: `time`, `level`, `event`, then the fields."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "time": _timestamp(record),
            "level": record.levelname.lower(),
            "event": record.getMessage(),
        }
        for name, value in getattr(record, _FIELDS, {}).items():
            # A field must not overwrite the event's time, level or name.
            line[f"field_{name}" if name in line else name] = _plain(value)
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return json.dumps(line, ensure_ascii=True)


def configure_logging(
    level: str, line_format: str, *, stream: TextIO | None = None
) -> logging.Logger:
    """Send all logging of this process to one stream, in one format.

    This includes other libraries (asyncio, aiohttp), from `warning` up. A second call replaces the
    earlier configuration.

    Args:
        level: `debug`, `info`, `warning` or `error`.
        line_format: `text` or `json`.
        stream: Standard error by default.

    Returns:
        The logger to pass to `LogObserver`.
    """
    root = logging.getLogger()
    for old in [handler for handler in root.handlers if isinstance(handler, _Handler)]:
        root.removeHandler(old)
        old.close()
    handler = _Handler(sys.stderr if stream is None else stream)
    handler.setFormatter(JsonFormatter() if line_format == "json" else TextFormatter())
    root.addHandler(handler)
    root.setLevel(logging.WARNING)
    logger = logging.getLogger(LOGGER_NAME)
    logger.setLevel(level.upper())
    return logger


class LogObserver:
    """Counts events and writes them to a logger, with a rate limit.

    Attributes:
        counts: Occurrences of each event, including those that were not written.
    """

    def __init__(
        self,
        logger: logging.Logger,
        *,
        monotonic_s: Callable[[], float] = time.monotonic,
        journal: EventLog | None = None,
    ) -> None:
        """Create an observer.

        Args:
            logger: The logger that `configure_logging` returned.
            monotonic_s: Monotonic clock in seconds, for the rate limit.
            journal: Records events for the live page, regardless of level and rate limit.
        """
        self.counts: dict[str, int] = {}
        self._logger = logger
        self._audit_logger = logger.getChild("audit")
        self._audit_logger.setLevel(logging.NOTSET)
        self._configured_level = logger.getEffectiveLevel()
        self._monotonic_s = monotonic_s
        self._journal = journal
        self._budgets: dict[str, _Budget] = {}
        # Workers report events, too.
        self._lock = threading.Lock()

    def set_level(self, level: str) -> None:
        """Change the lowest severity that is written.

        Audit lines that the configured level shows remain, or a client could hide what it does.
        """
        self._logger.setLevel(level.upper())
        self._audit_logger.setLevel(min(self._logger.level, self._configured_level))

    def event(self, name: str, /, **fields: object) -> None:
        """Count an event, and write its line if the rate limit allows."""
        level = EVENT_LEVELS.get(name, logging.INFO)
        logger = self._audit_logger if name == "audit" else self._logger
        if self._journal is not None:
            self._journal.note(name, fields)
        with self._lock:
            self.counts[name] = self.counts.get(name, 0) + 1
            if not logger.isEnabledFor(level):
                return
            key = name
            if name in _LINK_EVENTS:
                key = f"{name} {fields.get('node') or fields.get('port')}"
            budget = self._budgets.get(key)
            if budget is None:
                budget = self._budgets[key] = _Budget(name, self._monotonic_s())
            if name not in _NEVER_SUPPRESSED and not budget.take(self._monotonic_s()):
                return
            left_out, budget.left_out = budget.left_out, 0
        if left_out:
            fields["left_out"] = left_out
        logger.log(level, "%s", name, extra={_FIELDS: fields})


# Audit lines are never suppressed: an attacker could otherwise hide one in a flood.
_NEVER_SUPPRESSED: Final = frozenset(("audit",))


class _Budget:
    """Token bucket that limits the log rate of one kind of event."""

    __slots__ = ("filled_at_s", "left_out", "period_s", "size", "tokens")

    def __init__(self, name: str, now_s: float) -> None:
        usual_s = LINK_REFILL_PERIOD_S if name in _LINK_EVENTS else REFILL_PERIOD_S
        self.period_s = _SLOW_REFILL_S.get(name, usual_s)
        self.size = 1.0 if name in _SLOW_REFILL_S else float(BURST_LINES)
        self.tokens = self.size
        self.filled_at_s = now_s
        self.left_out = 0

    def take(self, now_s: float) -> bool:
        """Consume a token for one log line; if none is left, count the line as suppressed."""
        earned = (now_s - self.filled_at_s) / self.period_s
        self.filled_at_s = now_s
        self.tokens = min(self.size, self.tokens + earned)
        if self.tokens < 1.0:
            self.left_out += 1
            return False
        self.tokens -= 1.0
        return True


class _Handler(logging.Handler):
    """Passes lines to a dedicated writer thread.

    Standard error may be a paused terminal or an unread pipe, and the node must keep running either
    way. Lines beyond the queue limit are dropped and counted; a broken stream drops all.
    """

    def __init__(self, stream: TextIO) -> None:
        super().__init__()
        self._stream = stream
        self._dropped_count = 0
        self._lines: queue.Queue[str | threading.Event | None] = queue.Queue(WAITING_LINES_MAX)
        self._writer = threading.Thread(target=self._write_lines, name="raftkv-log", daemon=True)
        self._writer.start()

    def emit(self, record: logging.LogRecord) -> None:
        """Queue one log line; if it is critical, wait until it has been written."""
        try:
            line = self.format(record)
        except (TypeError, ValueError) as error:
            # Another library logged arguments that do not match its format string.
            line = f"{_timestamp(record)} ERROR log_line_unreadable error={_text(error)}"
        try:
            self._lines.put_nowait(line)
        except queue.Full:
            self._dropped_count += 1
        if record.levelno >= logging.CRITICAL:
            self.flush()

    def flush(self) -> None:
        """Wait, with a timeout, until all queued lines are written."""
        if not self._writer.is_alive():
            return
        written = threading.Event()
        with contextlib.suppress(queue.Full):
            self._lines.put(written, timeout=_FLUSH_S)
            written.wait(_FLUSH_S)

    def close(self) -> None:
        """Write what is queued and end the thread. The stream stays open."""
        with contextlib.suppress(queue.Full):
            self._lines.put(None, timeout=_FLUSH_S)
            self._writer.join(_FLUSH_S)
        super().close()

    def _write_lines(self) -> None:
        while True:
            line = self._lines.get()
            if line is None:
                return
            if isinstance(line, threading.Event):
                line.set()
                continue
            dropped_count, self._dropped_count = self._dropped_count, 0
            if dropped_count:
                line = f"{line}\n{self.format(_dropped_record(dropped_count))}"
            # OSError: the reader is gone. ValueError: the stream is closed.
            with contextlib.suppress(OSError, ValueError):
                self._stream.write(f"{line}\n")
                self._stream.flush()


def _dropped_record(count: int) -> logging.LogRecord:
    """Return a record that reports the number of dropped lines."""
    fields = {"count": count, "reason": "standard error was not being read"}
    return logging.makeLogRecord(
        {"msg": "log_lines_dropped", "levelname": "WARNING", _FIELDS: fields}
    )


def _timestamp(record: logging.LogRecord) -> str:
    moment = datetime.fromtimestamp(record.created, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _plain(value: object) -> object:
    """Convert a value to a JSON type, truncating long strings."""
    if value is None or isinstance(value, bool | int):
        return value
    if isinstance(value, float) and math.isfinite(value):
        return value
    text = value if isinstance(value, str) else str(value)
    if len(text) > FIELD_CHARACTERS_MAX:
        return f"{text[:FIELD_CHARACTERS_MAX]}... ({len(text)} characters)"
    return text


def _text(value: object) -> str:
    """Format a value as a bare token if possible, otherwise as JSON."""
    plain = _plain(value)
    if isinstance(plain, str):
        simple = plain and plain.isascii() and plain.isprintable() and not set(plain) & set(' "=\\')
        return plain if simple else json.dumps(plain)
    return json.dumps(plain)


def _one_line(text: str) -> str:
    return text if text.isprintable() else json.dumps(text)
