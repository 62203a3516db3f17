"""Simulated links: ordered and delayed like TCP, with some extra faults.

Two nodes share at most one link. A partition stalls one or both directions; queued frames arrive
when it ends, or are lost if the link breaks first. A new link starts with an exchange of current
hellos.

Unlike TCP, when a link between two live processes breaks, its frames may arrive after those of a
newer link, or arrive twice (`late_share`, `copied_share`). Frames of a dead process may still
arrive, but never on a newer link. As with TCP, no frame overtakes a frame of floors on its link,
and no forward arrives twice.

In a throttled direction, frames arrive piece by piece, and the receiver is told of each piece.

A node dials once as soon as a link breaks. The machine of a dead process usually refuses that, and
so does a firewall between two live ones.

Busy frames bypass the link: they can overtake any frame, and may be lost.
"""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Iterable
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from raftkv.encoding.framing import HEADER_SIZE
from raftkv.engine.ready import PeerHello
from raftkv.replica.runtime.stalls import decode_busy
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_FLOORS, PEER_FORWARD, PEER_FORWARDS
from tests.support.sim.faults.versions import can_link
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.sim.world import World

if TYPE_CHECKING:
    from tests.support.sim.cluster import SimNode


# Number of recent frames per direction that may arrive again after a reconnect.
RECENT = 6
# Time between two reads in a throttled direction.
PIECE_MS = 20
# The other dials of a dead node go unanswered, as when its machine is gone too.
REFUSED_SHARE = 0.8

# Counter names for the frames of a broken link.
FRAME_LATE = "frame_late"
FRAME_COPIED = "frame_copied"
FRAME_OF_DEAD = "frame_of_dead"
DIAL_OF_DEAD = "dead_leader_refuses"
DIAL_OF_LIVING = "living_leader_refuses"
KINDS = (FRAME_LATE, FRAME_COPIED, FRAME_OF_DEAD, DIAL_OF_DEAD, DIAL_OF_LIVING)

Direction = tuple[str, str]
Frame = tuple[int, bytes]


class _Link:
    def __init__(self, one: str, other: str) -> None:
        directions = ((one, other), (other, one))
        self.announced: set[Direction] = set()
        self.queues: dict[Direction, deque[Frame]] = {way: deque() for way in directions}
        self.recent: dict[Direction, deque[Frame]] = {
            way: deque(maxlen=RECENT) for way in directions
        }
        self.arrival_ms: dict[Direction, float] = dict.fromkeys(directions, 0.0)
        # How much of the first queued frame has arrived.
        self.arrived_bytes: Counter[Direction] = Counter()


class SimNetwork:
    """The links between all nodes.

    Attributes:
        servers: The front ends of the nodes that have one, which also hear of links.
        delay_ms: Range of frame delays.
        late_share: Fraction of a broken link's queued frames that arrive late.
        copied_share: Fraction of a broken link's recent frames that arrive again.
        late_ms: Range of delays for both.
        slowness: Delay factor per direction.
        bandwidth: Bytes per millisecond of each throttled direction.
        stalled: Number of faults that stall each direction.
        firewalls: Number of faults that refuse new links between each pair.
        happened: Frame counts, by `KINDS`.
        held_ms: End of the hold requested by busy frames, per direction.
    """

    def __init__(self, world: World, *, delay_ms: tuple[float, float] = (0.1, 3.0)) -> None:
        self.world = world
        self.nodes: dict[str, SimNode] = {}
        self.servers: dict[str, Any] = {}
        self.delay_ms = delay_ms
        self.late_share = 0.0
        self.copied_share = 0.0
        self.late_ms = (1.0, 3000.0)
        self.slowness: dict[Direction, float] = {}
        self.bandwidth: dict[Direction, int] = {}
        self._trickling: set[Direction] = set()
        self.stalled: Counter[Direction] = Counter()
        self.firewalls: Counter[frozenset[str]] = Counter()
        self.happened: Counter[str] = Counter()
        self._links: dict[frozenset[str], _Link] = {}
        self.delivered_ms: dict[Direction, float] = {}
        self.held_ms: dict[Direction, float] = {}
        self._side_dice = random.Random(f"side links of seed {world.seed}")
        self._dial_dice = random.Random(f"dials of seed {world.seed}")
        self.sent = 0
        self.lost = 0

    def _pair(self, one: str, other: str) -> frozenset[str]:
        return frozenset((one, other))

    def connect_soon(self, one: str, other: str) -> None:
        """Dial after a short delay, and retry until it succeeds."""
        self.world.after(self.world.random.uniform(1, 60), lambda: self._connect(one, other))

    def _connect(self, one: str, other: str) -> None:
        pair = self._pair(one, other)
        first, second = self.nodes[one], self.nodes[other]
        if pair in self._links or not first.alive or not second.alive:
            return
        if self._is_cut(one, other) or self.firewalls[pair] > 0:
            self.connect_soon(one, other)
            return
        if not first.accepts(second) or not second.accepts(first):
            self.connect_soon(one, other)
            return
        if not self._know_each_other(first, second) or not can_link(first, second):
            # A rejected dialer backs off for longer.
            self.world.after(
                self.world.random.uniform(200, 1000), lambda: self._connect(one, other)
            )
            return
        link = _Link(one, other)
        self._links[pair] = link
        first_hello, second_hello = first.replica.cluster.hello(), second.replica.cluster.hello()
        self._announce(link, one, other, second_hello)
        self._announce(link, other, one, first_hello)

    def _is_cut(self, one: str, other: str) -> bool:
        return (one, other) in self.stalled or (other, one) in self.stalled

    def _know_each_other(self, first: SimNode, second: SimNode) -> bool:
        known = first.knows(second), second.knows(first)
        if not known[0]:
            second.refused(first)
        if not known[1]:
            first.refused(second)
        return all(known)

    def linked(self, name: str) -> list[str]:
        """Return the nodes that have a link with `name`."""
        return sorted(other for pair in self._links if name in pair for other in pair - {name})

    def _announce(self, link: _Link, here: str, there: str, hello: PeerHello) -> None:
        def tell() -> None:
            if server := self.servers.get(here):
                server.link_changed(NodeId(there), is_up=True)
            self.nodes[here].replica.peers.peer_up(NodeId(there), hello)

        def up() -> None:
            if self._links.get(self._pair(here, there)) is link and self.nodes[here].alive:
                link.announced.add((there, here))
                self.nodes[here].guarded(tell)

        # Nothing may arrive on the link before it is announced.
        at = self.world.now_ms + self.world.random.uniform(0.05, 2)
        link.arrival_ms[there, here] = at
        self.world.after(at - self.world.now_ms, up)

    def disconnect(self, one: str, other: str) -> None:
        """Break a link; it reconnects if both nodes are alive."""
        pair = self._pair(one, other)
        link = self._links.pop(pair, None)
        if link is not None:
            self._settle(link, one, other)
            for here, there in ((one, other), (other, one)):
                if self.nodes[here].alive:
                    if server := self.servers.get(here):
                        server.link_changed(NodeId(there), is_up=False)
                    self.nodes[here].replica.peers.peer_down(NodeId(there))
                    self._dial_at_once(here, there)
        self.connect_soon(one, other)

    def _dial_at_once(self, here: str, there: str) -> None:
        node, pair = self.nodes[here], self._pair(here, there)
        life, is_answered = node.life, self._dial_dice.random() < REFUSED_SHARE

        def end() -> None:
            is_dead = not self.nodes[there].alive and is_answered and not self._is_cut(here, there)
            is_refused = pair not in self._links and (is_dead or self.firewalls[pair] > 0)
            if is_refused and node.alive and node.life == life:
                if node.replica.peers.follows(NodeId(there)):
                    self.happened[DIAL_OF_LIVING if self.nodes[there].alive else DIAL_OF_DEAD] += 1
                if not node.has_old_promise:
                    node.guarded(lambda: node.replica.peers.peer_gone(NodeId(there)))

        self.world.after(2 * self._dial_dice.uniform(*self.delay_ms), end)

    def refuse(self, one: str, other: str) -> None:
        """Reset a link, and refuse new ones until `allow`."""
        self.firewalls[self._pair(one, other)] += 1
        self.disconnect(one, other)

    def allow(self, one: str, other: str) -> None:
        """Undo one `refuse`."""
        pair = self._pair(one, other)
        self.firewalls[pair] = max(0, self.firewalls[pair] - 1)

    def _settle(self, link: _Link, one: str, other: str) -> None:
        """Drop, delay or duplicate the frames of a broken link."""
        both_live = self.nodes[one].alive and self.nodes[other].alive
        for way, queue in link.queues.items():
            if not queue and not link.recent[way]:
                continue
            if both_live:
                ahead = takewhile(lambda frame: frame[0] != PEER_FLOORS, queue)
                self._scatter(way, ahead, self.late_share, FRAME_LATE)
                self._scatter(way, link.recent[way], self.copied_share, FRAME_COPIED)
            elif self.nodes[way[1]].alive and way not in self.stalled:
                self._last_words(way, queue)
            self.lost += len(queue)

    def _last_words(self, way: Direction, queue: deque[Frame]) -> None:
        """Deliver some of the frames that a process sent before it crashed."""
        source, target = way
        node = self.nodes[target]
        for _ in range(self.world.random.randrange(len(queue) + 1)):
            if node.alive:
                self.happened[FRAME_OF_DEAD] += 1
                self.delivered_ms[way] = self.world.now_ms
                node.receive(NodeId(source), *queue.popleft())

    def _scatter(self, way: Direction, frames: Iterable[Frame], share: float, name: str) -> None:
        """Deliver some frames of a broken link later, in random order."""
        if share:
            lives = self._lives(way)
            for frame in frames:
                if self.world.chance(share):
                    self._arrive_late(way, frame, lives, name)

    def _lives(self, way: Direction) -> tuple[int, int]:
        return self.nodes[way[0]].life, self.nodes[way[1]].life

    def _arrive_late(self, way: Direction, frame: Frame, lives: tuple[int, int], name: str) -> None:
        # Only between the same two processes: a socket does not outlive its process, and a frame is
        # never attributed to another process.
        def arrive() -> None:
            source, target = way
            node = self.nodes[target]
            if not node.alive or not self.nodes[source].alive or self._lives(way) != lives:
                return
            if way in self.stalled:
                self._arrive_late(way, frame, lives, name)
                return
            self.happened[name] += 1
            self.delivered_ms[way] = self.world.now_ms
            node.receive(NodeId(source), *frame)

        low, high = self.late_ms
        # Most arrive soon, a few much later.
        delay_ms = low + (high - low) * self.world.random.random() ** 3
        self.world.after(delay_ms, arrive)

    def node_gone(self, name: str) -> None:
        """Break all links of a node."""
        for other in sorted(self.nodes):
            if other != name:
                self.disconnect(name, other)

    def send(self, source: str, target: str, kind: int, body: bytes) -> None:
        link = self._links.get(self._pair(source, target))
        if link is None:
            return
        if (target, source) not in link.announced and self.world.seed >= FIRST_MISHAP_SEED:
            # The sender does not know of this link yet.
            return
        self.sent += 1
        self.world.note(body)
        link.queues[source, target].append((kind, body))
        low, high = self.delay_ms
        at = max(
            link.arrival_ms[source, target] + 0.001,
            self.world.now_ms
            + self.world.random.uniform(low, high) * self.slowness.get((source, target), 1.0),
        )
        link.arrival_ms[source, target] = at
        self.world.after(at - self.world.now_ms, lambda: self._deliver(link, source, target))

    def announce(self, source: str, kind: int, body: bytes) -> None:
        """Send a busy frame over all side links of a node; that may fail."""
        dice, lost_share = self._side_dice, self.nodes[source].busy_lost_share
        if dice.random() < lost_share / 10:
            raise OSError("simulated: a side link fails")
        for target in self.linked(source):
            if dice.random() >= lost_share:
                self.world.note(body)
                link = self._links[self._pair(source, target)]
                late_ms = dice.uniform(*self.late_ms) if dice.random() < lost_share / 3 else 0.0
                self._send_beside(link, (source, target), (kind, body), late_ms)

    def _send_beside(self, link: _Link, way: Direction, frame: Frame, late_ms: float) -> None:
        def arrive() -> None:
            node, source = self.nodes[way[1]], NodeId(way[0])
            if self._links.get(self._pair(*way)) is not link or not node.alive:
                return
            if way in self.stalled:
                self._send_beside(link, way, frame, 200.0)
                return
            until_ms = self.world.now_ms + decode_busy(source, frame[1]).hold_ms
            self.held_ms[way] = max(until_ms, self.held_ms.get(way, 0.0))
            node.receive(source, *frame)

        delay_ms = self._side_dice.uniform(*self.delay_ms) * self.slowness.get(way, 1.0)
        self.world.after(delay_ms + late_ms, arrive)

    def _deliver(self, link: _Link, source: str, target: str) -> None:
        if self._links.get(self._pair(source, target)) is not link:
            return
        if (source, target) not in self.stalled and (source, target) not in self.bandwidth:
            self._deliver_first(link, source, target)

    def _deliver_first(self, link: _Link, source: str, target: str) -> None:
        queue = link.queues[source, target]
        node = self.nodes[target]
        if queue and node.alive:
            frame = queue.popleft()
            self.delivered_ms[source, target] = self.world.now_ms
            if self.copied_share and frame[0] not in (PEER_FORWARD, PEER_FORWARDS):
                link.recent[source, target].append(frame)
            node.receive(NodeId(source), *frame)

    def throttle(self, way: Direction, bytes_per_ms: int) -> None:
        """Limit the bandwidth of one direction until `unthrottle`."""
        self.bandwidth[way] = bytes_per_ms
        if way not in self._trickling:
            self._trickling.add(way)
            self.world.after(PIECE_MS, lambda: self._trickle(way))

    def unthrottle(self) -> None:
        """Remove all limits on bandwidth."""
        ways, self.bandwidth = sorted(self.bandwidth), {}
        for way in ways:
            self._flush(way)

    def _trickle(self, way: Direction) -> None:
        """Deliver the bytes of one read."""
        if way not in self.bandwidth:
            self._trickling.remove(way)
            return
        self.world.after(PIECE_MS, lambda: self._trickle(way))
        link, node = self._links.get(self._pair(*way)), self.nodes[way[1]]
        if link is None or way in self.stalled or node.is_frozen or way not in link.announced:
            return
        queue = link.queues[way]
        size = link.arrived_bytes.pop(way, 0) + self.bandwidth[way] * PIECE_MS
        while queue and node.alive and size >= HEADER_SIZE + len(queue[0][1]):
            size -= HEADER_SIZE + len(queue[0][1])
            self._deliver_first(link, *way)
        if queue and node.alive:
            link.arrived_bytes[way] = size
            self.delivered_ms[way] = self.world.now_ms
            node.guarded(lambda: node.replica.peers.receiving(NodeId(way[0])))

    def stall(self, directions: Iterable[Direction]) -> None:
        """Queue all frames in these directions until `release`."""
        for way in directions:
            self.stalled[way] += 1

    def release(self, directions: Iterable[Direction]) -> None:
        """Undo one `stall` of these directions; queued frames then arrive in order."""
        for way in sorted(directions):
            self.stalled[way] -= 1
            if self.stalled[way] <= 0:
                del self.stalled[way]
                self._flush(way)

    def _flush(self, way: Direction) -> None:
        link = self._links.get(self._pair(*way))
        if link is not None:
            for _ in range(len(link.queues[way])):
                delay_ms = self.world.random.uniform(0.1, 2)
                self.world.after(delay_ms, lambda: self._deliver(link, *way))

    def let_through(self, directions: Iterable[Direction]) -> None:
        """Deliver the frames queued so far, but keep the directions stalled."""
        for way in directions:
            link = self._links.get(self._pair(*way))
            node = self.nodes[way[1]]
            self.delivered_ms[way] = self.world.now_ms
            while link is not None and link.queues[way] and node.alive:
                node.receive(NodeId(way[0]), *link.queues[way].popleft())

    def is_impaired(self, way: Direction) -> bool:
        """Return whether a direction is stalled, delayed or throttled."""
        return way in self.stalled or way in self.slowness or way in self.bandwidth

    def heal(self) -> None:
        """Remove all stalls, slowdowns and firewalls."""
        self.firewalls.clear()
        held = sorted(self.stalled)
        self.stalled.clear()
        self.slowness.clear()
        self.unthrottle()
        for way in held:
            self._flush(way)


class NodeNetwork:
    """One node's view: implements seams.Network."""

    def __init__(self, network: SimNetwork, node: SimNode) -> None:
        self._network = network
        self._node = node

    def send(self, node: NodeId, kind: int, body: bytes) -> None:
        self._node.effect()
        self._network.send(self._node.name, node, kind, body)

    def flush(self) -> None:
        pass

    def announce(self, kind: int, body: bytes) -> None:
        self._node.effect()
        self._network.announce(self._node.name, kind, body)

    def drop(self, node: NodeId, _reason: str) -> None:
        network, name = self._network, self._node.name
        network.world.after(0.1, lambda: network.disconnect(name, node))
