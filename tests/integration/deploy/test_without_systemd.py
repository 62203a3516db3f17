"""Runs the scripts of "Without systemd" in docs/howto/deploy.md, and changes a password."""

import contextlib
import shlex
import signal
import subprocess
import sys
import threading
import uuid

import pytest
import redis

from tests.support.cluster.processes import PATIENT, WAIT_S, node_environment, run_raftkv
from tests.support.cluster.production import ProductionCluster
from tests.support.free_ports import free_port
from tests.support.guides import blocks

pytestmark = pytest.mark.slow

GATEWAY, ARCHIVE = blocks("Without systemd", "sh", page="deploy.md")
ADD_PASSWORD, DROP_OTHERS = (
    block for block in blocks("Users", page="../security.md") if "NEW_PASSWORD" in block
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    users = f"security.users_file={directory}/new-cluster/n1/users.acl"
    with ProductionCluster(directory, overrides=[users, *PATIENT]) as cluster:
        cluster.start_upgraded()
        yield cluster


@contextlib.contextmanager
def running(cluster, script, log):
    script = script.replace("exec raftkv", f"exec {shlex.quote(sys.executable)} -m raftkv")
    with (
        log.open("ab") as output,
        subprocess.Popen(
            ["sh", "-c", script], cwd=cluster.files, env=node_environment(),
            stdin=subprocess.DEVNULL, stdout=output, stderr=output,
        ) as process,
    ):  # fmt: skip
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def gateway(cluster, tmp_path):
    leader = cluster.wait_for_leader()
    assert leader.call("ACL", "SETUSER", "app", "resetpass", ">APP_PASSWORD") == b"OK"
    address = f"127.0.0.1:{free_port()}"
    log = tmp_path / "gateway.log"
    with running(cluster, GATEWAY.replace("127.0.0.1:6379", address), log) as process:
        cluster.wait_until(lambda: " info ready" in log.read_text(), "the gateway is ready")
        process.address, process.log = address, log
        yield process


class Application(threading.Thread):
    """Counts until its first error or wrong count. A client from `from_url` resends nothing."""

    def __init__(self, gateway, password):
        super().__init__(daemon=True)
        self.url = f"redis://app:{password}@{gateway.address}?socket_timeout={WAIT_S}"
        self.key, self.count, self.error = uuid.uuid4().hex, 0, None
        self.stopped = threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.join(WAIT_S)

    def run(self):
        try:
            with redis.from_url(self.url) as client:
                while not self.stopped.wait(0.05):
                    assert client.incr(self.key) == self.count + 1
                    self.count += 1
        except (redis.RedisError, AssertionError) as error:
            self.error = error

    def counts_on(self, cluster):
        goal = self.count + 10
        cluster.wait_until(lambda: self.error or self.count > goal, "the application counts")
        return self.error is None


def type_into_cli(cluster, block):
    """Repeat the commands until they succeed, as the page says for an unknown outcome."""

    def succeeds():
        return not subprocess.run(
            [sys.executable, "-m", "raftkv", "cli", "--profile", "profile.toml"], input=block,
            cwd=cluster.files, env=node_environment(), text=True, timeout=WAIT_S, check=False,
        ).returncode  # fmt: skip

    cluster.wait_until(succeeds, block)


def kill_the_leader(cluster):
    leader = cluster.wait_for_leader()
    cluster.fail_over(leader)
    cluster.wait_until_caught_up(leader)


def test_the_gateway_restarts_without_losing_its_clients(cluster, gateway):
    with Application(gateway, "APP_PASSWORD") as application:
        assert application.counts_on(cluster)
        gateway.send_signal(signal.SIGUSR2)
        cluster.wait_until(lambda: "taking over 1 client" in gateway.log.read_text(), "a restart")
        assert application.counts_on(cluster), application.error


def test_the_archive_follows_a_failover(cluster, tmp_path):
    def ask(*words):
        keys = ("--key-file", "backup/backup.keys")
        return run_raftkv("backup", *words, *keys, directory=cluster.files)

    with running(cluster, ARCHIVE, tmp_path / "archive.log"):
        cluster.wait_until(lambda: ask("inspect", "archive").returncode == 0, "the first backup")
        kill_the_leader(cluster)
        assert cluster.wait_for_leader().call("SET", "late", "1") == b"OK"
        cluster.wait_until(
            lambda: "created" in ask("inspect", "archive", "--changes", "late").stdout, "the write"
        )
        assert ask("verify", "archive", "--replay").returncode == 0


def test_a_password_changes_between_failovers(cluster, gateway):
    with Application(gateway, "APP_PASSWORD") as old:
        assert old.counts_on(cluster)
        type_into_cli(cluster, ADD_PASSWORD)
        kill_the_leader(cluster)
        assert old.counts_on(cluster), old.error
        with Application(gateway, "NEW_PASSWORD") as new:
            assert new.counts_on(cluster), new.error
            type_into_cli(cluster, DROP_OTHERS)
            type_into_cli(cluster, DROP_OTHERS)
            # The page warns of a process that was not restarted: it fails only at the failover.
            assert old.counts_on(cluster), old.error
            kill_the_leader(cluster)
            assert new.counts_on(cluster), new.error
            assert not old.counts_on(cluster)
