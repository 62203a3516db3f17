"""The fault scenarios of `raftkv lab`, one function each, with their narration.

A scenario injects a fault, explains it, waits and reverts it. The run then waits for the cluster to
recover. The narration is written for readers who are new to Raft.

Scenarios need no privileges and affect only the lab's own processes and links.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import shutil
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol

from raftkv.client.protocol import split_address
from raftkv.lab import faults
from raftkv.lab.cluster import LabCluster, LabNode
from raftkv.lab.explanations import join_names
from raftkv.lab.load import LabLoad
from raftkv.storage import damaged_files

_SLOW_S = 0.1
_FLOOD_CONNECTIONS = 200


class ScenarioContext(Protocol):
    """The operations that the lab runner provides to a fault scenario."""

    cluster: LabCluster
    load: LabLoad
    source: random.Random

    def announce_fault(self, text: str) -> None:
        """Report the fault that is about to be injected."""

    def explain(self, text: str) -> None:
        """Explain the last event."""

    def announce_recovery(self, text: str) -> None:
        """Report the recovery that is about to start."""

    async def hold(self) -> None:
        """Wait while the fault is active."""

    async def hold_until_elected(self) -> None:
        """Wait for the fault's duration, then for a leader with a higher term."""

    async def wait_until_healthy(self) -> None:
        """Wait until all nodes follow one leader."""

    async def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        """Wait until `condition` holds."""

    def leader(self) -> LabNode:
        """Return the current leader."""


Perform = Callable[[ScenarioContext], Awaitable[None]]


class Scenario(NamedTuple):
    """A fault scenario that `raftkv lab` can run.

    Attributes:
        name: Name on the command line.
        title: Short description of the fault.
        expect: The expected behavior.
        perform: Runs the scenario.
    """

    name: str
    title: str
    expect: str
    perform: Perform


SCENARIOS: dict[str, Scenario] = {}


def _scenario(title: str, expect: str) -> Callable[[Perform], Perform]:
    """Register a scenario under its function's name, with dashes for underscores."""

    def register(perform: Perform) -> Perform:
        name = getattr(perform, "__name__", "").replace("_", "-")
        SCENARIOS[name] = Scenario(name, title, expect, perform)
        return perform

    return register


@_scenario("kill -9 of the leader", "a new leader; writes pause for well under a second")
async def kill_leader(lab: ScenarioContext) -> None:
    """Kill the leader and restart it."""
    leader = lab.leader()
    lab.announce_fault(f"{leader.id}, the leader, is killed with SIGKILL")
    lab.explain(
        "Its heartbeats (one every 50 ms) stop. The first follower to time out, after 300 to "
        "600 ms, requests votes, and wins only if its log has every acknowledged write."
    )
    with faults.killed([leader]):
        await lab.hold_until_elected()
        lab.announce_recovery(
            f"{leader.id} is restarted: it replays its log and catches up from the leader"
        )


@_scenario("the leader is frozen and resumed (SIGSTOP, SIGCONT)",
           "a new leader, and no stale reply from the old one")  # fmt: skip
async def pause_leader(lab: ScenarioContext) -> None:
    """Freeze the leader for longer than the election timeout."""
    leader = lab.leader()
    lab.announce_fault(f"{leader.id}, the leader, is frozen with SIGSTOP")
    lab.explain(
        "This simulates a stalled machine: requests queue up in its sockets. The others cannot "
        "tell a stall from a crash and elect a new leader. The frozen node does not know that."
    )
    with faults.frozen([leader]):
        await lab.hold_until_elected()
        lab.announce_recovery(f"{leader.id} is resumed")
        lab.explain(
            "It must not reply from its stale state. It detects the pause, steps down before "
            "serving any request, and learns the new term."
        )


@_scenario("a network partition leaves the leader in the minority",
           "the majority elects a leader; the minority acknowledges no writes")  # fmt: skip
async def partition(lab: ScenarioContext) -> None:
    """Isolate the leader in the largest possible minority."""
    cluster = lab.cluster
    leader = lab.leader()
    others = lab.source.sample(cluster.followers(), cluster.majority - 2)
    minority = [node.id for node in (leader, *others)]
    majority = [node.id for node in cluster.nodes if node.id not in minority]
    lab.announce_fault(
        f"a partition separates {join_names(minority)} from {join_names(majority)}; "
        "clients still reach all nodes"
    )
    lab.explain(
        f"{leader.id} still accepts writes, but acknowledges one only when {cluster.majority} of "
        f"{len(cluster.voters)} voters have it on disk. It steps down when no majority responds. "
        f"{join_names(majority)} {'is' if len(majority) == 1 else 'are'} a majority and will elect "
        "a new leader."
    )
    with faults.cut(cluster.links, cluster.links.between(minority, majority)):
        await lab.hold_until_elected()
        lab.announce_recovery("the partition ends")
        lab.explain(
            "The new leader's log overwrites the minority's uncommitted entries, none of which "
            "were acknowledged."
        )


@_scenario("the leader can receive messages but not send them",
           "the followers elect a new leader, and the old one steps down")  # fmt: skip
async def one_way(lab: ScenarioContext) -> None:
    """Block only the leader's outgoing messages."""
    leader = lab.leader()
    lab.announce_fault(f"messages from {leader.id}, the leader, are blocked; it still receives")
    lab.explain(
        "With a one-way failure, a leader could keep its role although it reaches no follower. "
        "It therefore counts responses, and steps down without a majority (check-quorum)."
    )
    links = lab.cluster.links
    with faults.cut(links, [one for one in links.of(leader.id) if one[0] == leader.id]):
        await lab.hold_until_elected()
        lab.announce_recovery("the links are restored")


@_scenario("every message between nodes takes 100 ms longer",
           "writes continue, slower by one round trip; no election")  # fmt: skip
async def slow_links(lab: ScenarioContext) -> None:
    """Delay every link."""
    links = lab.cluster.links
    lab.announce_fault(f"every message between nodes now takes {1000 * _SLOW_S:.0f} ms longer")
    lab.explain(
        "A write waits for one round trip to the fastest majority. All heartbeats are delayed "
        "equally, so no follower times out."
    )
    with faults.slow_links(links, links.directions, _SLOW_S):
        await lab.hold()
        lab.announce_recovery("the delay is removed")


@_scenario("kill -9 of a majority", "writes stop until the nodes are back; none is lost")
async def kill_majority(lab: ScenarioContext) -> None:
    """Kill a majority that includes the leader."""
    cluster = lab.cluster
    leader = lab.leader()
    victims = [leader, *lab.source.sample(cluster.followers(), cluster.majority - 1)]
    lab.announce_fault(
        f"{join_names([node.id for node in victims])} are killed, including the leader"
    )
    lab.explain(
        "The remaining minority cannot know what the others have committed. "
        "It therefore acknowledges no writes and serves no linearizable reads."
    )
    with faults.killed(victims):
        await lab.hold()
        lab.announce_recovery(f"{join_names([node.id for node in victims])} are restarted")


@_scenario("kill -9 of every node at once", "every acknowledged write survives")
async def kill_all(lab: ScenarioContext) -> None:
    """Kill all nodes and restart them."""
    nodes = lab.cluster.nodes
    lab.announce_fault("every node is killed at the same moment")
    lab.explain(
        "A majority synced each write to disk (fsync) before it was acknowledged, so the nodes' "
        "logs together contain every acknowledged write."
    )
    with faults.killed(nodes):
        lab.announce_recovery("every node is restarted and recovers from its disk")
    await lab.hold()


@_scenario("a follower loses its disk", "it catches up, and votes only after it is readmitted")
async def wipe_follower(lab: ScenarioContext) -> None:
    """Delete the data directory of a follower."""
    follower = lab.source.choice(lab.cluster.followers())
    lab.announce_fault(
        f"{follower.id} is killed, its data directory is deleted, and it is restarted"
    )
    lab.explain(
        "It has lost its log and its vote, so it must not vote or count toward a quorum until "
        "the cluster has committed its new disk id. The leader sends it the data again."
    )
    with faults.killed([follower]):
        follower.wipe()
    await lab.hold()


@_scenario("the leader's disk fills up", "it hands over before it has to refuse a write")
async def full_disk(lab: ScenarioContext) -> None:
    """Leave the leader no space for its log."""
    leader = lab.leader()
    lab.announce_fault(f"the disk of {leader.id}, the leader, is full")
    lab.explain(
        "A node allocates its log ahead of need, so it notices while it can still write. It is "
        "then unfit to lead, and transfers leadership to a node that has room."
    )
    with faults.full_disks([leader]):
        lab.load.fill_logs()
        await lab.hold_until_elected()
        lab.announce_recovery(f"{leader.id} has disk space again, and catches up")


@_scenario("a bit flips in the leader's log", "it finds the damage and repairs the file itself")
async def flipped_bit(lab: ScenarioContext) -> None:
    """Damage the log of the running leader."""
    leader = lab.leader()
    path = leader.flip_bit(lab.source)
    lab.announce_fault(f"a bit flips in wal/{path.name} of {leader.id}, the leader")
    lab.explain(
        "Nodes keep rereading their files, and compare checksums. A running node has its data in "
        "memory, so it can write new files. Until they are synced, it acknowledges nothing."
    )
    await lab.hold()

    def is_repaired() -> bool:
        status = leader.status
        return not path.exists() and status is not None and not status.fields["fitness_warning"]

    await lab.wait_for(is_repaired, f"{leader.id} to replace the file")
    lab.announce_recovery(f"{leader.id} has replaced the file")
    lab.explain(
        "It keeps the damaged one aside and warns, because the disk may be failing. The lab "
        "deletes that copy, as an operator would after checking the disk."
    )
    shutil.rmtree(leader.data_dir / damaged_files.DIRECTORY, ignore_errors=True)


@_scenario("every node is restarted in turn (SIGTERM), as for an upgrade",
           "leadership is transferred; writes barely pause")  # fmt: skip
async def rolling_restart(lab: ScenarioContext) -> None:
    """Restart every node in turn, the leader last."""
    nodes = sorted(lab.cluster.nodes, key=lambda node: node is lab.leader())
    lab.announce_fault(
        f"{join_names([node.id for node in nodes])} are stopped and started, one by one"
    )
    lab.explain(
        "On SIGTERM, a node finishes its pending requests. A leader first transfers leadership "
        "to the most up-to-date follower, which is elected without waiting for a timeout."
    )
    for node in nodes:
        await node.stop()
        node.spawn()
        await lab.wait_until_healthy()


@_scenario("200 connections stay idle or send junk", "clients are not affected")
async def flood(lab: ScenarioContext) -> None:
    """Open many idle or malformed connections to the leader's ports."""
    leader = lab.leader()
    lab.announce_fault(
        f"{_FLOOD_CONNECTIONS} connections are opened to {leader.id}, the leader; they stay idle "
        "or send junk"
    )
    lab.explain(
        "Connections, sizes and queues have limits. A peer must prove that it knows the "
        "peer secret before its messages are accepted, and no input is ever unpickled."
    )
    payloads = (b"", b"*3\r\n$3\r\nSET\r\n$5\r\nhal", b"\x80\x04cos\nsystem\n", bytes(range(256)))
    opened: list[asyncio.StreamWriter] = []
    try:
        for number in range(_FLOOD_CONNECTIONS):
            host, port = split_address(leader.peer if number % 4 == 3 else leader.client)
            with contextlib.suppress(OSError):
                _, writer = await asyncio.open_connection(host, port)
                writer.write(lab.source.choice(payloads))
                opened.append(writer)
        await lab.hold()
        lab.announce_recovery("the connections are closed")
    finally:
        for writer in opened:
            writer.close()
