"""A CA, every certificate and the secret of the peers change while clients write."""

from __future__ import annotations

import shutil
import signal
import threading
from pathlib import Path

import pytest
import redis

from raftkv import Client
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.tls import address_of, encrypt, make_certificates
from tests.support.cluster.wire import split_address

pytestmark = pytest.mark.slow

CALLS = 20


class Writer(threading.Thread):
    """Counts in a key of its own, and keeps the first error that it was told."""

    def __init__(self, name: str, nodes: list[str], authority: Path) -> None:
        super().__init__(name=name, daemon=True)
        self.count = 0
        self.failure: Exception | None = None
        self.is_over = threading.Event()
        self._nodes = nodes
        self._authority = str(authority)

    def run(self) -> None:
        try:
            self.write()
        except Exception as error:
            self.failure = error

    def write(self) -> None:
        """With raftkv's own client, which repeats a write until it knows its outcome."""
        with Client(self._nodes, cacert=self._authority) as client:
            while not self.is_over.is_set():
                self.count += 1
                assert client.incr(self.name) == self.count


class Newcomer(Writer):
    """Connects anew for each call, as a short program does."""

    def write(self) -> None:
        while not self.is_over.is_set():
            with Client(self._nodes, cacert=self._authority) as client:
                self.count += 1
                assert client.incr(self.name) == self.count


class Foreign(Writer):
    """Uses redis-py, whose own repetitions are safe for a SET."""

    def write(self) -> None:
        host, port = split_address(self._nodes[0])
        client = redis.RedisCluster(host, port, ssl=True, ssl_ca_certs=self._authority)
        while not self.is_over.is_set():
            self.count += 1
            assert client.set(self.name, self.count)
            assert client.get(self.name) == b"%d" % self.count


class Home:
    """The files of one node, as on a machine of its own."""

    def __init__(self, node: ClusterNode, directory: Path) -> None:
        self.node = node
        self.directory = directory / node.id
        self.directory.mkdir()

    @property
    def settings(self) -> tuple[str, ...]:
        home = self.directory
        return (
            f"tls.cert_file={home}/node.pem", f"tls.key_file={home}/key.pem",
            f"tls.ca_file={home}/ca.pem", f"security.peer_secret_file={home}/secret",
        )  # fmt: skip

    def take_certificate(self, certificates: Path) -> None:
        name = f"node{self.node.id.removeprefix('n')}"
        shutil.copy(certificates / f"{name}-key.pem", self.directory / "key.pem")
        shutil.copy(certificates / f"{name}.pem", self.directory / "node.pem")

    def write(self, name: str, *texts: bytes) -> None:
        path = self.directory / name
        path.write_bytes(b"".join(texts))
        path.chmod(0o600)


def replace(path: Path, content: bytes) -> None:
    """Change a file in one step, so that a client which connects never finds it empty."""
    draft = path.with_suffix(".new")
    draft.write_bytes(content)
    draft.replace(path)


def test_rotating_all_credentials_under_load_fails_no_write(tmp_path: Path) -> None:
    old, new = make_certificates(tmp_path / "old"), make_certificates(tmp_path / "new")
    authorities = [(one / "ca.pem").read_bytes() for one in (old, new)]
    secrets = [b"a" * 64 + b"\n", b"b" * 64 + b"\n"]
    trusted = tmp_path / "trusted.pem"
    replace(trusted, authorities[0])
    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        homes = [Home(node, tmp_path) for node in cluster.nodes]
        encrypt(cluster, old, "tls.peers=required")
        for home in homes:
            home.take_certificate(old)
            home.write("ca.pem", authorities[0])
            home.write("secret", secrets[0])
            home.node.overrides = (*home.node.overrides, *home.settings)
        cluster.start()
        nodes = [address_of(node) for node in cluster.nodes]
        writers = [
            Writer("writer", nodes, trusted),
            Newcomer("newcomer", nodes, trusted),
            Foreign("foreign", nodes, trusted),
        ]
        for writer in writers:
            writer.start()

        def go_on() -> None:
            goals = [writer.count + CALLS for writer in writers]
            cluster.wait_until(
                lambda: all(
                    writer.count >= goal or writer.failure is not None
                    for writer, goal in zip(writers, goals, strict=True)
                ),
                "everybody is answered",
            )
            assert [writer.failure for writer in writers] == [None] * len(writers)

        rounds = (
            lambda home: home.write("ca.pem", *authorities),
            lambda home: home.take_certificate(new),
            lambda home: home.write("ca.pem", authorities[1]),
            lambda home: home.write("secret", *secrets),
            lambda home: home.write("secret", secrets[1]),
        )
        go_on()
        for number, change in enumerate(rounds):
            if number == 0:
                replace(trusted, b"".join(authorities))
            for home in homes:
                changes = home.node.log_text().count("credentials_changed")
                change(home)
                home.node.signal(signal.SIGHUP)
                cluster.wait_until(
                    lambda home=home, changes=changes: (
                        home.node.log_text().count("credentials_changed") > changes
                    ),
                    f"{home.node.id} takes its new files",
                )
                go_on()
        replace(trusted, authorities[1])
        go_on()
        for writer in writers:
            writer.is_over.set()
        for writer in writers:
            writer.join()
            assert writer.failure is None
            assert int(cluster.wait_for_leader().call("GET", writer.name)) == writer.count
        assert "credentials_refused" not in "".join(node.log_text() for node in cluster.nodes)
