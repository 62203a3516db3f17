"""What `raftkv backup follow` prints."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import Final

from raftkv.backup.follow import BackedUp, Damaged, Followed, Outcome, Postponed, Pruned
from raftkv.backup.moments import format_time
from raftkv.cli import terminal
from raftkv.cli.commands.backups.reading import header_fields, summary
from raftkv.encoding.text import count_of
from raftkv.errors import DamagedDataError
from raftkv.kv.state.wall_time import to_wall_time

# Time between two reports that say the same.
REPORT_S: Final = 10.0


class Reporter:
    """Prints each change in the state of `follow`, and its lag at intervals."""

    def __init__(self, directory: str, complete_ms: int | None, *, as_json: bool) -> None:
        """`complete_ms` is the Unix time up to which the archive is stored; None if unknown."""
        self._directory = directory
        self._as_json = as_json
        # When the archive was last complete. Until a node answers, the local clock has to tell.
        self._complete_s: float | None = None
        if complete_ms is not None:
            age_s = datetime.now(UTC).timestamp() - complete_ms / 1000
            self._complete_s = time.monotonic() - max(0, age_s)
        self._due_s = 0.0
        self._state = ""

    def report(self, outcome: Outcome) -> None:

        now_s = time.monotonic()
        if isinstance(outcome, BackedUp):
            self._state = ""
            self._backed_up(outcome)
        elif isinstance(outcome, Followed):
            span, lag_entries, lag_ms = outcome
            self._complete_s = now_s - lag_ms / 1000
            # Under load, many replies leave the archive behind for a moment; that is no change.
            is_behind = lag_entries and self._state != "current"
            if self._is_due("behind" if is_behind else "current", now_s):
                until = format_time(span.until_wall_ms)
                self._say(
                    f"complete up to revision {span.revision} at {until}; "
                    f"lag {lag_entries} entries, {lag_ms / 1000:.1f} s",
                    "progress",
                    revision=span.revision,
                    time=until,
                    lag_entries=lag_entries,
                    lag_s=lag_ms / 1000,
                )
        elif isinstance(outcome, Damaged):
            self.damaged(outcome.error, "`raftkv backup verify` names the last good revision")
        elif isinstance(outcome, Pruned):
            text = f"deleted {count_of(len(outcome.files), 'file')} that --keep does not need"
            self._say(text, "pruned", files=list(map(str, outcome.files)))
        elif isinstance(outcome, Postponed):
            text = f"cannot take a new backup now: {'; '.join(outcome.reasons)}"
            self._say(text, "postponed", reasons=outcome.reasons)
        elif self._is_due("stalled", now_s):
            lag_s = None if self._complete_s is None else round(now_s - self._complete_s, 3)
            lag = "unknown" if lag_s is None else f"{lag_s:.1f} s"
            text = f"stalled, lag {lag}: {'; '.join(outcome.reasons)}"
            self._say(text, "stalled", lag_s=lag_s, reasons=outcome.reasons)

    def damaged(self, error: DamagedDataError, remark: str) -> None:
        text = f"{error}; {remark}. Taking a new backup"
        self._say(text, "damaged", file=error.file, reason=error.detail)

    def _is_due(self, state: str, now_s: float) -> bool:
        if state == self._state and now_s < self._due_s:
            return False
        self._state, self._due_s = state, now_s + REPORT_S
        return True

    def _backed_up(self, outcome: BackedUp) -> None:

        header, span, history = outcome
        if history is not None:
            self._say(
                "the cluster has left the archived history, as after `wal skip` or a return to "
                f"copies of its disks; its files stay, and the new history is in {history}",
                "diverged",
                directory=str(history),
                after_revision=span and span.revision,
            )
        elif span is not None:
            first = format_time(span.until_wall_ms)
            last = format_time(to_wall_time(header.meta.log_time_ms, header.wall_offset_ms))
            self._say(
                f"no node has a log that is known to continue the archive; the span after "
                f"revision {span.revision} at {first} and before revision {header.meta.revision} "
                f"at {last} is missing",
                "gap",
                after_revision=span.revision,
                after_time=first,
                before_revision=header.meta.revision,
                before_time=last,
            )
        self._say(f"new backup: {summary(header)}", "backup", **header_fields(header))

    def _say(self, text: str, event: str, **fields: object) -> None:
        if self._as_json:
            terminal.echo_json({"event": event, **fields})
        elif event not in ("progress", "backup", "pruned"):
            terminal.echo_warning(f"{self._directory}: {text}")
        else:
            terminal.echo_value(f"{self._directory}: {text}")
