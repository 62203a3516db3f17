"""Certificates and secrets that change while links are up."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from raftkv.config.schema import Config, ListenConfig, NodeConfig, SecurityConfig, TlsConfig
from raftkv.deploy.ca import write_certificates
from raftkv.transport.credential_reload import TLS_METRICS, CredentialReloader
from raftkv.transport.peer_secret import PeerSecrets
from raftkv.types import Member, NodeId
from tests.support.fakes import FakeObserver
from tests.support.free_ports import free_port
from tests.support.transport.wiring import SECRET, MeshCluster, Node, make_nodes
from tests.support.waiting import until

NOW = datetime.now(UTC)
NEW = b"fedcba9876543210fedcba9876543210"


def proven(node: Node) -> set[bytes]:
    """Return the secrets by which its links were proven."""
    return {link.handshake.secret for link in node.mesh._up.values()}


async def test_a_secret_is_changed_node_by_node_in_either_order() -> None:
    nodes = make_nodes(3)
    async with MeshCluster(*nodes) as cluster:
        await cluster.linked()
        for known in ((SECRET, NEW), (NEW,)):
            for node in nodes:
                node.mesh.set_secrets(PeerSecrets(known))
                await until(lambda node=node, known=known: proven(node) <= set(known))
                await cluster.linked()
        assert all(proven(node) == {NEW} for node in nodes)
        # It tries its other secret before it complains; n1 never dials.
        assert not nodes[2].observer.named("peer_link_refused")


async def test_a_peer_with_only_the_old_secret_is_refused() -> None:
    node, late = Node("n1", free_port()), Node("n2", free_port())
    node.mesh.set_secrets(PeerSecrets((NEW,)))
    async with MeshCluster(node, late):
        await until(lambda: late.observer.named("peer_link_refused"))
        assert not node.linked()
        assert late.observer.named("peer_link_refused")[0]["reason"] == "wrong secret"


class Files:
    """Files of one node, and what looks after them."""

    def __init__(self, home: Path, *, days: int = 365, ago: int = 0, plain: bool = True) -> None:
        self.home = home
        self.now = NOW
        self.renew(days, ago)
        self.secret = home / "peer.secret"
        self.secret.write_bytes(SECRET)
        self.secret.chmod(0o600)
        self.observer = FakeObserver()
        member = Member(id=NodeId("n1"), client="127.0.0.1:7001", peer="127.0.0.1:7101")
        config = Config(
            node=NodeConfig(id=member.id, data_dir="data"),
            listen=ListenConfig(
                client=member.client if plain else "",
                client_tls="127.0.0.1:7301",
                peer=member.peer,
                admin="127.0.0.1:7201",
            ),
            members=(member,),
            security=SecurityConfig(peer_secret_file=str(self.secret)),
            tls=TlsConfig(
                cert_file=str(home / "node1.pem"),
                key_file=str(home / "node1-key.pem"),
                ca_file=str(home / "ca.pem"),
                peers="required",
            ),
        )
        self.renewal = CredentialReloader(
            config, self.observer, lambda: int(self.now.timestamp() * 1000)
        )

    def renew(self, days: int = 365, ago: int = 0) -> None:
        hosts = ["127.0.0.1", "127.0.0.1"]
        write_certificates(self.home, hosts, cluster="x", days=days, now=NOW - timedelta(ago))


def test_a_certificate_that_ends_soon_is_an_alarm_once_a_day(tmp_path: Path) -> None:
    files = Files(tmp_path, days=60)
    files.renewal.poll()
    assert files.renewal.warning == ""
    files.now += timedelta(days=50)
    for _ in range(3):
        files.renewal.poll()
    assert files.renewal.warning.endswith("node1.pem expires in 10 days: replace the file")
    assert len(files.observer.named("certificate_expires")) == 1
    files.now += timedelta(days=11)
    files.renewal.poll()
    assert "has expired" in files.renewal.warning
    assert len(files.observer.named("certificate_expires")) == 2


def test_a_ca_that_ends_before_the_certificate_is_the_alarm(tmp_path: Path) -> None:
    write_certificates(tmp_path, [], cluster="x", days=1, now=NOW - timedelta(days=3647))
    files = Files(tmp_path)
    files.renewal.poll()
    (event,) = files.observer.named("certificate_expires")
    assert str(event["reason"]).endswith("ca.pem expires in 3 days: renew or replace the CA")
    counters, now_s = files.renewal.counters(), int(NOW.timestamp())
    assert counters["chain_ends_seconds"] == now_s + 3 * 86_400
    assert counters["certificate_ends_seconds"] == now_s + 365 * 86_400


@pytest.mark.parametrize("plain", [False, True])
def test_an_expired_certificate_is_an_outage_unless_a_port_is_plain(tmp_path, plain):
    files = Files(tmp_path, days=2, plain=plain)
    assert files.renewal.outage() == ""
    files.now += timedelta(days=2)
    assert ("node1.pem has expired" in files.renewal.outage()) is not plain


@pytest.mark.slow
def test_a_node_starts_under_an_expired_ca_and_takes_a_new_one(tmp_path):
    write_certificates(tmp_path, [], cluster="x", days=1, now=NOW - timedelta(days=3651))
    files = Files(tmp_path, ago=10, plain=False)
    assert "ca.pem has expired" in files.renewal.outage()
    for name in ("ca.pem", "ca-key.pem"):
        (tmp_path / name).unlink()
    files.renew()
    files.renewal.poll()
    assert (files.renewal.outage(), files.renewal.warning) == ("", "")


def test_a_node_that_starts_with_its_clock_behind_waits_for_the_clock(tmp_path):
    files = Files(tmp_path, ago=-3, plain=False)
    assert "is not valid yet: check this machine's clock" in files.renewal.outage()
    assert "is not valid yet" in files.renewal.warning
    files.now += timedelta(days=3)
    assert (files.renewal.outage(), files.renewal.warning) == ("", "")


def test_an_expired_certificate_replaces_no_valid_one(tmp_path):
    files = Files(tmp_path, plain=False)
    files.renew(days=1, ago=2)
    files.renewal.poll(at_once=True)
    assert ("has expired" in files.renewal.refusal, files.renewal.outage()) == (True, "")


def test_a_renewal_for_another_cluster_is_refused(tmp_path: Path) -> None:
    files = Files(tmp_path)
    before = files.renewal.certificates
    write_certificates(tmp_path, ["127.0.0.1"], cluster="raftkv", days=5, now=NOW)
    files.renewal.poll(at_once=True)
    assert "is for the cluster raftkv, but the peers expect x" in files.renewal.warning
    assert files.renewal.certificates is before
    files.renew()
    files.renewal.poll()
    assert files.renewal.warning == ""


def test_a_short_lived_certificate_warns_only_near_its_expiry(tmp_path: Path) -> None:
    files = Files(tmp_path, days=3)
    assert files.renewal.warning == ""
    files.now += timedelta(days=2, hours=12)
    assert files.renewal.warning.endswith("expires in 12 hours: replace the file")


def test_briefly_mismatched_files_cause_no_warning(tmp_path: Path) -> None:
    files = Files(tmp_path)
    context = files.renewal.peers and files.renewal.peers.accepting
    key = tmp_path / "node1-key.pem"
    good = key.read_bytes()
    key.write_bytes((tmp_path / "node2-key.pem").read_bytes())
    files.renewal.poll()
    assert not files.observer.events
    key.write_bytes(good)
    files.renewal.poll()
    assert [name for name, _ in files.observer.events] == ["credentials_changed"]
    assert files.renewal.peers is not None
    assert files.renewal.peers.accepting is not context


def test_a_file_that_stays_invalid_is_logged_once_and_not_used(tmp_path: Path) -> None:
    files = Files(tmp_path)
    before = files.renewal.certificates
    files.secret.write_text("short")
    for _ in range(4):
        files.renewal.poll()
    (refused,) = files.observer.named("credentials_refused")
    assert "peer.secret has a secret of 5 bytes" in str(refused["reason"])
    assert files.renewal.secrets.known == (SECRET,)
    assert files.renewal.certificates is before
    assert "changed files are not in use" in files.renewal.warning
    assert files.renewal.counters()["files_refused"] == 1
    files.secret.write_bytes(SECRET + b"\n" + NEW)
    files.renewal.poll()
    assert files.renewal.secrets.known[:2] == (SECRET, NEW)
    assert files.renewal.warning == ""
    assert files.renewal.counters().keys() < TLS_METRICS.keys()


def test_a_certificate_of_a_ca_that_is_not_trusted_is_refused(tmp_path: Path) -> None:
    """Who removes the old CA too early keeps the bundle that works."""
    files = Files(tmp_path)
    other = tmp_path / "other"
    write_certificates(other, ["a"], cluster="x", days=5, now=NOW)
    os.replace(other / "ca.pem", tmp_path / "ca.pem")
    files.renewal.poll(at_once=True)
    (refused,) = files.observer.named("credentials_refused")
    assert "node1.pem is refused by nodes that trust" in str(refused["reason"])


@pytest.mark.parametrize("at_once", [False, True])
def test_unchanged_files_are_not_read_again(tmp_path: Path, at_once: bool) -> None:
    files = Files(tmp_path)
    before = files.renewal.certificates
    files.renewal.poll(at_once=at_once)
    assert files.renewal.certificates is before
    assert not files.observer.events
