"""Finds what needs attention in a cluster, and words it with a remedy."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import combinations

from raftkv.encoding.text import count_of
from raftkv.health.facts import Facts, NodeFacts
from raftkv.health.note import Note
from raftkv.types.disk_speed import SLOW_MS


def notes(facts: Facts) -> list[Note]:
    """Return everything that needs attention, the most urgent first."""
    return [
        *conflicts(facts),
        *absences(facts),
        *_mixed_tokens(facts),
        *leaderless(facts),
        *_not_counted(facts),
        *_broken_links(facts),
        *_lost_disks(facts),
        *_reported(facts),
        *_unpromoted(facts),
        *_unfinished_upgrade(facts),
    ]


def grouped(named: Iterable[tuple[str, Note]]) -> list[Note]:
    """Merge equal notes, and begin each with the names that it is about."""
    names: dict[Note, list[str]] = {}
    for name, note in named:
        names.setdefault(note, []).append(name)
    return [Note(f"{', '.join(them)}: {note.text}", note.remedy) for note, them in names.items()]


def conflicts(facts: Facts) -> list[Note]:
    """Return a note if the nodes belong to several clusters."""
    advice = (
        "Correct the addresses, or stop the nodes of the wrong cluster and keep their directories. "
        "`raftkv pin` ties configs and profiles to the right one."
    )
    return [Note(facts.conflict, advice)] if facts.conflict else []


def absences(facts: Facts) -> list[Note]:
    """Return the cause and the remedy for each node that gave no report."""
    return grouped(
        (node.id or node.address, Note(node.absence.text, node.absence.remedy))
        for node in facts.nodes
        if node.absence
    )


def leaderless(facts: Facts) -> list[Note]:
    """Explain why there is no leader, if the nodes that answer know of none."""
    up, voters = facts.up, facts.voters
    is_led = any(one.leader and not one.is_old_copy for one in up)
    if not voters or is_led or any(one.waiting_for for one in up):
        return []
    down = [one.id for one in voters if one.absence and not one.absence.may_vote]
    old = [one.id for one in voters if one.is_old_copy]
    missing = facts.quorum - (len(voters) - len(down) - len(old))
    if missing > 0:
        text = f"a leader needs {facts.quorum} of the {len(voters)} voters"
        if old:
            text += f", and an old copy does not count ({', '.join(old)})"
        if missing <= len(down):
            which = " or ".join(down) if missing == 1 else f"{missing} of {', '.join(down)}"
            advice = f"Bring back {which}."
        elif all(one.is_old_copy for one in up):
            text = f"only old copies answer ({', '.join(old)}), and they may not know all members"
            advice = "Start the other members."
        else:
            advice = "No majority remains: stop all nodes, and see `raftkv recover --help`."
            return [Note(text, advice)]
        advice += " Only if their data is lost for good, see `raftkv recover --help`."
        return [Note(text, advice)]
    if _lost_disks(facts) or _mixed_tokens(facts):
        return []
    if any(one.awaits_pinned or one.refuses_old_peers for one in up):
        return []
    if slow := [one.id for one in up if one.sync_ms >= SLOW_MS]:
        text = f"enough voters run, but votes wait for a slow disk on {', '.join(slow)}"
        return [Note(text, "If this lasts, check that disk, or bring back another voter.")]
    advice = "If this lasts, check the network between their peer ports, and their logs."
    return [Note("enough voters run, but they have elected no leader", advice)]


def _mixed_tokens(facts: Facts) -> list[Note]:
    """Return a note if nodes refuse each other because `member readdress` was not run alike."""
    nodes: dict[str, list[str]] = {}
    for node in facts.up:
        nodes.setdefault(node.address_token, []).append(node.id)
    if len(nodes) < 2 or facts.conflict:
        return []
    leader = facts.leader and facts.leader.id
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


def _not_counted(facts: Facts) -> list[Note]:
    """Return a note on each node that answers, but could not stand in for the leader."""
    leader = facts.leader
    if leader is None:
        return []
    found = []
    for node in facts.up:
        if node.address_token != leader.address_token and _mixed_tokens(facts):
            continue
        if node.leader != leader.id:
            if not node.refuses_old_peers:
                advice = "If this lasts, check the network between their peer ports, and its log."
                found.append((node.id, Note(f"not following the leader {leader.id}", advice)))
        elif not node.admitted:
            advice = "Stop no other node until it has caught up."
            found.append((node.id, Note("the new disk does not count yet", advice)))
        elif node.is_stopping:
            found.append((node.id, Note("shutting down", "Unless you stopped it, see its log.")))
    return grouped(found)


def _broken_links(facts: Facts) -> list[Note]:
    """Return a note on two voters without a link, until their own warnings name the cause."""
    voters = [one for one in facts.voters if not one.absence and "peer" not in one.warnings]
    return [
        Note(
            f"{one.id} and {other.id} cannot reach each other",
            "Both run. If this lasts, check the network between their peer ports.",
        )
        for one, other in combinations(voters, 2)
        if one.leader and one.leader == other.leader and not one.is_linked(other)
    ]


def _lost_disks(facts: Facts) -> list[Note]:
    """Explain why there is no leader if some nodes have data and others have lost theirs."""
    up = facts.up
    empty = [one.id for one in up if not one.last_index]
    if not empty or any(one.leader for one in up) or not any(one.commit_index for one in up):
        return []
    return [
        Note(
            f"{', '.join(empty)}: an empty data directory does not count towards a majority. If a "
            "majority of the disks is lost, stop all nodes and see `raftkv recover --help`"
        )
    ]


def _reported(facts: Facts) -> list[Note]:
    """Return the nodes' own warnings."""
    return grouped(
        (node.id, Note(text)) for node in facts.up for text in _news_of(node, facts).values()
    )


def _news_of(node: NodeFacts, facts: Facts) -> Mapping[str, str]:
    """Return a node's warnings, without those that another note explains."""
    stopped = {one.id for one in facts.nodes if one.absence and one.absence.is_stopped}
    explained = ["voters"] if _unpromoted(facts) else []
    if node.refuses_old_peers:
        explained += ["majority"]
    elif node.unlinked and node.unlinked <= stopped:
        explained += ["majority", "peer"]
    return {kind: text for kind, text in node.warnings.items() if kind not in explained}


def _unpromoted(facts: Facts) -> list[Note]:
    """Return a note if learners make a cluster look as if it could lose a node."""
    learners = [name for name, role in facts.roles.items() if role == "learner"]
    if not learners or len(facts.voters) > 2:
        return []
    text = (
        f"{', '.join(learners)}: a learner does not vote, and with "
        f"{count_of(len(facts.voters), 'voter')}, the loss of one stops the cluster"
    )
    return [Note(text, f"Run `raftkv member promote {learners[0]}`.")]


def _unfinished_upgrade(facts: Facts) -> list[Note]:
    if any(one.refuses_old_peers for one in facts.up):
        return []
    versions: dict[str, list[str]] = {}
    for node in facts.up:
        if node.version:
            versions.setdefault(node.version, []).append(node.id)
    awaited = facts.leader.upgrade_waits_for if facts.leader else ()
    if len(versions) > 1:
        state = "; ".join(f"{one} on {', '.join(nodes)}" for one, nodes in sorted(versions.items()))
    elif awaited and len(facts.up) == len(facts.nodes):
        state = f"it waits for {', '.join(awaited)}"
    else:
        return []
    return [Note(f"an upgrade is not finished: {state}", "Upgrade and restart the older nodes.")]
