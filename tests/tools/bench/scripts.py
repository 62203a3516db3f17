"""Measures the cost of scripts: a rate limiter against INCR, and SETs mixed with scripts.

    python -m tests.tools.bench.scripts [--rounds 21] [--seconds 1]

Fifty clients without pipelining load the leader of three nodes. The compared loads alternate.
"""

from __future__ import annotations

import argparse
import itertools
import random
import selectors
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from raftkv.client.protocol import encode_request
from tests.support.cluster.processes import PATIENT, Cluster
from tests.support.cluster.wire import Wire

CLIENTS = 50
LIMITER = b"""
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
return count
"""
Requests = list[tuple[bytes, ...]]


def workloads() -> dict[str, tuple[Requests, Requests]]:
    """Return the requests of each row: with scripts, and without."""
    keys = [b"%d" % number for number in range(10_000)]
    limits = [(b"EVAL", LIMITER, b"1", b"limit:" + key, b"3600") for key in keys]
    counts = [(b"INCR", b"count:" + key) for key in keys]
    sets = [(b"SET", key, bytes(100)) for key in keys]
    mixed = sets[:9000] + limits[:1000]
    random.Random(1).shuffle(mixed)
    return {
        "a rate limiter against INCR, one key": (limits[:1], counts[:1]),
        "the same, 10,000 keys": (limits, counts),
        "SETs with 10 % scripts against SETs alone": (mixed, sets),
    }


def rate(address: str, requests: Requests, seconds: float) -> float:
    """Return the replies per second."""
    encoded = itertools.cycle([encode_request(words) for words in requests])
    answered = 0
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for _ in range(CLIENTS):
            client = stack.enter_context(Wire(address)).socket
            client.setblocking(False)
            selector.register(client, selectors.EVENT_READ, client)
            client.send(next(encoded))
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s:
            for key, _ in selector.select(seconds):
                reply = key.data.recv(4096)
                assert reply.startswith((b"+", b":")), reply
                key.data.send(next(encoded))
                answered += 1
    return answered / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--seconds", type=float, default=1.0)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(Path(directory), overrides=PATIENT) as cluster,
    ):
        cluster.start()
        address = cluster.wait_for_leader().client
        print("| workload | without scripts | ratio (range) |\n|---|---|---|")
        for name, loads in workloads().items():
            pairs = [
                [rate(address, load, options.seconds) for load in loads]
                for _ in range(options.rounds)
            ]
            ratios = [scripted / plain for scripted, plain in pairs]
            spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            print(f"| {name} | {statistics.median(pair[1] for pair in pairs):,.0f}/s | {spread} |")


if __name__ == "__main__":
    main()
