"""State shown on the lab's page: the nodes and the active faults.

Uses the message format of `admin.feed` with one extra field, `lab`, so the page offers the same
views as a node's live page. The messages contain everything that the page shows, so recording them
is enough to replay the run (`lab.replay_file`).

Not thread-safe: use it from one event loop.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from raftkv.admin.feed import EVENTS_MAX, FORMAT, changes_between
from raftkv.health.verdict import Verdict
from raftkv.lab.checker import WriteOutcome
from raftkv.lab.cluster import LabCluster, LabNode
from raftkv.lab.load import LabLoad, now_us
from raftkv.lab.manual_faults import CLOCK_AHEAD_MS
from raftkv.lab.narration import Narration
from raftkv.lab.replay_file import Recording
from raftkv.lab.reports import Reports
from raftkv.lab.verdicts import judge_lab
from raftkv.lab.web_control import WebControl
from raftkv.types.own_databases import Databases

# The history and the store keep growing, so the clients are throttled once no page has been open
# for this long.
FORGOTTEN_S: Final = 600.0
# A shorter time without an acknowledged write is no problem.
_PAUSE_MS: Final = 1000
_PULSE_SLICES: Final = 60
_PULSE_SLICE_US: Final = 250_000
# An event this far in the future was stamped by a clock with an injected offset.
_FUTURE_MS: Final = 60_000

_ENCODER = msgspec.json.Encoder()


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


class LabPageState:
    """Page state of one lab; implements `admin.pages.Picture`.

    Args:
        cluster: A running cluster.
        load: The lab's clients.
        reports: The nodes' reports.
        narration: The narration.
        control: Decides which actions are allowed.
        recording: Receives every change message.

    Attributes:
        beat: Sequence number of the latest state.
        change: Message with the changes from the previous state.
    """

    def __init__(
        self, cluster: LabCluster, load: LabLoad, reports: Reports, narration: Narration,
        control: WebControl, recording: Recording,
    ) -> None:  # fmt: skip
        self.beat = 0
        self.change = b""
        self._cluster = cluster
        self._load = load
        self._reports = reports
        self._narration = narration
        self._control = control
        self._recording = recording
        self._nodes: dict[str, dict[str, Any]] = {}
        self._lab: dict[str, Any] = {}
        self._verdict: Verdict | None = None
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._heard_ms: dict[str, int] = {}
        # When a browser last had the page open.
        self._looked_s = time.monotonic()

    def ask(self, origins: Sequence[str]) -> None:
        """Throttle the lab's clients if no browser has had the page open recently."""
        now_s = time.monotonic()
        if origins:
            self._looked_s = now_s
        self._load.is_resting = now_s - self._looked_s > FORGOTTEN_S

    def is_waiting(self, patience_s: float) -> bool:
        """Return False, because the nodes push their reports and the lab never waits for one."""
        return False

    def clear(self) -> None:
        """Do nothing: the run continues while no page is open."""

    def advance(self) -> None:
        """Compute the page's next state and record its difference from the previous one."""
        nodes = {node.id: self._entry(node) for node in self._cluster.nodes}
        lab = self._state()
        self._verdict = judge_lab(self._cluster, self._reports, write_error=self._write_error(lab))
        changed = {key: value for key, value in lab.items() if self._lab.get(key) != value}
        events = [self._correct_time(event) for event in self._reports.take_events()]
        self._events.extend(events)
        self.beat += 1
        news = self._narration.take_changes()
        self.change = self._message(
            "change", changes_between(self._nodes, nodes), events, {**changed, "story": news}
        )
        self._nodes, self._lab = nodes, lab
        self._recording.take(self.change)

    def snapshot(self) -> bytes:
        """Return the latest state as one message."""
        lab = {**self._lab, "story": self._narration.everything()}
        return self._message("snapshot", self._nodes, list(self._events), lab)

    def opening(self) -> bytes:
        """Return the same as `snapshot`: the lab's charts begin when its page is opened."""
        return self.snapshot()

    def within(self, message: bytes, databases: Databases) -> bytes:
        """Return the message unchanged, because the lab has no users."""
        return message

    @staticmethod
    def _write_error(lab: dict[str, Any]) -> str | None:
        """Return what the lab's own writes say against the cluster's health."""
        if lab["silent_ms"] <= _PAUSE_MS:
            return None
        return f"no write has been acknowledged for {lab['silent_ms'] // 1000} s"

    def _message(self, kind: str, nodes: object, events: object, lab: object) -> bytes:
        return _ENCODER.encode({
            "kind": kind, "format": FORMAT, "beat": self.beat, "at_ms": _wall_ms(), "node": "lab",
            "nodes": nodes, "events": events, "lab": lab, "verdict": self._verdict,
        })  # fmt: skip

    def _entry(self, node: LabNode) -> dict[str, Any]:
        """Return a node's entry in the format of `admin.feed`."""
        latest, entry = self._reports.latest[node.id], self._reports.entry(node)
        heard_ms = 0
        if entry["reach"] != "answers" and latest.report:
            heard_ms = self._heard_ms.setdefault(
                node.id, _wall_ms() - round(1000 * (time.monotonic() - latest.heard_s))
            )
        else:
            self._heard_ms.pop(node.id, None)
        return {**entry, "heard_ms": heard_ms, "round_trip_ms": None}

    @staticmethod
    def _correct_time(event: dict[str, Any]) -> dict[str, Any]:
        """Return the event with any injected clock offset removed from its time."""
        if event["at_ms"] > _wall_ms() + _FUTURE_MS:
            return {**event, "at_ms": event["at_ms"] - CLOCK_AHEAD_MS}
        return event

    def _state(self) -> dict[str, Any]:
        """Return the `lab` field of a message to the page."""
        control, links, load = self._control, self._cluster.links, self._load
        following = control.following
        silent_us = now_us() - load.last_acknowledged_us if load.last_acknowledged_us else 0
        return {
            "mode": control.mode.value,
            "failure": control.failure,
            "cut": [list(one) for one in links.directions if links.is_cut(one)],
            "slow": [list(one) for one in links.directions if links.is_slow(one)],
            "states": {node.id: self._state_of(node) for node in self._cluster.nodes},
            "full": [node.id for node in self._cluster.nodes if node.fault_flags.disk_full],
            "wrong": [node.id for node in self._cluster.nodes if node.fault_flags.wall_offset_ms],
            "held": [list(one) for one in control.manual_faults.held],
            "acknowledged": load.counts[WriteOutcome.ACKNOWLEDGED],
            "refused": load.counts[WriteOutcome.REFUSED],
            "unknown": load.counts[WriteOutcome.UNKNOWN],
            "recorded": self._recording.is_open,
            "pulse": load.rates(_PULSE_SLICES, _PULSE_SLICE_US, now_us()),
            "silent_ms": silent_us // 100_000 * 100 if silent_us > _PULSE_SLICE_US else 0,
            "scenarios": [[one.name, one.title] for one in control.scenarios],
            "scenario": control.scenario.name if control.scenario is not None else "",
            "following": following.name if following is not None else "",
            "checks": [
                {"promise": check.promise, "problems": list(check.problems)}
                for check in control.checks
            ],
        }

    def _state_of(self, node: LabNode) -> str:
        """Return the state of a node's process in one word."""
        if not node.is_running:
            return "down"
        if node.is_paused:
            return "frozen"
        return "running" if self._reports.latest[node.id].is_linked else "starting"
