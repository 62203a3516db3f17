"""Destroy all disks but one under load, and recover from the last.

Every acknowledged write that is missing afterwards must have been acknowledged after the moment
that `raftkv recover` named. In most rounds the survivor was paused or killed earlier, so that
writes are really missing. The other nodes are then added again, and the next round destroys the
same cluster, so that each recovery must also clear the revisions of the one before.
"""

from __future__ import annotations

import itertools
import json
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv.replica.event_loop import SystemClock
from tests.support.chaos.retries import first_answer
from tests.support.chaos.script import Script
from tests.support.cluster.processes import (
    SMALL_LOG,
    SMALL_SEGMENTS,
    ClusterNode,
    RealCluster,
    run_raftkv,
)
from tests.support.cluster.wire import Wire
from tests.support.cluster.writers import read_all
from tests.support.threads import Threads

WRITERS = 3
PIPELINE = 5
THINK_S = 0.01
# The load runs this long before a fault, so that the moment falls within it.
LEAD_IN_S = 1.5
SURVIVORS = (
    "a paused follower",
    "the leader",
    "a killed leader",
    "a follower",
    "a killed follower",
)


class TimedLoad(Threads):
    """Writers of new keys.

    Attributes:
        acknowledged: For each key, the wall clock time in ms at which its reply arrived.
    """

    def __init__(self, addresses: list[str], prefix: str) -> None:
        self.acknowledged: dict[str, float] = {}
        super().__init__(
            partial(self._write, address, f"{prefix}:{number}")
            for number, address in zip(range(WRITERS), itertools.cycle(addresses))
        )

    def _write(self, address: str, prefix: str) -> None:
        names = (f"{prefix}:{number}" for number in itertools.count())
        while not self.ended.wait(THINK_S):
            try:
                with Wire(address, timeout_s=2.0, connect_timeout_s=2.0) as wire:
                    while not self.ended.wait(THINK_S):
                        keys = list(itertools.islice(names, PIPELINE))
                        replies = wire.pipeline([("SET", key, key * 10) for key in keys])
                        now_ms = SystemClock().wall_ms()
                        for key, reply in zip(keys, replies, strict=True):
                            if reply == b"OK":
                                self.acknowledged[key] = now_ms
            except OSError:
                continue


def destroy(script: Script, cluster: RealCluster, load: TimedLoad, kind: str) -> ClusterNode:
    """Let writes flow, then kill all nodes and wipe all but one; return that one."""

    def flow(duration_s: float) -> None:
        time.sleep(duration_s)
        count = len(load.acknowledged) + 4 * PIPELINE
        cluster.wait_until(lambda: len(load.acknowledged) > count, "writes are acknowledged")

    flow(LEAD_IN_S)
    leader = cluster.wait_for_leader()
    survivor = leader if "leader" in kind else script.random.choice(cluster.others(leader))
    if "paused" in kind:
        survivor.pause()
    elif "killed" in kind:
        survivor.kill()
    flow(script.random.uniform(0, 1.5))
    for node in script.random.sample(cluster.nodes, len(cluster.nodes)):
        node.kill()
    for node in cluster.others(survivor):
        node.wipe()
    return survivor


def raftkv(cluster: RealCluster, *arguments: str) -> Any:
    done = run_raftkv(*arguments, "--json", directory=cluster.directory)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def grow(cluster: RealCluster, survivor: ClusterNode) -> None:
    """Add the other nodes again, with their config files unchanged."""

    def change(*words: str, done: str) -> None:
        def is_done() -> bool:
            reply = survivor.call("RAFT", "MEMBER", *words)
            return bool(reply == b"OK") or done in str(reply)

        cluster.wait_until(is_done, " ".join(words))

    for node in cluster.others(survivor):
        node.spawn()
        change("ADD", node.id, node.client, node.peer, done="already a member")
    for node in cluster.others(survivor):
        change("PROMOTE", node.id, done="votes already")
    cluster.wait_until_converged()


def run(script: Script) -> str:
    total = lost = 0
    closest_ms = float("inf")
    with script.cluster(*SMALL_LOG, *SMALL_SEGMENTS, "writes.on_follower=proxy") as cluster:
        cluster.start()
        kept: dict[str, float] = {}
        for number, kind in zip(range(script.arguments.rounds), itertools.cycle(SURVIVORS)):
            with TimedLoad(cluster.entries, f"round{number}") as load:
                survivor = destroy(script, cluster, load, kind)
            plan = raftkv(cluster, "recover", str(survivor.data_dir))["plan"]
            raftkv(cluster, "recover", str(survivor.data_dir), "--token", plan["token"])
            survivor.start()
            first_answer(survivor, "GET", "no such key")
            revision = cluster.wait_until(survivor.status, "a status")["revision"]
            # The lost nodes cannot have issued a million further revisions.
            assert plan["revision"] + 10**6 < revision < 2**53
            grow(cluster, survivor)
            reader = script.random.choice(cluster.nodes)
            found = read_all(reader.client, [*kept, *load.acknowledged])
            assert all(value in (None, key.encode() * 10) for key, value in found.items())
            assert all(map(found.get, kept)), "a write that an earlier recovery kept is missing"
            missing = [ms for key, ms in load.acknowledged.items() if found[key] is None]
            gap_ms = min(missing, default=float("inf")) - plan["safe_time_ms"]
            assert gap_ms > 0, f"a missing write was acknowledged {-gap_ms} ms before the moment"
            covered = sum(ms < plan["safe_time_ms"] for ms in load.acknowledged.values())
            kept |= {key: ms for key, ms in load.acknowledged.items() if found[key]}
            script.say(
                f"{survivor.id}, {kind}: {len(load.acknowledged)} writes, {covered} before the "
                f"moment, {len(missing)} missing"
            )
            total, lost = total + len(load.acknowledged), lost + len(missing)
            closest_ms = min(closest_ms, gap_ms)
    return (
        f"{script.arguments.rounds} recoveries, {total} writes acknowledged, {lost} missing, "
        f"the earliest {closest_ms:.0f} ms after the named moment"
    )


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    script.add_number("--rounds", 20, "number of recoveries")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
