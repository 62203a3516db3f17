"""The parameters that a seed selects: cluster size, limits, network and faults.

Each seed chooses the number of nodes, the sizes of appends, batches, segments and the log between
snapshots, the speed and reliability of links, and the frequency and weights of faults. So some runs
compact after thirty entries and some never; some repeat one fault and some see all.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass

from raftkv.config.schema import Limits

KIB = 1024
# Lower seeds use no JSON documents, so those that tests record keep their runs.
FIRST_JSON_SEED = 1000
# Lower seeds do not search.
FIRST_SEARCH_SEED = 7_600_000
# Lower seeds have no departing workers, old copies of directories or corrected clocks.
FIRST_MISHAP_SEED = 10_500_000


@dataclass(frozen=True)
class Mix:
    """The parameters of one seed.

    Attributes:
        size: Initial number of members.
        delay_ms: Range of frame delays.
        late_share: See `SimNetwork`.
        copied_share: See `SimNetwork`.
        pause_ms: Range of the time between faults.
        changes_pause_ms: Range of the time between membership changes.
        is_encrypted: The nodes encrypt their disks, with changing keys.
    """

    seed: int
    size: int
    limits: Limits
    delay_ms: tuple[float, float]
    late_share: float
    copied_share: float
    pause_ms: tuple[float, float]
    changes_pause_ms: tuple[float, float]
    is_encrypted: bool

    def weights(self, names: Sequence[str]) -> dict[str, float]:
        """Return each fault's weight. All are positive, and a few are much larger."""
        source = random.Random(f"weights of seed {self.seed}")
        weights = {name: 0.1 + source.random() ** 3 for name in names}
        if source.random() < 0.5:
            for name in source.sample(list(names), 4):
                weights[name] += 2.0
        return weights


def draw(seed: int) -> Mix:
    source = random.Random(f"mix of seed {seed}")
    snapshot_bytes = source.choice([KIB, 2 * KIB, 4 * KIB, 8 * KIB, 24 * KIB])
    json_bytes = 4 * KIB if seed >= FIRST_JSON_SEED else 0
    limits = Limits(
        append_bytes_max=source.choice([64, 160, 320, KIB, 16 * KIB]),
        batch_commands_max=source.choice([1, 4, 4096]),
        wal_segment_bytes=source.choice([64 * KIB, 128 * KIB]),
        snapshot_log_bytes=snapshot_bytes,
        snapshot_log_percent=0,
        snapshot_keep_log_bytes=min(snapshot_bytes, source.choice([0, 0, KIB, 4 * KIB])),
        snapshot_chunk_bytes=source.choice([512, 2 * KIB, 8 * KIB]),
        # This and the following limits use separate generators, which keeps other choices
        # independent of them. Half of the seeds have no memory limit; some exceed it almost
        # constantly.
        maxmemory=random.Random(f"memory limit of seed {seed}").choice(
            [0, 0, 0, *(size * KIB + json_bytes for size in (6, 10, 16))]
        ),
        # With 0, entries leave memory as soon as they are durable and applied.
        log_memory_bytes_max=random.Random(f"memory of seed {seed}").choice(
            [0, 0, KIB, 4 * KIB, 16 * KIB, 8192 * KIB]
        ),
        # Larger commands are split into chunks of `append_bytes_max`.
        batch_bytes_max=random.Random(f"large commands of seed {seed}").choice(
            [80, 300, 1024 * KIB, 1024 * KIB]
        ),
        # All but the last, which is the store's default, are small compared with what a seed
        # writes.
        history_revisions=random.Random(f"history of seed {seed}").choice([0, 50, 300, 10_000]),
    )
    pace = source.choice([0.6, 1.0, 2.0])
    return Mix(
        seed=seed,
        size=source.choices([3, 4, 5], [12, 3, 5])[0],
        limits=limits,
        delay_ms=source.choice([(0.05, 0.6), (0.1, 3.0), (0.1, 3.0), (0.5, 12.0)]),
        late_share=source.choice([0.0, 0.2, 0.7]),
        copied_share=source.choice([0.0, 0.2, 0.7]),
        pause_ms=(200 * pace, 1500 * pace),
        changes_pause_ms=source.choice([(100, 700), (300, 3000), (1000, 10_000)]),
        is_encrypted=random.Random(f"encryption of seed {seed}").random() < 0.3,
    )
