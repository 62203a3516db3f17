from __future__ import annotations

import subprocess
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from raftkv.config.schema import Config, ListenConfig, NodeConfig, TlsConfig
from raftkv.deploy.ca import write_certificates
from raftkv.errors import ConfigError
from raftkv.transport.tls_certificates import client_address, common_name, read_certificates
from raftkv.types import Member, NodeId
from tests.support.programs import require_tool

NOW = datetime.now(UTC)


@pytest.fixture
def home(tmp_path: Path) -> Path:
    write_certificates(tmp_path, ["a.example", "b.example"], cluster="x", days=10, now=NOW)
    return tmp_path


def config_of(
    home: Path, *, host: str = "a.example", plain: str = "0.0.0.0:7001", address: str = ""
) -> Config:
    return Config(
        node=NodeConfig(id=NodeId("n1"), data_dir="data"),
        listen=ListenConfig(
            client=plain, client_tls="0.0.0.0:7301", peer="127.0.0.1:7101", admin="127.0.0.1:7201"
        ),
        members=(Member(id=NodeId("n1"), client=f"{host}:7001", peer="127.0.0.1:7101"),),
        tls=TlsConfig(
            cert_file=str(home / "node1.pem"),
            key_file=str(home / "node1-key.pem"),
            ca_file=str(home / "ca.pem"),
            client_certificates="optional",
            client_address=address,
        ),
    )


def test_good_files_are_ready_for_use(home: Path) -> None:
    read = read_certificates(config_of(home))
    assert read.clients is not None
    assert read.chain[0].ends_s == int((NOW + timedelta(days=10)).timestamp())


def _expired(home: Path) -> None:
    past = NOW - timedelta(days=20)
    write_certificates(home, ["a.example"], cluster="x", days=10, now=past)


def _not_yet_valid(home: Path) -> None:
    future = NOW + timedelta(days=20)
    write_certificates(home, ["a.example"], cluster="x", days=10, now=future)


def _with_a_password(home: Path) -> None:
    key = home / "node1-key.pem"
    done = subprocess.run(
        [*(require_tool("openssl"), "pkcs8", "-topk8", "-passout", "pass:x"), "-in", str(key)],
        capture_output=True, check=True,
    )  # fmt: skip
    key.write_bytes(done.stdout)


def _cut_off(path: Path) -> None:
    lines = path.read_text().splitlines()
    path.write_text("\n".join([*lines[:3], *lines[4:]]))


BROKEN: dict[str, tuple[Callable[[Path], object], str]] = {
    "no certificate": (
        lambda home: (home / "node1.pem").unlink(),
        r"tls\.cert_file: .*node1\.pem cannot be read: No such file",
    ),
    "no key": (
        lambda home: (home / "node1-key.pem").write_text("x"),
        r"tls\.key_file: .* contains no private key in PEM format",
    ),
    "readable key": (
        lambda home: (home / "node1-key.pem").chmod(0o644),
        r"tls\.key_file: .* has mode 0644, which is too permissive; run `chmod 600 ",
    ),
    "key of another": (
        lambda home: (home / "node1-key.pem").write_bytes((home / "node2-key.pem").read_bytes()),
        r"tls\.key_file: .*node1-key\.pem is not the key of the certificate in .*node1\.pem",
    ),
    "key with a password": (_with_a_password, r"tls\.key_file: .* has a password"),
    "damaged certificate": (
        lambda home: _cut_off(home / "node1.pem"),
        r"tls\.cert_file: .*node1\.pem or the key in .* is damaged",
    ),
    "damaged ca": (lambda home: _cut_off(home / "ca.pem"), r"tls\.ca_file: .*ca\.pem is damaged"),
    "a directory": (
        lambda home: ((home / "ca.pem").unlink(), (home / "ca.pem").mkdir()),
        r"tls\.ca_file: .* (is not a regular file|cannot be read)",
    ),
    "expired": (_expired, r"tls\.cert_file: .*node1\.pem .*certificate has expired"),
    "not yet valid": (_not_yet_valid, r"tls\.cert_file: .* certificate is not yet valid"),
}


@pytest.mark.parametrize(("damage", "problem"), BROKEN.values(), ids=BROKEN.keys())
def test_a_broken_file_is_named_with_the_cause(
    home: Path, damage: Callable[[Path], object], problem: str
) -> None:
    damage(home)
    with pytest.raises(ConfigError, match=problem):
        read_certificates(config_of(home))


def test_a_certificate_for_another_host_is_refused(home: Path) -> None:
    with pytest.raises(
        ConfigError, match=r"is not valid for c\.example, the advertised client host"
    ):
        read_certificates(config_of(home, host="c.example"))
    assert read_certificates(config_of(home, host="c.example", address="a.example:443")).clients
    assert read_certificates(config_of(home, host="a.example.")).clients


def test_the_advertised_tls_address_follows_the_config(home: Path) -> None:
    assert client_address(config_of(home)) == "a.example:7301"
    assert client_address(config_of(home, plain="")) == "a.example:7001"
    assert client_address(config_of(home, address="b.example:1")) == "b.example:1"


def test_the_common_name_is_read_from_the_subject() -> None:
    subject = ((("organizationName", "x"),), (("commonName", "ada"),))
    assert common_name({"subject": subject}) == "ada"
    assert common_name(None) == common_name({}) == ""
