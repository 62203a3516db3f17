"""Turns a survey into facts for `raftkv.health`, with the remedies that only a client needs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from raftkv.cli.diagnosis.causes import Cause, ProbeFailure
from raftkv.cli.diagnosis.probe import ProbeResult
from raftkv.cli.diagnosis.survey import Survey
from raftkv.cli.target import Target
from raftkv.client.protocol import split_address
from raftkv.client.status import NodeStatus
from raftkv.health import availability, findings
from raftkv.health.facts import Absence, Facts, NodeFacts, busy_absence
from raftkv.health.note import Note

_NOT_CONNECTED = (Cause.UNKNOWN_HOST, Cause.REFUSED, Cause.UNREACHABLE)
_NOT_VOTING = ("down", "foreign", "waiting")
# Causes that a profile could have prevented.
_NOT_CONFIGURED = (
    Cause.NO_PASSWORD, Cause.TLS_REQUIRED, Cause.UNKNOWN_CA, Cause.CLIENT_CERTIFICATE_REQUIRED,
)  # fmt: skip
_NO_LOCAL_CLUSTER = (
    "`raftkv up` starts a cluster here; --nodes, RAFTKV_NODES or --profile selects another one."
)


def node_facts(status: NodeStatus) -> NodeFacts:
    """Return what a node's reply to RAFT STATUS says about its health."""
    fields = status.fields
    waiting_for, upgrade_waits_for = (
        tuple(filter(None, str(fields.get(name) or "").split(",")))
        for name in ("waiting_for", "upgrade_waits_for")
    )
    return NodeFacts(
        id=status.node_id,
        address=status.address,
        absence=Absence(status.error) if status.error else None,
        leads=status.role == "leader",
        is_witness=status.is_witness,
        term=status.term,
        leader=status.leader_id,
        commit_index=status.commit_index,
        last_index=status.last_index,
        admitted=bool(fields.get("admitted", 1)),
        disk_full=bool(fields.get("disk_full")),
        dataset_full=bool(fields.get("dataset_full")),
        sync_ms=int(fields.get("sync_ms", -1)),
        waiting_for=waiting_for,
        upgrade_waits_for=upgrade_waits_for,
        warnings={
            name.removesuffix("_warning"): str(text)
            for name, text in fields.items()
            if name.endswith("_warning") and text
        },
        address_token=str(fields.get("address_token") or ""),
        has_cluster_id=bool(status.cluster_id),
    )


def facts_of(survey: Survey, target: Target | None = None) -> Facts:
    """Return the facts of a survey. The remedies for absent nodes need the `target`."""
    # The links to a frozen node stay up for some seconds.
    frozen = {
        node.status.node_id
        for node in survey.nodes
        if node.failure and node.failure.cause is Cause.NO_REPLY
    }
    nodes = []
    for node in survey.nodes:
        facts = node_facts(node.status)
        if (failure := node.failure) is not None:
            absence = Absence(
                failure.text,
                node_remedy(node, survey, target) if target else "",
                has_replied=failure.cause.role != "down",
                may_vote=failure.cause.role not in _NOT_VOTING,
                is_stopped=failure.cause is Cause.REFUSED,
                busy=failure.busy,
            )
            nodes.append(replace(facts, absence=absence))
            continue
        unlinked = {str(one["id"]) for one in node.members if not one.get("connected", 1)}
        version = node.info.get("raftkv_version", "")
        nodes.append(replace(facts, unlinked=frozenset(unlinked | frozen), version=version))
    roles = {
        str(one["id"]): str(one.get("role") or ("voter" if one.get("voter") else ""))
        for one in survey.members
    }
    return Facts(nodes=nodes, roles=roles, conflict=survey.conflict)


def summary(statuses: Sequence[NodeStatus]) -> tuple[str, str]:
    """Return a one-line summary of the cluster's state, and its colour."""
    return _summary(Facts(nodes=list(map(node_facts, statuses))))


def headline(survey: Survey) -> tuple[str, str]:
    """Like `summary`, but does not suggest an outage if the command is at fault."""
    return _summary(facts_of(survey))


def _summary(facts: Facts) -> tuple[str, str]:
    leader = facts.leader
    if leader is None or facts.conflict:
        is_handed_over = not facts.conflict and any(node.leads for node in facts.up)
        return (availability.why_no_leader(facts), "yellow" if is_handed_over else "red")
    line = f"{leader.id} leads at {leader.address}; {availability.answering(facts)}"
    if len(facts.up) < len(facts.nodes):
        return (line, "yellow")
    if leader.upgrade_waits_for:
        line += f"; the upgrade waits for {', '.join(leader.upgrade_waits_for)}"
    return (line, "green")


def remedy(failure: ProbeFailure, target: Target) -> str:
    """Return the remedy for a failure, given where the command's settings came from."""
    cause = failure.cause
    if cause is Cause.UNKNOWN_HOST and target.source:
        return f"Check its spelling in {target.source}, and this machine's DNS."
    if cause in _NOT_CONFIGURED and target.unused_profile:
        return f"{cause.remedy} {target.unused_profile}"
    return cause.remedy


def node_remedy(node: ProbeResult, survey: Survey, target: Target) -> str:
    """Return the remedy for a node's failure, given what the other nodes know."""
    assert node.failure is not None
    cause = node.failure.cause
    if node.busy:
        return busy_absence(node.busy).remedy
    if cause in _NOT_CONNECTED and _is_linked(node.status.node_id, survey):
        return (
            "The node runs, since other nodes reach it. Check its client address in "
            "`raftkv member list`, and the network from here."
        )
    if cause is Cause.REFUSED and not target.source and not survey.members:
        return _NO_LOCAL_CLUSTER
    if cause is Cause.UNKNOWN_HOST and node.status.address not in target.addresses:
        return "Check this machine's DNS, or correct the address with `raftkv member move`."
    if cause.role == "down" and target.is_from_default_profile and not survey.members:
        return f"{cause.remedy} The addresses are those of the profile {target.source}."
    return remedy(node.failure, target)


def _is_linked(node_id: str, survey: Survey) -> bool:
    listed = (member for node in survey.nodes for member in node.members)
    return any(member["id"] == node_id and member.get("connected") for member in listed)


def strays(survey: Survey, target: Target) -> list[Note]:
    """Return a note on each given address that belongs to no member."""
    # A member that does not answer may have been given under another name or port.
    unclaimed = [
        node.status.address
        for node in survey.nodes
        if node.failure and node.status.address not in target.addresses
    ]
    # A waiting empty node knows only the members in its file, and an old copy those of its time.
    is_known = not all(one.awaits_pinned or one.is_old_copy for one in facts_of(survey).up)
    notes = []
    for stray in survey.strays:
        status = stray.status
        advice = f"Remove it from {target.source}." if target.source else ""
        if stray.failure is None:
            text = f"the node there, {status.node_id}, is not a member of this cluster"
        elif not is_known:
            text, advice = stray.failure.text, remedy(stray.failure, target)
        else:
            text = f"not the address of a member; {stray.failure.text}"
            if stray.failure.cause.role == "down" and unclaimed:
                same_host = _host(status.address) in map(_host, unclaimed)
                if same_host and target.tls() is not None:
                    continue
                advice = ""
            elif not target.source:
                # The default addresses are a guess, and a smaller cluster has fewer.
                continue
            elif len(survey.nodes) == 1:
                advice = (
                    "If it should be one, the node that answers has lost its disk and founded a "
                    f"second cluster: stop it. Otherwise remove the address from {target.source}."
                )
        notes.append((status.address, Note(text, advice)))
    return findings.grouped(notes)


def _host(address: str) -> str:
    return split_address(address)[0]


def notes(survey: Survey, target: Target) -> list[Note]:
    """Return everything that needs attention in a cluster, the most urgent first."""
    return [*findings.notes(facts_of(survey, target)), *strays(survey, target)]
