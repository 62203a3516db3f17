"""One cluster from its founding to its end, with its client and its checks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from raftkv.engine.core import RaftCore
from raftkv.kv.catalog import cluster_version
from raftkv.types import MemberRole
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.disasters.ledger import Ledger
from tests.support.sim.disasters.role_checks import RoleChecks
from tests.support.sim.disasters.timeline import State
from tests.support.sim.faults.versions import Versions
from tests.support.sim.mix import KIB, Mix, draw
from tests.support.sim.time_limits import CONVERGE_MS, ELECT_MS
from tests.support.sim.world import START_MS, WALL_START_MS

HEARTBEAT_MS = 90


class Mixture(NamedTuple):
    """Numbers of members by role."""

    data_voters: int
    witnesses: int = 0
    observers: int = 0

    @property
    def roles(self) -> dict[str, MemberRole]:
        roles = [MemberRole.VOTER] * self.data_voters + [MemberRole.WITNESS] * self.witnesses
        roles += [MemberRole.OBSERVER] * self.observers
        return {f"n{number}": role for number, role in enumerate(roles, 1)}


@dataclass
class Run:
    """The clusters of one seed.

    Attributes:
        counts: Faults and other events, by name.
        limits: Limits that a scenario needs, in place of the seed's.
        ledger_class: The client of each `Life`.
    """

    seed: int
    core_class: type[RaftCore] = RaftCore
    verbose: bool = False
    clusters: list[SimCluster] = field(default_factory=list)
    ledgers: list[Ledger] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    limits: dict[str, Any] = field(default_factory=dict)
    ledger_class: type[Ledger] = Ledger

    @property
    def mix(self) -> Mix:
        """The seed's mix, without the limits that the ledger's model does not know."""
        mix = draw(self.seed)
        limits = replace(mix.limits, maxmemory=0, batch_bytes_max=1024 * KIB, **self.limits)
        return replace(mix, limits=limits)

    def cluster(
        self, roles: Mapping[str, MemberRole], mix: Mix, start_ms: float = START_MS
    ) -> SimCluster:
        """Create a cluster whose nodes all run this release."""
        cluster = SimCluster(
            self.seed,
            roles=roles,
            spares=2,
            limits=mix.limits,
            core_class=self.core_class,
            verbose=self.verbose,
            heartbeat_ms=HEARTBEAT_MS,
            start_ms=start_ms,
            keeps_reserve="disk_reserve_bytes_max" in self.limits,
        )
        cluster.versions = Versions(0)
        self.clusters.append(cluster)
        return cluster


def start(cluster: SimCluster) -> None:
    """Start the nodes, and wait until the cluster has a leader and the newest version."""
    cluster.start()
    await_leader(cluster)


def await_leader(cluster: SimCluster) -> None:
    def is_ready() -> bool:
        leader = cluster.leader()
        return leader is not None and leader.replica.store.cluster_version == cluster_version.NEWEST

    cluster.run_until(is_ready, ELECT_MS, invariant="a_healed_cluster_elects")


def converge(cluster: SimCluster) -> None:
    """Wait until a cluster without faults agrees, and check that no node stopped by itself."""

    def is_whole() -> bool:
        # A leader may have committed an addition without a reply.
        cluster.join_missing()
        return cluster.leader() is not None and cluster.converged()

    cluster.run_until(
        lambda: cluster.leader() is not None, ELECT_MS, invariant="a_healed_cluster_elects"
    )
    cluster.run_until(is_whole, CONVERGE_MS, invariant="a_healed_cluster_converges")
    check_stops(cluster)


def check_stops(cluster: SimCluster) -> None:
    unexpected = [(name, stop) for name, stop in cluster.stops if "simulated: " not in stop.reason]
    if unexpected:
        raise Violation(
            f"nodes stopped by themselves: {unexpected}", invariant="healthy_nodes_do_not_stop"
        )


def destroy(nodes: Iterable[SimNode]) -> None:
    """Cut the power of these nodes for good; their disks stay as that leaves them."""
    for node in nodes:
        node.crash(power_cut=True)
        node.is_destroyed = True


class Life:
    """A cluster with a ledger. Its nodes are not started yet."""

    def __init__(
        self,
        run: Run,
        roles: Mapping[str, MemberRole],
        *,
        first: State | None = None,
        start_ms: float = START_MS,
        flushes: bool = False,
    ) -> None:
        self.cluster = run.cluster(roles, run.mix, start_ms)
        if first is not None:
            self.cluster.invariants.founded(first.index)
        self.roles = RoleChecks(self.cluster)
        self.ledger = run.ledger_class(self.cluster, first, flushes=flushes)
        run.ledgers.append(self.ledger)

    @property
    def wall_ms(self) -> int:
        """The true time, as a Unix time."""
        return WALL_START_MS + int(self.cluster.world.now_ms)

    def finish(self) -> None:
        """Check a cluster whose faults have ended."""
        cluster, ledger = self.cluster, self.ledger
        ledger.running = False
        converge(cluster)
        if not ledger.serves_within(ELECT_MS):
            raise Violation(cluster.describe(), invariant="a_healed_cluster_serves")
        converge(cluster)
        self.roles.finish()
        converge(cluster)
        ledger.judge(cluster.data_nodes())
