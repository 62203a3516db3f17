"""Examines the given nodes and all members that they name, and arranges one report per member.

All addresses are examined concurrently, so a node that hangs does not hide the others.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, replace
from typing import Any

import click

from raftkv.cli.diagnosis.causes import Cause, ProbeFailure
from raftkv.cli.diagnosis.probe import ProbeResult, examine, failed
from raftkv.cli.target import Target
from raftkv.client.cluster_check import several_clusters
from raftkv.client.status import NodeStatus
from raftkv.client.topology import ADDRESSES_MAX
from raftkv.resp.busy_probe import Busy


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of a cluster.

    Attributes:
        nodes: One report per member, or per address if no node listed the members.
        members: The member list of the node that is most up to date.
        strays: Reports on given addresses that belong to no member.
        conflict: Names the clusters, if the nodes belong to more than one.
    """

    nodes: Sequence[ProbeResult]
    members: Sequence[dict[str, Any]] = ()
    strays: Sequence[ProbeResult] = ()
    conflict: str = ""

    @property
    def cluster_id(self) -> str:
        """The id that the members gave; empty if none did."""
        return next((one.cluster for one in self.nodes if one.cluster and not one.failure), "")

    @property
    def statuses(self) -> list[NodeStatus]:
        return [node.status for node in self.nodes]

    @property
    def leader(self) -> ProbeResult | None:
        """The node that claims to lead in the highest term."""
        leaders = [node for node in self.nodes if node.status.is_leader]
        return max(leaders, key=lambda node: node.status.term, default=None)


def survey(target: Target, *, longest_s: float, also: Sequence[str] = ()) -> Survey:
    """Examine a cluster.

    Args:
        target: Its addresses and credentials.
        longest_s: Time limit.
        also: Members from an earlier survey, in case the given nodes have stopped since.
    """
    try:
        tls, login = target.tls(), target.login()
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    end_s = time.monotonic() + longest_s
    futures: dict[str, Future[ProbeResult]] = {}
    with ThreadPoolExecutor(max_workers=ADDRESSES_MAX) as threads:

        def start(addresses: Sequence[str]) -> set[Future[ProbeResult]]:
            new = [one for one in dict.fromkeys(addresses) if one not in futures]
            new = new[: ADDRESSES_MAX - len(futures)]
            for address in new:
                futures[address] = threads.submit(
                    examine,
                    address,
                    tls=tls,
                    has_certificate=bool(target.access.cert),
                    login=login,
                    end_s=end_s,
                    cluster_id=target.cluster_id,
                )
            return {futures[address] for address in new}

        pending = start([*target.addresses, *also])
        while pending:
            done, pending = wait(pending, return_when=FIRST_COMPLETED)
            for future in done:
                pending |= start(future.result().addresses)
    reports = [future.result() for future in futures.values()]
    conflict = several_clusters({one.status.address: one.cluster for one in reports})
    return replace(arrange(reports, target.addresses), conflict=conflict)


def arrange(reports: Sequence[ProbeResult], given: Sequence[str]) -> Survey:
    """Match reports to members. Reports on `given` addresses must come first."""
    answered = [one for one in reports if one.failure is None]
    if not answered:
        return Survey(sorted(reports, key=lambda one: one.status.address))
    # A stale address may by now belong to another cluster; most given addresses decide.
    first = max(
        answered,
        key=lambda one: (
            bool(one.cluster),
            sum(other.status.address in given and _same_cluster(one, other) for other in answered),
        ),
    )
    answered = [one for one in answered if _same_cluster(first, one)]
    best = max(answered, key=lambda one: (one.status.commit_index, one.status.is_leader))
    by_id = {one.status.node_id: one for one in reversed(answered)}
    silent = {one.status.address: one for one in reports if one.failure is not None}
    if not best.members:
        down = [silent[one] for one in sorted(silent) if one in (best.addresses or silent)]
        nodes = [by_id[node] for node in sorted(by_id)] + down
    else:
        nodes = []
        for member in best.members:
            node = str(member["id"])
            found = by_id.get(node) or silent.get(str(member["client"]))
            nodes.append(_named(_with_busy(found or _displaced(member), node, answered), node))
        nodes.sort(key=lambda one: (one.failure is not None, one.status.node_id))
    ids = {one.status.node_id for one in nodes}
    shown = {one.status.address for one in nodes}
    strays = [
        one
        for one in reports
        if one.status.address in given
        and (one.failure is None or one.status.address not in shown)
        and not (one in answered and one.status.node_id in ids)
    ]
    return Survey(nodes, best.members, strays)


def _same_cluster(one: ProbeResult, other: ProbeResult) -> bool:
    """Whether two nodes have one cluster id; without ids, whether they might share a member."""
    if one.cluster and other.cluster:
        return one.cluster == other.cluster
    peers = [{member.get("peer") for member in report.members} for report in (one, other)]
    return not all(peers) or bool(peers[0] & peers[1])


def _with_busy(report: ProbeResult, node: str, answered: Sequence[ProbeResult]) -> ProbeResult:
    """Add what other nodes know about the long command of one that did not reply."""
    if report.failure is None or report.failure.cause not in (Cause.NO_REPLY, Cause.BUSY):
        return report
    for member in (one for other in answered for one in other.members):
        if member["id"] == node and "busy_ms" in member:
            stop_id = str(member.get("busy_id", ""))
            # The node's own answer is the later one.
            busy = report.busy or Busy(int(member["busy_ms"]), is_applying=not stop_id)
            busy = busy._replace(stop_id="" if busy.is_applying else stop_id)
            return failed(report.status.address, ProbeFailure(Cause.BUSY, busy=busy))
    return report


def _named(report: ProbeResult, node: str) -> ProbeResult:
    return replace(report, status=replace(report.status, node_id=node))


def _displaced(member: dict[str, Any]) -> ProbeResult:
    return failed(str(member["client"]), ProbeFailure(Cause.OTHER_NODE))
