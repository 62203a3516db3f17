"""Invariants that catch an unsafe state before it causes visible harm.

A broken Raft rule rarely does harm by itself: a premature acknowledgement loses a write only if the
right nodes then fail in the right order. These checks report that:

* a node without a committed entry could win an election;
* a leader wrongly believes that a follower holds an entry or has answered a round;
* a node votes twice in a term, even with a new disk, or a leader lacks votes;
* a node is elected while another holds a read lease;
* a node uses a configuration other than the last one in its log;
* two membership changes are in progress at once;
* a healthy, connected leader is deposed, even during an announced long command, or a leader without
  a quorum stays;
* a healthy follower does not catch up.

As in `invariants`, durability is read from the simulated disk, never from the node.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from raftkv.engine.messages import AppendReply, Message, RoundReply, VoteReply, VoteRequest
from raftkv.engine.ready import KIND_CONFIGURATION, PeerBusy, PeerMessage, PeerSending
from raftkv.types import NodeId
from tests.support.sim.checks.invariants import DiskRecord, Violation
from tests.support.sim.workers import ON_LOOP_MS
from tests.support.storage.crashing_disk import PLENTY_BYTES

if TYPE_CHECKING:
    from tests.support.sim.cluster import SimCluster
    from tests.support.sim.node import SimNode

SAMPLE_MS = 50.0
# How long nodes and links must be healthy before the checks apply to them.
SETTLED_MS = 700.0
# A leader without a quorum steps down in its first turn after an election timeout.
DEAF_MS = 600.0 + 250.0
# A campaign that began before the leader's election may arrive this late, on a slow disk.
OFFICE_MS = 2000.0
# Delay from the end of a freeze to the first turn.
WAKE_MS = 5.0
# Longest sync on a disk of normal speed.
SYNC_MS = 4.2
# Time limit for a healthy follower to accept one more entry.
STUCK_MS = 8000.0


@dataclass
class _Tenure:
    """One leader's period in office.

    Attributes:
        contested: Another node entered a later term before this leader was stable. That node had
            the consent of a quorum, which it may have lost since.
    """

    name: str
    term: int
    since_ms: float
    contested: bool = False


@dataclass
class _Seat:
    """A stable leader and the healthy followers that form its quorum."""

    name: str
    term: int
    core: frozenset[str]


class Foresight:
    """Checks for unsafe states, run after every turn."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._checks: Counter[str] = cluster.invariants.checks
        self._configurations: dict[int, set[int]] = {}
        self._commits: dict[tuple[str, int], int] = {}
        self._matches: dict[tuple[str, int, str], int] = {}
        self._votes: dict[tuple[int, str], str] = {}
        self._elected: set[int] = set()
        self._well_since: dict[str, float] = {}
        self._lives: dict[str, int] = {}
        self._slow_until: dict[str, float] = {}
        self._heard_since: dict[tuple[str, str], float] = {}
        self._unread_ms: dict[tuple[str, str], float] = {}
        self._progress: dict[tuple[str, str], tuple[int, int, float]] = {}
        self._leads_since: dict[str, tuple[int, float]] = {}
        self._seat: _Seat | None = None
        self._tenure = _Tenure("", 0, 0.0)
        self._frozen_until: dict[str, float] = {}
        # End times of the stalls that must not depose a stable leader, and of all others.
        self._announced: dict[str, float] = {}
        self._ailing_until: dict[str, float] = {}
        self._answered: dict[tuple[str, str, int], int] = {}
        # Time of the last leadership transfer.
        self.handed_over_ms = -1e9
        cluster.invariants.message_listeners.append(self._hear)
        cluster.world.after(SAMPLE_MS, self._sample)

    def _broken(self, invariant: str, detail: str) -> Violation:
        return Violation(detail, invariant=invariant)

    def turned(self, node: SimNode) -> None:
        """Run the checks after a turn of a live node."""
        core = node.replica._core
        self._note_configurations(node)
        self.the_last_configuration_is_in_force(node)
        if not core.is_leader:
            return
        if core.term not in self._elected:
            self._elected.add(core.term)
            self.a_leader_has_votes_of_a_quorum(node)
            self.no_lease_outlasts_an_election(node)
        self.one_membership_change_at_a_time(node)
        self.acknowledged_means_held(node)
        self.a_confirmed_round_was_answered(node)
        place = (node.name, core.term)
        if core.commit_index > self._commits.get(place, 0):
            self._commits[place] = core.commit_index
            self.committed_cannot_be_lost(node, core.commit_index)

    # ----------------------------------------------------------- configurations

    def _note_configurations(self, node: SimNode) -> None:
        """Record the index and term of each configuration entry that a leader writes."""
        core = node.replica._core
        history: Any = core._engine.members.configurations
        known = self._configurations
        if core.is_leader:
            for index, _ in reversed(history._stack):
                if core.log.term_at(index) != core.term:
                    break
                known.setdefault(index, set()).add(core.term)
        # Covers a leader that ended in the turn in which it wrote the entry.
        entry = core.log.entry_at(history.last_index)
        if entry is not None and entry[0][0] == KIND_CONFIGURATION:
            known.setdefault(entry[1], set()).add(entry[2])

    def the_last_configuration_is_in_force(self, node: SimNode) -> None:
        """A node uses its log's last configuration, else the snapshot's, else the file's."""
        self._checks["the_last_configuration_is_in_force"] += 1
        core = node.replica._core
        history: Any = core._engine.members.configurations
        # A snapshot replaces all configurations up to its index.
        last = floor = history._stack[0][0]
        for index in sorted(self._configurations, reverse=True):
            if index <= floor:
                break
            if core.log.term_at(index) in self._configurations[index]:
                last = index
                break
        if history.last_index != last:
            raise self._broken(
                "the_last_configuration_is_in_force",
                f"{node.name} goes by the configuration of entry {history.last_index}; "
                f"the last one in its log is entry {last}",
            )

    def one_membership_change_at_a_time(self, node: SimNode) -> None:
        """At most one of a leader's own membership changes is uncommitted."""
        self._checks["one_membership_change_at_a_time"] += 1
        core = node.replica._core
        history: Any = core._engine.members.configurations
        pending = [
            index
            for index, _ in history._stack
            if index > core.commit_index and core.log.term_at(index) == core.term
        ]
        if len(pending) > 1:
            raise self._broken(
                "one_membership_change_at_a_time",
                f"{node.name} has changes of the membership under way in entries {pending}",
            )

    # -------------------------------------------------------------------- votes

    def _hear(self, node: SimNode, target: NodeId, message: Message) -> None:
        """Record answered rounds and votes. A vote request implies the candidate's own vote."""
        if type(message) is AppendReply or type(message) is RoundReply:
            place = (target, node.name, message.term)
            self._answered[place] = max(message.round, self._answered.get(place, 0))
        elif type(message) is VoteReply and message.granted and not message.pre:
            self.one_vote_a_term(node, message.term, target)
        elif type(message) is VoteRequest and not message.pre:
            self.one_vote_a_term(node, message.term, node.name)

    def one_vote_a_term(self, node: SimNode, term: int, vote: str) -> None:
        """A node votes at most once per term, even if its disk is replaced."""
        self._checks["one_vote_a_term"] += 1
        known = self._votes.setdefault((term, node.name), vote)
        if known != vote:
            raise self._broken(
                "one_vote_a_term", f"{node.name} votes for {known} and for {vote} in term {term}"
            )

    def a_leader_has_votes_of_a_quorum(self, node: SimNode) -> None:
        self._checks["a_leader_has_votes_of_a_quorum"] += 1
        core = node.replica._core
        voters = [voter.id for voter in core.configuration.voters]
        given = [
            name
            for name in voters
            if name == node.name or self._votes.get((core.term, name)) == node.name
        ]
        if len(given) < core.configuration.quorum:
            raise self._broken(
                "a_leader_has_votes_of_a_quorum",
                f"{node.name} leads term {core.term} by votes of {given} among {voters}",
            )

    def no_lease_outlasts_an_election(self, node: SimNode) -> None:
        self._checks["no_lease_outlasts_an_election"] += 1
        term = node.replica._core.term
        for other in self._cluster.network.nodes.values():
            if other.alive and other.replica._core.term < term:
                if other.replica._core.lease_holds(other.clock.now_ms()):
                    raise self._broken(
                        "no_lease_outlasts_an_election",
                        f"{node.name} leads term {term} while the lease of {other.name} holds",
                    )

    # ------------------------------------------------------------------ copies

    def _record(self, name: str) -> DiskRecord | None:
        return self._cluster.invariants._records.get(name)

    def acknowledged_means_held(self, node: SimNode) -> None:
        """Every entry that a leader counts as replicated to a follower is durable there."""
        core = node.replica._core
        engine = core._engine
        for name, state in engine.members.peers.items():
            match = engine.raft.match_indexes[state.node]
            place = (node.name, core.term, name)
            if match <= self._matches.get(place, 0):
                continue
            self._matches[place] = match
            self._checks["acknowledged_means_held"] += 1
            peer = self._cluster.network.nodes[name]
            record = self._record(name)
            if record is None or state.hello is None:
                continue
            if self._cluster.invariants.record_of(state.hello.disk_id) is not record:
                continue
            # A later leader may already have overwritten the follower's log.
            if peer.replica._core.term > core.term:
                continue
            if not record.has_held(match, core.log.term_at(match)):
                raise self._broken(
                    "acknowledged_means_held",
                    f"{node.name} counts on {name} for entry {match}, which is not durable there",
                )

    def a_confirmed_round_was_answered(self, node: SimNode) -> None:
        """Only a real reply confirms a round, because reads and leases rely on that."""
        self._checks["a_confirmed_round_was_answered"] += 1
        engine = node.replica._core._engine
        for name, state in engine.members.peers.items():
            if state.confirmed_round > self._answered.get((node.name, name, engine.raft.term), 0):
                raise self._broken(
                    "a_confirmed_round_was_answered",
                    f"{node.name} counts on {name} for round {state.confirmed_round}",
                )

    def committed_cannot_be_lost(self, node: SimNode, index: int) -> None:
        """No node that lacks a committed entry could win an election."""
        self._checks["committed_cannot_be_lost"] += 1
        term = node.replica._core.log.term_at(index)
        records: dict[str, DiskRecord] = {}
        lacking = []
        for name, other in self._cluster.nodes.items():
            record = self._record(name)
            # An old copy is a lost disk, although it does not know that yet.
            if record is not None and record.earlier is None:
                records[name] = record
                if not record.holds(index, term):
                    lacking.append(other)
        for other in lacking:
            supporters = self._supporters(other, records)
            if len(supporters) >= other.replica._core.configuration.quorum:
                raise self._broken(
                    "committed_cannot_be_lost",
                    f"{node.name} commits entry {index} of term {term}, which {other.name} "
                    f"lacks and {supporters} would vote for it",
                )

    def _supporters(self, candidate: SimNode, records: dict[str, DiskRecord]) -> list[str]:
        """Return the voters whose logs are not ahead of a candidate's."""
        core = candidate.replica._core
        if not core._engine.election.may_campaign:
            return []
        position = _position(records[candidate.name])
        supporters: list[str] = []
        for voter in core.configuration.voters:
            record = records.get(voter.id)
            if record is None:
                continue
            replica = self._cluster.nodes[voter.id].replica
            if not replica._core.admitted or voter.disk_id not in ("", replica.disk_id):
                continue
            if voter.id == candidate.name or _position(record) <= position:
                supporters.append(voter.id)
        return supporters

    # ----------------------------------------------------------------- sampling

    def announces(self, node: SimNode, end_ms: float) -> None:
        """Record that a node starts a long command and will send all its busy frames."""
        if self._seat is not None:
            self._announced[node.name] = end_ms

    def stops_announcing(self, node: SimNode, end_ms: float) -> None:
        """Record that a node's timer no longer ticks, although it may sleep until `end_ms`."""
        until_ms = self._ailing_until.get(node.name, 0.0)
        self._ailing_until[node.name] = max(until_ms, end_ms + WAKE_MS)

    def _sample(self) -> None:
        now_ms = self._cluster.world.now_ms
        self._look_at_nodes(now_ms)
        self._look_at_links(now_ms)
        self._look_at_arrivals(now_ms)
        leader = self._cluster.leader()
        self.a_firm_leader_stays(leader, now_ms)
        for node in list(self._cluster.nodes.values()):
            self.a_deaf_leader_leaves(node, now_ms)
        if leader is not None:
            self.a_follower_catches_up(leader, now_ms)
        self._cluster.world.after(SAMPLE_MS, self._sample)

    def _look_at_nodes(self, now_ms: float) -> None:
        for name, node in self._cluster.network.nodes.items():
            if node.slow_disk > 1.0 or node.sync_delay_ms:
                # A sync that started on a slow disk stays slow.
                self._slow_until[name] = now_ms + SYNC_MS * node.slow_disk + node.sync_delay_ms
            if node.frozen_for_ms > ON_LOOP_MS[1]:
                # The node wakes at the scheduled time even if the freeze is lifted early.
                self._frozen_until[name] = max(
                    node.paused_until_ms + WAKE_MS, self._frozen_until.get(name, 0.0)
                )
                if self._seat is None or self._announced.get(name) != node.paused_until_ms:
                    self._ailing_until[name] = self._frozen_until[name]
            well = (
                node.alive
                and name in self._cluster.nodes
                and now_ms > max(self._slow_until.get(name, 0.0), node.slow_until_ms)
                and node.crash_probability == 0.0
                and not node.replica.files.is_active
                and now_ms >= self._ailing_until.get(name, 0.0)
                and node.disk.capacity_bytes >= PLENTY_BYTES
                and self._lives.get(name) == node.life
            )
            self._lives[name] = node.life
            if not well:
                self._well_since.pop(name, None)
            else:
                self._well_since.setdefault(name, now_ms)

    def _look_at_links(self, now_ms: float) -> None:
        network = self._cluster.network
        for one in network.nodes:
            linked = network.linked(one)
            for other in network.nodes:
                way = (one, other)
                if other in linked and not network.is_impaired(way):
                    self._heard_since.setdefault(way, now_ms)
                else:
                    self._heard_since.pop(way, None)

    def _look_at_arrivals(self, now_ms: float) -> None:
        for name, node in self._cluster.nodes.items():
            if node.alive:
                for item in node.replica.log.inbox.items:
                    if type(item) in (PeerMessage, PeerSending):
                        self._unread_ms[item.node, name] = now_ms
                    elif type(item) is PeerBusy:
                        held_ms, way = self._cluster.network.held_ms, (item.node, name)
                        held_ms[way] = max(held_ms.get(way, 0.0), now_ms + item.hold_ms)

    def _heard_ms(self, source: str, target: str) -> float:
        """Return when `target` last heard from `source`, counting queued messages as new."""
        way = (source, target)
        network = self._cluster.network
        times_ms = (network.delivered_ms, network.held_ms, self._unread_ms)
        return max(one.get(way, 0.0) for one in times_ms)

    def _sleeps(self, name: str, now_ms: float) -> bool:
        return now_ms < self._frozen_until.get(name, 0.0)

    def _settled(self, since_ms: float | None, now_ms: float, for_ms: float = SETTLED_MS) -> bool:
        return since_ms is not None and now_ms - since_ms >= for_ms

    def _are_well(self, one: str, other: str, now_ms: float, for_ms: float = SETTLED_MS) -> bool:
        """Return whether two nodes and their link have been healthy for `for_ms`."""
        return (
            self._settled(self._well_since.get(one), now_ms, for_ms)
            and self._settled(self._well_since.get(other), now_ms, for_ms)
            and self._settled(self._heard_since.get((one, other)), now_ms, for_ms)
            and self._settled(self._heard_since.get((other, one)), now_ms, for_ms)
        )

    def a_firm_leader_stays(self, leader: SimNode | None, now_ms: float) -> None:
        """A leader with healthy two-way links to a quorum is not deposed."""
        seat, self._seat = self._seat, self._take_seat(leader, now_ms)
        if seat is None:
            return
        self._checks["a_firm_leader_stays"] += 1
        node = self._cluster.network.nodes[seat.name]
        # A fault since the last sample may explain the change.
        if not all(self._are_well(seat.name, name, now_ms, 0.0) for name in seat.core):
            return
        core = node.replica._core
        if not core.is_leader or core.term != seat.term:
            # A membership change may have changed the quorum.
            voters = {voter.id for voter in core.configuration.voters}
            still = len(voters & (seat.core | {seat.name}))
            if seat.name not in voters or still < core.configuration.quorum:
                return
            if now_ms - self.handed_over_ms < 3000:
                return
            raise self._broken(
                "a_firm_leader_stays",
                f"{seat.name} led term {seat.term}, well and heard by {sorted(seat.core)}, "
                f"until {now_ms:.0f} ms; now {core.leader_id} leads term {core.term}",
            )

    def _take_seat(self, leader: SimNode | None, now_ms: float) -> _Seat | None:
        if leader is None:
            return None
        core = leader.replica._core
        if core.transfer_target is not None:
            self.handed_over_ms = now_ms
        member = core.configuration.member(leader.replica.node_id)
        if member is None or not member.voter:
            self.handed_over_ms = now_ms
        tenure = self._tenure
        if (tenure.name, tenure.term) != (leader.name, core.term):
            tenure = self._tenure = _Tenure(leader.name, core.term, now_ms)
        seat = self._firm_seat(leader, now_ms)
        if now_ms - tenure.since_ms < OFFICE_MS or seat is None:
            nodes = self._cluster.network.nodes.values()
            highest = max(one.replica._core.term for one in nodes if one.life)
            tenure.contested = tenure.contested or highest > core.term
            return None
        return None if tenure.contested else seat

    def _firm_seat(self, leader: SimNode, now_ms: float) -> _Seat | None:
        core = leader.replica._core
        if not self._settled(self._well_since.get(leader.name), now_ms):
            return None
        voters = [voter.id for voter in core.configuration.voters]
        firm = {
            name
            for name in voters
            if name != leader.name
            and self._are_well(leader.name, name, now_ms)
            and self._follows(name, leader)
        }
        if len(firm) + 1 < core.configuration.quorum:
            return None
        return _Seat(leader.name, core.term, frozenset(firm))

    def _follows(self, name: str, leader: SimNode) -> bool:
        core = self._cluster.network.nodes[name].replica._core
        return (
            core.admitted
            and core.term == leader.replica._core.term
            and core.leader_id == leader.name
        )

    def a_deaf_leader_leaves(self, node: SimNode, now_ms: float) -> None:
        """A leader steps down after an election timeout without contact to a quorum."""
        core = node.replica._core
        known = self._leads_since.get(node.name)
        # A fault that shortens a freeze does not move the turn that waits for its end.
        sleeps = self._sleeps(node.name, now_ms) or node.turn_due_ms > now_ms + WAKE_MS
        if not node.alive or not core.is_leader or sleeps:
            self._leads_since.pop(node.name, None)
            return
        if known is None or known[0] != core.term:
            self._leads_since[node.name] = (core.term, now_ms)
            return
        if now_ms - known[1] < DEAF_MS:
            return
        self._checks["a_deaf_leader_leaves"] += 1
        heard = [
            voter.id
            for voter in core.configuration.voters
            if voter.id == node.name or now_ms - self._heard_ms(voter.id, node.name) < DEAF_MS
        ]
        if len(heard) < core.configuration.quorum:
            raise self._broken(
                "a_deaf_leader_leaves",
                f"{node.name} leads and has heard only {heard} for {DEAF_MS:.0f} ms",
            )

    def a_follower_catches_up(self, leader: SimNode, now_ms: float) -> None:
        """A lagging follower makes progress while it and the leader are healthy."""
        core = leader.replica._core
        for name in self._cluster.nodes:
            if name == leader.name:
                continue
            place = (leader.name, name)
            match = core.match_index(self._cluster.nodes[name].replica.node_id)
            known = self._progress.get(place)
            if (
                known is None
                or known[:2] != (core.term, match)
                or match >= core.commit_index
                or (self._cluster.nodes[name].is_witness and _withholds_snapshot(leader, match))
                or not self._are_well(leader.name, name, now_ms, 0.0)
                or self._sleeps(leader.name, now_ms)
                or self._sleeps(name, now_ms)
                or core.configuration.member(self._cluster.nodes[name].replica.node_id) is None
            ):
                self._progress[place] = (core.term, match, now_ms)
                continue
            self._checks["a_follower_catches_up"] += 1
            if now_ms - known[2] > STUCK_MS:
                raise self._broken(
                    "a_follower_catches_up",
                    f"{name} holds {match} of {core.commit_index} entries and has got no "
                    f"further with {leader.name} for {STUCK_MS:.0f} ms, though both are well",
                )


def _withholds_snapshot(leader: SimNode, match: int) -> bool:
    """Whether a witness with this many entries must wait until lagging data voters catch up."""
    core = leader.replica._core
    others = [one.id for one in core.configuration.data_voters if one.id != leader.name]
    holders = 1 + sum(core.match_index(one) >= core.commit_index for one in others)
    return match < core.log.base_index and holders < core.configuration.quorum


def _position(record: DiskRecord) -> tuple[int, int]:
    """Return term and index of the last durable entry, as elections compare logs."""
    return record.last_durable_term(), record.last_durable()
