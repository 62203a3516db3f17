"""`raftkv.contrib.redis` against a server that gives scripted replies."""

import asyncio
import contextlib
import socketserver
import tempfile
import threading

import hiredis
import pytest
import redis

from raftkv import seams
from raftkv.client.retry_policy import AFTER_UNKNOWN
from raftkv.contrib import redis as contrib
from raftkv.kv.apply.forward_markers import NOT_KEPT

CLOSE = "close"
FAILURES = (seams.NOT_LEADER, seams.DISCARDED, seams.SHUTTING_DOWN, seams.READ_TIMEOUT)
FAILOVER = [
    CLOSE,
    CLOSE,
    "-CLUSTERDOWN no leader elected",
    "-CLUSTERDOWN the leader is catching up with its log",
    "-UNKNOWN link to the leader lost",
    f"-{NOT_KEPT.message}",
    f"-NOTAPPLIED {AFTER_UNKNOWN}",
    *(f"-NOTAPPLIED {one.reason}" for one in FAILURES),
    *(f"-UNKNOWN {one.reason}" for one in (seams.LEADERSHIP_LOST, seams.TIMEOUT)),
]


class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        reader = hiredis.Reader()
        with contextlib.suppress(OSError):
            while data := self.request.recv(4096):
                reader.feed(data)
                while request := reader.gets():
                    is_scripted = request[0] in (b"GET", b"EXEC", b"AUTH")
                    reply = self.server.replies.pop(0) if is_scripted else "+OK"
                    if reply == CLOSE:
                        return
                    self.request.sendall(f"{reply}\r\n".encode())


@pytest.fixture(params=["tcp", "unix"])
def server(request, monkeypatch):
    monkeypatch.setattr(contrib, "_BACKOFF", redis.backoff.NoBackoff())
    # Not `tmp_path`, which may be too long for a socket's address.
    directory = tempfile.TemporaryDirectory()
    if request.param == "tcp":
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        server.url = f"redis://127.0.0.1:{server.server_address[1]}?protocol=2"
    else:
        server = socketserver.ThreadingUnixStreamServer(f"{directory.name}/socket", Handler)
        server.url = f"unix://{server.server_address}?protocol=2"
    server.daemon_threads = True
    with directory, server:
        threading.Thread(target=server.serve_forever, args=(0.002,), daemon=True).start()
        yield server
        server.shutdown()


def get_by_client(url, **options):
    with contrib.Redis.from_url(url, **options) as store:
        return store.get("key")


def get_by_pool(url, **options):
    with redis.Redis.from_pool(contrib.ConnectionPool.from_url(url, **options)) as store:
        return store.get("key")


def get_by_asyncio(url, **options):
    async def get():
        async with contrib.AsyncRedis.from_url(url, **options) as store:
            return await store.get("key")

    return asyncio.run(get())


each_client = pytest.mark.parametrize("get", [get_by_client, get_by_pool, get_by_asyncio])


@each_client
def test_a_command_outlasts_every_reply_of_a_failover(server, get):
    server.replies = [*FAILOVER, "+value"]
    assert get(server.url) == b"value"


def test_a_transaction_is_repeated_whole(server):
    server.replies = [*FAILOVER, "*1\r\n:7"]
    with contrib.Redis.from_url(server.url) as store:
        assert store.pipeline().incr("key").execute() == [7]


def test_a_watching_transaction_starts_over(server):
    server.replies = ["-UNKNOWN timeout"]
    with contrib.Redis.from_url(server.url) as store, store.pipeline() as pipe:
        pipe.watch("key")
        pipe.multi()
        with pytest.raises(redis.WatchError):
            pipe.incr("key").execute()


@each_client
def test_a_login_waits_for_a_leader_but_a_wrong_password_fails_at_once(server, get):
    server.replies = ["-CLUSTERDOWN logins are disabled", "-WRONGPASS invalid", "+OK", "+value"]
    with pytest.raises(redis.AuthenticationError):
        get(server.url, password="wrong")


@each_client
@pytest.mark.parametrize(
    "error", ["ERR timeout", "NOTAPPLIED disk full", "UNKNOWN session expired"]
)
def test_other_errors_are_not_repeated(server, get, error):
    server.replies = [f"-{error}", "+value"]
    with pytest.raises(redis.ResponseError):
        get(server.url)


@each_client
def test_a_long_outage_is_a_connection_error_with_its_reason(server, get, monkeypatch):
    monkeypatch.setattr(contrib, "RETRY_S", 0)
    server.replies = ["-UNKNOWN leadership lost", "+value"]
    with pytest.raises(redis.ConnectionError, match="UNKNOWN leadership lost"):
        get(server.url)


@pytest.mark.parametrize("kind", [contrib.Redis, contrib.AsyncRedis])
def test_options_for_tls_are_refused_on_plain_connections(kind):
    with pytest.raises(ValueError, match="ssl_ca_certs"):
        kind(ssl_ca_certs="ca.pem")
    with pytest.raises(ValueError, match="rediss://"):
        kind(connection_pool=kind.from_url("redis://a").connection_pool, ssl=True)
    pool = kind(ssl=True, ssl_ca_certs="ca.pem").connection_pool
    assert "SSL" in pool.connection_class.__name__
