"""Has `raftkv.health` judge the lab's cluster, with what only the lab knows about its faults."""

from __future__ import annotations

from dataclasses import replace

from raftkv.admin.health_facts import facts_of
from raftkv.health.verdict import Verdict, judge
from raftkv.lab.cluster import LabCluster
from raftkv.lab.reports import Reports


def judge_lab(
    cluster: LabCluster, reports: Reports, *, write_error: str | None = None,
    is_forecast: bool = False,
) -> Verdict:  # fmt: skip
    """Return the verdict of an observer who sees both sides of every partition.

    Args:
        cluster: A running cluster.
        reports: Its nodes' reports.
        write_error: As in `health.facts.Facts`.
        is_forecast: Whether to judge a disk that was filled as if its node had noticed.
    """
    entries = {}
    for node in cluster.nodes:
        entry = reports.entry(node)
        is_filled = is_forecast and node.fault_flags.disk_full
        entries[node.id] = {**entry, "disk_full": True} if is_filled else entry
    facts, links = facts_of(entries), cluster.links
    cut = [direction for direction in links.directions if links.is_cut(direction)]
    lost = {node.id for node in cluster.nodes if not node.can_respond()}
    nodes = [
        replace(one, unlinked=one.unlinked | lost | {to for name, to in cut if name == one.id})
        for one in facts.nodes
    ]
    return judge(replace(facts, nodes=nodes, write_error=write_error))
