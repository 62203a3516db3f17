"""Turns a survey into sentences for the operator. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from raftkv.cli.diagnosis.causes import Cause, ProbeFailure
from raftkv.cli.diagnosis.probe import ProbeResult
from raftkv.cli.diagnosis.survey import Survey
from raftkv.cli.target import Target
from raftkv.cli.terminal import Note
from raftkv.client.protocol import split_address
from raftkv.client.status import NodeStatus
from raftkv.encoding.text import count_of
from raftkv.types.disk_speed import SLOW_MS
from raftkv.types.status import TOO_OLD_ADVICE

_NOT_CONNECTED = (Cause.UNKNOWN_HOST, Cause.REFUSED, Cause.UNREACHABLE)
_NOT_VOTING = ("down", "foreign", "waiting")
# Causes that a profile could have prevented.
_NOT_CONFIGURED = (
    Cause.NO_PASSWORD, Cause.TLS_REQUIRED, Cause.UNKNOWN_CA, Cause.CLIENT_CERTIFICATE_REQUIRED,
)  # fmt: skip
_NO_LOCAL_CLUSTER = (
    "`raftkv up` starts a cluster here; --nodes, RAFTKV_NODES or --profile selects another one."
)


def summary(statuses: Sequence[NodeStatus]) -> tuple[str, str]:
    """Return a one-line summary of the cluster's state, and its colour."""
    up = [status for status in statuses if not status.error]
    leaders = [status for status in up if status.is_leader]
    count = f"{len(up)} of {count_of(len(statuses), 'node')} answer"
    if len(statuses) == 1:
        count += "s"
    if not up:
        return ("no node answers", "red")
    if not leaders:
        if elected := next((one for one in up if one.role == "leader"), None):
            return (f"the witness {elected.node_id} is handing over leadership; {count}", "yellow")
        waiting_for = [str(status.fields.get("waiting_for") or "").split(",") for status in up]
        awaited = {name for names in waiting_for for name in names} - {""}
        if not awaited and (followed := _followed(up)):
            return (f"the leader {followed} does not answer; {count}", "red")
        founding = f"; the first election waits for {', '.join(sorted(awaited))}" if awaited else ""
        return (f"no leader{founding}; {count}", "red")
    leader = max(leaders, key=lambda status: status.term)
    line = f"{leader.node_id} leads at {leader.address}; {count}"
    not_upgraded = str(leader.fields.get("upgrade_waits_for") or "")
    if not_upgraded and len(up) == len(statuses):
        line += f"; the upgrade waits for {not_upgraded.replace(',', ', ')}"
    return (line, "green" if len(up) == len(statuses) else "yellow")


def _followed(up: Sequence[NodeStatus]) -> str:
    """Return the leader that the node with the highest term follows, unless it has answered."""
    leader = max(up, key=lambda status: status.term).leader_id
    return "" if any(status.node_id == leader for status in up) else leader


def blocking_node(survey: Survey) -> ProbeResult | None:
    """Return the leader if it is busy; if no node says who leads, the one that is busy longest."""
    up = [status for status in survey.statuses if not status.error]
    busy = {
        node.busy.duration_ms: node
        for node in survey.nodes
        if node.busy and (not up or node.status.node_id == (_followed(up) or None))
    }
    return busy[max(busy)] if busy and survey.leader is None else None


def headline(survey: Survey) -> tuple[str, str]:
    """Like `summary`, but does not suggest an outage if the command is at fault."""
    if survey.conflict:
        return ("more than one cluster answers", "red")
    if (node := blocking_node(survey)) is not None and node.failure is not None:
        name = node.status.node_id
        who = f"the leader {name}" if name else node.status.address
        return (f"{who} has been {node.failure.text}", "red")
    failures = [node.failure for node in survey.nodes]
    if all(failures) and any(one and one.cause.role != "down" for one in failures):
        return ("no node gave its status", "red")
    return summary(survey.statuses)


def _grouped(notes: Iterable[tuple[str, Note]]) -> list[Note]:
    """Merge equal notes, and begin each with the names that it is about."""
    names: dict[Note, list[str]] = {}
    for name, note in notes:
        names.setdefault(note, []).append(name)
    return [Note(f"{', '.join(them)}: {note.text}", note.remedy) for note, them in names.items()]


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
    if node.busy and node.busy.is_applying:
        return "It is in the log, so every node must finish it. Wait; a restart would repeat it."
    if node.busy and node.busy.stop_id:
        return f"`raftkv busy` shows it, and `raftkv busy --stop {node.busy.stop_id}` stops it."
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


def failures(survey: Survey, target: Target) -> list[Note]:
    """Return the cause and the remedy for each node that gave no status."""
    return _grouped(
        (
            node.status.node_id or node.status.address,
            Note(node.failure.text, node_remedy(node, survey, target)),
        )
        for node in survey.nodes
        if node.failure is not None
    )


def strays(survey: Survey, target: Target) -> list[Note]:
    """Return a note on each given address that belongs to no member."""
    # A member that does not answer may have been given under another name or port.
    unclaimed = [
        node.status.address
        for node in survey.nodes
        if node.failure and node.status.address not in target.addresses
    ]
    # A waiting empty node knows only the members in its file, and an old copy those of its time.
    is_known = not all(
        one.error or _awaits_pinned(one) or _is_old_copy(one) for one in survey.statuses
    )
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
    return _grouped(notes)


def _awaits_pinned(status: NodeStatus) -> bool:
    return bool(status.fields.get("pin_warning")) and not status.cluster_id


def _is_old_copy(status: NodeStatus) -> bool:
    return bool(status.fields.get("old_copy_warning"))


def _refuses_old_peers(status: NodeStatus) -> bool:
    """Whether the node's own warning explains its missing links, and says how to upgrade."""
    return TOO_OLD_ADVICE in str(status.fields.get("peer_warning"))


def _host(address: str) -> str:
    return split_address(address)[0]


def _voters(survey: Survey) -> list[dict[str, Any]]:
    return [member for member in survey.members if member.get("voter")]


def leaderless(survey: Survey) -> list[Note]:
    """Explain why there is no leader, if the nodes that answer know of none."""
    up = [status for status in survey.statuses if not status.error]
    voters = [str(member["id"]) for member in _voters(survey)]
    # An old copy starts no election, so it still names a leader that is gone.
    is_led = any(one.leader_id and not _is_old_copy(one) for one in up)
    if not voters or is_led or any(one.fields.get("waiting_for") for one in up):
        return []
    needed = len(voters) // 2 + 1
    down = [
        node.status.node_id
        for node in survey.nodes
        if node.failure and node.failure.cause.role in _NOT_VOTING and node.status.node_id in voters
    ]
    old = [one.node_id for one in up if one.node_id in voters and _is_old_copy(one)]
    missing = needed - (len(voters) - len(down) - len(old))
    if missing > 0:
        text = f"a leader needs {needed} of the {len(voters)} voters"
        if old:
            text += f", and an old copy does not count ({', '.join(old)})"
        if missing > len(down) and all(map(_is_old_copy, up)):
            text = f"only old copies answer ({', '.join(old)}), and they may not know all members"
            advice = (
                "Start the other members. Only if their data is lost for good, see "
                "`raftkv recover --help`."
            )
        elif missing > len(down):
            advice = "No majority remains: stop all nodes, and see `raftkv recover --help`."
        else:
            which = " or ".join(down) if missing == 1 else f"{missing} of {', '.join(down)}"
            advice = (
                f"Bring back {which}. Only if their data is lost for good, see "
                "`raftkv recover --help`."
            )
        return [Note(text, advice)]
    if _lost_disks(up) or _mixed_tokens(survey) or any(map(_awaits_pinned, up)):
        return []
    if any(map(_refuses_old_peers, up)):
        return []
    if slow := [one.node_id for one in up if int(one.fields.get("sync_ms", 0)) >= SLOW_MS]:
        text = f"enough voters run, but votes wait for a slow disk on {', '.join(slow)}"
        return [Note(text, "If this lasts, check that disk, or bring back another voter.")]
    return [
        Note(
            "enough voters run, but they have elected no leader",
            "If this lasts, check the network between their peer ports, and their logs.",
        )
    ]


def _address_tokens(survey: Survey) -> dict[str, list[str]]:
    """Group the nodes that answer by their address token; an empty one is a token too."""
    nodes: dict[str, list[str]] = {}
    for status in survey.statuses:
        if not status.error:
            token = str(status.fields.get("address_token") or "")
            nodes.setdefault(token, []).append(status.node_id)
    return nodes


def _mixed_tokens(survey: Survey) -> list[Note]:
    """Return a note if nodes refuse each other because `member readdress` was not run alike."""
    nodes = _address_tokens(survey)
    if len(nodes) < 2 or survey.conflict:
        return []
    leader = survey.leader and survey.leader.status.node_id
    best = max(filter(None, nodes), key=lambda one: (leader in nodes[one], len(nodes[one])))
    others = [name for token, names in nodes.items() if token != best for name in names]
    groups = "; ".join(f"{one or 'none'} on {', '.join(names)}" for one, names in nodes.items())
    return [
        Note(
            f"the nodes have different address tokens, and refuse each other: {groups}",
            f"Unless they belong to different copies of the cluster, stop {', '.join(others)}, and "
            f"run `raftkv member readdress --config FILE --token {best}` there. A node with an "
            "empty directory needs a config from `raftkv member config`.",
        )
    ]


def _lost_disks(statuses: Sequence[NodeStatus]) -> list[str]:
    """Explain why there is no leader if some nodes have data and others have lost theirs."""
    empty = [one.node_id for one in statuses if not one.error and not one.last_index]
    if not empty or any(one.leader_id for one in statuses):
        return []
    if not any(one.commit_index for one in statuses):
        return []
    return [
        f"{', '.join(empty)}: an empty data directory does not count towards a majority. If a "
        "majority of the disks is lost, stop all nodes and see `raftkv recover --help`"
    ]


def warnings(statuses: Sequence[NodeStatus]) -> list[str]:
    """Return the warnings that the nodes report, and any about lost disks, one per line."""
    reported = _grouped(
        (status.node_id, Note(str(text)))
        for status in statuses
        for name, text in status.fields.items()
        if name.endswith("_warning") and text
    )
    return _lost_disks(statuses) + [note.text for note in reported]


def _not_counted(survey: Survey) -> list[Note]:
    """Return a note on each node that answers, but could not stand in for the leader."""
    if survey.leader is None:
        return []
    leader = survey.leader.status.node_id
    # `_mixed_tokens` explains these.
    refused = [
        n for names in _address_tokens(survey).values() if leader not in names for n in names
    ]
    found = []
    for status in survey.statuses:
        if status.error or (status.node_id in refused and _mixed_tokens(survey)):
            continue
        if status.leader_id != leader:
            if _refuses_old_peers(status):
                continue
            advice = "If this lasts, check the network between their peer ports, and its log."
            found.append((status.node_id, Note(f"not following the leader {leader}", advice)))
        elif not status.fields.get("admitted", 1):
            advice = "Stop no other node until it has caught up."
            found.append((status.node_id, Note("the new disk does not count yet", advice)))
    return _grouped(found)


def conflicts(survey: Survey) -> list[Note]:
    """Return a note if the nodes belong to several clusters."""
    advice = (
        "Correct the addresses, or stop the nodes of the wrong cluster and keep their directories. "
        "`raftkv pin` ties configs and profiles to the right one."
    )
    return [Note(survey.conflict, advice)] if survey.conflict else []


def _unpromoted(survey: Survey) -> list[Note]:
    """Return a note if learners make a cluster look as if it could lose a node."""
    learners = [str(one["id"]) for one in survey.members if one.get("role") == "learner"]
    count = len(_voters(survey))
    if not learners or count > 2:
        return []
    text = (
        f"{', '.join(learners)}: a learner does not vote, and with "
        f"{count_of(count, 'voter')}, the loss of one stops the cluster"
    )
    return [Note(text, f"Run `raftkv member promote {learners[0]}`.")]


def _unfinished_upgrade(survey: Survey) -> list[Note]:
    if any(map(_refuses_old_peers, survey.statuses)):
        return []
    versions: dict[str, list[str]] = {}
    for node in survey.nodes:
        if version := node.info.get("raftkv_version"):
            versions.setdefault(version, []).append(node.status.node_id)
    awaited = survey.leader and survey.leader.status.fields.get("upgrade_waits_for")
    if len(versions) > 1:
        state = "; ".join(f"{one} on {', '.join(nodes)}" for one, nodes in sorted(versions.items()))
    elif awaited and not any(node.failure for node in survey.nodes):
        state = f"it waits for {awaited.replace(',', ', ')}"
    else:
        return []
    return [Note(f"an upgrade is not finished: {state}", "Upgrade and restart the older nodes.")]


def is_full(status: NodeStatus) -> bool:
    """Whether a node refuses writes that add data."""
    return bool(status.fields.get("dataset_full"))


def why_full(status: NodeStatus | None) -> str:
    """Name the limit at which a node answers `OOM`."""
    warning = str(status.fields.get("memory_warning")) if status else ""
    return "memory is full" if warning.startswith("memory is full") else "maxmemory is reached"


def notes(survey: Survey, target: Target) -> list[Note]:
    """Return everything that needs attention in a cluster, the most urgent first."""
    found = [
        *conflicts(survey),
        *failures(survey, target),
        *_mixed_tokens(survey),
        *leaderless(survey),
        *_not_counted(survey),
    ]
    statuses = [_without_repetition(node, survey) for node in survey.nodes]
    if unpromoted := _unpromoted(survey):
        statuses = [replace(one, fields=one.fields | {"voters_warning": ""}) for one in statuses]
    found += map(Note, warnings(statuses))
    return [*found, *unpromoted, *_unfinished_upgrade(survey), *strays(survey, target)]


def _without_repetition(node: ProbeResult, survey: Survey) -> NodeStatus:
    """Return a status without the warnings about links, if down or old nodes explain them."""
    if _refuses_old_peers(node.status):
        return replace(node.status, fields=node.status.fields | {"majority_warning": ""})
    down = {
        one.status.node_id
        for one in survey.nodes
        if one.failure and one.failure.cause is Cause.REFUSED
    }
    unlinked = {str(member["id"]) for member in node.members if not member.get("connected", 1)}
    if not unlinked or unlinked - down:
        return node.status
    cleared = {"majority_warning": "", "peer_warning": ""}
    return replace(node.status, fields=node.status.fields | cleared)


def why_no_writes(survey: Survey) -> str:
    """Return why the nodes' reports rule out writes, or an empty string if they do not."""
    leader = survey.leader
    if leader is None or survey.conflict:
        return headline(survey)[0]
    if is_full(leader.status):
        return why_full(leader.status)
    name = leader.status.node_id
    if leader.status.fields.get("disk_full"):
        return f"the disk of the leader {name} is full"
    voters = _voters(survey)
    up = {status.node_id: status for status in survey.statuses if not status.error}
    linked = {str(one["id"]) for one in leader.members if one.get("connected", 1)}
    following = [
        node
        for node in (str(voter["id"]) for voter in voters)
        if node in linked and (node not in up or up[node].leader_id == name)
    ]
    if voters and 2 * len(following) <= len(voters):
        return f"the leader {name} is cut off from the majority"
    full = [node for node in following if node in up and up[node].fields.get("disk_full")]
    if full and 2 * (len(following) - len(full)) <= len(voters):
        return f"the disk is full on {', '.join(full)}"
    return ""
