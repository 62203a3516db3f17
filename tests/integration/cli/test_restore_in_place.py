"""Restores in place of real clusters, compared with what plain read commands showed at the time."""

import contextlib
import json
import shlex
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.cli.commands.restore.in_place_report import InPlaceReport
from raftkv.errors import IndefiniteError
from raftkv.migrate import redis_importer, staging
from raftkv.migrate.staging import execute
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster, node_environment
from tests.support.cluster.wire import ReplyError, Wire
from tests.support.releases import RELEASES, check_out

pytestmark = pytest.mark.slow

LIMITS = ("limits.request_bytes_max=1048576", "limits.value_bytes_max=524288")
FAR_MS = 4_000_000_000_000
READS = {
    b"string": "GET _", b"hash": "HGETALL _", b"set": "SMEMBERS _", b"list": "LRANGE _ 0 -1",
    b"zset": "ZRANGE _ 0 -1 WITHSCORES", b"stream": "XINFO STREAM _ FULL COUNT 0",
}  # fmt: skip
STREAM = (
    "XADD _ 1-1 a 1; XADD _ 2-1 b 2; XADD _ 3-1 c 3; XADD _ 4-1 d 4; XGROUP CREATE _ g 0; "
    "XREADGROUP GROUP g ada COUNT 3 STREAMS _ >; XGROUP CREATECONSUMER _ g idle; XDEL _ 3-1"
)
# For each key: the commands before the moment, and the small change after it.
CASES = {
    b"": ("SET _ empty", "DEL _"),
    b"\xff\x00\r\n*": ("SET _ binary", "APPEND _ !"),
    b"counter": ("INCR _", "INCR _"),
    b"deadline": (f"SET _ v PXAT {FAR_MS}", f"PEXPIREAT _ {FAR_MS + 1}"),
    b"lasting": ("RPUSH _ a", "EXPIRE _ 9999"),
    b"fields": (f"HSET _ a 1 b 2; HPEXPIREAT _ {FAR_MS} FIELDS 1 a", "HPERSIST _ FIELDS 1 a"),
    b"list": ("RPUSH _ a b c", "LMOVE _ _ LEFT RIGHT"),
    b"set": ("SADD _ 1 2 x", "SADD _ y"),
    b"zset": ("ZADD _ 0.1 a inf b", "ZINCRBY _ 1e-15 a"),
    b"geo": ("GEOADD _ 13.36 38.11 here", "GEOADD _ 13.37 38.11 here"),
    b"bitmap": ("SETBIT _ 2000000 1", "SETBIT _ 7 1"),
    b"hyperloglog": ("PFADD _ a b c", "PFADD _ d"),
    b"type": ("SADD _ a", "DEL _; RPUSH _ a"),
    b"new": ("DEL _", "HSET _ a 1"),
    b"no entries": ("XGROUP CREATE _ g 5-5 MKSTREAM", "XGROUP SETID _ g 0"),
    b"last id": (STREAM, "XSETID _ 9-9"),
    b"acknowledged": (STREAM, "XACK _ g 1-1"),
    b"consumer": (STREAM, "XGROUP DELCONSUMER _ g idle"),
    b"delivery time": (STREAM, "XCLAIM _ g ada 0 1-1 TIME 5 JUSTID"),
}
NEWER_CASES = {b"released": (f"{STREAM}; XNACK _ g FAIL IDS 2 2-1 1-1", "XCLAIM _ g bob 0 2-1")}


@pytest.fixture(autouse=True)
def _in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with RealCluster(tmp_path_factory.mktemp("cluster"), size=1, overrides=LIMITS) as cluster:
        cluster.start_upgraded()
        yield cluster


@pytest.fixture
def cluster(running):
    send(running, "CONFIG SET maxmemory 0; FLUSHALL")
    return running


def requests_of(text, key=b""):
    return [[key if word == "_" else word for word in one.split()] for one in text.split(";")]


def ask(wire, requests):
    replies = []
    for start in range(0, len(requests), 2000):
        replies += wire.pipeline(requests[start : start + 2000])
    assert not [one for one in replies if isinstance(one, ReplyError)]
    return replies


def send(cluster, requests, database=0):
    """Send a list of requests, or a text with semicolons, and return the replies."""
    requests = requests_of(requests) if isinstance(requests, str) else requests
    with Wire(cluster.wait_for_leader().client) as wire:
        return ask(wire, [("SELECT", database), *requests])[1:]


def without_active_times(reply):
    """Drop the one thing that RESTORE is documented to lose."""
    if not isinstance(reply, list):
        return reply
    pairs = zip([None, *reply], reply, strict=False)
    return [without_active_times(one) for name, one in pairs if name != b"active-time"]


def contents(cluster):
    """Return the type, value and deadline of every key, without DUMP or a backup."""
    with Wire(cluster.wait_for_leader().client) as wire:
        return dict(one for database in range(16) for one in keys_of(wire, database))


def keys_of(wire, database):
    _, keys = ask(wire, [("SELECT", database), ("KEYS", "*")])
    kinds = ask(wire, [("TYPE", key) for key in keys])
    deadlines = ask(wire, [("PEXPIRETIME", key) for key in keys])
    reads = [requests_of(READS[kind], key)[0] for key, kind in zip(keys, kinds, strict=True)]
    for key, kind, value, deadline in zip(keys, kinds, ask(wire, reads), deadlines, strict=True):
        if kind == b"hash":
            times = wire.call("HPEXPIRETIME", key, "FIELDS", len(value) // 2, *value[::2])
            value = sorted(zip(value[::2], value[1::2], times, strict=True))
        elif kind == b"stream":
            value = without_active_times(value)
        yield (database, key), (kind, sorted(value) if kind == b"set" else value, deadline)


def apply_cases(cluster, cases, step, databases=(0, 15)):
    requests = [one for key, steps in cases.items() for one in requests_of(steps[step], key)]
    for database in databases:
        send(cluster, requests, database)


def fill(cluster, prefix, count, value=b"v"):
    """Write strings, and return what `contents` should show for them."""
    keys = [b"%s%d" % (prefix, number) for number in range(count)]
    send(cluster, [("SET", key, value + key) for key in keys])
    return {(0, key): (b"string", value + key, -1) for key in keys}


def run(*arguments, code=0, **options):
    result = run_command([str(one) for one in arguments], catch_exceptions=False, **options)
    assert result.exit_code == code, result.stdout + result.stderr
    return result.stdout + result.stderr


def nodes_of(cluster):
    return "--nodes=" + ",".join(cluster.addresses)


def back_up(cluster):
    run("backup", "create", "past", nodes_of(cluster))


def restore(cluster, *arguments, source="past", **options):
    return run("restore", source, "--in-place", "--yes", nodes_of(cluster), *arguments, **options)


def undo_in(output):
    (command,) = {one for one in output.splitlines() if one.startswith("  raftkv restore ")}
    return shlex.split(command)[1:]


def revision_of(cluster):
    return send(cluster, "KV TXN 0 0 0")[0][2]


def started(*words):
    return subprocess.Popen(
        [sys.executable, "-m", "raftkv", *words], env=node_environment(), text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip


@contextlib.contextmanager
def paused_halfway(cluster, *arguments):
    """Yield a stopped restore that has written some of the keys `past:N`, but not all."""
    leader = cluster.wait_for_leader()
    words = ["restore", "past", "--in-place", "--yes", "--nodes", leader.client, *arguments]
    probe = [f"past:{number}" for number in range(200)]
    with Wire(leader.client) as wire, started(*words) as process:
        try:
            end_s = time.monotonic() + 4 * WAIT_S
            while not wire.call("EXISTS", *probe):
                assert process.poll() is None, process.stdout.read()
                assert time.monotonic() < end_s
            process.send_signal(signal.SIGSTOP)
            assert wire.call("EXISTS", *probe) < len(probe)
            yield process
        finally:
            process.kill()


def resume(process, code):
    process.send_signal(signal.SIGCONT)
    output, _ = process.communicate(timeout=2 * WAIT_S)
    assert process.returncode == code, output
    return output


def lose_keys(cluster):
    past = fill(cluster, b"past:", 6000)
    back_up(cluster)
    send(cluster, "FLUSHALL")
    return past


def test_every_type_goes_back_and_the_undo_brings_it_forward(cluster):
    cases = CASES | NEWER_CASES
    apply_cases(cluster, cases, 0, range(16))
    # Each of these is larger than a request.
    send(cluster, requests_of(NEWER_CASES[b"released"][0], b"X"))
    large = "RPUSH L _; SADD S _; ZADD Z 1 _; HSET H {0} _; XADD X * f _"
    items = (requests_of(large.format(n), b"%d" % n * 20_000) for n in range(10, 40))
    send(cluster, [one for some in items for one in some])
    send(cluster, f"HPEXPIREAT H {FAR_MS} FIELDS 1 11; PEXPIREAT L {FAR_MS}")
    past = contents(cluster)
    back_up(cluster)
    apply_cases(cluster, cases, 1, range(1, 16))
    send(cluster, "LPOP L; SPOP S; ZPOPMIN Z; HDEL H 11; XTRIM X MAXLEN 29")
    present, revision = contents(cluster), revision_of(cluster)
    untouched = send(cluster, [("KV", "REVISIONS", *cases)])

    output = restore(cluster)

    assert contents(cluster) == past
    assert send(cluster, [("KV", "REVISIONS", *cases)]) == untouched
    assert send(cluster, "KV REVISIONS L")[0][0] > revision
    assert "Nothing to change" in restore(cluster)
    assert len([*Path().glob("raftkv-*")]) == 1
    run(*undo_in(output), input="y\n")
    assert contents(cluster) == present


@pytest.mark.long  # repeats tests/integration/deploy/test_life_of_a_cluster.py
def test_a_flush_is_undone_in_two_commands_with_tls_and_encryption(production):
    run("data-key", "add", "the keys")
    keys, profile = ("--key-file", "the keys"), ("--profile", production.files / "profile.toml")
    run("backup", "follow", "archive", "--once", *keys, *profile)
    apply_cases(production, CASES, 0)
    past = contents(production)
    send(production, "FLUSHALL; SET later 1")
    run("backup", "follow", "archive", "--once", *keys, *profile)

    at = run("backup", "inspect", "archive", *keys).partition("--at ")[2].split()[0]
    command = ("restore", "archive", "--in-place", *keys, *profile, "--at")
    assert "after the newest state" in run(*command, int(at) + 99, "--yes", code=1)
    output = run(*command, at, input="y\n")

    assert contents(production) == past
    assert "encrypted" in run("backup", "verify", undo_in(output)[1], code=1)
    run(*undo_in(output), input="y\n")
    assert contents(production) == {(0, b"later"): (b"string", b"1", -1)}
    password = (production.files / "password").read_text().strip()
    url = f"rediss://default:{password}@{production.addresses[0]}"
    output = run("restore", "archive", "--in-place", *keys, "--at", at, "--yes", "--nodes", url,
                 "--cacert", production.app.cacert)  # fmt: skip
    assert password not in output
    run(*undo_in(output), "--yes", env={"RAFTKV_PASSWORD": password})
    assert len(contents(production)) == 1


def test_nothing_changes_without_consent_or_without_a_backup(cluster):
    send(cluster, "SET a 1; SET b 1")
    back_up(cluster)
    send(cluster, "DEL a; SET b 2; SET c 2")
    revision, command = revision_of(cluster), ("restore", "past", "--in-place", nodes_of(cluster))

    assert "not atomic" in run(*command, input="n\n", code=1)
    assert "add --yes" in run(*command, input="", code=2)
    assert "needs --yes" in run("restore", "-", *command[2:], code=2)
    plan = json.loads(run(*command, "--dry-run", "--json").splitlines()[0])
    Path("gone").mkdir()
    with started(*command, "--undo-dir=gone") as process:
        assert any("Stop all writers" in line for line in process.stdout)
        Path("gone").rmdir()
        assert "cannot write" in process.communicate("y\n", WAIT_S)[0]
        assert process.returncode == 1

    named = {kind: [one["key"] for one in some] for kind, some in plan["names"].items()}
    assert named == {"create": ["a"], "overwrite": ["b"], "delete": ["c"]}
    assert revision_of(cluster) == revision
    assert [*Path().iterdir()] == [Path("past")]


def test_one_database_and_its_undo_leave_the_others_alone(cluster):
    send(cluster, "SET a 1; SELECT 3; SET a 1")
    back_up(cluster)
    send(cluster, "SET a 2; SELECT 3; FLUSHDB; SET b 2")
    Path("saved").mkdir()
    undo = undo_in(restore(cluster, "--db", 3, "--undo-dir", "saved"))
    assert send(cluster, "INCR a; SELECT 3; KEYS *")[::2] == [3, [b"a"]]
    run(*undo, "--yes")
    assert send(cluster, "GET a; SELECT 3; KEYS *")[::2] == [b"3", [b"b"]]
    assert len([*Path("saved").iterdir()]) == 2


@pytest.mark.parametrize("count", [6000, pytest.param(200_000, marks=pytest.mark.long)])
def test_a_killed_restore_is_finished_from_elsewhere_and_keeps_its_undo(cluster, tmp_path, count):
    apply_cases(cluster, CASES | NEWER_CASES, 0)
    past = contents(cluster) | fill(cluster, b"past:", count)
    back_up(cluster)
    send(cluster, "FLUSHDB")
    apply_cases(cluster, CASES | NEWER_CASES, 1, [15])
    present = contents(cluster) | fill(cluster, b"later:", 700)
    with paused_halfway(cluster) as process:
        process.kill()
        first = undo_in(process.stdout.read())
    Path("elsewhere").mkdir()

    with contextlib.chdir("elsewhere"):
        output = restore(cluster, source=tmp_path / "past")

    assert contents(cluster) == past
    assert "this run continues it" in output
    assert undo_in(output)[1] == first[1]
    (half,) = Path("elsewhere").iterdir()
    assert half.name.startswith("raftkv-partly-restored-")
    assert "the source is partly restored" in restore(cluster, "--dry-run", source=half)
    run(*undo_in(output), "--yes")
    assert contents(cluster) == present


def test_a_terminated_restore_says_so_and_can_be_undone(cluster):
    lose_keys(cluster)
    with paused_halfway(cluster) as process:
        process.terminate()
        output = resume(process, 5)
    assert "the restore is unfinished" in output
    run(*undo_in(output), "--yes")
    assert contents(cluster) == {}


def test_a_restore_outlives_the_leader_that_it_was_given(steady):
    cluster = steady
    cluster.wait_until_upgraded()
    past = lose_keys(cluster)
    with paused_halfway(cluster, "--deadline", str(WAIT_S)) as process:
        cluster.wait_for_leader().kill()
        output = resume(process, 0)
    assert contents(cluster) == past
    run(*undo_in(output), "--yes")
    assert contents(cluster) == {}


def test_a_writer_that_was_not_stopped_fails_the_comparison(cluster):
    past = lose_keys(cluster)
    with paused_halfway(cluster) as process:
        send(cluster, "SET intruder 1", 9)
        output = resume(process, 1)
    assert 'db 9  "intruder"' in output
    assert "1 key changed meanwhile" in output
    send(cluster, "DEL intruder", 9)
    again = restore(cluster)
    assert "Nothing to change" in again
    assert undo_in(again)[1] == undo_in(output)[1]
    assert contents(cluster) == past


def warns_of_a_restore(cluster):
    outputs = [
        run_command([*one.split(), nodes_of(cluster)]) for one in ("health --strict", "status")
    ]
    texts = [one.stdout + one.stderr for one in outputs] + [cluster.nodes[0].http("/api/status")[1]]
    (found,) = {"a restore in place is unfinished" in one for one in texts}
    assert outputs[0].exit_code == found, texts[0]
    return found


@pytest.mark.parametrize(
    ("options", "undoes"), [pytest.param((), False, marks=pytest.mark.long), (("--db", "0"), True)]
)
def test_a_killed_restore_is_a_warning_until_it_is_finished_or_undone(cluster, options, undoes):
    lose_keys(cluster)
    with paused_halfway(cluster, *options) as process:
        process.kill()
        undo = undo_in(process.stdout.read())
    assert warns_of_a_restore(cluster)
    restore(cluster, "--db", 1)
    assert warns_of_a_restore(cluster)
    run(*undo, "--yes") if undoes else restore(cluster)
    assert not warns_of_a_restore(cluster)
    assert send(cluster, "KEYS raftkv:*") == [[]]


@contextlib.contextmanager
def writing_after_the_backup(cluster, monkeypatch, requests, database=0):
    report_backup = InPlaceReport.backup

    def then_write(*arguments, **options):
        report_backup(*arguments, **options)
        send(cluster, requests, database)

    with monkeypatch.context() as patch:
        patch.setattr(InPlaceReport, "backup", then_write)
        yield


def test_keys_written_after_the_undo_backup_are_left_until_the_next_restore(cluster, monkeypatch):
    large = [("RPUSH", "large", bytes(100_000)) for _ in range(15)]
    send(cluster, [*requests_of("RPUSH list old; RPUSH missing old; SET other old"), *large], 3)
    back_up(cluster)
    send(cluster, "RPUSH list a; RPUSH large a; RPUSH extra a; DEL missing; SET other a", 3)
    names = ("extra", "large", "list", "missing")
    late = [("RPUSH", name, "late") for name in names]

    with writing_after_the_backup(cluster, monkeypatch, late, 3):
        output = restore(cluster, code=1)

    last_elements = [("LINDEX", name, -1) for name in names]
    assert send(cluster, [*last_elements, ("GET", "other")], 3) == [b"late"] * 4 + [b"old"]
    left = output.partition("after the backup")[2]
    assert [name for name in names if f'db 3  "{name}"' in left] == [*names]
    restore(cluster)
    assert send(cluster, "LRANGE list 0 -1; LLEN large; DBSIZE", 3) == [[b"old"], 15, 4]
    restore(cluster, source=next(Path().glob("raftkv-partly-restored-*")))
    assert send(cluster, last_elements, 3) == [b"late"] * 4


def change_keys_of_each_size(cluster):
    """Leave `plain`, `jobs`, `large` and `other` to be overwritten, and `extra` to be deleted."""
    large = [("RPUSH", "large", bytes(100_000)) for _ in range(15)]
    send(cluster, [*requests_of("MSET plain old other old; RPUSH jobs 1 2"), *large], 3)
    past = contents(cluster)
    back_up(cluster)
    send(cluster, "MSET plain new other new extra new spare new; LPOP jobs; RPUSH large new", 3)
    return past


def test_keys_deleted_after_the_undo_backup_are_left_until_the_next_restore(cluster, monkeypatch):
    past = change_keys_of_each_size(cluster)

    with writing_after_the_backup(cluster, monkeypatch, "DEL plain large extra; LPOP jobs", 3):
        output = restore(cluster, code=1)

    assert send(cluster, "EXISTS plain jobs large extra spare; GET other", 3) == [0, b"old"]
    left = output.partition("after the backup")[2]
    assert all(f'db 3  "{name}"' in left for name in ("plain", "jobs", "large"))
    assert "extra" not in left
    restore(cluster)
    assert contents(cluster) == past


def test_keys_that_get_a_lease_after_the_undo_backup_are_left_alone(cluster, monkeypatch):
    change_keys_of_each_size(cluster)
    (lease,) = send(cluster, "KV LEASE GRANT 600000")
    attach = f"KV LEASE ATTACH {lease} plain large extra"

    with writing_after_the_backup(cluster, monkeypatch, attach, 3):
        output = restore(cluster)

    found = send(cluster, "MGET plain extra other spare; LLEN large; DBSIZE", 3)
    assert found == [[b"new", b"new", b"old", None], 16, 5]
    assert "because of a lease, then or now: 3 keys" in output
    assert send(cluster, f"KV LEASE REVOKE {lease}") == [3]


@pytest.mark.parametrize("late", ["DEL large", "KV LEASE ATTACH {} large"])
def test_a_large_key_is_checked_after_its_value_is_staged(cluster, monkeypatch, late):
    change_keys_of_each_size(cluster)
    (lease,) = send(cluster, "KV LEASE GRANT 600000")
    lengths = []

    def then_interfere(client, commands):
        replies = execute(client, commands)
        if any(b"RPUSH" in one for one in commands) and not lengths:
            lengths.append(send(cluster, f"{late.format(lease)}; LLEN large", 3)[1])
        return replies

    monkeypatch.setattr(staging, "execute", then_interfere)
    assert 'db 3  "large"' in restore(cluster, code=int("DEL" in late)).rpartition("Left")[2]
    assert send(cluster, "LLEN large; KEYS *import*", 3) == [*lengths, []]


def test_a_retry_sees_removals_and_leases_since_the_first_attempt(cluster, monkeypatch):
    change_keys_of_each_size(cluster)
    (lease,) = send(cluster, "KV LEASE GRANT 600000")
    late = []

    def without_sending(client, commands):
        if any(b"RESTORE" in one for one in commands) and not late:
            late.extend(send(cluster, f"LPOP jobs; KV LEASE ATTACH {lease} plain", 3))
            raise IndefiniteError("the request was lost")
        return execute(client, commands)

    monkeypatch.setattr(redis_importer, "execute", without_sending)
    restore(cluster, code=1)
    assert send(cluster, "LLEN jobs; MGET plain other", 3) == [0, [b"new", b"old"]]


def test_jobs_that_a_waiting_worker_took_are_not_given_out_again(cluster):
    send(cluster, "RPUSH jobs only; SET other 1", 2)
    back_up(cluster)
    send(cluster, "FLUSHALL")
    node = cluster.nodes[0]
    with Wire(node.client) as worker, ThreadPoolExecutor(1) as thread:
        worker.call("SELECT", 2)
        job = thread.submit(worker.call, "BLPOP", "jobs", 60)
        cluster.wait_until(lambda: node.info("clients")["blocked_clients"] == "1", "it waits")
        first = restore(cluster, code=1)
        assert job.result() == [b"jobs", b"only"]
    send(cluster, "SET other 2", 2)

    second = restore(cluster)

    assert send(cluster, "KEYS *; GET other", 2) == [[b"other"], b"1"]
    assert "1 client is blocked" in first
    assert 'db 2  "jobs"' in second.rpartition("an earlier run restored them")[2]
    restore(cluster)
    assert send(cluster, "LLEN jobs", 2) == [1]


def test_a_retry_does_not_give_out_jobs_again(cluster, monkeypatch):
    send(cluster, "RPUSH jobs only")
    back_up(cluster)
    send(cluster, "FLUSHALL")
    taken = []

    def without_the_reply(client, commands):
        replies = execute(client, commands)
        if any(b"jobs" in one for one in commands) and not taken:
            taken.extend(send(cluster, "LPOP jobs"))
            raise IndefiniteError("the reply was lost")
        return replies

    monkeypatch.setattr(redis_importer, "execute", without_the_reply)
    restore(cluster, code=1)
    assert (taken, send(cluster, "LLEN jobs")) == ([b"only"], [0])


def test_an_unfinished_undo_is_not_taken_for_a_worker(cluster, monkeypatch):
    send(cluster, "RPUSH jobs only")
    back_up(cluster)
    send(cluster, "FLUSHALL")
    with writing_after_the_backup(cluster, monkeypatch, "SET intruder 1"):
        undo = undo_in(restore(cluster, code=1))
        run(*undo, "--yes", code=1)
    assert send(cluster, "LLEN jobs") == [0]
    restore(cluster)
    assert send(cluster, "KEYS *") == [[b"jobs"]]


def test_locks_stay_held_and_their_tokens_grow_while_dicts_and_queues_go_back(cluster):
    with Client(cluster.addresses) as client, client.lease(60) as lease:
        shared, queue = client.dict("dict"), client.queue("queue")
        shared["a"] = 1
        queue.put("job")
        job = queue.take(lease)
        client.set("held", "plain then")
        with client.lock("released") as lock, client.lock("reused"):
            old_token = lock.token
            back_up(cluster)
        queue.done(job)
        shared["a"] = 2
        send(cluster, "DEL held; SET reused plain-now")
        with client.lock("held") as held, client.lock("new"), shared.mirror() as mirror:
            revisions = send(cluster, "KV REVISIONS held new reused")
            assert "because of a lease, then or now: 5 keys" in restore(cluster)
            assert send(cluster, "KV REVISIONS held new reused") == revisions
            cluster.wait_until(lambda: mirror["a"] == 1, "the mirror has gone back")
            with client.lock("released", wait_s=0) as lock:
                assert lock.token > held.token > old_token
        again = queue.take(lease, wait_s=0)
        assert again.value == job.value
        assert again.token > job.token


def test_keys_may_expire_during_the_run_and_keep_ttl_revives_them(cluster):
    fill(cluster, b"past:", 6000)
    send(cluster, "SET soon v PX 4000; HSET h a 1 b 2; HPEXPIRE h 4000 FIELDS 1 a", 1)
    send(cluster, "SET clock v PX 4000", 2)
    back_up(cluster)
    send(cluster, "FLUSHDB; SELECT 1; PERSIST soon; DEL h")
    with paused_halfway(cluster) as process:
        cluster.wait_until(lambda: send(cluster, "EXISTS clock", 2) == [0], "the keys are overdue")
        resume(process, 0)
    assert send(cluster, "EXISTS soon; HKEYS h", 1) == [0, [b"b"]]
    restore(cluster, "--keep-ttl", "--db", 1)
    key_ms, (field_ms,) = send(cluster, "PTTL soon; HPTTL h FIELDS 1 a", 1)
    assert 0 < key_ms <= 4000
    assert 0 < field_ms <= 4000


def test_a_full_cluster_gets_room_from_the_deletions(cluster):
    past = fill(cluster, b"past:", 50, bytes(10_000))
    back_up(cluster)
    send(cluster, "FLUSHALL")
    present = fill(cluster, b"later:", 100, bytes(10_000))
    send(cluster, "CONFIG SET maxmemory 700000")
    undo = undo_in(restore(cluster))
    assert contents(cluster) == past
    assert "make room" in run(*undo, "--yes", code=1)
    send(cluster, "CONFIG SET maxmemory 0")
    run(*undo, "--yes")
    assert contents(cluster) == present


def test_a_key_is_not_deleted_to_make_room_for_its_old_value(cluster):
    send(cluster, "SET grown small")
    back_up(cluster)
    send(cluster, "SETRANGE grown 499999 x; CONFIG SET maxmemory 100000")
    output = restore(cluster, code=1)
    assert "too full to record the undo" in output
    assert "make room" in output
    assert send(cluster, "STRLEN grown") == [500_000]


def test_evictions_are_reported_and_rules_users_and_functions_stay(cluster):
    fill(cluster, b"cache:", 300, bytes(10_000))
    kept = fill(cluster, b"kept:", 10)
    back_up(cluster)
    library = "#!lua name=later\nredis.register_function('one', function() return 1 end)"
    send(cluster, [("FUNCTION", "LOAD", library)])
    send(cluster, "FLUSHALL; RAFT CACHE ADD 0 cache: 1048576; ACL SETUSER later")
    output = restore(cluster)
    assert "Evicted by cache rules" in output
    assert 'are not restored: "later"' in output
    found = contents(cluster)
    assert {name: found[name] for name in kept} == kept
    assert send(cluster, "FCALL one 0; ACL DELUSER later; RAFT CACHE REMOVE 0 cache:")[:2] == [1, 1]


@pytest.mark.parametrize(
    ("rules", "consequence"),
    [
        ("~app:* +@all", "has changed nothing"),
        ("~* +@all -@admin", "has changed nothing"),
        ("%R~* ~app:* +@all", "has changed nothing"),
        ("%R~* ~app:* ~raftkv:* +@all", "is unfinished"),
        ("~* +@all -del", "is unfinished"),
        ("~* +@all -restore", "is unfinished"),
        ("~* +@all -kv|leased", "is unfinished"),
    ],
)
def test_a_user_who_lacks_a_permission_fails_and_loses_no_key(cluster, rules, consequence):
    send(cluster, f"RPUSH other 1; ACL SETUSER limited reset on >secret {rules}")
    back_up(cluster)
    send(cluster, "RPUSH other 2; SET app:new 1")
    revision = revision_of(cluster)
    output = restore(cluster, "--user=limited", env={"RAFTKV_PASSWORD": "secret"}, code=1)
    assert "NOPERM" in output
    assert consequence in output
    assert (revision_of(cluster) == revision) == (consequence == "has changed nothing")
    assert send(cluster, "LLEN other") == [2]


def test_a_cluster_of_0_7_0_is_restored_and_its_backup_is_foreign_to_others(cluster, tmp_path):
    source = check_out(RELEASES["0.7.0"].commit, tmp_path / "source")
    Path("old").mkdir()
    with RealCluster(tmp_path / "old", size=1, overrides=PATIENT) as old:
        old.nodes[0].environment = {"PYTHONPATH": str(source)}
        old.start()
        old.wait_until(lambda: old.nodes[0].status()["level"] == 8, "version 8")
        apply_cases(old, CASES, 0)
        send(old, [("SET", "long", bytes(600_000))])
        past = contents(old)
        back_up(old)
        apply_cases(old, CASES, 1)
        restore(old)
        assert contents(old) == past

    send(cluster, "SET long short")
    assert "add --other-cluster" in restore(cluster, code=1)
    assert len(contents(cluster)) == 1
    assert "limits.value_bytes_max" in restore(cluster, "--other-cluster", code=1)
    assert send(cluster, "GET long; GET counter") == [b"short", b"1"]
