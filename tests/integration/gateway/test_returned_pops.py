"""A job that the gateway has not sent to its departed worker goes back to its list."""

import contextlib
import os
import signal
import socket
import ssl
import struct
import subprocess
import sys

import pytest

from raftkv.gateway.resume import session_pool
from tests.support.cluster.gateways import ClusterGateway, serving
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.tls import make_certificates
from tests.support.cluster.wire import Wire, encode
from tests.support.programs import require_application, require_release
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

BRPOP = encode("BRPOP", "jobs", 0)
JOBS = [b"c", b"b", b"a"]


@pytest.fixture(scope="module", autouse=True)
def gateway_user(cluster):
    cluster.wait_for_leader().call("ACL", "SETUSER", "gateway", "on", "nopass", "+raft")


@pytest.fixture
def node(node):
    node.call("RPUSH", "jobs", *JOBS)
    return node


@pytest.fixture
def served(node):
    with serving([node.client]) as (gateway, statistics), connect(gateway.address) as worker:
        yield worker, statistics


def connect(address):
    wire = Wire(address)
    assert wire.call("PING") == b"PONG"
    return wire


def reset(wire):
    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    wire.close()


def send_to_frozen(node, worker, held_bytes, request=BRPOP):
    """Leave a pop in the socket of a frozen node, which executes it when it wakes."""
    before = held_bytes()
    node.pause()
    worker.send(request)
    wait_until(lambda: held_bytes() > before + len(request))


def jobs(node):
    return node.call("LRANGE", "jobs", 0, -1)


@pytest.mark.parametrize("depart", [Wire.close, reset])
@pytest.mark.parametrize("request_", [BRPOP, BRPOP * 2], ids=["one pop", "two pops"])
def test_the_job_of_a_worker_that_times_out_returns(node, served, depart, request_):
    worker, statistics = served
    send_to_frozen(node, worker, lambda: statistics().buffer_bytes, request_)
    depart(worker)
    node.resume()
    wait_until(lambda: statistics().resumable == 0)
    wait_until(lambda: jobs(node) == JOBS and statistics().returned_total == 1)


def test_a_job_returns_to_its_database_although_its_user_was_deleted(node, served):
    worker, statistics = served
    with Wire(node.client) as operator:
        setup = [("ACL", "SETUSER", "brief", "on", "nopass", "~jobs", "+@all"), ("SELECT", 3)]
        operator.pipeline([*setup, ("ZADD", "jobs", 1.5, "a"), ("EXPIRE", "jobs", 1000)])
        assert worker.pipeline([("AUTH", "brief", "any"), ("SELECT", 3)]) == [b"OK"] * 2
        pop = encode("BZPOPMIN", "jobs", 0)
        send_to_frozen(node, worker, lambda: statistics().buffer_bytes, pop)
        worker.close()
        operator.send(encode("ACL", "DELUSER", "brief"))
        node.resume()
        assert operator.read() == 1
        wait_until(lambda: statistics().resumable == statistics().pending_returns == 0)
        assert operator.call("ZSCORE", "jobs", "a") == b"1.5"
        assert 900 < operator.call("TTL", "jobs") <= 1000


def test_a_returned_job_goes_to_a_worker_that_waits(node, served):
    worker, statistics = served
    node.call("LTRIM", "jobs", 0, 0)
    with connect(worker.address) as other:
        for one in (worker, other):
            send_to_frozen(node, one, lambda: statistics().buffer_bytes)
        worker.close()
        node.resume()
        assert other.read() == [b"jobs", b"c"]
    wait_until(lambda: statistics().resumable == statistics().pending_returns == 0)
    assert jobs(node) == []


def test_a_job_that_was_sent_does_not_return(node, served):
    worker, statistics = served
    worker.send(BRPOP)
    assert worker.socket.recv(1) == b"*"
    reset(worker)
    wait_until(lambda: statistics().resumable == statistics().pending_returns == 0)
    assert jobs(node) == JOBS[:2]


@pytest.mark.pure
def test_a_job_of_which_a_part_was_sent_does_not_return(node, served, monkeypatch):
    monkeypatch.setattr("raftkv.gateway.resume.conversation.ANSWER_BYTES_MAX", 1 << 20)
    worker, statistics = served
    node.call("RPUSH", "large", *[bytes(900_000)] * 20)
    worker.send(encode("BLMPOP", 0, 1, "large", "LEFT", "COUNT", 20))
    assert worker.socket.recv(1) == b"*"
    reset(worker)
    wait_until(lambda: statistics().resumable == statistics().pending_returns == 0)
    assert node.call("LLEN", "large") == 0


def test_a_pipeline_pops_nothing_while_earlier_jobs_wait_in_the_gateway(node):
    job = bytes(50_000)
    node.call("RPUSH", "large", *[job] * 300)
    with serving([node.client]) as (gateway, _), connect(gateway.address) as worker:
        worker.send(encode("BRPOP", "large", 0) * 300)
        (end,) = [client._socket for client in gateway._resumer.clients]
        wait_until(lambda: (stall := end.stall) is not None and stall.is_stuck)
        assert 0 < end.unsent_bytes < 2 * len(job)
        assert [worker.read() for _ in range(300)] == [[b"large", job]] * 300


@pytest.mark.pure
def test_a_script_on_this_machine_that_half_closes_at_once_gets_its_job(node, served, monkeypatch):
    worker, _ = served
    monkeypatch.setattr("raftkv.gateway.resume.input_end._PROMPT_S", 60.0)
    worker.send(BRPOP)
    worker.socket.shutdown(socket.SHUT_WR)
    assert (worker.read(), worker.read_to_end(), jobs(node)) == ([b"jobs", b"a"], b"", JOBS[:2])


def test_a_transaction_of_a_client_that_has_left_keeps_its_pop(node, served):
    worker, _ = served
    worker.send(encode("MULTI") + BRPOP + encode("EXEC"))
    worker.close()
    wait_until(lambda: jobs(node) == JOBS[:2])


@pytest.mark.long
@pytest.mark.parametrize(
    ("request_", "reply"), [(BRPOP, b""), (BRPOP * 2, b"-UNKNOWN")], ids=["one pop", "two pops"]
)
def test_at_the_deadline_a_worker_is_closed_and_its_job_returns(node, request_, reply):
    with (
        serving([node.client], hold_s=0.5) as (gateway, statistics),
        connect(gateway.address) as worker,
    ):
        send_to_frozen(node, worker, lambda: statistics().buffer_bytes, request_)
        assert worker.read_to_end()[:8] == reply
        assert statistics().pending_returns == 1
        node.resume()
        wait_until(lambda: statistics().pending_returns == 0)
        assert jobs(node) == JOBS


def test_a_pop_that_cannot_be_undone_stays_unknown(node, monkeypatch):
    monkeypatch.setattr(session_pool, "SESSIONS_MAX", 0)
    with serving([node.client]) as (gateway, statistics), connect(gateway.address) as worker:
        send_to_frozen(node, worker, lambda: statistics().buffer_bytes)
        node.kill()
        assert worker.read_to_end().startswith(b"-UNKNOWN")


@pytest.mark.parametrize("ending", ["restart", "stop"])
def test_a_pending_return_outlasts_the_process(cluster, node, ending):
    with ClusterGateway(cluster) as gateway:
        gateway.wait_until_ready()
        with connect(gateway.address) as worker:
            send_to_frozen(node, worker, lambda: gateway.metric("buffer_bytes"))
        if ending == "restart":
            gateway.restart()
            gateway.wait_until(lambda: gateway.metric("pending_returns") == 1)
        else:
            gateway.signal(signal.SIGTERM)
        node.resume()
        if ending == "restart":
            gateway.wait_until(lambda: gateway.metric("pending_returns") == 0)
        else:
            gateway.wait_until(lambda: not gateway.is_running)
    assert jobs(node) == JOBS


@pytest.mark.long
def test_the_jobs_of_many_workers_return(node):
    many = [b"%d" % number for number in range(600)]
    node.call("RPUSH", "many", *many)
    with serving([node.client]) as (gateway, statistics), contextlib.ExitStack() as stack:
        workers = [stack.enter_context(connect(gateway.address)) for _ in many]
        # This has the gateway open a session for each.
        for worker in workers:
            worker.send(encode("BRPOP", "none", 0))
        wait_until(lambda: int(node.info("clients")["blocked_clients"]) == len(many))
        node.call("RPUSH", "none", *many)
        assert all(worker.read() for worker in workers)
        for worker in workers:
            send_to_frozen(
                node, worker, lambda: statistics().buffer_bytes, encode("BLPOP", "many", 0)
            )
        stack.close()
        node.resume()
        wait_until(lambda: statistics().resumable == statistics().pending_returns == 0)
    assert sorted(node.call("LRANGE", "many", 0, -1)) == sorted(many)


@pytest.mark.long
def test_with_tls_a_pipeline_gets_its_jobs_and_a_return_outlasts_a_restart(cluster, node, tmp_path):
    files, job = make_certificates(tmp_path), bytes(50_000)
    node.call("RPUSH", "large", *[job] * 300)
    options = ("--listen-cert", f"{files}/node1.pem", "--listen-key", f"{files}/node1-key.pem")
    context = ssl.create_default_context(cafile=f"{files}/ca.pem")
    with ClusterGateway(cluster, *options) as gateway:
        gateway.wait_until_ready()
        with Wire(gateway.address) as worker:
            worker.socket = context.wrap_socket(worker.socket, server_hostname="127.0.0.1")
            assert worker.pipeline([("BRPOP", "large", 0)] * 300) == [[b"large", job]] * 300
            send_to_frozen(node, worker, lambda: gateway.metric("buffer_bytes"))
            gateway.restart()
            assert (worker.read_to_end(), gateway.metric("pending_returns")) == (b"", 1)
        node.resume()
        gateway.wait_until(lambda: gateway.metric("pending_returns") == 0)
    assert jobs(node) == JOBS


@pytest.mark.long
def test_before_the_switch_a_pop_in_doubt_is_unknown_and_its_session_closes(tmp_path):
    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        (old,) = cluster.nodes
        old.environment = {"PYTHONPATH": str(require_release("0.7.0", tmp_path / "source"))}
        cluster.start()
        with (
            serving([old.client], hold_s=2) as (gateway, statistics),
            connect(gateway.address) as worker,
        ):
            worker.send(BRPOP)
            wait_until(lambda: int(old.info("clients")["blocked_clients"]))
            old.kill()
            assert worker.read_to_end().startswith(b"-UNKNOWN")
            old.start()
            wait_until(lambda: not (statistics().pending_returns or gateway.unready_reason))


@pytest.mark.long
def test_a_celery_worker_outlasts_the_deadline(node, tmp_path):
    require_application("celery")
    python, log = os.environ.get("PYTHON_OF_APPS", sys.executable), tmp_path / "log"

    def is_waiting():
        assert worker.poll() is None, log.read_text()
        return " ready." in log.read_text() and int(node.info("clients")["blocked_clients"])

    with serving([node.client], hold_s=2) as (gateway, statistics), log.open("w") as output:
        command = [python, "-m", "celery", "-b", f"redis://{gateway.address}", "worker"]
        command += ["--pool=solo", "--loglevel=info"]
        with subprocess.Popen(command, cwd=tmp_path, stdout=output, stderr=output) as worker:
            try:
                wait_until(is_waiting, limit_s=60)
                node.kill()
                wait_until(lambda: statistics().closed_total["no_leader"] >= 2, limit_s=60)
                node.start()
                wait_until(is_waiting, limit_s=60)
            finally:
                worker.kill()
