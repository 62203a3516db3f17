"""Turns the entries of a cluster view (`admin.feed`) into facts for `raftkv.health`. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from raftkv.admin.reports import NodeReport
from raftkv.health.facts import Absence, Facts, NodeFacts, busy_absence
from raftkv.resp.busy_probe import Busy

type Entries = Mapping[str, Mapping[str, Any]]

_AWAITED = Absence("has not reported yet", may_vote=True)
_DIFFERS = (
    "its data differs from that of the other nodes, so its memory or disk is probably faulty. It "
    "stops once a majority confirms that; then replace its data directory"
)


def facts_of(entries: Entries, via: str = "", differed_ms: Mapping[str, int] = {}) -> Facts:
    """Return the facts of a view.

    Args:
        entries: Each member's last report, with its `reach` and `busy`.
        via: The node that has collected them, if any.
        differed_ms: When a node's data was last found to differ.
    """
    reports = {
        name: msgspec.convert({"started_ms": 0, **entry, "id": name}, NodeReport)
        for name, entry in entries.items()
    }
    current = {
        name: report
        for name, report in reports.items()
        if entries[name]["reach"] in ("self", "answers")
    }
    newest = max((current or reports).values(), key=lambda one: one.commit_index)
    roles = {one.id: one.role for one in newest.members}
    nodes = []
    for name in sorted(reports):
        if busy := entries[name].get("busy"):
            nodes.append(NodeFacts(id=name, absence=busy_absence(Busy(**busy))))
        elif name in current:
            differs = differed_ms.get(name, 0) > current[name].started_ms
            nodes.append(_node_facts(current[name], roles.get(name, ""), differs=differs))
        else:
            absence = _absence(name, entries[name]["reach"], via, current)
            nodes.append(NodeFacts(id=name, absence=absence))
    # This node may not have learned yet that they were added.
    nodes += [NodeFacts(id=name, absence=_AWAITED) for name in roles if name not in reports]
    return Facts(nodes=nodes, roles=roles, via=via)


def _node_facts(report: NodeReport, role: str, *, differs: bool) -> NodeFacts:
    warnings = report.warnings | {"failure": report.failure, "state": _DIFFERS if differs else ""}
    return NodeFacts(
        id=report.id,
        leads=report.role == "leader",
        is_witness=role == "witness",
        term=report.term,
        leader=report.leader,
        commit_index=report.commit_index,
        last_index=report.last_index,
        admitted=report.admitted,
        disk_full=report.disk_full,
        dataset_full=report.dataset_full,
        sync_ms=report.sync_ms,
        is_stopping=report.draining or bool(report.failure),
        unlinked=_unlinked(report),
        waiting_for=report.waiting_for,
        upgrade_waits_for=report.upgrade_waits_for,
        warnings={kind: text for kind, text in warnings.items() if text},
        version=report.version,
        has_cluster_id=bool(report.cluster_id or report.last_index),
    )


def _unlinked(report: NodeReport) -> frozenset[str]:
    # A link that drops its packets stays up for some seconds, but the leader notices the silence.
    return frozenset(peer.id for peer in report.peers if peer.link != "up" or peer.silent_ms)


def _absence(name: str, reach: str, via: str, current: Mapping[str, NodeReport]) -> Absence:
    if reach == "asked":
        return _AWAITED
    if reach == "silent":
        remedy = "Its process is frozen or overloaded, or the network drops its packets."
        return Absence("connected, but does not respond", remedy)
    peers = current[via].peers if via in current else ()
    cause = next(
        (re.sub(r"^\[Errno -?\d+\] ", "", one.link) for one in peers if one.id == name), ""
    )
    text = f"unreachable ({cause})" if cause else "unreachable"
    if via and (linked := [one.id for one in current.values() if name not in _unlinked(one)]):
        remedy = f"It runs, since it reaches {', '.join(linked)}. Check its network link to {via}."
    else:
        remedy = "If it is stopped, see its log and start it. If it runs, check the network."
    return Absence(text, remedy, is_stopped=True)
