"""The cluster view shown on a node's live page, as snapshots and incremental updates.

The view is rebuilt once per update interval and shared by all browsers. `beat` numbers the views,
`change` is the difference from the previous view, and `snapshot` is the whole view. The samples of
the last minutes are sent only in `opening`, and after missed ones have arrived: a page extends its
charts from the reports. Every message has the `verdict` of `raftkv.health` on the whole view.

Invariants: applying change N+1 to view N gives view N+1; events are bounded, and each is sent once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from raftkv.admin.health_facts import Entries, facts_of
from raftkv.admin.peer_reports import Peer, ReportExchange
from raftkv.admin.reports import NodeReport
from raftkv.admin.sample_exchange import SampleExchange
from raftkv.health.verdict import Verdict, judge
from raftkv.observe.event_log import RecordedEvent
from raftkv.resp.busy_probe import Busy
from raftkv.types import NodeId
from raftkv.types.own_databases import Databases, report_within

# Version of the message format; a page that expects another version asks to be reloaded.
FORMAT: Final = 1
# Limit: events in the view.
EVENTS_MAX: Final = 1000
# A connected node that has not responded for this long is shown as silent.
SILENT_S: Final = 1.5
# A page that has missed more views than this has a hole in its charts, and gets `opening` again.
MISSED_BEATS_MAX: Final = 40

_ENCODER = msgspec.json.Encoder()
_PARTS = msgspec.json.Decoder(dict[str, msgspec.Raw])


def changes_between(
    before: Mapping[str, dict[str, Any]], now: Mapping[str, dict[str, Any]]
) -> dict[str, dict[str, Any] | None]:
    """Return the changed fields of each node, and None for each node that was removed."""
    changes: dict[str, dict[str, Any] | None] = {name: None for name in before if name not in now}
    for name, entry in now.items():
        known = before.get(name, {})
        changed = {
            key: value for key, value in entry.items() if key not in known or known[key] != value
        }
        if changed:
            changes[name] = changed
    return changes


class Feed:
    """This node's view of the cluster.

    Attributes:
        beat: Number of the latest view.
        change: The message that updates the previous view to the latest.
    """

    def __init__(
        self,
        exchange: ReportExchange,
        samples: SampleExchange,
        *,
        wall_ms: Callable[[], int],
        monotonic_s: Callable[[], float],
        busy_peers: Callable[[], Mapping[str, Busy]] = dict,
    ) -> None:
        """Create an empty view.

        Args:
            exchange: Requests reports from the other nodes.
            samples: Has the recent samples of all nodes.
            wall_ms: Returns Unix time in milliseconds.
            monotonic_s: The clock that `exchange` uses.
            busy_peers: Returns the long command of each busy peer.
        """
        self.beat = 0
        self.change = b""
        self._exchange = exchange
        self._busy_peers = busy_peers
        self._samples = samples
        self._backfills = samples.backfills
        # Snapshots up to this view have samples, for pages that missed the change with a backfill.
        self._resend_beat = 0
        self._opening = b""
        self._wall_ms = wall_ms
        self._monotonic_s = monotonic_s
        self._own: NodeReport | None = None
        self._nodes: dict[str, dict[str, Any]] = {}
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._new_events: list[dict[str, Any]] = []
        self._process = 0
        self._last_event = 0
        self._heard_ms: dict[str, int] = {}
        self._differed_ms: dict[str, int] = {}
        self._began_s = 0.0
        self._verdicts: dict[Databases, Verdict | None] = {}
        exchange.on_events = self._take_events

    def ask(self, origins: Sequence[str]) -> None:
        """Collect this node's status report, and request those of the other members."""
        own, events = self._exchange.own(self._process, self._last_event)
        self._own, self._process = own, own.started_ms
        if events:
            self._last_event = events[-1].number
            self._take_events(own, events)
        others = [NodeId(member.id) for member in own.members if member.id != own.id]
        self._exchange.ask(others, origins)

    def is_waiting(self, patience_s: float) -> bool:
        """Whether a request sent within the last `patience_s` seconds is still unanswered."""
        return self._exchange.is_waiting(patience_s)

    def advance(self) -> None:
        """Build the next cluster view from the latest status reports."""
        own = self._own
        if own is None:
            return
        links = {peer.id: peer.link for peer in own.peers}
        nodes = {own.id: self._entry(own, {"reach": "self", "busy": None})}
        for member in own.members:
            if member.id != own.id:
                peer = self._exchange.peers.get(NodeId(member.id)) or Peer()
                nodes[member.id] = self._peer_entry(member.id, peer, links.get(member.id, ""))
        changes = changes_between(self._nodes, nodes)
        self._nodes, self._verdicts = nodes, {}
        if not self.beat:
            self._began_s = self._monotonic_s()
        self.beat += 1
        self._opening = b""
        events, self._new_events = self._new_events, []
        # The first view is never sent as a change.
        is_backfilled = self._backfills != self._samples.backfills and self.beat > 1
        self._backfills = self._samples.backfills
        if is_backfilled:
            self._resend_beat = self.beat + MISSED_BEATS_MAX
        self.change = self._message("change", changes, events, with_samples=is_backfilled)

    def while_busy(self, busy: Busy) -> bytes:
        """Return a change that belongs to no view: this node is busy, and hears from no other."""
        nodes = {
            name: {"busy": busy._asdict() if entry["reach"] == "self" else None}
            for name, entry in self._nodes.items()
        }
        view = {name: entry | nodes[name] for name, entry in self._nodes.items()}
        # All users get the same message.
        return self._message("change", nodes, [], verdict=self._judge(view, frozenset()))

    def within(self, message: bytes, databases: Databases) -> bytes:
        """Return the latest snapshot or change as a user of these databases sees it."""
        if databases is None:
            return message
        parts = _PARTS.decode(message)
        reports = msgspec.json.decode(parts["nodes"])
        nodes = {name: one and report_within(one, databases) for name, one in reports.items()}
        return _ENCODER.encode({**parts, "nodes": nodes, "verdict": self._verdict(databases)})

    def opening(self) -> bytes:
        """Return the latest cluster view in full, with the samples of the last minutes."""
        # Encoded once per view, however many pages connect.
        self._opening = self._opening or self._message(
            "snapshot", self._nodes, list(self._events), with_samples=True
        )
        return self._opening

    def snapshot(self) -> bytes:
        """Return the latest cluster view in full, as one message."""
        if self.beat <= self._resend_beat:
            return self.opening()
        return self._message("snapshot", self._nodes, list(self._events))

    def clear(self) -> None:
        """Drop all state; called when the last browser disconnects."""
        self.beat = self._resend_beat = 0
        self._opening = b""
        self._own = None
        self._nodes = {}
        self._events.clear()
        self._new_events = []
        self._process = self._last_event = 0
        self._heard_ms, self._differed_ms, self._verdicts = {}, {}, {}
        self._exchange.forget()

    def _verdict(self, databases: Databases) -> Verdict | None:
        if databases not in self._verdicts:
            self._verdicts[databases] = self._judge(self._nodes, databases)
        return self._verdicts[databases]

    def _judge(self, view: Entries, databases: Databases) -> Verdict | None:
        """Return the verdict on a view; None while the first reports are on their way."""
        is_early = self._monotonic_s() - self._began_s < SILENT_S
        is_awaited = any(entry["reach"] == "asked" for entry in view.values())
        if self._own is None or not view or (is_early and is_awaited):
            return None
        if databases is not None:
            view = {name: report_within(dict(entry), databases) for name, entry in view.items()}
        return judge(facts_of(view, self._own.id, self._differed_ms))

    def _message(
        self, kind: str, nodes: object, events: object, *, with_samples: bool = False,
        verdict: Verdict | None = None,
    ) -> bytes:  # fmt: skip
        samples = {"series": self._samples.everything()} if with_samples else {}
        return _ENCODER.encode(
            {
                "kind": kind,
                "format": FORMAT,
                "beat": self.beat,
                "at_ms": self._wall_ms(),
                "node": self._own.id if self._own is not None else "",
                "nodes": nodes,
                "events": events,
                "verdict": verdict or self._verdict(None),
                **samples,
            }
        )

    def _entry(self, report: NodeReport | None, reach: dict[str, Any]) -> dict[str, Any]:
        known = msgspec.to_builtins(report) if report is not None else {}
        return {**known, "known": report is not None, "heard_ms": 0, "round_trip_ms": None, **reach}

    def _peer_entry(self, name: str, peer: Peer, link: str) -> dict[str, Any]:
        """Return a peer's last report, with its reachability and age."""
        now_s = self._monotonic_s()
        reach, heard_ms = "answers", 0
        busy = self._busy_peers().get(name)
        if link != "up":
            reach = "down"
        elif busy is None and peer.asked_s is not None and now_s - peer.asked_s > SILENT_S:
            reach = "silent"
        elif peer.report is None:
            reach = "asked"
        if reach in ("down", "silent") and peer.report is not None:
            # Computed only once, so that an unreachable node causes no further updates.
            heard_ms = self._heard_ms.get(name) or (
                self._wall_ms() - round((now_s - peer.heard_s) * 1000)
            )
            self._heard_ms[name] = heard_ms
        else:
            self._heard_ms.pop(name, None)
        trip = peer.round_trip_ms if reach == "answers" and busy is None else None
        return self._entry(
            peer.report,
            {
                "id": name,
                "reach": reach,
                "heard_ms": heard_ms,
                "round_trip_ms": trip,
                "busy": busy and busy._asdict(),
            },
        )

    def _take_events(self, report: NodeReport, events: Sequence[RecordedEvent]) -> None:
        for event in events:
            entry = {
                "id": f"{report.id}/{report.started_ms}/{event.number}",
                "node": report.id,
                "at_ms": event.at_ms,
                "name": event.name,
                "fields": event.fields,
            }
            if event.name in ("state_differs", "state_diverged"):
                self._differed_ms[str(event.fields.get("peer", report.id))] = event.at_ms
            self._events.append(entry)
            self._new_events.append(entry)
