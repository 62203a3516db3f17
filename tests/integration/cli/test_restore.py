"""Restores of real clusters: exact states, the way back from FLUSHALL, and old clients."""

import contextlib
import json
import os
import random
import re
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from raftkv import Client
from raftkv.backup.moments import format_time
from raftkv.backup.source import open_backups
from raftkv.client.lease_commands import txn_call
from raftkv.errors import CompactedError, LeaseLostError, RaftKvError
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.backups import sample
from tests.support.cli.process import raftkv
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster, running_raftkv
from tests.support.cluster.wire import ReplyError
from tests.support.free_ports import claim_ports

pytestmark = pytest.mark.slow

FAR_MS = 4_000_000_000_000
READS = {
    "string": ("GET",), "hash": ("HGETALL",), "set": ("SMEMBERS",), "list": ("LRANGE", 0, -1),
    "zset": ("ZRANGE", 0, -1, "WITHSCORES"), "stream": ("XRANGE", "-", "+"),
    "ReJSON-RL": ("JSON.GET",),
}  # fmt: skip


def run(*arguments, code=0):
    result = run_command([str(one) for one in arguments], catch_exceptions=False)
    assert result.exit_code == code, result.stdout + result.stderr
    return result.stdout if code == 0 else result.stderr


def nodes_of(cluster):
    return "--nodes=" + ",".join(cluster.addresses)


def client_of(addresses, database=0):
    return Client([f"redis://{one}/{database}" for one in addresses], deadline_s=WAIT_S)


def contents(addresses):
    """Return the value and deadline of each key in databases 0 and 3."""
    found = {}
    for database in (0, 3):
        with client_of(addresses, database) as client:
            for key in client.scan_iter():
                kind = client.type(key)
                value = client.execute(READS[kind][0], key, *READS[kind][1:])
                value = set(value) if kind == "set" else value
                found[database, key] = (value, client.pexpiretime(key))
    return found


@contextlib.contextmanager
def following(cluster, archive):
    """Archive everything that the cluster does within the block."""

    def covers(time_ms):
        assert process.poll() is None
        with contextlib.suppress(RaftKvError):
            return open_backups(str(archive), NO_KEYS)[-1].until_ms > time_ms

    with running_raftkv("backup", "follow", archive, nodes_of(cluster)) as process:
        cluster.wait_until(lambda: covers(0), "the first backup")
        yield
        end_ms = time_of(cluster)
        cluster.wait_until(lambda: covers(end_ms), "the archive has caught up")


def time_of(cluster):
    with client_of(cluster.addresses) as client:
        seconds, microseconds = client.execute("TIME")
    return int(seconds) * 1000 + int(microseconds) // 1000


def restore_node(node, source, *options):
    """Replace the data of a stopped node; return what the command reports."""
    shutil.rmtree(node.data_dir, ignore_errors=True)
    place = f"--set=node.data_dir={node.data_dir}"
    return json.loads(run("restore", source, "--config", node.config, place, "--json", *options))


def random_write(source):
    name, word = b"%d" % source.randrange(5), b"%d" % source.randrange(1000)
    return source.choice([
        (b"SET", b"s" + name, word),
        (b"SET", b"s" + name, word * (1_500_000 if source.random() < 0.02 else 1)),
        (b"SET", b"s" + name, word, b"PXAT", b"%d" % (FAR_MS + int(word))),
        (b"SET", b"short" + word, word, b"PX", b"20"),
        (b"RPUSH", b"l" + name, word),
        (b"SADD", b"m" + name, word),
        (b"HSET", b"h" + name, word[:1], word),
        (b"DEL", source.choice([b"s", b"l", b"m", b"h"]) + name),
        (b"FLUSHDB",) if source.random() < 0.03 else (b"DEL", b"missing"),
    ])  # fmt: skip


def model_at(history, revision):
    """Compute the keys at a revision from what the clients were told."""
    keys = {}
    for _, database, writes in sorted(one for one in history if one[0] <= revision):
        for name, *rest in writes:
            place = (database, rest[0] if rest else None)
            old = keys.get(place, (None, -1))[0]
            if name == b"FLUSHDB":
                keys = {where: held for where, held in keys.items() if where[0] != database}
            elif name == b"DEL" or b"PX" in rest:
                keys.pop(place, None)
            elif name == b"SET":
                keys[place] = (rest[1], int(rest[3]) if rest[2:] else -1)
            elif name == b"RPUSH":
                keys[place] = ([*(old or ()), rest[1]], -1)
            elif name == b"SADD":
                keys[place] = ({*(old or ()), rest[1]}, -1)
            else:
                keys[place] = ({**(old or {}), rest[1]: rest[2]}, -1)
    return keys


def record_history(cluster, count):
    """Write from eight clients while the leader is killed; return (revision, database, writes)."""
    history, halfway = [], threading.Event()

    def write(number):
        source, database = random.Random(number), number % 2 * 3
        with client_of(cluster.addresses, database) as client:
            for step in range(count):
                writes = [
                    random_write(source),
                    random_write(source),
                    (b"SET", b"last", b"%d" % step),
                ]
                history.append((client.run(txn_call([], writes)).revision, database, writes))
                if step == count // 2:
                    halfway.set()

    with ThreadPoolExecutor(8) as threads:
        writers = [threads.submit(write, number) for number in range(8)]
        assert halfway.wait(WAIT_S), [one.exception(0) for one in writers if one.done()]
        cluster.wait_for_leader().kill()
        for writer in writers:
            writer.result(2 * WAIT_S)
    return history


@pytest.mark.long  # repeats tests/unit/backup/test_restore.py
@pytest.mark.parametrize(("writes", "restores"), [(30, 3), (400, 20)])
def test_random_revisions_of_a_history_under_load_have_the_models_state(tmp_path, writes, restores):
    archive = tmp_path / "archive"
    with RealCluster(tmp_path / "old") as cluster:
        cluster.start()
        with following(cluster, archive):
            history = record_history(cluster, writes)
    highest = max(history)[0]
    revisions = random.sample(range(highest + 1), restores - 1)
    with RealCluster(tmp_path / "new", size=1) as cluster:
        (node,) = cluster.nodes
        # The same moment twice: its tokens must also be above those of the restore before.
        for revision in (*revisions, revisions[-1]):
            assert restore_node(node, archive, "--at", revision)["revision"] == revision
            cluster.start()
            assert contents(cluster.addresses) == model_at(history, revision), revision
            with client_of(cluster.addresses) as client, client.lock("lock", ttl_s=WAIT_S) as lock:
                assert highest < lock.token < 2**53
                highest = lock.token
            node.kill()


def test_a_limit_set_at_run_time_outlasts_recover_and_restore(tmp_path):
    (tmp_path / "cluster").mkdir()
    with RealCluster(tmp_path / "cluster", size=1, overrides=PATIENT) as cluster:
        (node,) = cluster.nodes

        def start_with(configured):
            node.start(f"limits.maxmemory={configured}")
            cluster.wait_until_upgraded()
            shown = [b"maxmemory", b"2000", b"cluster", b"run time", b"%d" % configured]
            cluster.wait_until(
                lambda: node.call("RAFT", "SETTINGS", "maxmemory")[0][1::2] == shown, "both values"
            )
            assert str(node.call("SET", "more", "1")).startswith("OOM")

        cluster.start_upgraded()
        assert node.call("SET", "key", "v" * 5000) == b"OK"
        assert node.call("CONFIG", "SET", "maxmemory", "2000") == b"OK"
        run("backup", "create", tmp_path / "backup", nodes_of(cluster))
        node.kill()
        token = json.loads(run("recover", "--json", node.data_dir))["plan"]["token"]
        run("recover", "--json", node.data_dir, "--token", token)
        start_with(20_000)
        node.kill()
        restore_node(node, tmp_path / "backup")
        start_with(30_000)
        assert node.call("RAFT", "CONFIG", "RESET", "maxmemory") == b"OK"
        assert (node.info("memory")["maxmemory"], node.call("SET", "more", "1")) == ("30000", b"OK")


def test_an_archive_is_restored_to_the_second_before_a_flushall(tmp_path):
    archive, restored = tmp_path / "archive", tmp_path / "restored"
    with RealCluster(tmp_path / "old", size=1) as cluster:
        cluster.start()
        with following(cluster, archive), client_of(cluster.addresses) as client:
            client.mset({"user:1": "ada", "user:2": "bob"})
            client.rpush("orders", "first", "second")
            before, written_ms = contents(cluster.addresses), time_of(cluster)
            cluster.wait_until(lambda: time_of(cluster) > written_ms + 1200, "the next second")
            client.flushall()
            client.set("user:1", "written since")

        (revision,) = re.findall(r"--at (\d+)\b(?!-)", run("backup", "inspect", archive))
        copied = run("restore", archive, "--at", revision, "--keys", "user:*", nodes_of(cluster))
        assert "Copied 1 key" in copied
        assert contents(cluster.addresses) == {
            (0, b"user:1"): (b"written since", -1), (0, b"user:2"): (b"bob", -1),
        }  # fmt: skip

    second = format_time(written_ms + 1000)[:19] + "Z"
    base_port, claim = claim_ports()
    with claim:
        output = run(
            "restore",
            archive,
            "--at",
            second,
            "--dir",
            restored,
            "--base-port",
            base_port,
            "--witnesses",
            1,
        )
        assert "Restored 3 keys" in output
        try:
            code, _, errors = raftkv("up", "--detach", "--no-gateway", "--dir", str(restored))
            assert code == 0, errors
            assert contents([f"127.0.0.1:{base_port + number}" for number in range(3)]) == before
        finally:
            raftkv("down", "--dir", str(restored))


def test_up_serves_a_restored_cluster_whose_default_user_has_a_password(tmp_path):
    file, password, restored = (tmp_path / name for name in ("backup", "password", "restored"))
    file.write_bytes(sample().backup())
    password.write_text("changed\n")
    password.chmod(0o600)
    base_port, claim = claim_ports()
    with claim:
        options = ("--size", 1, "--base-port", base_port, "--new-password", f"default={password}")
        run("restore", file, "--dir", restored, *options)
        try:
            code, output, errors = raftkv("up", "--detach", "--no-gateway", "--dir", str(restored))
            assert (code, errors) == (0, "")
            assert "n1 leads at" in output
            get = ("get", "greeting", "--port", base_port, "--deadline", WAIT_S)
            assert "NOAUTH" in run(*get, code=1)
            assert run(*get, "--password-file", password) == "hello\n"
        finally:
            raftkv("down", "--dir", str(restored))


def fill(client):
    client.set(b"\x00\xff\r\n", b"\xfe" * 3_000_000, pxat=FAR_MS)
    client.rpush("list", "a", "b", "a")
    client.zadd("zset", {"a": 0.1 + 0.2, "b": float("-inf")})
    client.sadd("large set", *[b"%d" % number * 40 for number in range(3000)])
    client.execute("PEXPIREAT", "large set", FAR_MS)
    client.hset("hash", {"mortal": "1", "other": "2"})
    client.execute("HPEXPIREAT", "hash", FAR_MS, "FIELDS", 1, "mortal")
    client.execute("XADD", "stream", "1-1", "field", "value")
    client.execute("XGROUP", "CREATE", "stream", "group", "0")
    client.execute("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "stream", ">")


def test_keys_of_every_type_and_database_are_copied_and_overwrite_only_on_request(tmp_path):
    file = tmp_path / "backup"
    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:

        def copy(*options):
            facts = json.loads(run("restore", file, "--json", nodes_of(cluster), *options))
            return [facts[name] for name in ("copied", "kept", "expired", "leased")]

        cluster.start_upgraded()
        with client_of(cluster.addresses) as client, client_of(cluster.addresses, 3) as other:
            fill(client)
            fill(other)
            before = contents(cluster.addresses)
            with client.lock("lock", ttl_s=WAIT_S):
                run("backup", "create", file, nodes_of(cluster))
            client.flushall()
            for key in ("list", "large set"):
                other.set(key, "mine")
            assert "no key of revision" in run(
                "restore", file, "--keys", "nothing*", nodes_of(cluster), code=1
            )
            assert copy("--keys", "l*", "--keys", "zset", "--db", 3) == [1, 2, 0, 0]
            assert (client.dbsize(), other.mget("list", "large set")) == (0, [b"mine", b"mine"])
            assert copy("--keys", "*", "--replace") == [12, 0, 0, 1]
            assert contents(cluster.addresses) == before
            assert other.execute("HPEXPIRETIME", "hash", "FIELDS", 2, "mortal", "other") == [
                FAR_MS, -1,
            ]  # fmt: skip
            assert other.execute("XPENDING", "stream", "group")[0] == 1
            assert copy("--keys", "large set", "--replace", "--keep-ttl") == [2, 0, 0, 0]
            assert client.pexpiretime("large set") > FAR_MS


def test_clients_from_before_a_restore_detect_their_stale_state(tmp_path):
    file, path = tmp_path / "backup", tmp_path / "s"
    with contextlib.ExitStack() as stack:
        overrides = (*PATIENT, "writes.on_follower=proxy")
        cluster = stack.enter_context(RealCluster(tmp_path, overrides=overrides))
        cluster.start_upgraded()
        stack.enter_context(running_raftkv("gateway", nodes_of(cluster), "--listen", path))
        client = stack.enter_context(client_of(cluster.addresses))
        kept, lost, session = (
            client.lock("kept", ttl_s=3600),
            client.lock("lost", ttl_s=6),
            client.session(),
        )
        kept.acquire()
        client.set("n", 1)
        old_session = client.execute("KV", "SESSION", "OPEN", "TTL", 3_600_000)
        run("backup", "create", file, nodes_of(cluster))

        cluster.wait_until(path.exists, "the gateway listens")
        plain = stack.enter_context(redis.Redis(unix_socket_path=str(path), socket_timeout=WAIT_S))
        for _ in range(30):
            session.incr("n")
        lost.acquire()
        old_token, watch = lost.token, stack.enter_context(client.watch("n"))
        transaction = plain.pipeline()
        transaction.watch("n")

        for node in cluster.nodes:
            node.kill()
        first, second, third = cluster.nodes
        token = restore_node(first, file, "--no-wait-for-all")["token"]
        restore_node(second, file, "--no-wait-for-all", "--token", token)
        shutil.rmtree(third.data_dir)
        first.start()
        second.start()
        cluster.wait_for_leader()
        third.start()
        cluster.wait_until_caught_up(third)

        assert (session.get("n"), session.incr("n"), session.get("n")) == (b"1", 2, b"2")
        with pytest.raises(CompactedError):
            watch.next_change(timeout_s=WAIT_S)
        transaction.multi()
        with pytest.raises(redis.WatchError):
            transaction.set("n", 31).execute()
        assert plain.get("n") == b"2"
        replayed = cluster.wait_for_leader().call("KV", "ONCE", old_session, 1, 1, "INCR", "n")
        assert isinstance(replayed, ReplyError)
        assert "session expired" in str(replayed)

        cluster.wait_until(lambda: not lost.is_held, "the lock that the backup lacks is lost")
        with pytest.raises(LeaseLostError):
            lost.check()
        assert not client.lock("kept").acquire(wait_s=0)
        kept.release()
        with client.lock("lost", ttl_s=WAIT_S) as lock:
            assert lock.token > old_token
            script = "return {ARGV[1] + 1, string.format('%d', ARGV[1] + 1)}"
            following_token = [lock.token + 1, b"%d" % (lock.token + 1)]
            assert client.execute("EVAL", script, 0, lock.token) == following_token
            metric = re.search(
                r"^raftkv_history_oldest_revision (\S+)", first.http("/metrics")[1], re.M
            )
            assert old_token < float(metric[1]) < lock.token


@pytest.mark.parametrize("options", [(), ("--no-wait-for-all",)])
def test_a_directory_that_is_restored_again_counts_as_a_replaced_disk(tmp_path, options):
    file = tmp_path / "backup"
    file.write_bytes(sample().backup())
    with RealCluster(tmp_path) as cluster:
        n1, n2, n3 = cluster.nodes
        token = restore_node(n1, file, *options)["token"]
        for node in (n2, n3):
            restore_node(node, file, "--token", token, *options)
        n1.start()
        n2.start()
        if not options:
            cluster.wait_until(
                lambda: [one.status(WAIT_S)["waiting_for"] for one in (n1, n2)] == ["n3", "n3"],
                "the first election waits",
            )
            assert "founding: waiting for n3" in n1.http("/readyz")[1]
        else:
            cluster.wait_for_leader()
        n3.start()
        cluster.wait_until_caught_up(n3)
        n3.kill()
        with client_of(cluster.addresses) as client:
            client.rpush("acknowledged", *range(500))

        n1.kill()
        n2.kill()
        restore_node(n2, file, "--token", token, *options)
        n2.start()
        n3.start()
        with Client(cluster.addresses, deadline_s=3) as client, pytest.raises(RaftKvError):
            client.llen("acknowledged")
        n1.start()
        cluster.wait_until(lambda: " admitted " in n2.log_since_start(), "n2 counts again")
        cluster.wait_until_converged()
        n1.kill()
        with client_of(cluster.addresses) as client:
            assert client.rpush("acknowledged", "more") == 501


@pytest.mark.long
def test_edited_values_are_restored_from_a_backup_and_the_log_after_it(tmp_path):
    archive, file = tmp_path / "archive", tmp_path / "backup"

    def edit(client, step):
        for request in (
            ("SETRANGE", "long", 70_000 - step, b"\xff"),
            ("HSET", "hash", b"\xf5" * step, b"\xc0", step, step),
            ("XADD", "stream", "MAXLEN", 2, f"{2**64 - 1}-{step + 1}", "", step),
            ("ZADD", "ranks", step, "member", 0, step),
            ("RENAME", "long", "other"),
            ("RENAME", "other", "long"),
        ):
            client.execute(*request)
        return client.execute("KV", "REVISIONS", "long")[0], contents(cluster.addresses)

    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        (node,) = cluster.nodes
        with client_of(cluster.addresses) as client:
            states = [edit(client, step) for step in range(2)]
            run("backup", "create", file, nodes_of(cluster))
            with following(cluster, archive):
                states += [edit(client, step) for step in range(2, 5)]
        revision, state = states[3]
        run("restore", archive, "--at", revision, "--keys", "*", "--replace", nodes_of(cluster))
        assert contents(cluster.addresses) == state
        for source, step in (((archive, "--at", states[2][0]), 2), ((file,), 1)):
            node.kill()
            restore_node(node, *source)
            cluster.start()
            assert contents(cluster.addresses) == states[step][1]


def test_keys_are_previewed_named_and_copied_to_another_database_or_prefix(tmp_path):
    file = tmp_path / "backup"
    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:

        def copy(*options, code=0):
            return run("restore", file, "--keys", "*", nodes_of(cluster), *options, code=code)

        cluster.start_upgraded()
        with client_of(cluster.addresses) as client, client_of(cluster.addresses, 3) as other:
            client.rpush("queue", "job")
            other.mset({"lost": "1", "again": "old"})
            with other.lock("lock", ttl_s=WAIT_S):
                run("backup", "create", file, nodes_of(cluster))
            client.lpop("queue")
            other.execute("FLUSHDB")
            other.set("again", "new")
            before = contents(cluster.addresses)
            preview = copy("--dry-run")
            assert re.search(r"Would copy 2 keys.*\n  db 0  queue\n  db 3  lost\n", preview)
            assert re.search(r"overwritten.*\n  db 3  again\n", copy("--dry-run", "--replace"))
            assert "--db" in copy("--into", 5, code=2)
            assert contents(cluster.addresses) == before
            assert re.search(r"exist.*\n  db 3  again\n.*leases.*\n  db 3  lock", copy("--db", 3))
            assert (client.dbsize(), other.mget("lost", "again")) == (0, [b"1", b"new"])
            aside = ("--db", 3, "--into", 0, "--prefix", "old:")
            copy(*aside)
            assert client.mget("old:lost", "old:again") == [b"1", b"old"]
            kept = json.loads(copy(*aside, "--json"))["names"]["kept"]
            assert kept == [{"db": 0, "key": "old:again"}, {"db": 0, "key": "old:lost"}]


def test_a_user_who_may_write_only_its_own_keys_restores_and_imports_a_large_one(tmp_path):
    file, export, password = (tmp_path / name for name in ("backup", "export", "password"))
    password.write_text("secret\n")
    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        with client_of(cluster.addresses) as client:
            client.rpush("app:big", *(random.randbytes(1000) for _ in range(1000)))
            before = contents(cluster.addresses)
            run("backup", "create", file, nodes_of(cluster))
            run("export", export, nodes_of(cluster))
            restore = ("restore", file, "--keys", "app:*")
            for keys, command in (
                ("~app:*", restore), ("~app:big", restore), ("~app:*", ("import", export)),
            ):  # fmt: skip
                client.flushall()
                client.execute(
                    "ACL", "SETUSER", "app", "reset", "on", ">secret", keys, "+@all", "-@admin"
                )
                run(*command, nodes_of(cluster), "--user", "app", "--password-file", password)
                assert contents(cluster.addresses) == before


def test_a_node_does_not_start_after_a_restore_that_was_killed_while_it_read(tmp_path):
    file = tmp_path / "backup"
    os.mkfifo(file)
    with RealCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        place = f"--set=node.data_dir={node.data_dir}"
        command = ("restore", file, "--config", node.config, place)

        def open_pipe():
            with contextlib.suppress(OSError):
                return os.open(file, os.O_WRONLY | os.O_NONBLOCK)

        with running_raftkv(*command):
            pipe = cluster.wait_until(open_pipe, "the restore reads")
        os.close(pipe)
        file.unlink()
        file.touch()
        run(*command, code=1)
        node.spawn()
        cluster.wait_until(
            lambda: node.process.poll() or (node.data_dir / "identity").exists(), "the node decides"
        )
        assert node.process.poll() == 3
        file.write_bytes(sample().backup())
        run(*command)
        cluster.start()
        assert node.call("GET", "greeting") == b"hello"


def test_a_flushall_is_undone_from_a_followers_directory_with_a_damaged_identity(tmp_path):
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        for request in (("SET", "a", "1"), ("SET", "b", "2"), ("FLUSHALL",)):
            before = contents(cluster.addresses)
            leader.call(*request)
            cluster.wait_until_caught_up(follower)
            if "b" not in request:
                assert follower.call("SAVE") == b"OK"
        follower.kill()
        (follower.data_dir / "identity").write_bytes(b"damaged")
        found = run_command(["backup", "inspect", str(follower.data_dir)])
        (at,) = re.findall(r"FLUSHALL +--at (\d+)", found.stdout)
        run("restore", follower.data_dir, "--at", at, "--keys", "*", nodes_of(cluster))
        assert contents(cluster.addresses) == before


# ------------------------------------------------------------ JSON documents

DOCUMENTS = [
    *(b"{}", b"[]", b"null", b"false", b"0", b'""'),
    b"[-0.0,1.0,5e-324,1.7976931348623157e308,0.00001,1e21,9007199254740993,-%b]" % (b"9" * 60),
    '{"z":"\\u0000\\"\\\\\\r\\n/\x7f\x85\u2028\ufeff😀","":{"base64":"AA=="},"a":1}'.encode(),
    b'{"a":[' * 64 + b"]}" * 64,
    b'"%b"' % (b"x" * (256 * 1024 - 2)),
    b"[%b0]" % (('"%s",' % ("€" * 333)).encode() * 1100),
]


def write_documents(cluster):
    """Return what `contents` should show."""
    wanted = {}
    for database, texts in ((0, DOCUMENTS), (3, DOCUMENTS[:-1][::-1])):
        with client_of(cluster.addresses, database) as client:
            for number, text in enumerate(texts):
                key, deadline = b"\xff%d" % number, -1 if number % 2 else FAR_MS + number
                client.execute("JSON.SET", key, "$", text)
                assert deadline < 0 or client.execute("PEXPIREAT", key, deadline)
                wanted[database, key] = (text, deadline)
    return wanted


def spoil_documents(cluster):
    """Delete some documents, and change the others with their deadlines."""
    with client_of(cluster.addresses) as client:
        client.flushall()
        client.set(b"\xff0", "a string")
        client.execute("JSON.SET", b"\xff4", "$", "0.0")
        client.execute("PEXPIREAT", b"\xff4", FAR_MS + 4)
        client.execute("JSON.SET", b"\xff9", "$", "[1]")
        client.execute("PEXPIREAT", b"\xff9", FAR_MS)


def test_documents_come_back_equal_from_snapshots_backups_and_exports(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with (
        RealCluster(tmp_path / "old", size=1, overrides=PATIENT) as old,
        RealCluster(tmp_path / "new", size=1, overrides=PATIENT) as new,
    ):
        old.start_upgraded()
        with following(old, "archive"):
            wanted = write_documents(old)
        run("backup", "create", "backup", nodes_of(old))
        old.nodes[0].call("RAFT", "SNAPSHOT")
        old.nodes[0].stop()
        run("export", "stopped.jsonl", "--data-dir", old.nodes[0].data_dir)
        restore_node(new.nodes[0], "backup")
        for cluster in (old, new):
            cluster.start()
            assert contents(cluster.addresses) == wanted

        run("export", "store.rdb", nodes_of(old))
        run("export", "keys.resp", "--type", "ReJSON-RL", nodes_of(old))
        for source in ("stopped.jsonl", "store.rdb", "keys.resp", f"redis://{old.addresses[0]}"):
            spoil_documents(new)
            run("import", source, nodes_of(new))
            run("import", "--compare", source, nodes_of(new))
            # A running server reports TTLs, not deadlines.
            slack_ms = 2000 * source.startswith("redis:")
            assert contents(new.addresses) == {
                place: (text, pytest.approx(deadline, abs=slack_ms))
                for place, (text, deadline) in wanted.items()
            }, source

        spoil_documents(old)
        spoiled = contents(old.addresses)
        run("import", "--compare", "store.rdb", nodes_of(old), code=1)
        run("restore", "archive", "--in-place", "--yes", nodes_of(old))
        assert contents(old.addresses) == wanted
        run("restore", *tmp_path.glob("*undo*"), "--in-place", "--yes", nodes_of(old))
        assert contents(old.addresses) == spoiled
