#!/usr/bin/env python3
"""Flips single bits in a stopped node's files; the node must refuse to start and say why.

    python tests/chaos/bit_rot.py --flips 100 --snapshot-flips 30 --seed 1

One node of a cluster under load is stopped cleanly, and later killed. In copies of its data
directory, one random bit is flipped in the WAL before the last sync mark, in the newest snapshot,
or in the identity file. Started on each copy, the node must exit with code 3, report the file, the
position and the remedy, and modify nothing. The other nodes keep serving, and the recorded history
must be linearizable. For some flips the remedy is applied: the directory is deleted, and the node
must catch up and be admitted again.

With a longer --duration, the flips are repeated at other positions.

Exit code 0: every flip was detected. 1: one was not; data and logs are kept.
"""

from __future__ import annotations

import random
import shutil
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from tests.support.cluster.damage import in_identity, in_snapshot, in_wal

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.script import Script
from tests.support.chaos.verdict import HistoryRecorder, add_report_option
from tests.support.cluster.damage import (
    Place,
    covered_by_sync,
    digest_of,
    flip_bit,
    parse_report,
    snapshots,
    wait_for_snapshots,
)
from tests.support.cluster.processes import SMALL_SEGMENTS, ClusterNode, RealCluster
from tests.support.cluster.stalls import fill_cluster
from tests.support.cluster.writers import Load

EXIT_DAMAGED = 3
SAY_EVERY = 20
# Produces several segments, a snapshot, and log entries after it.
SETTINGS = (
    *SMALL_SEGMENTS,
    "limits.snapshot_log_bytes=2097152",
    "limits.snapshot_keep_log_bytes=1048576",
)

Choose = Callable[[Path, random.Random], Place]


class BitRot:
    """One bit rot run on one cluster.

    Attributes:
        noticed: Number of flips that stopped the node, by location.
        starts_s: Duration of each failed start.
    """

    def __init__(self, script: Script, cluster: RealCluster, load: Load) -> None:
        self.noticed: Counter[str] = Counter()
        self.exact = 0
        self.starts_s: list[float] = []
        self.refills_s: list[float] = []
        self._script = script
        self._random = script.random
        self._cluster = cluster
        self._load = load

    def flips(self, victim: ClusterNode, where: str, choose: Choose, count: int) -> None:
        """Repeatedly flip a bit in a copy of the data directory and start a node on it."""
        aside = victim.data_dir.with_name("aside")
        victim.data_dir.rename(aside)
        shutil.copytree(aside, victim.data_dir)
        whole = digest_of(victim.data_dir)
        for _ in range(count):
            place, bit = choose(victim.data_dir, self._random), self._random.randrange(8)
            self._flip_and_start(victim, place, bit, where)
            flip_bit(place, bit)
            assert digest_of(victim.data_dir) == whole, f"a refused start changed data: {place}"
            self.noticed[where] += 1
            if self.noticed.total() % SAY_EVERY == 0:
                self._script.say(f"{self.noticed.total()} flips, all detected")
                self._load.check_alive()
        shutil.rmtree(victim.data_dir)
        aside.rename(victim.data_dir)

    def _flip_and_start(self, victim: ClusterNode, place: Place, bit: int, where: str) -> None:
        flip_bit(place, bit)
        started_s = time.monotonic()
        code, output = victim.run_to_exit()
        self.starts_s.append(time.monotonic() - started_s)
        assert code == EXIT_DAMAGED, f"{where}, {place}, bit {bit}: exit code {code}\n{output}"
        report = parse_report(output, victim.data_dir)
        assert report.has_advice, f"{where}, {place}, bit {bit}: no advice in {output}"
        self.exact += report.file == place.path and report.position <= place.position

    def follow_the_advice(self, victim: ClusterNode, where: str, choose: Choose) -> None:
        """Corrupt the real directory, check that the start fails, then wipe and refill it."""
        self._flip_and_start(
            victim, choose(victim.data_dir, self._random), self._random.randrange(8), where
        )
        self.noticed[where] += 1
        shutil.rmtree(victim.data_dir)
        started_s = time.monotonic()
        victim.start()
        self._cluster.wait_until_caught_up(victim)
        self.refills_s.append(time.monotonic() - started_s)
        self._script.say(f"{where}: the advice brought {victim.id} back")


def _flip_everywhere(
    script: Script,
    cluster: RealCluster,
    rot: BitRot,
    places: list[tuple[str, Choose, int]],
    ending: str,
) -> None:
    """Stop or kill one node, and make half of all flips in its data."""
    victim = script.random.choice(cluster.followers())
    if ending == "stop":
        assert victim.stop() == 0
    else:
        victim.kill()
    covered = covered_by_sync(victim.data_dir)
    script.say(
        f"{victim.id} after {ending}: {covered.byte_count} bytes in {len(covered.ranges)} "
        f"segments before the last sync mark, {len(snapshots(victim.data_dir))} snapshots"
    )
    for where, choose, count in places:
        share = count - count // 2 if ending == "stop" else count // 2
        rot.flips(victim, f"{where} after {ending}", choose, share)
    victim.start()


def run(script: Script) -> str:
    arguments = script.arguments
    places: list[tuple[str, Choose, int]] = [
        ("WAL", in_wal, arguments.flips),
        ("snapshot", in_snapshot, arguments.snapshot_flips),
        ("identity", in_identity, arguments.identity_flips),
    ]
    with script.cluster(*SETTINGS) as cluster:
        cluster.start()
        fill_cluster(cluster, prefix="base", count=6000, value_bytes=500)
        wait_for_snapshots(cluster)
        load = Load(cluster.entries, writers=2, random_source=script.random, think_s=0.05)
        rot = BitRot(script, cluster, load)
        recorder = HistoryRecorder(script, cluster)
        with load, recorder:
            while not rot.noticed or not script.is_over:
                for ending in ("stop", "kill"):
                    with recorder.watching(f"flips after {ending}"):
                        _flip_everywhere(script, cluster, rot, places, ending)
            for number in range(arguments.repairs):
                victim = script.random.choice(cluster.followers())
                victim.stop()
                where, choose, _ = places[number % len(places)]
                with recorder.watching(f"advice, {where}"):
                    rot.follow_the_advice(victim, where, choose)
            acknowledged = load.acknowledged
        status = cluster.wait_until_converged()
        load.check(cluster.addresses)
        verdict = recorder.judge()
        kinds = ", ".join(f"{count} in {where}" for where, count in sorted(rot.noticed.items()))
        total = rot.noticed.total()
        return (
            f"{total} of {total} flips detected with exit code 3 and advice ({kinds}), "
            f"{rot.exact} with the exact file and a position at or before the bit; "
            f"a refused start took {statistics.median(rot.starts_s):.2f} s, "
            f"at most {max(rot.starts_s):.2f} s; the advice brought {len(rot.refills_s)} nodes "
            f"back in {', '.join(f'{one:.1f}' for one in rot.refills_s)} s; meanwhile the others "
            f"acknowledged {acknowledged} writes, longest gap {load.totals().longest_gap_s:.2f} s; "
            f"every key correct on all nodes, equal state hash at index {status['applied_index']}; "
            f"{verdict}"
        )


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    add_report_option(script.parser)
    script.add_number("--flips", 100, "flips before the last WAL sync mark")
    script.add_number("--snapshot-flips", 30, "flips in a snapshot")
    script.add_number("--identity-flips", 6, "flips in the identity file")
    script.add_number("--repairs", 6, "times to wipe and refill the node")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
