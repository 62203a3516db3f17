"""Measures searches, and what building and scanning an index cost other clients.

    python -m tests.tools.bench.search [--documents 100000] [--rounds 5] [--json]

Three nodes serve through the resuming gateway. A document has two tags, a number, twenty words and
a vector of 384 dimensions. Each round builds the index, scans it, drops it and rests, while another
process sends 100 GETs a second. Exits with 1 if that causes an election or an error.
"""

import argparse
import json
import random
import statistics
import struct
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from raftkv.search.steps import chunks
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import ReplyError, Wire
from tests.tools.bench.harness.latency_probe import LatencyProbe
from tests.tools.bench.harness.usage import resident_bytes

DIMENSIONS = 384
FIELDS = {
    "id": "TAG",
    "owner": "TAG",
    "n": "NUMERIC",
    "t": "TEXT",
    "v": f"VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE",
}
pack = struct.Struct(f"<{DIMENSIONS}f").pack
OPTIONS = ("DIALECT", 2, "TIMEOUT", 0, "PARAMS", 2, "v", pack(*range(DIMENSIONS)))
QUERIES = {
    "tag": ("@id:{id77}",),
    "tag and range, sorted": ("@owner:{user7} @n:[100 +inf]", "SORTBY", "n"),
    "two words, ranked": ("w1x | w700x",),
    "nearest ten": ("*=>[KNN 10 @v $v AS d]", "SORTBY", "d"),
    "nearest ten of a tag": ("@owner:{user7}=>[KNN 10 @v $v AS d]", "SORTBY", "d"),
    "all, sorted by a tag": ("*", "SORTBY", "id"),
}


def writes(count, as_json):
    draw = random.Random(1)
    numbers = [round(draw.gauss(0, 1), 4) for _ in range(count + DIMENSIONS)]
    for n in range(count):
        text = " ".join(f"w{int(20_000 ** draw.random())}x" for _ in range(20))
        fields = {"id": f"id{n}", "owner": f"user{n % 1000}", "n": n, "t": text}
        vector = numbers[n : n + DIMENSIONS]
        if as_json:
            yield "JSON.SET", f"d:{n}", "$", json.dumps(fields | {"v": vector})
        else:
            yield "HSET", f"d:{n}", "v", pack(*vector), *sum(fields.items(), ())


def definition(as_json):
    schema = " ".join(f"{'$.' * as_json}{name} AS {name} {kind}" for name, kind in FIELDS.items())
    return f"ON {'JSON' if as_json else 'HASH'} PREFIX 1 d: SCHEMA {schema}".split()


def timed_ms(wire, *request):
    begun_s = time.perf_counter()
    reply = wire.call(*request)
    assert not isinstance(reply, ReplyError), reply
    return 1000 * (time.perf_counter() - begun_s)


def search_ms(wire, *query):
    return timed_ms(wire, "FT.SEARCH", "i", *query, *OPTIONS)


def build(cluster, wire, as_json):
    """Create the index, and wait for every node; return its estimated size in MiB."""
    timed_ms(wire, "FT.CREATE", "i", *definition(as_json))
    for node in cluster.nodes:
        with Wire(node.client) as own:
            own.call("READONLY")
            info = {}
            while info.get(b"indexing", 1):
                if isinstance(reply := own.call("FT.INFO", "i"), list):
                    info = dict(zip(reply[::2], reply[1::2], strict=True))
    return float(info[b"total_index_memory_sz_mb"])


def measure(cluster, wire, options):
    """Return the samples of each figure, and the problems."""
    figures, problems, leader = defaultdict(list), [], cluster.wait_for_leader()
    term, empty_bytes = leader.status()["term"], resident_bytes(leader.pid)

    def probed(name, work, *arguments):
        with LatencyProbe(wire.address, "--only-get", "--rate=100") as probe:
            begun_s = time.perf_counter()
            result = work(*arguments)
            figures[f"{name}, s"].append(time.perf_counter() - begun_s)
            time.sleep(0.5)
        figures[f"{name}: longest wait, ms"].append(max(ms for _, ms in probe.samples))
        problems.extend(probe.errors)
        return result

    for number in range(options.rounds):
        if number:
            probed("drop", timed_ms, wire, "FT.DROPINDEX", "i")
        probed("rest", time.sleep, 5)
        figures["estimate, MiB"].append(probed("build", build, cluster, wire, options.json))
        if not number:
            figures["growth, MiB"].append((resident_bytes(leader.pid) - empty_bytes) / 2**20)
        everything = ("LIMIT", 0, options.documents, "RETURN", 2, "id", "t")
        probed("scan", search_ms, wire, "*", "SORTBY", "id", *everything)
        for _ in range(5):
            figures["GET, ms"].append(timed_ms(wire, "GET", "key"))
            for name, query in QUERIES.items():
                figures[f"{name}, ms"].append(search_ms(wire, *query))
    if leader.status()["term"] != term:
        problems.append("an election")
    cluster.wait_for_leader().kill()
    wire.call("GET", "key")
    for name in ("tag", "nearest ten"):
        figures[f"{name}, first after a failover, ms"].append(search_ms(wire, *QUERIES[name]))
    probed("drop with documents", timed_ms, wire, "FT.DROPINDEX", "i", "DD")
    assert wire.call("KEYS", "d:*") == []
    return figures, problems


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--documents", type=int, default=100_000, help="(%(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="(%(default)s)")
    parser.add_argument("--json", action="store_true", help="JSON documents instead of hashes")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, RealCluster(Path(directory)) as cluster:
        cluster.start_upgraded()
        with Wire(cluster.wait_for_leader().client) as wire:
            wire.call("ACL", "SETUSER", "gateway", "on", ">GATEWAY_PASSWORD", "+@all")
        with ClusterGateway(cluster) as gateway:
            gateway.wait_until_ready()
            with Wire(gateway.address, timeout_s=90) as wire:
                for chunk in chunks(writes(options.documents, options.json), 100):
                    assert set(wire.pipeline(chunk)) <= {len(FIELDS), b"OK"}
                figures, problems = measure(cluster, wire, options)
    for name, samples in figures.items():
        print(
            f"{name}: {statistics.median(samples):.1f} ({min(samples):.1f} to {max(samples):.1f})"
        )
    print("problems:", ", ".join(sorted(set(problems))) or "none")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main())
