"""`raftkv gateway --redis`: applications keep one URL before, during and after a move."""

import contextlib
import select
import signal
import ssl
import threading
import time

import pytest
import redis as redis_py

from raftkv.client.tls import Tls
from raftkv.gateway import relay
from tests.support.cluster.gateways import ClusterGateway, serving
from tests.support.cluster.moves import Commands, Redis
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.tls import client_context, make_certificates
from tests.support.cluster.wire import Wire, call, encode
from tests.support.free_ports import free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def before(cluster, place, tls=None, **options):
    with serving(cluster.addresses, redis=(place, tls), **options) as (gateway, _):
        yield gateway


def side_of(wire):
    return "raftkv" if b"raftkv_version" in wire.call("INFO", "server") else "redis"


def set_route(cluster, route, place):
    leader = cluster.wait_for_leader()
    leader.call(
        "RAFT", "MOVESET", leader.call("RAFT", "MOVESTATE")[0], 0, 0, f"{place} {route}", ""
    )


@pytest.mark.parametrize("resume", [True, False], ids=["resuming", "plain"])
def test_a_client_with_its_defaults_only_reconnects(cluster, redis, commands, resume):
    with before(cluster, redis.address, resume=resume) as gateway:
        host, port = gateway.address.split(":")
        with redis_py.Redis(host, int(port), db=2) as client:
            for count, (verb, side) in enumerate((("import", "raftkv"), ("export", "redis"))):
                with commands.following(verb, redis.url) as follower:
                    follower.wait_for("ready")
                    assert client.incr("count") == 2 * count + 1
                    with Wire(gateway.address) as worker:
                        worker.send(encode("BLPOP", "jobs", 0))
                        commands.switch()
                        assert worker.read_to_end() == b""
                assert client.incr("count") == 2 * count + 2
                with Wire(gateway.address) as wire:
                    assert side_of(wire) == side


def test_as_deployed_with_tls_users_and_only_a_follower_named(tmp_path):
    users = "requirepass secret", "user shop on >shop-secret ~shop:* +@all -@dangerous"
    with ProductionCluster(tmp_path) as cluster, Redis(tmp_path, *users) as redis:
        cluster.start()
        commands, url = Commands(cluster, tmp_path), f"redis://:secret@{redis.address}"
        profile = str(cluster.files / "profile.toml")
        commands.nodes = "--profile", profile, "--nodes", cluster.followers()[0].client
        with ClusterGateway(cluster, "--redis", redis.url) as gateway:
            steps = (("import", "raftkv", "--users"), ("export", "redis"))
            for count, (verb, side, *options) in enumerate(steps, 1):
                commands.move(verb, url, *options)
                gateway.wait_until_ready()
                with Wire(gateway.address) as wire:
                    assert "NOAUTH" in str(wire.call("INCR", "shop:count"))
                    assert wire.call("AUTH", "shop", "shop-secret") == b"OK"
                    assert wire.call("INCR", "shop:count") == count
                    assert "NOPERM" in str(wire.call("RAFT", "MOVESTATE")) or side == "redis"
                    assert (wire.call("AUTH", "secret"), side_of(wire)) == (b"OK", side)


@pytest.mark.parametrize("has_backlog", [True, False], ids=["busy", "waiting"])
def test_a_worker_can_note_each_job_that_it_has_popped(cluster, redis, commands, has_backlog):
    """Celery drops a job if that write, which it sends on another connection, fails."""

    def work(address):
        with Wire(address) as jobs, Wire(address) as notes, contextlib.suppress(OSError):
            while True:
                popped.append(jobs.call("BRPOP", "jobs", 0)[1])
                time.sleep(0.02)
                assert notes.call("SADD", "taken", popped[-1]) == 1
                noted.append(popped[-1])

    def produce(address):
        with Wire(address) as wire, contextlib.suppress(OSError):
            for number in range(len(popped), 100_000):
                wire.call("LPUSH", "jobs", f"{verb}:{number}")
                time.sleep(0.01 if has_backlog else 0.025)

    with before(cluster, redis.address) as gateway:
        for verb in ("import", "export"):
            popped, noted = [], []
            with commands.following(verb, redis.url) as follower:
                follower.wait_for("ready")
                threads = [
                    threading.Thread(target=f, args=[gateway.address]) for f in (work, produce)
                ]
                for thread in threads:
                    thread.start()
                commands.switch()
            for thread in threads:
                thread.join()
            assert popped == noted != []


def test_no_client_is_served_before_the_move_has_begun(cluster, redis):
    with before(cluster, redis.address, hold_s=1) as gateway:
        wait_until(lambda: "no move has begun" in gateway.unready_reason)
        assert "no move has begun" in str(call(gateway.address, "SET", "k", 1))


def test_a_move_of_another_redis_changes_no_route(cluster, redis, commands, tmp_path):
    with commands.following("import", redis.url) as follower:
        follower.wait_for("ready")
    assert commands.run("import", redis.url, "--cancel").returncode == 0
    with Redis(tmp_path) as other:
        commands.move("import", other.url, "--db", "5")

    for server, side in ((redis, "redis"), (other, "raftkv")):
        with before(cluster, server.address) as gateway, Wire(gateway.address) as wire:
            assert side_of(wire) == side


@pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="needs Linux")
@pytest.mark.parametrize("route", ["redis", "raftkv"])
def test_a_client_that_sends_before_it_reads_gets_its_last_replies(cluster, redis, route):
    """Node.js drops what it has not read once a write fails, and ioredis sends all again."""
    set_route(cluster, route, redis.address)
    with before(cluster, redis.address) as gateway, Wire(gateway.address) as wire:
        assert side_of(wire) == route
        wire.send(encode("INCR", "count"))
        server = redis if route == "redis" else cluster.wait_for_leader()
        wait_until(lambda: server.call("GET", "count"))
        set_route(cluster, "hold", redis.address)
        redis.call("CLIENT", "KILL", "TYPE", "normal")
        hang_up = select.poll()
        hang_up.register(wire.socket, select.POLLRDHUP)
        assert hang_up.poll(10_000)

        for _ in range(20):
            wire.send(encode("INCR", "count"))
            time.sleep(0.005)

        assert (wire.last_replies(), server.call("GET", "count")) == ([1], b"1")


def test_without_the_cluster_it_relays_only_until_a_switch_is_possible(cluster, redis):
    set_route(cluster, "redis", redis.address)
    with before(cluster, redis.address, hold_s=2) as gateway:
        assert call(gateway.address, "SET", "k", "old") == b"OK"
        for node in cluster.nodes:
            node.signal(signal.SIGSTOP)
        try:
            wait_until(lambda: gateway.leader is None)
            assert (call(gateway.address, "GET", "k"), gateway.unready_reason) == (b"old", "")

            redis.call("CLIENT", "KILL", "TYPE", "normal")

            assert "CLUSTERDOWN" in str(call(gateway.address, "GET", "k"))
        finally:
            for node in cluster.nodes:
                node.signal(signal.SIGCONT)
        wait_until(lambda: not gateway.unready_reason, limit_s=30)
        assert call(gateway.address, "GET", "k") == b"old"


def test_new_clients_wait_for_a_switch_but_not_for_a_dead_mover(cluster, redis):
    set_route(cluster, "redis", redis.address)
    with before(cluster, redis.address) as gateway, Wire(gateway.address) as earlier:
        assert side_of(earlier) == "redis"
        set_route(cluster, "hold", redis.address)
        wait_until(lambda: "switching" in gateway.unready_reason)
        with Wire(gateway.address) as later:
            assert (side_of(later), side_of(earlier)) == ("redis", "redis")

        set_route(cluster, "raftkv", redis.address)

        assert earlier.read_to_end() == b""


@pytest.mark.parametrize("resume", [True, False], ids=["ends", "passes"])
def test_tls_on_both_sides_also_for_a_client_that_has_waited(cluster, tmp_path, resume):
    files, port = make_certificates(tmp_path / "tls"), free_port()
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(files / "node2.pem", files / "node2-key.pem")
    place, options = f"127.0.0.1:{port}", {"listen_tls": lambda: context} if resume else {}
    set_route(cluster, "redis", place)
    with (
        Redis(
            tmp_path, f"tls-port {port}", "tls-auth-clients no", f"tls-cert-file {files}/node1.pem",
            f"tls-key-file {files}/node1-key.pem",
        ) as redis,
        before(cluster, place, Tls(str(files / "ca.pem")), resume=resume, **options) as gateway,
        Wire(gateway.address, client_context(files)) as wire,
    ):  # fmt: skip
        assert side_of(wire) == "redis"
        if resume:
            set_route(cluster, "hold", place)
            redis.call("CLIENT", "KILL", "TYPE", "normal")
            with Wire(gateway.address, client_context(files)) as waiting:
                waiting.send(encode("INCR", "count"))
                set_route(cluster, "raftkv", place)
                assert (waiting.read(), side_of(waiting)) == (1, "raftkv")


def test_other_machines_do_not_reach_a_redis_without_a_password(cluster, redis, monkeypatch):
    monkeypatch.setattr(relay, "is_from_other_machine", lambda *_: True)
    set_route(cluster, "redis", redis.address)
    with before(cluster, redis.address) as gateway:
        assert "DENIED" in str(call(gateway.address, "GET", "k"))

    redis.call("CONFIG", "SET", "requirepass", "secret")
    with before(cluster, redis.address) as gateway:
        assert "NOAUTH" in str(call(gateway.address, "GET", "k"))
