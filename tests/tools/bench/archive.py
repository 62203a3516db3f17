"""Measures a log archive with retention under steady writes: its size, lag and restore time.

    python -m tests.tools.bench.archive [--keep-s N] [--periods N] [--keys N] [--rate N]

A second archive is the control: it deletes nothing and takes no further base. Restores run in this
process at the end of each period, and are measured in processor time.

Exits with 1 if size or restore time is half as much again in the last three periods as in the three
after the first.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from raftkv.backup.archive import read_manifest
from raftkv.backup.restore import state_at
from raftkv.backup.source import open_backups
from raftkv.replica.event_loop import SystemClock
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster, node_environment
from tests.support.cluster.wire import Wire
from tests.tools.bench.backup import MB, fill

PIPELINE = 10


@contextlib.contextmanager
def following(directory, address, *words):
    command = [sys.executable, "-m", "raftkv", "backup", "follow", directory, "-n", address, *words]
    options = {"env": node_environment(), "stdout": subprocess.DEVNULL}
    subprocess.run([*command, "--once"], check=True, **options)
    with subprocess.Popen(command, **options) as process:
        try:
            yield
        finally:
            process.terminate()


def write(address, archive, options):
    """Overwrite random keys for one period; return the archive's longest lag in seconds."""
    chance, lag_ms, start_s = random.Random(), 0, time.monotonic()
    with Wire(address, timeout_s=WAIT_S) as wire:
        for count in range(0, options.keep_s * options.rate, PIPELINE):
            time.sleep(max(0, start_s + count / options.rate - time.monotonic()))
            keys = chance.choices(range(options.keys), k=PIPELINE)
            writes = [("SET", f"key:{key}", chance.randbytes(50).hex()) for key in keys]
            assert wire.pipeline(writes) == [b"OK"] * PIPELINE
            until_ms = read_manifest(archive, NO_KEYS).spans[-1].until_ms
            lag_ms = max(lag_ms, SystemClock().wall_ms() - until_ms)
    return lag_ms / 1000


def measure(archive):
    size = 0
    for path in archive.glob("*.raftkv"):
        with contextlib.suppress(FileNotFoundError):
            size += path.stat().st_size
    start_s = time.process_time()
    state_at(open_backups(str(archive), NO_KEYS))
    return size / MB, time.process_time() - start_s


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keep-s", type=int, default=30)
    parser.add_argument("--periods", type=int, default=11)
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--rate", type=int, default=1000, help="writes per second")
    options = parser.parse_args()
    # The store's own history of changes is part of each base, and must be full from the start.
    settings = (*PATIENT, "limits.history_bytes_max=1mb")
    rows = []
    with (
        tempfile.TemporaryDirectory() as place,
        RealCluster(Path(place), overrides=settings) as cluster,
    ):
        cluster.start()
        leader, feeder = cluster.wait_for_leader(), cluster.followers()[0].client
        fill(leader, options.keys, 100)
        kept, control = Path(place, "kept"), Path(place, "control")
        print("period   lag s      MB  restore s  control MB  restore s")
        with (
            following(kept, feeder, "--keep", f"{options.keep_s}s"),
            following(control, feeder, "--base-after", "1tb"),
        ):
            for period in range(1, options.periods + 1):
                lag_s = write(leader.client, kept, options)
                rows.append(measure(kept))
                figures = (period, lag_s, *rows[-1], *measure(control))
                print(
                    "{:6} {:7.1f} {:7.1f} {:10.2f} {:11.1f} {:10.2f}".format(*figures), flush=True
                )
    ratios = [
        statistics.mean(one[-3:]) / statistics.mean(one[1:4]) for one in zip(*rows, strict=True)
    ]
    print("late against early: size {:.2f}, restore time {:.2f}".format(*ratios))
    return int(max(ratios) > 1.5)


if __name__ == "__main__":
    sys.exit(main())
