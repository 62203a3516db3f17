"""A whole cluster in one process: the production replica on simulated seams.

`SimCluster` owns the nodes, network and time, tracks membership, and checks `Invariants` after
every turn.
"""

from __future__ import annotations

import random
import zlib
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from itertools import count, islice

from raftkv.config.schema import Config, Limits, ListenConfig, NodeConfig, TimingConfig
from raftkv.encoding import deflate
from raftkv.engine.core import RaftCore
from raftkv.kv.catalog.arguments import ELEMENT_SEEDS, KEY_SEEDS
from raftkv.kv.catalog.opcodes import Command
from raftkv.replica.ports import Stopped
from raftkv.replica.replica import Replica
from raftkv.types import OBSERVER_AND_WITNESS, Index, Member, MemberRole, NodeId
from tests.support.sim.checks.early_warnings import Foresight
from tests.support.sim.checks.invariants import Invariants, Violation
from tests.support.sim.checks.lease_time import LeaseTimeWatch
from tests.support.sim.checks.log_time import LogTimeWatch
from tests.support.sim.checks.read_floors import Floors
from tests.support.sim.checks.wall_time import WallTimeWatch
from tests.support.sim.faults.versions import Versions
from tests.support.sim.network import SimNetwork
from tests.support.sim.node import SimCompletion, SimNode
from tests.support.sim.world import START_MS, WALL_START_MS, World

__all__ = ["SimCluster", "SimCompletion", "SimNode", "Violation", "founders"]


def founders(roles: Mapping[str, MemberRole]) -> tuple[Member, ...]:
    """Return the members of a new cluster, as its config files list them."""
    return tuple(
        Member(id=NodeId(name), client=f"{name}:1", peer=f"{name}:2", role=role)
        for name, role in roles.items()
    )


class SimCluster:
    """Simulated nodes and their network, with invariant checks after every turn."""

    def __init__(
        self,
        seed: int,
        *,
        size: int = 3,
        spares: int = 0,
        limits: Limits | None = None,
        core_class: type[RaftCore] = RaftCore,
        verbose: bool = False,
        check_hashes: bool = True,
        heartbeat_ms: int = 50,
        keeps_reserve: bool = False,
        roles: Mapping[str, MemberRole] | None = None,
        start_ms: float = START_MS,
    ) -> None:
        """Create the nodes: one for each of `roles`, or else `size` voters."""
        roles = roles or {f"n{number}": MemberRole.VOTER for number in range(1, size + 1)}
        size = len(roles)
        # ISA-L's output depends on the CPU, and a seed must give the same run everywhere.
        deflate.compress = zlib.compress
        # The random choices of commands must not depend on earlier runs in this process.
        ELEMENT_SEEDS.last = KEY_SEEDS.last = 0
        self.world = World(seed, start_ms)
        self.network = SimNetwork(self.world)
        self.verbose = verbose
        self.invariants = Invariants(check_hashes=check_hashes)
        checks = self.invariants.checks
        self.log_time = LogTimeWatch(lambda store: store.log_time_ms - WALL_START_MS, checks)
        self.lease_clock = LogTimeWatch(lambda store: store.lease_time_ms, checks)
        self.lease_time = LeaseTimeWatch()
        self.floors = Floors(self.world)
        # Called after the turns of data nodes, and of witnesses.
        self.turn_listeners: list[Callable[[SimNode], None]] = []
        self.witness_listeners: list[Callable[[SimNode], None]] = []
        self.crash_listeners: list[Callable[[SimNode], None]] = []
        self.wall_time = WallTimeWatch(self)
        self.events: dict[str, int] = {}
        self.noted: Counter[str] = Counter()
        self.crashes = 0
        self._held_ms: dict[str, float] = {}
        # Clients send nothing before this time.
        self.quiet_until_ms = 0.0
        # The last moment at which a leader could log no entry for lack of disk space.
        self.full_ms = -1.0
        self.stops: list[tuple[str, Stopped]] = []
        unused = (f"n{number}" for number in count(1) if f"n{number}" not in roles)
        self.versions = Versions(seed)
        members = founders(roles)
        limits = limits or Limits(
            wal_segment_bytes=256 * 1024,
            snapshot_log_bytes=24 * 1024,
            snapshot_log_percent=0,
            snapshot_keep_log_bytes=4 * 1024,
            snapshot_chunk_bytes=8 * 1024,
            append_bytes_max=1024,
            # A separate generator keeps other choices independent of this one. With 0, entries
            # leave memory as soon as they are durable and applied.
            log_memory_bytes_max=random.Random(f"memory of seed {seed}").choice(
                [0, 0, 1024, 4096, 16 * 1024]
            ),
        )
        if not keeps_reserve:
            limits = replace(limits, disk_reserve_bytes_max=0)
        self.nodes: dict[str, SimNode] = {}
        self._members = members
        self._members_index = 0
        for name in [*roles, *islice(unused, spares)]:
            config = Config(
                node=NodeConfig(id=NodeId(name), data_dir=name),
                listen=ListenConfig(client="", peer="", admin=""),
                members=members,
                timing=TimingConfig(heartbeat_ms=heartbeat_ms),
                limits=limits,
            )
            self.nodes[name] = SimNode(self, config)
            self.nodes[name].core_class = core_class
        for member in members:
            self.nodes[member.id].is_witness = member.is_witness
        self.network.nodes = dict(self.nodes)
        for name in list(self.nodes)[size:]:
            del self.nodes[name]
        self.foresight = Foresight(self)

    @property
    def elections(self) -> int:
        """Number of terms that had a leader."""
        return len(self.invariants.leaders)

    def start(self) -> None:
        for node in self.nodes.values():
            node.start()

    # ---------------------------------------------------------------- membership

    def members_with(self, name: str) -> tuple[Member, ...]:
        """Return the current members plus `name`, as a config file would list them."""
        members = {
            one.id: Member(
                id=one.id,
                client=one.client,
                peer=one.peer,
                role=one.role if one.role in OBSERVER_AND_WITNESS else MemberRole.VOTER,
            )
            for one in self._members
        }
        node_id = NodeId(name)
        role = MemberRole.WITNESS if self.network.nodes[name].is_witness else MemberRole.VOTER
        members.setdefault(
            node_id, Member(id=node_id, client=f"{name}:1", peer=f"{name}:2", role=role)
        )
        return tuple(members[node_id] for node_id in sorted(members))

    @property
    def members(self) -> tuple[Member, ...]:
        """The members of the newest committed configuration."""
        return self._members

    def spares(self) -> list[str]:
        """Return the unused nodes, which may be added."""
        return sorted(set(self.network.nodes) - set(self.nodes))

    def join(self, name: str, *, is_witness: bool = False) -> None:
        """Start a spare node on an empty directory."""
        node = self.network.nodes[name]
        # A fault may have restarted it after it was retired.
        node.crash(power_cut=False)
        self.nodes[name] = node
        node.is_witness = is_witness
        node.wipe()
        node.outside_since_ms = self.world.now_ms
        node.start()

    def join_missing(self) -> None:
        """Start members whose addition was committed without a reply."""
        for member in self._members:
            if member.id not in self.nodes:
                self.join(member.id, is_witness=member.is_witness)

    def retire(self, node: SimNode) -> None:
        """Wipe a removed node that has stopped, and make it a spare."""
        self.nodes.pop(node.name, None)
        node.wipe()

    def insiders(self) -> list[SimNode]:
        """Return the members of the newest committed configuration."""
        return [self.nodes[one.id] for one in self._members if one.id in self.nodes]

    def data_nodes(self) -> list[SimNode]:
        """Return the members that hold the data."""
        return [node for node in self.insiders() if not node.is_witness]

    def outsiders(self) -> list[str]:
        """Return the nodes that are in use but are not members."""
        return sorted(set(self.nodes) - {member.id for member in self._members})

    def _note_members(self, replica: Replica) -> None:
        core = replica._core
        if core.commit_index <= self._members_index:
            return
        self._members_index = core.commit_index
        members = core.committed_configuration.members
        if members is not self._members:
            for node in self.nodes.values():
                inside = any(member.id == node.name for member in members)
                if inside:
                    node.outside_since_ms = float("inf")
                elif node.outside_since_ms == float("inf"):
                    node.outside_since_ms = self.world.now_ms
            self._members = members

    def run(self, duration_ms: float) -> None:
        self.world.run_until(self.world.now_ms + duration_ms)

    def run_until(
        self,
        condition: Callable[[], bool],
        limit_ms: float = 60_000,
        *,
        invariant: str = "scenario",
    ) -> None:
        """Run until `condition` holds; raise `Violation` after `limit_ms`."""
        end = self.world.now_ms + limit_ms
        while not condition():
            if self.world.now_ms >= end:
                raise Violation(
                    f"not reached within {limit_ms} ms: {self.describe()}", invariant=invariant
                )
            self.run(20)

    def leader(self) -> SimNode | None:
        """Return the live leader with the highest term."""
        leaders = [node for node in self.nodes.values() if node.alive and node.replica.is_leader]
        return max(leaders, key=lambda node: node.replica._core.term, default=None)

    def converged(self) -> bool:
        """Return whether all members are alive and agree on the leader and the state."""
        insiders = self.insiders()
        statuses = [node.replica.status() for node in insiders if node.alive]
        return (
            len(statuses) == len(self._members)
            and len({status.leader_id for status in statuses}) == 1
            and statuses[0].leader_id is not None
            and len({status.applied_index for status in statuses}) == 1
            and len({node.replica.store.state_hash for node in self.data_nodes()}) == 1
            and all(status.applied_index == status.last_index for status in statuses)
        )

    def owes_nothing(self) -> bool:
        """Return whether every live process has replied to all its requests."""
        return not any(node.debts for node in self.nodes.values() if node.alive)

    def describe(self) -> str:
        lines = []
        for node in self.nodes.values():
            if node.alive:
                status = node.replica.status()
                lines.append(
                    f"{node.name} {status.role} term {status.term} commit {status.commit_index} "
                    f"applied {status.applied_index} log {status.first_index}..{status.last_index} "
                    f"admitted {status.admitted} full {status.disk_full}"
                )
            else:
                lines.append(f"{node.name} down")
        return "; ".join(lines)

    # ---------------------------------------------------------------- invariants

    def after_turn(self, node: SimNode) -> None:
        """Check what must hold after every turn of every node."""
        if not node.alive:
            return
        replica = node.replica
        self._note_members(replica)
        # Lease time may pause while renewals wait for the chunks of a script.
        node.stalled_ms += self.world.now_ms - self._held_ms.pop(node.name, self.world.now_ms)
        if replica.writes.batches.is_held:
            self._held_ms[node.name] = self.world.now_ms
        self.invariants.turned(node)
        self.foresight.turned(node)
        if node.is_witness:
            for listener in self.witness_listeners:
                listener(node)
            return
        self.log_time.note(self.world.now_ms, replica.store, leads=replica.is_leader)
        self.lease_clock.note(self.world.now_ms, replica.store, leads=replica.is_leader)
        applied_index = replica.store.applied_index
        self.lease_time.note(replica.store, self.invariants.committed_term(applied_index))
        if self.lease_time.problem:
            raise Violation(self.lease_time.problem, invariant="leases_end_in_time")
        for listener in self.turn_listeners:
            listener(node)

    def note(self, name: str) -> None:
        """Count a simulated event."""
        self.noted[name] += 1

    def note_crash(self, node: SimNode) -> None:
        """Notify the listeners that a process has ended."""
        for listener in self.crash_listeners:
            listener(node)

    def note_stop(self, node: SimNode, stopped: Stopped) -> None:
        """Record that a replica stopped itself; only injected faults may cause that."""
        if node.retired:
            # Its last turn may have committed its removal.
            self._note_members(node.replica)
            self.events["retired"] = self.events.get("retired", 0) + 1
            if any(member.id == node.name for member in self._members):
                raise Violation(
                    f"{node.name} is a member and ends: {stopped.reason}",
                    invariant="members_do_not_retire",
                )
        else:
            self.stops.append((node.name, stopped))
        if self.verbose:
            print(f"{self.world.now_ms:10.2f} {node.name} STOPPED {stopped}")

    # ------------------------------------------------------------------- clients

    def propose(self, node: SimNode, command: Command, completion: SimCompletion) -> None:
        node.replica.writes.propose([command], completion)

    def applied(self, node: SimNode) -> Index:
        return Index(node.replica.store.applied_index)
