"""The benchmarks run: a short turn of everything, so that they cannot rot unseen.

Figures are not judged here: the machine is busy with the other tests.
"""

from __future__ import annotations

import json
import random
import re
import socket
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.seams import Network
from tests.support.chaos import network
from tests.support.cluster.wire import call, split_address
from tests.support.programs import require_redis_8, require_tool, require_valkey
from tests.support.repo import ROOT
from tests.tools.bench import costs, failovers, large_cases, large_commands, turns
from tests.tools.bench.costs import heap_bytes_each
from tests.tools.bench.harness import cost_workloads, loads
from tests.tools.bench.harness.contenders import running, through_gateways
from tests.tools.bench.harness.cost_workloads import CORE, DEPLOYED, MAIN, SHAPES, WORKS
from tests.tools.bench.harness.latencies import Latencies, Programs
from tests.tools.bench.harness.report import Spread
from tests.tools.bench.harness.rivals import SyncingRedis
from tests.tools.bench.harness.timed_loads import COMMON, FEATURES, Clients, Load
from tests.tools.bench.harness.trees import COMPILED, PURE, require_build
from tests.tools.bench.harness.variants import all_variants
from tests.tools.bench.tail import Goal

LIMIT_S = 300


def test_a_goal_is_met_by_the_median() -> None:
    value = Spread(2.0, 1.0, 9.0)
    assert Goal("", "", value, 2.0).is_met
    assert not Goal("", "", value, 1.9).is_met


def run_bench(name: str, directory: Path, *options: str) -> Any:
    done = subprocess.run(
        [sys.executable, "-m", f"tests.tools.bench.{name}", "--out", str(directory), *options],
        cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    (facts,) = directory.glob("*.json")
    assert facts.with_suffix(".md").read_text().startswith("# ")
    return json.loads(facts.read_text())


@pytest.mark.long
def test_a_tree_is_compared_with_itself() -> None:
    assert 0.2 < turns.ratio_of_pair(ROOT, 1) < 5


@pytest.mark.slow
def test_the_turns_of_a_batch_are_measured(tmp_path: Path) -> None:
    group = turns.Group(tmp_path)
    leader = group.leader()
    assert turns.load(group, leader, 2, reads=False) > 0
    assert turns.load(group, leader, 2, reads=True) > 0


def test_the_links_of_the_turns_benchmark_are_a_whole_network() -> None:
    # A replica calls some of these only after a stall, which a short run seldom has.
    methods = {name for name in vars(Network) if not name.startswith("_")}
    assert methods - set(vars(turns.Wires)) == set()


def test_a_cost_is_compared_within_a_round() -> None:
    def turns_at(*processor_us):
        return [costs.Cost(1.0, 1.0, 1.0, one, one) for one in processor_us]

    measured = {PURE: turns_at(10, 90, 300), "Redis": turns_at(20, 100, 200)}
    assert costs.ratio(measured, PURE, "Redis", "processor_us") == Spread(0.9, 0.5, 1.5)
    assert costs.ratio(measured, PURE, "etcd", "processor_us") is None
    assert costs.ratio(measured, PURE, "Redis", "gateway_us") is None
    core = dict.fromkeys(CORE, measured) | {"GET": {PURE: turns_at(0.9), "Redis": turns_at(512)}}
    assert costs.core_mean(core, PURE, "Redis", "processor_us") == pytest.approx(0.45)
    assert costs.core_mean({"GET": measured}, PURE, "Redis", "processor_us") is None


@pytest.mark.slow
def test_a_tree_must_have_the_build_that_it_is_said_to_have(tmp_path: Path) -> None:
    require_build(ROOT, PURE)
    for source, build in ((ROOT, COMPILED), (tmp_path, PURE)):
        with pytest.raises(SystemExit, match=f"has no {build} build"):
            require_build(source, build)


def test_a_run_of_under_a_millisecond_has_a_finite_rate(monkeypatch) -> None:
    line = '"GET","inf","0.04","0.03","0.04","0.05","0.06","0.06"'
    monkeypatch.setattr(cost_workloads, "run_program", lambda _: line)
    assert cost_workloads._redis_benchmark("127.0.0.1:1", 20, 1, ["GET", "k"]).rate == 20_000


@pytest.mark.long
def test_the_costs_benchmark_measures_every_workload(tmp_path: Path) -> None:
    require_tool("redis-benchmark")
    parts = ("workloads", "memory", "heap", "idle")
    facts = run_bench("costs", tmp_path, "--quick", "--parts", *parts)
    assert set(facts["workloads"]) == {work.name for work in WORKS if not work.missing()}
    for work, by_server in facts["workloads"].items():
        counts = (1, 5) if work in MAIN else () if "follower" in work else (1,)
        behind = {through_gateways(PURE, count) for count in counts}
        assert set(by_server) == {PURE, *behind} | (set() if "JSON" in work else {"Redis"})
        assert {name for name, (turn,) in by_server.items() if turn["gateway_us"]} == behind
        assert all(turn["rate"] > 0 < turn["processor_us"] for (turn,) in by_server.values())
    assert set(facts["memory"]) == {"empty node", *(shape.name for shape in SHAPES)}
    assert all(facts["heap"][shape.name][PURE] > 20 for shape in SHAPES)


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    require_tool("cc")
    return Programs(tmp_path_factory.mktemp("native"))


@pytest.mark.slow
def test_the_relay_delays_a_large_stream_and_its_end(programs: Programs) -> None:
    data = random.randbytes(20_000_000)  # More than the sockets' buffers hold.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        with Latencies(programs, round_trip_ms=100).relay([address]) as relay:
            with socket.create_connection(split_address(relay.addresses[address]), 20) as client:
                started = time.monotonic()
                client.sendall(data)
            server, _ = listener.accept()
            with server, server.makefile("rb") as received:
                assert received.read(1) == data[:1]
                assert time.monotonic() - started >= 0.05
                assert received.read() == data[1:]


@pytest.mark.slow
def test_a_timed_load_counts_whole_exchanges(programs: Programs, tmp_path: Path) -> None:
    require_redis_8()
    nested = ("EVAL", "return {{}, {1, false, string.rep('-\\r\\n', 200000)}}", 0)
    load = Load("", Clients(1, [nested, ("INCR", "exchanges")]))
    with running([SyncingRedis(Latencies(programs, 2, sync_ms=10))], tmp_path) as (redis,):
        timing, count = load.run(redis, (), 0.1, tmp_path)
        assert call(redis.address, "GET", "exchanges") == b"%d" % count
        assert timing.p50_ms >= 12
        assert 0 < timing.rate <= 1000 / 12
        with pytest.raises(RuntimeError, match="WRONGTYPE"):
            Load("", Clients(1, [("LPOP", "exchanges")])).run(redis, (), 0.1, tmp_path)


@pytest.mark.long
def test_the_costs_benchmark_compares_with_valkey_and_redis(tmp_path: Path) -> None:
    require_tool("cc")
    require_redis_8()
    require_valkey()
    facts = run_bench("costs", tmp_path, "--quick", "--parts", "cloud", "features")
    assert set(facts["cloud"]) == {load.name for load in COMMON if not load.missing()}
    assert all(list(row) == [PURE, "Valkey", "Redis"] for row in facts["cloud"].values())
    # A write needs the round trips to the leader and to a follower, and a sync.
    waits_ms = {name: turn["p50_ms"] for name, (turn,) in facts["cloud"]["SET, 1 client"].items()}
    assert min(waits_ms[PURE], waits_ms["Valkey"]) >= 3.5
    assert all(facts["features"][load.name][PURE][0]["rate"] > 0 for load in FEATURES)


@pytest.mark.long
def test_the_costs_benchmark_measures_a_deployment(tmp_path: Path) -> None:
    options = ("--quick", "--parts", "deployed", "transactions", "--variants", "lease")
    facts = run_bench("costs", tmp_path, *options)
    assert [min(row["MULTI: leader"]) > 0 for row in facts["transactions"].values()] == [True] * 3
    for work in (work for work in DEPLOYED if not work.missing()):
        by_server = facts["deployed"][work.name]
        direct = {PURE, "lease"} if work.speaks_tls else set()
        assert set(by_server) == {"Redis", *map(through_gateways, (PURE, "lease")), *direct}
        assert all(turn["leader_us"] > 0 for (turn,) in by_server.values())


@pytest.mark.long
@pytest.mark.parametrize(("part", "rows"), [("failover", 1), ("restart", 4), ("cli", 5)])
def test_the_costs_benchmark_measures_each_duration(tmp_path: Path, part: str, rows: int) -> None:
    facts = run_bench("costs", tmp_path, "--quick", "--parts", part)
    assert [row[PURE][0] > 0 for row in facts[part].values()] == [True] * rows


@pytest.mark.long
@pytest.mark.parametrize("variant", [one.name for one in all_variants()])
def test_the_costs_benchmark_runs_each_variant(tmp_path: Path, variant: str) -> None:
    require_tool("redis-benchmark")
    only = "1 client,lockstep,connection"
    facts = run_bench("costs", tmp_path, "--quick", "--only", only, "--variants", variant)
    rates = [row[variant][0]["rate"] for row in facts["workloads"].values() if variant in row]
    assert len(rates) >= 3
    assert min(rates) > 0


@pytest.mark.long
def test_the_growth_benchmark_reports_all_figures(tmp_path: Path) -> None:
    facts = run_bench("growth", tmp_path, "--keys", "50000", "--writes", "1", "--rounds", "1")
    assert [figure > 0 for figure in facts["figures"]["50000"]["pure"]] == [True] * 6


def test_a_failing_load_program_raises_with_its_message() -> None:
    with pytest.raises(RuntimeError, match="what is wrong"):
        loads.run_program([sys.executable, "-c", "raise SystemExit('what is wrong')"])


@pytest.mark.long
def test_the_tail_benchmark_reports_latencies(tmp_path: Path) -> None:
    facts = run_bench("tail", tmp_path, "--quick")
    assert len(facts["turns"]) == 10
    assert all(one["busy"]["slice_ms"] > 0 for one in facts["turns"])
    assert all(one["busy"]["latency_p50_ms"] > 0 for one in facts["turns"])


@pytest.mark.long
def test_the_watchers_benchmark_reports_each_phase() -> None:
    options = ["--watchers", "40", "--idle", "40", "--rounds", "1", "--tellings", "3"]
    result = subprocess.run(
        [sys.executable, "-m", "tests.tools.bench.watchers", *options],
        cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False,
    )  # fmt: skip
    assert [line.split()[0] for line in result.stdout.splitlines()] == ["alone", "crowd", "told"]


def test_every_command_on_collections_has_a_large_case() -> None:
    assert large_cases.commands_without_case() == [], "add one to tests/tools/bench/large_cases.py"


@pytest.mark.long
def test_the_large_cases_are_answered() -> None:
    outcomes = list(large_commands.run_cases(large_commands.BareStore(), 20, lambda _: True))
    assert [(line, outcome.error) for _, line, outcome in outcomes if outcome.error] == []
    assert len(outcomes) > 200


@pytest.mark.long
def test_the_production_benchmark_prints_its_table(tmp_path: Path) -> None:
    options = "--delay-ms 0 --via gateway --rounds 1 --connections 4 --store-mb 1 --unions 2"
    table = subprocess.check_output(
        [sys.executable, "-m", "tests.tools.bench.production", "--dir", tmp_path, *options.split()],
        cwd=ROOT, text=True, timeout=LIMIT_S,
    )  # fmt: skip
    for row in ("1,000 `SET`, our client", "gateway: pause", "start from a current snapshot"):
        assert f"{row} | " in table


@pytest.mark.long
def test_a_transfer_through_a_far_gateway_takes_several_round_trips() -> None:
    if problem := network.why_impossible():
        pytest.skip(problem)
    options = ["--only", "transfers", "--rounds", "1", "--transfer-mib", "1"]
    table = loads.run_program([sys.executable, "-m", "tests.tools.bench.production", *options])
    times_ms = re.findall(r"MiB, first \| ([\d,]+)", table)
    assert [int(one.replace(",", "")) > 100 for one in times_ms] == [True] * 3


@pytest.mark.long
def test_the_failover_benchmark_prints_its_table() -> None:
    options = ["--rounds", "1", "--clients", "5"]
    table = loads.run_program([sys.executable, "-m", "tests.tools.bench.failovers", *options])
    for fault, _ in failovers.FAULTS.values():
        assert f"| {fault}, 5 | " in table


@pytest.mark.parametrize(
    ("reply", "is_exact"), [(b":2", True), (b":1", False), (b":3", False), (b"-ERR", False)]
)
def test_a_counter_of_the_failover_benchmark_must_rise_by_one(reply: bytes, is_exact: bool) -> None:
    counter = failovers.Counter(0, depth=1)
    counter.connection_made(SimpleNamespace(write=len, abort=str))
    counter.data_received(b"+OK\r\n+OK\r\n")
    counter.start()
    for data in (b":", b"1\r\n", reply + b"\r\n"):
        counter.data_received(data)
    assert (not counter.problem) == is_exact


@pytest.mark.long
def test_the_cache_benchmark_prints_its_tables() -> None:
    options = "--keys 50000 --rounds 1 --seconds 0.2"
    tables = loads.run_program([sys.executable, "-m", "tests.tools.bench.caches", *options.split()])
    for row in ("on followers", "after the leader is killed", "50 clients"):
        assert f"| {row} | " in tables


@pytest.mark.slow
@pytest.mark.long_except("list*", "set*", "*10 B-*")
@pytest.mark.pure
@pytest.mark.parametrize(
    ("name", "bytes_max"),
    [
        ("list of 10 elements of 10 B", 450),
        ("set of 10 members of 10 B", 450),
        ("sorted set of 10 members of 10 B", 600),
        ("sorted set of 10 members of 10 B with TTL", 750),
    ],
)
def test_a_small_collection_takes_little_of_the_heap(name, bytes_max):
    (shape,) = (one for one in SHAPES if one.name == name)
    assert 100 < heap_bytes_each(shape, 6000) <= bytes_max
