"""Judges from a survey whether a cluster can spare a node. No I/O."""

from __future__ import annotations

from raftkv.cli.diagnosis import findings
from raftkv.cli.diagnosis.probe import ProbeResult
from raftkv.cli.diagnosis.survey import Survey
from raftkv.encoding.text import count_of
from raftkv.health.availability import TIMING_OUT_MS, why_not_counted
from raftkv.types.disk_speed import UNREPORTED_MS, is_much_slower


def _why_behind(node: ProbeResult, goal_index: int, synced_index: int) -> str:
    if (missing := goal_index - node.status.applied_index) > 0:
        return f"{missing} committed entries are not applied yet"
    if (missing := synced_index - int(node.status.fields.get("durable_index", synced_index))) > 0:
        return f"{missing} committed entries are not synced to its disk yet"
    voters = {str(one["id"]): one.get("connected", 1) for one in node.members if one.get("voter")}
    if node.status.node_id in voters and not all(voters.values()):
        return f"not linked to {', '.join(name for name in voters if not voters[name])}"
    if builds := node.status.fields.get("search_builds"):
        return f"building {builds} of its search indexes"
    return str(node.status.fields.get("lag_warning") or "")


def _why_slower_without_one(survey: Survey) -> str:
    """Name the disk that would hold up the writes if a faster voter stopped, or return ""."""
    voters = {str(member["id"]) for member in survey.members if member.get("voter")}
    reported = {one.node_id: one.fields.get("sync_ms") for one in survey.statuses}
    times = sorted(
        (UNREPORTED_MS if (sync_ms := reported.get(voter)) is None else int(sync_ms), voter)
        for voter in voters
    )
    quorum = len(voters) // 2 + 1
    if len(times) <= quorum:
        return ""
    (present_ms, _), (next_ms, node_id) = times[quorum - 1 : quorum + 1]
    is_worse = is_much_slower(next_ms, present_ms) or present_ms < TIMING_OUT_MS <= next_ms
    if reported.get(node_id) is None or not is_worse:
        return ""
    return f"{node_id}: its disk is slow, and writes would wait {next_ms} ms for each of its syncs"


def why_too_small(survey: Survey, *, counts_learners: bool = False) -> str:
    """Return why stopping some voter would stop the cluster even if all were well, or "".

    A cluster of one node passes: it has no rolling restart, and nobody expects one.
    """
    fields = survey.leader.status.fields if survey.leader and not survey.conflict else {}
    if not fields or fields.get("members") == 1:
        return ""
    voters = [
        member
        for member in survey.members
        if member.get("voter") or (counts_learners and member.get("role") == "learner")
    ]
    count = len(voters)
    if not survey.members:
        # The user may not list them.
        count = 2 if fields.get("voters_warning") else 1 if fields.get("quorum") == 1 else 3
    if count < 3:
        return f"with {count_of(count, 'voter')}, stopping one stops the cluster"
    with_data = [member["id"] for member in voters if member.get("role") != "witness"]
    return f"{with_data[0]} is the only voter with data" if len(with_data) == 1 else ""


def why_not_whole(survey: Survey, goal_index: int, synced_index: int = 0) -> str:
    """Return why a node could not be stopped now, or an empty string.

    Every member must count, have applied the log up to `goal_index`, and have synced it up to
    `synced_index`.
    """
    facts, leader = findings.facts_of(survey), survey.leader
    if leader is None or facts.leader is None or survey.conflict:
        return findings.headline(survey)[0]
    if len(survey.nodes) < leader.status.fields.get("members", 0):
        return "some members are unknown; name all in --nodes, or allow +raft|members"
    for one in facts.nodes:
        if why := why_not_counted(one, facts.leader):
            return f"{one.id or one.address}: {why}"
    for status in survey.statuses:
        # The links that are open stay, but a restarted node could open none.
        if " has expired: " in (why := str(status.fields.get("certificate_warning"))):
            return f"{status.node_id}: {why}"
    if why := _why_slower_without_one(survey):
        return why
    for node in survey.nodes:
        if why := _why_behind(node, goal_index, synced_index):
            return f"{node.status.node_id}: {why}"
    return ""


def why_not_replaceable(survey: Survey, node_id: str) -> str:
    """Return why a member must not get an empty disk now, or an empty string."""
    facts = findings.facts_of(survey)
    if facts.leader is None or survey.conflict:
        return findings.headline(survey)[0]
    nodes = {node.status.node_id: node for node in survey.nodes}
    if node_id not in nodes:
        return f"{node_id} is not a member"
    if (failure := nodes[node_id].failure) is None or failure.cause.role in ("busy", "loading"):
        return f"{node_id} still runs; stop it first"
    healthy = [voter for voter in facts.voters if not why_not_counted(voter, facts.leader)]
    if len(healthy) < facts.quorum:
        return f"only {len(healthy)} of the {len(facts.voters)} voters are healthy"
    return ""
