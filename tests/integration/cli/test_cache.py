"""`raftkv cache`, and caches in INFO, metrics and diagnoses, on real nodes."""

import json
import os
import pty
import subprocess
import sys
from itertools import chain

import pytest
import redis

from tests.support.chaos.retries import ask_leader
from tests.support.cli.runner import run_command
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, WAIT_S, node_environment
from tests.support.cluster.stalls import fill_cluster

pytestmark = pytest.mark.slow

running = shared_cluster(
    *PATIENT, "writes.on_follower=proxy", "limits.maxmemory=2mb", upgraded=True
)


@pytest.fixture
def run(cluster):
    """Runs a command line through a follower, on a cluster without keys or rules."""
    nodes = cluster.followers()[0].client

    def invoke(line, *more, code=0, user=None):
        login = {"RAFTKV_USER": user, "RAFTKV_PASSWORD": user and "secret"}
        environment = {"RAFTKV_PROFILE": "none", "RAFTKV_NODES": nodes, **login}
        result = run_command([*line.split(), *more], env=environment, catch_exceptions=False)
        assert result.exit_code == code, result.stdout + result.stderr
        return json.loads(result.stdout) if "--json" in line else result.stdout + result.stderr

    yield invoke
    for rule in cluster.wait_for_leader().call("RAFT", "CACHES"):
        fields = dict(zip(rule[::2], rule[1::2], strict=True))
        ask_leader(cluster, [("RAFT", "CACHE", "REMOVE", fields[b"db"], fields[b"prefix"])])
    ask_leader(cluster, [("FLUSHALL",)])


def write(cluster, *lines):
    ask_leader(cluster, [tuple(line.split()) for line in lines])


def rules(run):
    return [(one["db"], one["prefix"], one["bytes_max"]) for one in run("cache list --json")]


@pytest.mark.parametrize("options", ["", "--keep --size 1mb", "--size 0", "--size big"])
def test_a_rule_needs_a_size_or_keep(run, options):
    run(f"cache add --db 1 --yes {options}", code=2)
    assert "nothing is evicted" in run("cache list")


def test_a_pattern_is_refused_because_its_keep_rule_would_protect_nothing(run):
    assert "not a pattern" in run("cache add --db 1 --keep --prefix lock:*", code=2)
    assert rules(run) == []


def test_add_shows_exactly_the_keys_of_the_rule_and_needs_consent(cluster, run):
    write(cluster, "SET [a]other 1", "SELECT 1", "SET [a]page:1 1 EX 999", "SET [a]page:2 1 EX 999",
          "RPUSH [a]queue job", "SET [a]lock:1 1", "SET a 1")  # fmt: skip
    run("cache add --db 1 --prefix [a]lock: --keep")
    shown = run("cache add --db 1 --prefix [a] --size 1mb", code=2)
    assert '"[a]queue" (list, no TTL)' in shown
    assert "add --yes" in shown
    assert rules(run) == [(1, "[a]lock:", 0)]
    found = run("cache add --db 1 --prefix [a] --size 1mb --yes --json")["evictable"]
    assert [key[:7] for key in found.pop("examples")] == ["[a]queu", "[a]page"]
    types = {"string": 2, "list": 1}
    assert found == {"keys": 3, "types": types, "without_ttl": 1, "incomplete": []}
    assert rules(run) == [(1, "[a]", 1 << 20), (1, "[a]lock:", 0)]


@pytest.mark.parametrize(("answer", "code"), [(b"\n", 1), (b"y\n", 0)])
def test_cache_add_asks_for_confirmation_on_a_terminal(cluster, run, answer, code):
    ours, theirs = pty.openpty()
    with open(ours, "wb", buffering=0) as keyboard, open(theirs, "rb") as stdin:
        keyboard.write(answer)
        line = f"-m raftkv cache add --db 1 --size 1mb --nodes {cluster.addresses[0]}"
        result = subprocess.run(
            [sys.executable, *line.split()], stdin=stdin, capture_output=True,
            env=node_environment(), timeout=WAIT_S, check=False,
        )  # fmt: skip
    assert (result.returncode, len(rules(run))) == (code, 1 - code), result.stderr


def test_a_new_size_needs_consent_and_reads_no_key(cluster, run):
    run("cache add --db 0 --size 1mb --yes")
    write(cluster, "SET page 1")
    assert "1.0 MiB now" in run("cache add --db 0 --size 1kb", code=2)
    run("cache add --db 0 --size 2mb --yes")
    (rule,) = run("cache list --json")
    assert (rule["bytes_max"], rule["hits"]) == (2 << 20, 0)


def test_remove_asks_only_if_keys_become_evictable(cluster, run):
    write(cluster, "SET lock:1 1")
    for rule in ("--prefix lock: --keep", "--prefix lock:a --keep", "--size 1mb --yes"):
        run(f"cache add --db 0 {rule}")
    assert "there is no rule" in run("cache remove --db 0 --prefix lock", code=1)
    assert "are kept" in run("cache remove --db 0 --prefix lock:a")
    assert '"lock:1"' in run("cache remove --db 0 --prefix lock:", code=2)
    assert len(rules(run)) == 2
    assert "belong to the cache" in run("cache remove --db 0 --prefix lock: --yes")
    run("cache remove --db 0")
    assert rules(run) == []


@pytest.mark.parametrize(
    ("permissions", "count"),
    [("+@admin", "unknown"), ("+@all ~a", "at least 1"), ("+@all ~* -type", "unknown")],
)
def test_the_preview_admits_what_the_user_cannot_see(cluster, run, permissions, count):
    write(cluster, f"ACL SETUSER ops reset on >secret {permissions}", "SELECT 1", "MSET a 1 b 2")
    cluster.wait_until_converged()
    shown = run("cache add --db 1 --size 1mb --yes", user="ops")
    assert f"keys now       {count}\n" in shown
    assert "NOPERM" in shown


def test_an_application_may_not_add_rules(cluster, run):
    write(cluster, "ACL SETUSER app on >secret ~* +@all -@admin")
    cluster.wait_until_converged()
    assert "NOPERM" in run("cache add --db 0 --size 1mb --yes", user="app", code=1)


def test_the_preview_is_bounded(cluster, run, monkeypatch):
    monkeypatch.setattr("raftkv.cli.commands.cluster.cache.KEYS_MAX", 10)
    fill_cluster(cluster, prefix="page", count=2500, value_bytes=1)
    found = run("cache add --db 0 --size 1mb --yes --json")["evictable"]
    assert found["keys"] < 2500
    assert found["incomplete"]


def test_a_binary_prefix_breaks_no_parser(cluster, run):
    run("cache add --db 3 --size 1mb --yes --prefix", os.fsdecode(b'a:b,c=\r\n"\xff'))
    node = cluster.wait_for_leader()
    with redis.Redis.from_url(f"redis://{node.client}") as client:
        assert client.info()["cache0"] == {
            "db": 3, "prefix": "a%3Ab%2Cc%3D%0D%0A%22%FF", "bytes_max": 1 << 20,
            "used_bytes": 0, "keys": 0, "hits": 0, "misses": 0, "evicted_keys": 0,
        }  # fmt: skip
    assert 'raftkv_cache_keys{db="3",prefix="a:b%2Cc%3D%0D%0A%22%FF"} 0' in node.http("/metrics")[1]
    assert json.loads(node.http("/api/status")[1])["caches"][0]["prefix"] == rules(run)[0][1]
    assert r'"a:b,c=\r\n\"\xff"' in run("cache list")


def test_a_cache_that_fills_maxmemory_is_healthy(cluster, run):
    run("cache add --db 0 --prefix page --size 2mb --yes")
    fill_cluster(cluster, prefix="page", count=300, value_bytes=10_000)
    for node in cluster.nodes:
        cluster.wait_until(lambda n=node: int(n.info("stats")["evicted_keys"]), "evictions")
        cluster.wait_until(lambda n=node: b"maxmemory" not in n.call("MEMORY", "DOCTOR"), "a count")
        assert node.info("memory")["maxmemory_policy"] == "noeviction"
    assert "maxmemory" not in run("health") + run("status") + run("ping")
    write(cluster, "SET other 1")


@pytest.mark.long_except("None")
@pytest.mark.parametrize("user", [None, "plain"])
def test_a_kept_hash_that_exceeds_the_cache_is_imported_whole(cluster, run, tmp_path, user):
    fields = [(f"{number:020}", "v" * 40) for number in range(8000)]
    rules = "ACL SETUSER plain reset on >secret ~* +@read +@write +@connection +time"
    ask_leader(cluster, [("HSET", "keep:h", *chain(*fields)), tuple(rules.split())])
    cluster.wait_until_converged()
    run(f"backup create {tmp_path}/backup")
    run(f"export {tmp_path}/export")
    run("cache add --db 0 --prefix keep: --keep")
    run("cache add --db 0 --size 100kb --yes")
    for line in (f"restore {tmp_path}/backup --keys keep:* --replace", f"import {tmp_path}/export"):
        write(cluster, "DEL keep:h")
        run(line, user=user)
        leader = cluster.wait_for_leader()
        assert (leader.call("KEYS", "*"), leader.call("HLEN", "keep:h")) == ([b"keep:h"], 8000)


def test_a_write_that_changes_nothing_keeps_a_key_in_its_cache(cluster, run):
    run("cache add --db 2 --size 100kb --yes")
    with redis.Redis.from_url(f"redis://{cluster.followers()[0].client}/2") as client:
        client.mset({"used": 1, "idle": 1})
        for number in range(40):
            client.set(f"page:{number}", "x" * 10_000)
            assert not client.set("used", 2, nx=True)
        cluster.wait_until(lambda: client.type("idle") == b"none", "evictions")


def test_the_hit_rate_is_that_of_all_nodes_that_answer(cluster, run):
    run("cache add --db 0 --prefix read --size 1mb --yes")
    write(cluster, "SET read 1")
    for node in cluster.nodes:
        node.call("GET", "read")
    cluster.followers()[1].call("GET", "read:missing")
    (rule,) = run("cache list --json")
    assert (rule["hits"], rule["misses"], rule["hit_rate"]) == (3, 1, 0.75)
    (down := cluster.followers()[1]).kill()
    shown = run("cache list")
    assert "100.0%" in shown
    assert f"omits the reads on {down.id}" in shown
