"""What the page of a lab shows: the nodes as they are, and what is done to them.

Speaks the messages of `observe.feed`, so that the page has the views of every node's page,
with one field more, `lab`. All that a visitor sees is in these messages: whoever keeps
them can show the run again (`lab.replay_file`).

Owns the picture and its numbering. Not thread-safe: belongs to one event loop. Users:
lab.site. Tests: tests/unit/lab/test_page_state.py.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from raftkv.lab.checker import Outcome
from raftkv.lab.cluster import LabCluster, LabNode
from raftkv.lab.load import LabLoad, now_us
from raftkv.lab.manual_faults import CLOCK_AHEAD_MS
from raftkv.lab.narration import Book
from raftkv.lab.replay_file import Recording
from raftkv.lab.reports import Reports
from raftkv.lab.web_session import Guide
from raftkv.observe.feed import EVENTS_MAX, FORMAT, changes_between

# What clients were told is remembered, and the store grows: after so long without a page open
# they write little.
FORGOTTEN_S: Final = 600.0
_PULSE_SLICES: Final = 60
_PULSE_SLICE_US: Final = 250_000
# An event that seems to come from the future was stamped by a clock set wrong here.
_FUTURE_MS: Final = 60_000

_ENCODER = msgspec.json.Encoder()


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


class LabPicture:
    """The picture of one lab; implements `observe.pages.Picture`.

    Args:
        cluster: Running.
        load: Of its clients.
        reports: Of its nodes.
        book: The story.
        guide: Says what may be done.
        recording: Takes each message that leads from one picture to the next.

    Attributes:
        beat: Number of the newest picture.
        change: The message that leads there from the one before.
    """

    def __init__(
        self, cluster: LabCluster, load: LabLoad, reports: Reports, book: Book, guide: Guide,
        recording: Recording,
    ) -> None:  # fmt: skip
        self.beat = 0
        self.change = b""
        self._cluster = cluster
        self._load = load
        self._reports = reports
        self._book = book
        self._guide = guide
        self._recording = recording
        self._nodes: dict[str, dict[str, Any]] = {}
        self._lab: dict[str, Any] = {}
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._heard_ms: dict[str, int] = {}
        # When a browser last had the page open.
        self._looked_s = time.monotonic()

    def ask(self, origins: Sequence[str]) -> None:
        """Let the clients rest in a lab that was forgotten; the nodes tell by themselves."""
        now_s = time.monotonic()
        if origins:
            self._looked_s = now_s
        self._load.is_resting = now_s - self._looked_s > FORGOTTEN_S

    def is_waiting(self, patience_s: float) -> bool:
        """Wait for nobody."""
        return False

    def clear(self) -> None:
        """Keep everything: the run goes on when no page is open."""

    def advance(self) -> None:
        """Make the next picture of what is known now, and record it."""
        nodes = {node.id: self._entry(node) for node in self._cluster.nodes}
        lab = self._state()
        changed = {key: value for key, value in lab.items() if self._lab.get(key) != value}
        events = [self._in_time(event) for event in self._reports.take_events()]
        self._events.extend(events)
        self.beat += 1
        news = self._book.take_news()
        self.change = self._message(
            "change", changes_between(self._nodes, nodes), events, {**changed, "story": news}
        )
        self._nodes, self._lab = nodes, lab
        self._recording.take(self.change)

    def snapshot(self) -> bytes:
        """Return the newest picture as one message."""
        lab = {**self._lab, "story": self._book.everything()}
        return self._message("snapshot", self._nodes, list(self._events), lab)

    def _message(self, kind: str, nodes: object, events: object, lab: object) -> bytes:
        return _ENCODER.encode({
            "kind": kind, "format": FORMAT, "beat": self.beat, "at_ms": _wall_ms(), "node": "lab",
            "nodes": nodes, "events": events, "lab": lab,
        })  # fmt: skip

    def _entry(self, node: LabNode) -> dict[str, Any]:
        """Return a node as `observe.feed` tells of it."""
        told = self._reports.told[node.id]
        reach = told.reach
        if node.is_paused:
            reach = "silent"
        heard_ms = 0
        if reach != "answers" and told.report:
            heard_ms = self._heard_ms.setdefault(
                node.id, _wall_ms() - round(1000 * (time.monotonic() - told.heard_s))
            )
        else:
            self._heard_ms.pop(node.id, None)
        return {
            **told.report, "id": node.id, "known": bool(told.report), "reach": reach,
            "heard_ms": heard_ms, "round_trip_ms": None,
        }  # fmt: skip

    @staticmethod
    def _in_time(event: dict[str, Any]) -> dict[str, Any]:
        """Return an event with the time at which it happened."""
        if event["at_ms"] > _wall_ms() + _FUTURE_MS:
            return {**event, "at_ms": event["at_ms"] - CLOCK_AHEAD_MS}
        return event

    def _state(self) -> dict[str, Any]:
        """Return what the panel shows."""
        guide, links, load = self._guide, self._cluster.links, self._load
        following = guide.following
        silent_us = now_us() - load.last_acknowledged_us if load.last_acknowledged_us else 0
        return {
            "mode": guide.mode.value,
            "failure": guide.failure,
            "cut": [list(one) for one in links.directions if links.is_cut(one)],
            "slow": [list(one) for one in links.directions if links.is_slow(one)],
            "states": {node.id: self._state_of(node) for node in self._cluster.nodes},
            "full": [node.id for node in self._cluster.nodes if node.wishes.disk_full],
            "wrong": [node.id for node in self._cluster.nodes if node.wishes.wall_offset_ms],
            "held": [list(one) for one in guide.hands.held],
            "acknowledged": load.counts[Outcome.ACKNOWLEDGED],
            "refused": load.counts[Outcome.REFUSED],
            "unknown": load.counts[Outcome.UNKNOWN],
            "recorded": self._recording.is_open,
            "pulse": load.rates(_PULSE_SLICES, _PULSE_SLICE_US, now_us()),
            "silent_ms": silent_us // 100_000 * 100 if silent_us > _PULSE_SLICE_US else 0,
            "scenarios": [[one.name, one.title] for one in guide.scenarios],
            "scenario": guide.scenario.name if guide.scenario is not None else "",
            "following": following.name if following is not None else "",
            "verdict": [
                {"promise": check.promise, "problems": list(check.problems)}
                for check in guide.checks
            ],
        }

    def _state_of(self, node: LabNode) -> str:
        """Return what became of a process, in one word."""
        if not node.is_running:
            return "down"
        if node.is_paused:
            return "frozen"
        return "running" if self._reports.told[node.id].is_linked else "starting"
