"""Hardware faults: failing, corrupt, full and hanging disks; wrong clocks; frozen processes.

Runs alongside the other nemeses on its own schedule, and reverts each fault after a while. A
corrupt disk counts as lost, so one is corrupted only while all others are admitted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from raftkv.storage.wal_format import (
    SEGMENT_HEADER_SIZE_MAX,
    decode_frame,
    decode_segment_header,
    segment_tag,
)
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode
from tests.support.sim.disk import SimDisk
from tests.support.storage.crashing_disk import PLENTY_BYTES

KINDS = (
    "fail_sync",
    "fail_write",
    "fail_directory_sync",
    "rot",
    "tight_disk",
    "hang_disk",
    "drift_clock",
    "jump_clocks",
    "suspend",
)


class HardwareNemesis:
    """Injects hardware faults at random intervals."""

    def __init__(self, cluster: SimCluster, *, pause_ms: tuple[float, float] = (300, 3000)) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._pause_ms = pause_ms
        self.running = True
        self.fired: Counter[str] = Counter()
        self._actions: list[Callable[[SimNode], bool]] = [
            getattr(self, f"_{kind}") for kind in KINDS
        ]
        self._next()

    def _next(self) -> None:
        self._world.after(self._world.random.uniform(*self._pause_ms), self._act)

    def _act(self) -> None:
        if not self.running:
            return
        dice = self._world.random
        node = self._cluster.nodes[dice.choice(sorted(self._cluster.nodes))]
        number = dice.randrange(len(KINDS))
        if self._actions[number](node):
            self.fired[KINDS[number]] += 1
        self._next()

    def stop(self) -> None:
        """Stop injecting faults and repair every machine."""
        self.running = False
        for node in self._cluster.network.nodes.values():
            node.disk.sync_fails = node.disk.write_fails = node.disk.directory_sync_fails = False
            node.disk.capacity_bytes = PLENTY_BYTES
            node.slow_disk = 1.0
            node.paused_until_ms = 0.0
            node.clock.set_rate(1.0)

    def _later(self, within_ms: tuple[float, float], action: Callable[[], None]) -> None:
        self._world.after(self._world.random.uniform(*within_ms), action)

    def _restart_later(self, node: SimNode) -> None:
        """Schedule two restarts, because the fault may strike only after the first."""
        for within_ms in ((100, 1500), (2000, 3000)):
            self._later(within_ms, lambda: None if node.alive else node.start())

    # --------------------------------------------------------------------- disks

    def _fail_sync(self, node: SimNode) -> bool:
        """Fail the next sync. The node must stop, and is restarted later."""
        if not node.alive:
            return False
        node.disk.sync_fails = True
        self._restart_later(node)
        return True

    def _fail_write(self, node: SimNode) -> bool:
        if not node.alive:
            return False
        node.disk.write_fails = True
        self._restart_later(node)
        return True

    def _fail_directory_sync(self, node: SimNode) -> bool:
        """Fail the next directory sync, which follows a new segment or snapshot.

        The fault counts only once it has struck, because directories rarely change.
        """
        disk = node.disk
        if not node.alive or disk.directory_sync_fails:
            return False
        disk.directory_sync_fails = True
        failures = disk.directory_failures
        if self._world.chance(0.6):
            completion = SimCompletion(lambda _results, _failure: None, asked=node)
            node.guarded(lambda: node.replica.snapshots.take(completion))

        def over() -> None:
            disk.directory_sync_fails = False
            self.fired["fail_directory_sync"] += disk.directory_failures - failures
            if not node.alive:
                node.start()

        self._later((300, 3000), over)
        return False

    def _rot(self, node: SimNode) -> bool:
        """Flip a synced bit while the node is down."""
        if self._cluster.invariants.has_old_copy or not all(
            one.alive and one.replica.status().admitted and not one.disk.rotten
            for one in self._cluster.nodes.values()
        ):
            return False
        node.crash(power_cut=self._world.chance(0.5))
        place = choose_place(node.disk, self._world.random.random)
        if place is not None:
            node.disk.flip_bit(*place, self._world.random.randrange(8))
            node.disk.rotten = True
        self._restart_later(node)
        return place is not None

    def _tight_disk(self, node: SimNode) -> bool:
        """Leave so little space that it runs out in the middle of an operation."""
        node.disk.capacity_bytes = node.disk.used_bytes + self._world.random.randrange(200_000)

        def over() -> None:
            node.disk.capacity_bytes = PLENTY_BYTES

        self._later((300, 3000), over)
        return True

    def _hang_disk(self, node: SimNode) -> bool:
        """Make syncs take longer than an election."""
        node.slow_disk = 400.0

        def over() -> None:
            node.slow_disk = 1.0

        self._later((50, 600), over)
        return True

    # -------------------------------------------------------------------- clocks

    def _drift_clock(self, node: SimNode) -> bool:
        node.clock.set_rate(1.0 + self._world.random.uniform(-0.02, 0.02))
        return True

    def _jump_clocks(self, _: SimNode) -> bool:
        """Step each node's wall clock by a small random amount."""
        dice = self._world.random
        for node in self._cluster.nodes.values():
            node.clock.wall_error_ms += dice.randrange(-400, 400)
        return True

    # ----------------------------------------------------------------- processes

    def _suspend(self, node: SimNode) -> bool:
        """Suspend a machine. Its clocks keep running, so its timers are overdue on resume."""
        node.paused_until_ms = self._world.now_ms + self._world.random.uniform(300, 6000)
        return node.alive


def choose_place(disk: SimDisk, random: Callable[[], float]) -> tuple[str, int] | None:
    """Return a file and a position at which corruption must be detected."""
    choice = random()
    if choice < 0.1 and disk.exists("identity"):
        return "identity", int(random() * disk.open("identity").size())
    snapshots = [name for name in disk.names("snapshots") if name.endswith(".snapshot")]
    if choice < 0.35 and snapshots:
        name = f"snapshots/{snapshots[-1]}"
        return name, int(random() * disk.open(name).size())
    covered = _covered_by_sync(disk)
    position = int(random() * sum(size for _, size in covered))
    for name, size in covered:
        if position < size:
            return name, position
        position -= size
    return None


def _covered_by_sync(disk: SimDisk) -> list[tuple[str, int]]:
    """Return each segment with the length that some frame proves to be synced."""
    proof = (0, 0)
    # Start of the newest closing mark, as long as no later frame proves that it was synced.
    unproven: tuple[int, int] | None = None
    sizes: list[tuple[str, int, int]] = []
    for short in disk.names("wal"):
        name = f"wal/{short}"
        data = disk.open(name).read(0, disk.open(name).size())
        decoded = decode_segment_header(data[:SEGMENT_HEADER_SIZE_MAX])
        if decoded is None:
            continue
        header, position = decoded
        tag = segment_tag(data[:position])
        proof = max(proof, tuple(header.synced))
        if unproven is not None and header.synced[0] > unproven[0]:
            unproven = None
        while (frame := decode_frame(data, position, len(data), tag)) is not None:
            proof = max(proof, tuple(frame.synced))
            if frame.synced[0] > header.number:
                unproven = (header.number, position)
            elif unproven is not None and frame.synced[0] > unproven[0]:
                unproven = None
            position = frame.end
        sizes.append((name, header.number, position))
    if unproven is not None:
        # Corruption there looks like a torn write, and recovery rewrites the mark.
        number, start = unproven
        sizes = [(name, one, start if one == number else end) for name, one, end in sizes]
    return [
        (name, end if number < proof[0] else proof[1])
        for name, number, end in sizes
        if number <= proof[0]
    ]
