"""Measures the CPU time of each stage of a command, without sockets, syncs or consensus.

    python -m tests.tools.bench.commands [set get mset incr] [--keys 100000] [--batches 100]

Fifty connections send sixteen commands each, which form one batch as on a leader; a second store
applies it as a follower. Only the fastest fifth of the batches counts, to reduce noise. Compare
only results measured side by side on one machine.
"""

from __future__ import annotations

import argparse
import gc
import random
import sys
import time
from collections import defaultdict

from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.store import KvStore
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node

CLIENTS = 50
DEPTH = 16
VALUE_BYTES = 100
KEYS_OF_MSET = 10
FILL_COMMANDS = 1000
GC_THRESHOLD = 50_000
WORKLOADS = ("set", "get", "mset", "incr")


class Stages:
    """CPU time of each stage of each batch."""

    def __init__(self) -> None:
        self._times: dict[str, list[int]] = defaultdict(list)
        self._started = 0

    def begin(self) -> None:
        """Start timing a stage."""
        self._started = time.thread_time_ns()

    def end(self, stage: str) -> None:
        """Record the time since `begin`."""
        self._times[stage].append(time.thread_time_ns() - self._started)

    def microseconds(self, commands: int) -> dict[str, float]:
        """Return each stage's time per command, at the 20th percentile of the batches."""
        return {
            stage: sorted(times)[len(times) // 5] / commands / 1000
            for stage, times in self._times.items()
        }


def key_of(number: int) -> bytes:
    return b"key:%012d" % number


def request(workload: str, keys: int, chance: random.Random) -> bytes:
    """Return one request with random keys and values."""
    key = key_of(chance.randrange(keys))
    if workload == "get":
        return encode("GET", key)
    if workload == "incr":
        return encode("INCR", b"counter:" + key)
    if workload == "set":
        return encode("SET", key, chance.randbytes(VALUE_BYTES))
    words: list[bytes] = []
    for _ in range(KEYS_OF_MSET):
        words += (key_of(chance.randrange(keys)), chance.randbytes(VALUE_BYTES))
    return encode("MSET", *words)


def fill(stores: list[KvStore], keys: int, chance: random.Random) -> None:
    """Write every key once."""
    for first in range(0, keys, FILL_COMMANDS):
        numbers = range(first, min(first + FILL_COMMANDS, keys))
        commands = [(1, key_of(number), chance.randbytes(VALUE_BYTES)) for number in numbers]
        payload = encode_batch(1, 1, 1, commands)
        for store in stores:
            store.apply(store.applied_index + 1, payload)


def measure(workload: str, keys: int, batches: int) -> dict[str, float]:
    """Return microseconds per command, by stage."""
    chance = random.Random(1)
    node = Node()
    clients = [node.client() for _ in range(CLIENTS)]
    leader, follower, replica = node.shared.store, KvStore(), node.replica
    fill([leader, follower], keys, chance)
    stages = Stages()
    for _ in range(batches):
        chunks = [b"".join(request(workload, keys, chance) for _ in range(DEPTH)) for _ in clients]
        stages.begin()
        for client, chunk in zip(clients, chunks, strict=True):
            client.connection.data_received(chunk)
        stages.end("parse and gather")
        runs = replica.proposed + replica.reading
        replica.proposed, replica.reading = [], []
        replica.asked.clear()
        commands = [command for run, _ in runs for command in run]
        if workload == "get":
            stages.begin()
            results = leader.execute_all(commands)
            stages.end("read")
        else:
            stages.begin()
            payload = encode_batch(1, 1, 1, commands)
            stages.end("encode")
            index = leader.applied_index + 1
            stages.begin()
            results = leader.apply(index, payload, commands)
            stages.end("apply, leader")
            stages.begin()
            follower.apply(index, payload)
            stages.end("apply, follower")
        stages.begin()
        position = 0
        for run, slot in runs:
            slot.resolve(results[position : position + len(run)])
            position += len(run)
        node.service.turn_ended()
        stages.end("reply")
        for client in clients:
            client.transport.written.clear()
    return stages.microseconds(CLIENTS * DEPTH)


def main() -> int:
    assert __doc__ is not None
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("workloads", nargs="*", metavar=f"{{{','.join(WORKLOADS)}}}")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--batches", type=int, default=100)
    options = parser.parse_args()
    if unknown := set(options.workloads) - set(WORKLOADS):
        parser.error(f"there is no workload {', '.join(sorted(unknown))}")
    # Same thresholds as on a node.
    gc.set_threshold(GC_THRESHOLD, 50, 50)
    print("| command | stage | us |\n|---|---|---|")
    for workload in options.workloads or WORKLOADS:
        for stage, cost in measure(workload, options.keys, options.batches).items():
            print(f"| {workload.upper()} | {stage} | {cost:.2f} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
