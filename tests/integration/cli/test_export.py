"""`raftkv export`: values stay whole under writes, and real servers load what it writes."""

from __future__ import annotations

import contextlib
import itertools
import json
import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import Client
from raftkv.cli.commands.migrate import export as command
from raftkv.migrate import whole_values
from raftkv.migrate.jsonl import read_command
from tests.support.cli.rdb import LIBRARY
from tests.support.cli.runner import run_command
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT
from tests.support.differential.redis_process import Failed, running_redis
from tests.support.differential.values import stream_requests, value_requests
from tests.support.programs import require_redis_7_4, require_tool, require_valkey
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

LIMITS = ("limits.value_bytes_max=1000000", "limits.output_buffer_bytes_max=2000000")
cluster = shared_cluster(*PATIENT, *LIMITS, upgraded=True)

KEY_COMMANDS = "+scan +type +exists +pexpiretime +select +hlen +scard +zcard"
USERS = {
    "backup": "+raft|backup +acl|list +raft|members",
    "reader": "+@read +select +function|list",
    "narrow": "+@read +select +function|list -dump -kv|revisions",
    "pages": f"{KEY_COMMANDS} +hscan +sscan +zscan",
    "hashes": f"{KEY_COMMANDS} +hgetall +hpexpiretime +kv|leased +function|list +ft._list",
}
SERVERS = {
    "redis-7.0": lambda: require_tool("redis-server"),
    "redis-7.4": require_redis_7_4,
    "valkey": require_valkey,
}
LATER_MS = 4_000_000_000_000


@pytest.fixture
def client(cluster):
    with Client(cluster.addresses, deadline_s=60) as client:
        client.flushall()
        client.execute("FUNCTION", "FLUSH")
        yield client


@pytest.fixture(scope="module")
def run(cluster):
    """Runs a command through a follower."""
    leader = cluster.wait_for_leader()
    for name, rules in USERS.items():
        leader.call("ACL", "SETUSER", name, "on", "nopass", "~*", *rules.split())
    address = next(one for one in cluster.addresses if one != leader.client)

    def run(*words, user=None, code=0):
        login = ["--user", user] if user else []
        result = run_command(
            [*map(str, words), "-n", address, "--deadline", "30", *login],
            env={"RAFTKV_PASSWORD": user and "any"}, catch_exceptions=False,
        )  # fmt: skip
        assert result.exit_code == code, result.stderr
        return result

    return run


def values_in(text, field="value"):
    values = {}
    for line in map(json.loads, text.splitlines()):
        values.setdefault(line["key"], []).extend(line.get(field, []))
    return values


# ------------------------------------------------------------ to real servers and back


def fill(server, source, *, field_deadlines):
    requests = [["FUNCTION", "LOAD", LIBRARY]]
    for database in (0, 1, 15):
        requests.append(["SELECT", database])
        for kind in ("string", "list", "set", "hash", "zset", "stream"):
            made = stream_requests(source) if kind == "stream" else value_requests(source, kind)
            requests += made
            if kind == "stream":
                requests.append(["XTRIM", "k", "MAXLEN", source.choice([0, 180, 999])])
            if kind == "hash" and field_deadlines:
                for field in made[0][2 : 200 : source.choice([2, 6])]:
                    at_ms = LATER_MS + source.randrange(10**10)
                    requests.append(["HPEXPIREAT", "k", at_ms, "FIELDS", 1, field])
            if source.random() < 0.5:
                requests.append(["PEXPIREAT", "k", LATER_MS + source.randrange(10**10)])
            requests.append(["RENAME", "k", kind.encode() + source.randbytes(3)])
    requests += [["PFADD", "count", *range(300)], ["SETBIT", "bits", 3_000_000, 1], ["SET", "", ""]]
    # Releases encode items of this length differently.
    requests.append(["XADD", "edge", "1-1", "f" * 16_378, "v" * 16_378])
    send(server, requests)


def send(server, requests):
    assert not [one for one in server.pipeline(requests) if isinstance(one, Failed)]


def as_dict(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def value_in(server, key):
    match server.call("TYPE", key).text:
        case "string":
            return server.call("GET", key)
        case "list":
            return server.call("LRANGE", key, 0, -1)
        case "set":
            return set(server.call("SMEMBERS", key))
        case "zset":
            scores = as_dict(server.call("ZRANGE", key, 0, -1, "WITHSCORES"))
            return {member: float(score) for member, score in scores.items()}
        case "hash":
            fields = as_dict(server.call("HGETALL", key))
            return fields, server.call("HPEXPIRETIME", key, "FIELDS", len(fields), *sorted(fields))
    info = as_dict(server.call("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    del info[b"radix-tree-keys"], info[b"radix-tree-nodes"]
    info[b"groups"] = [
        group | {b"consumers": [(one[1], one[-1]) for one in group[b"consumers"]]}
        for group in map(as_dict, info[b"groups"])
    ]
    return info


def release_of(server):
    versions = dict(re.findall(r"(\w+)_version:(\S+)", server.call("INFO", "server").decode()))
    name = "valkey" if "valkey" in versions else "redis"
    return f"{name}-{versions[name]}"


def contents(server):
    found = {"functions": server.call("FUNCTION", "LIST", "WITHCODE")}
    for database in reversed(range(16)):
        server.call("SELECT", database)
        for key in server.call("KEYS", "*"):
            found[database, key] = value_in(server, key), server.call("PEXPIRETIME", key)
    return found


@pytest.mark.long_except("0-redis-7.4")
@pytest.mark.parametrize("name", SERVERS)
@pytest.mark.parametrize("seed", range(10))
def test_random_data_comes_from_a_real_server_and_goes_back(client, run, tmp_path, name, seed):
    dump, lines, commands = (tmp_path / f"dump.{one}" for one in ("rdb", "jsonl", "resp"))
    settings = ("--dir", str(tmp_path), "--enable-debug-command", "yes")
    with running_redis(SERVERS[name](), *settings, "--sanitize-dump-payload", "yes") as server:
        fill(server, random.Random(f"{name} {seed}"), field_deadlines=name != "redis-7.0")
        wanted = contents(server)

        def check(requests):
            send(server, [["FLUSHALL"], ["FUNCTION", "FLUSH"], *requests])
            found = contents(server)
            assert found.keys() == wanted.keys()
            for key, value in wanted.items():
                assert found[key] == value, key

        server.call("SAVE")
        run("import", dump)
        for user in ("backup", "reader"):
            words = ("--force", "--json", "--rdb-for", release_of(server))
            summary = json.loads(run("export", dump, *words, user=user).stdout)
            assert summary["rdb_version"] == {"redis-7.0": 10, "redis-7.4": 12, "valkey": 80}[name]
            check([["DEBUG", "RELOAD", "NOSAVE"]])
        run("export", lines, user="narrow")
        client.flushall()
        client.execute("FUNCTION", "FLUSH")
        run("import", lines)
        run("import", "--compare", lines)
        run("export", commands)
        with commands.open("rb") as file:
            check([words for words, _ in iter(lambda: read_command(file), None)])


@pytest.mark.parametrize("name", SERVERS)
def test_every_server_starts_on_a_file_without_field_deadlines(client, run, tmp_path, name):
    client.hset("h", {"f": "v"})
    client.execute("HPEXPIREAT", "h", LATER_MS, "FIELDS", 1, "f")
    client.execute("FT.CREATE", "i", "SCHEMA", "f", "TAG")
    result = run("export", tmp_path / "dump.rdb", "--rdb-for", "any", code=1)
    assert "search indexes: 1" in result.stdout
    assert "left out: 1 key, such as h: the deadlines of hash fields" in result.stderr
    assert "RDB 9" in result.stdout
    with running_redis(SERVERS[name](), "--dir", str(tmp_path)) as server:
        wait_until(lambda: server.call("HGET", "h", "f") == b"v", "the loaded key")


# ------------------------------------------------------------ while values change


@contextlib.contextmanager
def repeating(step):
    stop = threading.Event()

    def repeat():
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            step(number)

    with ThreadPoolExecutor() as pool:
        done = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        done.result()


@pytest.mark.parametrize("user", ["backup", "reader"])
def test_a_queue_that_is_consumed_loses_no_element_that_stayed(client, run, user):
    client.rpush("queue", *range(100_000))
    with repeating(lambda _: client.execute("LMOVE", "queue", "done", "LEFT", "RIGHT")):
        result = run("export", "--json", user=user)
    found = values_in(result.stdout)
    queue = [*map(int, found["queue"])]
    assert 0 < queue[0] <= client.llen("done")
    assert queue == [*range(queue[0], 100_000)]
    if user == "backup":
        assert len(found["done"]) == queue[0]
    summary = json.loads(result.stderr.splitlines()[-1])
    assert summary["consistency"] == ("store" if user == "backup" else "key")


@pytest.fixture
def between_pages(monkeypatch):
    """Has a function called after each page of a value that the export reads."""

    def install(write):
        real = whole_values._pages

        def pages(*arguments):
            for page in real(*arguments):
                write()
                yield page

        monkeypatch.setattr(whole_values, "_pages", pages)

    return install


def test_every_type_is_whole_if_it_changes_after_every_page(client, run, between_pages):
    size, numbers = 1100, itertools.count(1)

    def slide(count=10):
        pipeline = client.pipeline()
        for new in itertools.islice(numbers, count):
            old = new - size
            pipeline.command("SADD", "set", new).command("SREM", "set", old)
            pipeline.command("ZADD", "zset", new, new).command("ZREM", "zset", old)
            pipeline.command("HSET", "hash", new, new).command("HDEL", "hash", old)
            pipeline.command("HPEXPIREAT", "hash", LATER_MS + new, "FIELDS", 1, new)
            pipeline.command("XADD", "stream", "MAXLEN", size, new, "n", new)
        pipeline.execute()

    slide(size)
    between_pages(slide)
    text = run("export", user="reader").stdout
    found = values_in(text)
    fields = [field for field, _ in found["hash"]]
    entries = [one[3] for one in found["stream"] if one[0] == "XADD"]
    for elements in (found["set"], [member for member, _ in found["zset"]], fields, entries):
        window = sorted(map(int, elements))
        assert window == [*range(window[0], window[0] + size)]
    deadlines = values_in(text, "fields_expire_at_ms")["hash"]
    assert deadlines == [[field, LATER_MS + int(field)] for field in fields]


def test_a_hash_that_alternates_is_whole_without_revisions(client, run, monkeypatch):
    real = whole_values._pages

    def pages(*arguments):
        for number, page in enumerate(real(*arguments)):
            client.hset("hash", dict.fromkeys(range(2500), number + 1))
            yield page
        client.hset("hash", dict.fromkeys(range(2500), 0))

    client.hset("hash", dict.fromkeys(range(2500), 0))
    monkeypatch.setattr(whole_values, "_pages", pages)
    assert len(set(dict(values_in(run("export", user="narrow").stdout)["hash"]).values())) == 1


def test_a_user_who_may_only_scan_collections_is_served_and_warned(client, run):
    client.hset("hash", dict.fromkeys(range(1100), "v"))
    client.execute("SADD", "set", *range(1100))
    client.execute("ZADD", "zset", *range(2200))
    result = run("export", user="pages", code=1)
    found = values_in(result.stdout)
    for key, elements in values_in(run("export").stdout).items():
        assert sorted(found[key]) == sorted(elements)
    assert "left out: deadlines of hash fields" in result.stderr
    assert "may mix" in result.stderr


def test_hashes_with_few_fields_need_neither_dump_nor_hscan(client, run):
    client.hset("short", {"f": "v", "g": "v"})
    client.hset("long", {"f": "v" * 600_000})
    client.execute("HPEXPIREAT", "short", LATER_MS, "FIELDS", 1, "f")
    lines = run("export", user="hashes").stdout.splitlines()
    assert sorted(lines) == sorted(run("export").stdout.splitlines())
    client.execute("SADD", "set", *range(1100))
    assert "NOPERM" in run("export", user="hashes", code=1).stderr


def test_hashes_of_medium_size_are_read_together(client, run, between_pages):
    for number in range(5):
        client.hset(f"hash:{number}", dict.fromkeys(range(100), "v" * 400))
    client.execute("MOVE", "hash:0", 1)
    between_pages(lambda: pytest.fail("a hash was read in pages"))
    assert values_in(run("export", user="reader").stdout) == values_in(run("export").stdout)


def test_a_group_that_reads_meanwhile_agrees_with_its_pending_entries(client, run, between_pages):
    pipeline = client.pipeline().command("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    for number in range(1, 1100):
        pipeline.command("XADD", "s", number, "f", "v")
    pipeline.execute()
    read = ("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "s", ">")
    client.execute(*read)
    between_pages(lambda: client.execute(*read))
    commands = values_in(run("export", user="reader").stdout)["s"]
    (group,) = (one for one in commands if one[:3] == ["XGROUP", "CREATE", "g"])
    assert group[3] == commands[-1][4] != "1-0"


def test_unchanging_values_larger_than_a_reply_are_exported(client, run):
    for number in range(1, 6):
        client.hset("hash", {number: b"x" * 500_000})
        client.rpush("list", *[b"x" * 3000] * 180)
        client.execute("XADD", "stream", number, *[b"x" * 1000] * 500)
    client.execute("XGROUP", "CREATE", "stream", "g", 0)
    for number in range(1, 6):
        client.execute("XCLAIM", "stream", "g", "c", 0, number, "TIME", number, "FORCE", "JUSTID")
    wanted = values_in(run("export").stdout)
    assert values_in(run("export", user="reader").stdout) == wanted


def test_a_value_that_cannot_be_read_fails_the_export_also_after_a_resume(
    client, run, between_pages, tmp_path, monkeypatch
):
    client.rpush("queue", *[b"x" * 100] * 30_000)
    client.rpush("long", *[b"x" * 900_000] * 3)
    client.set("other", "v")
    client.execute("MOVE", "other", 1)
    between_pages(lambda: (client.lpop("queue"), client.execute("RPOPLPUSH", "long", "long")))
    file, page_done = tmp_path / "keys", command._Output.page_done

    def interrupt(self, cursor):
        page_done(self, cursor)
        if self.report.left_out.keys:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(command._Output, "page_done", interrupt)
        run("export", file, user="reader", code=1)
    errors = run("export", file, user="reader", code=1).stderr
    assert "resuming" in errors
    assert re.search("left out: 1 key, such as queue: it keeps changing", errors)
    # Long values are not copied, so a reply of them may exceed the limit.
    assert sorted(values_in(file.read_text())) == ["long", "other"]


def test_a_backup_gives_the_same_export_as_its_cluster(client, run, tmp_path):
    backup, keys = tmp_path / "backup", tmp_path / "keys"
    client.mset({"a:1": "v", "b:1": "v", "raftkv:import:a": "staged"})
    client.rpush("a:list", *range(3000))
    run_command(["data-key", "add", str(keys)])
    with client.lock("a:lock"):
        run("backup", "create", backup, "--key-file", keys)
        for words in ([], ["--match", "a:*"], ["--type", "LIST"]):
            scanned = run("export", "--consistency", "key", *words)
            saved = run("export", "--backup", backup, "--key-file", keys, *words)
            assert values_in(saved.stdout) == values_in(scanned.stdout) != {}
            assert "all as of revision" in saved.stderr
            assert saved.stderr.split(";")[:-1] == scanned.stderr.split(";")[:-1]
    assert "NOPERM" in run("export", "--consistency", "store", user="reader", code=1).stderr
