"""The commands of a live move, as an operator uses them."""

import threading

import pytest

from tests.support.cluster.moves import Redis, differences, servers
from tests.support.cluster.tls import make_certificates
from tests.support.cluster.wire import Wire
from tests.support.free_ports import free_port
from tests.support.sweep.examples import LIBRARY
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def fill(address):
    """Write large values of each type, a function and a second database."""
    members = [word for one in range(15_000) for word in (one, f"member:{one}")]
    with Wire(address) as wire:
        wire.pipeline([("XADD", "stream", "*", "n", one) for one in range(3000)])
        wire.pipeline([
            ("ZADD", "ranking", *members), ("HSET", "hash", *members), ("RPUSH", "list", *members),
            ("SET", "text", "x" * 5_000_000, "EX", 9000), ("EXPIRE", "list", 9000),
            ("XGROUP", "CREATE", "stream", "g", 0), ("FUNCTION", "LOAD", LIBRARY),
            ("XREADGROUP", "GROUP", "g", "c", "COUNT", 50, "STREAMS", "stream", ">"),
            ("SELECT", 1), ("SADD", b"\xff set", *members),
        ])  # fmt: skip


def users_of(redis):
    # Redis 7.0 adds this flag when it reads a user from its file.
    return [line.replace(b" sanitize-payload", b"") for line in redis.call("ACL", "LIST")]


def assert_equal(redis, cluster):
    with Wire(redis.address) as theirs, Wire(cluster.wait_for_leader().client) as ours:
        assert differences(theirs, ours) == []


@pytest.mark.parametrize("server", servers("valkey-9.1"))
def test_a_move_in_and_back_and_in_again(cluster, commands, tmp_path, server):
    app = "user app on >secret ~app:* %R~shared:* +@all (~log:* +rpush)"
    with Redis(tmp_path, app, "min-replicas-max-lag 7", server=server) as redis:
        users, leader = users_of(redis), cluster.wait_for_leader()
        fill(redis.address)

        commands.move("import", redis.url)

        assert_equal(redis, cluster)
        assert "NOREPLICAS" in str(redis.call("SET", "late", 1))
        assert "no move is under way; the cluster takes the writes" in commands.refusal("switch")
        leader.call("DEL", "hash")
        leader.call("ZADD", "ranking", *(w for one in range(999) for w in (one, b"%5000d" % one)))
        leader.call("XADD", "stream", "*", "n", "new")

        with commands.following("export", redis.url) as follower:
            follower.wait_for("ready")
            assert "NOPERM" in str(redis.call("GET", "text"))
            commands.switch()
            assert follower.process.wait(60) == 0

        assert_equal(redis, cluster)
        assert "READONLY database 0" in str(leader.call("SET", "late", 1))
        assert redis.call("SET", "back", 1) == b"OK"
        commands.move("import", redis.url)
        assert leader.call("INCR", "back") == 2
        commands.move("export", redis.url)
        redis.restart()
        assert redis.call("SET", "back", 1) == b"OK"
        assert users_of(redis) == users
        assert redis.call("CONFIG", "GET", "min-replicas-max-lag")[1] == b"7"


def test_a_switch_that_would_pause_too_long_names_the_key(cluster, redis, commands):
    redis.call("RPUSH", "backlog", *range(100_000))
    stop = threading.Event()

    def push():
        while not stop.wait(0.01):
            redis.call("RPUSH", "backlog", 1)

    with commands.following("import", redis.url) as follower:
        follower.wait_for("ready")
        (writer := threading.Thread(target=push)).start()
        refusal = commands.refusal("switch", "--max-pause", "0.1")
        stop.set()
        writer.join()

        assert "more than --max-pause 0.1" in refusal
        assert 'db 0 "backlog"' in refusal
        assert "cmdstat_client|unpause" not in redis.call("INFO", "commandstats").decode()
        commands.switch()
    assert_equal(redis, cluster)


def test_a_key_that_does_not_fit_prevents_the_switch_until_it_is_gone(cluster, redis, commands):
    redis.call("MSET", "k" * 100_000, 1, "fits", 1)
    with commands.following("import", redis.url) as follower:
        assert "limits.key_bytes_max" in follower.wait_for("blocked")["detail"]
        assert "1 key, such as db 0" in commands.refusal("switch")

        redis.call("DEL", "k" * 100_000)
        commands.switch()
    assert_equal(redis, cluster)


def test_an_older_redis_names_what_it_cannot_hold(cluster, redis, commands):
    leader = cluster.wait_for_leader()
    leader.call("HSETEX", "session", "EX", 900, "FIELDS", 1, "a", "b")
    leader.call("JSON.SET", "document", "$", "{}")
    lease = leader.call("KV", "LEASE", "GRANT", 900_000)
    with commands.following("export", redis.url) as follower:
        detail = follower.wait_for("blocked")["detail"]
        assert '"session": hashes whose fields expire' in detail
        assert '"document": values that Redis refuses' in detail
        assert "1 lease" in commands.refusal("switch")
        leader.call("KV", "LEASE", "REVOKE", lease)

        assert commands.run("export", redis.url, "--cancel").returncode == 0
        assert "the move has ended" in follower.failure()
    assert leader.call("SET", "k", 1) == b"OK"
    assert "NOREPLICAS" in str(redis.call("SET", "k", 1))


def test_a_move_deletes_nothing_that_the_target_had(cluster, redis, commands):
    leader = cluster.wait_for_leader()
    assert "no move is under way" in commands.refusal("switch")
    leader.call("SET", "ours", 1)
    redis.call("SET", "theirs", 1)

    assert "has 1 key that a move would delete" in commands.refusal("import", redis.url, "--follow")
    assert "flush it first" in commands.refusal("export", redis.url, "--follow")
    assert "a node of raftkv" in commands.refusal("import", f"redis://{leader.client}", "--follow")
    assert (leader.call("INCR", "ours"), redis.call("INCR", "theirs")) == (2, 2)


def test_one_database_moves_beside_other_applications(cluster, redis, commands, tmp_path):
    leader = cluster.wait_for_leader()
    leader.call("SET", "neighbour", 1)
    redis.call("SET", "mine", 1)
    with Wire(leader.client) as moved, Wire(redis.address) as cache:
        cache.pipeline([("SELECT", 1), ("SET", "stays", 1)])
        with commands.following("import", redis.url, "--db", "0", "--into", "5") as follower:
            follower.wait_for("ready")
            assert leader.call("INCR", "neighbour") == 2
            assert "READONLY" in str(moved.pipeline([("SELECT", 5), ("INCR", "mine")])[1])
            commands.switch()
        assert (moved.call("INCR", "mine"), moved.call("DBSIZE")) == (2, 1)

    redis.call("CONFIG", "SET", "min-replicas-to-write", 0)
    assert "go back to old data" in commands.refusal("import", redis.url + "/1", "--follow")
    redis.call("CONFIG", "SET", "min-replicas-to-write", 1_000_000)
    with Redis(tmp_path) as other:
        commands.move("import", other.url, "--db", "7")
    commands.move("export", redis.url)

    assert (redis.call("MGET", "mine", "neighbour"), leader.call("INCR", "neighbour")) == (
        [b"2", None], 3,
    )  # fmt: skip
    assert "db1:keys=1" in redis.call("INFO", "keyspace").decode()


def test_following_changes_no_file_and_the_switch_copies_the_users_of_its_moment(
    cluster, redis, commands
):
    redis.call("ACL", "SETUSER", "revoked", "on", ">secret")
    config, leader = redis.config.read_text(), cluster.wait_for_leader()
    with commands.following("import", redis.url, "--users") as follower:
        follower.wait_for("ready")
        assert (redis.config.read_text(), follower.errors) == (config, "")
        redis.call("ACL", "DELUSER", "revoked")
        redis.call("ACL", "SETUSER", "recent", "on", ">secret")
        commands.switch()
    assert leader.call("ACL", "USERS") == [b"default", b"recent"]

    leader.call("ACL", "DELUSER", "recent")
    assert commands.run("import", redis.url, "--follow", "--users").returncode == 0
    assert leader.call("ACL", "USERS") == [b"default"]


def test_a_redis_that_closes_idle_connections_is_followed_without_a_break(redis, commands):
    redis.call("CONFIG", "SET", "timeout", 1)
    with commands.following("export", redis.url) as follower, Wire(redis.address) as idle:
        follower.wait_for("ready")
        idle.read_to_end()
        with Wire(redis.address) as later:
            later.read_to_end()
        commands.switch()
        assert follower.errors == ""


def test_replicas_are_fenced_too(redis, commands, tmp_path):
    redis.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    with Redis(tmp_path, f"replicaof {redis.address.replace(':', ' ')}") as replica:
        wait_until(lambda: b"link_status:up" in replica.call("INFO", "replication"))
        assert "is a replica" in commands.refusal("import", replica.url, "--follow")

        commands.move("import", redis.url)

        replica.call("REPLICAOF", "NO", "ONE")
        assert "NOREPLICAS" in str(replica.call("SET", "late", 1))


def test_a_managed_redis_with_tls_needs_the_operators_help(cluster, commands, tmp_path):
    files, port = make_certificates(tmp_path / "tls"), free_port()
    rules = "+@read +select +info +time +ping +client|tracking +client|id +function|dump"
    with Redis(
        tmp_path, f"tls-port {port}", "tls-auth-clients no", f"tls-cert-file {files}/node1.pem",
        f"tls-key-file {files}/node1-key.pem", f"user mover on >secret ~* {rules}",
        "user reader on >secret ~* +@read",
    ) as redis:  # fmt: skip
        fill(redis.address)
        url = f"rediss://mover:secret@127.0.0.1:{port}?ssl_ca_certs={files}/ca.pem"
        assert rules in commands.refusal("import", url.replace("mover", "reader"), "--follow")

        with commands.following("import", url) as follower:
            follower.wait_for("copying")
            assert "stop the applications, run raftkv switch --unfenced" in follower.errors
            follower.wait_for("ready")
            assert "cannot be fenced" in commands.refusal("switch")

            stop = threading.Event()

            def count():
                while not stop.wait(0.05):
                    redis.call("INCR", "count")

            (writer := threading.Thread(target=count)).start()
            refusal = commands.refusal("switch", "--unfenced")
            stop.set()
            writer.join()
            assert "still takes writes" in refusal
            commands.switch("--unfenced")
        assert_equal(redis, cluster)
