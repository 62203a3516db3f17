"""Streams that the commands of Redis 8.8 have changed, through `import` and `export`."""

from __future__ import annotations

import pytest

from tests.support.cli.runner import run_command
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT
from tests.support.differential.pair import words
from tests.support.differential.redis_process import Failed, running_redis
from tests.support.programs import require_redis_7_4, require_redis_8
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

cluster = shared_cluster(*PATIENT, upgraded=True)

CHANGES = """
XGROUP CREATE s g 0; XGROUP CREATE s h 0; XREADGROUP GROUP g c COUNT 11 STREAMS s >;
XREADGROUP GROUP h c COUNT 6 STREAMS s >; XTRIM s MINID 2 DELREF; XDELEX s DELREF IDS 1 3;
XACKDEL s g ACKED IDS 2 4 5; XACKDEL s h IDS 2 5 12; XACK s h 4; XADD s ACKED MAXLEN 1 9999 f v;
XNACK s g SILENT IDS 2 7 9; XNACK s g FATAL IDS 1 2; XNACK s g FAIL IDS 1 8;
XREADGROUP GROUP g '' COUNT 1 CLAIM 900000 STREAMS s >
"""
RELEASED = [b"9-0", b"2-0", b"8-0"]


@pytest.fixture
def leader(cluster):
    leader = cluster.wait_for_leader()
    leader.call("FLUSHALL")
    return leader


def run(leader, *arguments):
    result = run_command([*map(str, arguments), "-n", leader.client], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stderr


def fill(server, count=12):
    server.call("EVAL", f"for n = 1, {count} do redis.call('XADD', 's', n, 'f', 'v') end", 1, "s")
    for line in CHANGES.split(";"):
        assert not isinstance(server.call(*words(line)), Failed | Exception), line


def state(server):
    """Return the entries, and the pending ones with idle times in minutes."""
    pending = [
        (group, id_, owner, idle_ms // 60_000, times)
        for group in "gh"
        for id_, owner, idle_ms, times in server.call("XPENDING", "s", group, "-", "+", 99)
    ]
    return server.call("XRANGE", "s", "-", "+"), server.call("XPENDING", "s", "g"), pending


def claimed(server):
    [[_, entries]] = server.call(*words("XREADGROUP GROUP g d COUNT 3 CLAIM 900000 STREAMS s >"))
    return [entry[0] for entry in entries]


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_an_append_only_file_imports_before_and_after_a_rewrite(leader, tmp_path, preamble):
    settings = f"--appendonly yes --appendfsync always --aof-use-rdb-preamble {preamble}".split()
    with running_redis(require_redis_8(), "--dir", str(tmp_path), *settings) as redis:

        def check():
            leader.call("FLUSHALL")
            run(leader, "import", tmp_path / "appendonlydir")
            assert state(leader) == state(redis)
            assert claimed(leader) == RELEASED

        fill(redis)
        check()
        redis.call("BGREWRITEAOF")
        wait_until(lambda: b"aof_rewrite_in_progress:0" in redis.call("INFO"), "the rewrite", 30)
        check()
        redis.call(*words("XNACK s g SILENT IDS 1 6"))
        check()


@pytest.mark.parametrize("format_", ["jsonl", "resp", "rdb"])
@pytest.mark.parametrize(("consistency", "count"), [("store", 12), ("key", 12), ("key", 1100)])
def test_an_export_imports_with_its_released_entries(leader, tmp_path, format_, consistency, count):
    fill(leader, count)
    leader.call("XDEL", "s", 10)
    leader.call(*words("XNACK s g FAIL IDS 1 10"))
    before, file = state(leader), tmp_path / f"keys.{format_}"
    warnings = run(leader, "export", file, "--format", format_, "--consistency", consistency)
    leader.call("FLUSHALL")
    run(leader, "import", file)
    assert state(leader) == before
    if format_ != "resp":
        run(leader, "import", "--compare", file)
    assert ("order of their ids" in warnings) == (consistency == "key")
    assert claimed(leader) == (sorted(RELEASED) if consistency == "key" else RELEASED)


def test_redis_loads_the_rdb_file_that_is_written_for_it(leader, tmp_path):
    fill(leader)
    run(leader, "export", tmp_path / "new.rdb")
    assert "empty name" in run(leader, "export", tmp_path / "old.rdb", "--rdb-for", "redis-7.4")
    settings = ("--dir", str(tmp_path), "--dbfilename")
    with running_redis(require_redis_8(), *settings, "new.rdb") as redis:
        assert (state(redis), claimed(redis)) == (state(leader), RELEASED)
    with running_redis(require_redis_7_4(), *settings, "old.rdb") as redis:
        assert redis.call(*words("XAUTOCLAIM s g d 900000 0 JUSTID"))[1] == sorted(RELEASED)
