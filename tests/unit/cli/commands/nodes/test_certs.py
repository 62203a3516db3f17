from __future__ import annotations

import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest

from raftkv.deploy.ca import write_certificates
from raftkv.errors import ConfigError
from tests.support.cli.runner import Run


def shown_to_a_client(directory: Path, name: str, host: str) -> dict[str, object]:
    """Return what a client that trusts the CA sees of a certificate."""
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_context.load_cert_chain(directory / f"{name}.pem", directory / f"{name}-key.pem")
    client_context = ssl.create_default_context(cafile=directory / "ca.pem")
    client_context.verify_flags |= ssl.VERIFY_X509_STRICT
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server, server_hostname=host)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    sides = [client, server]
    while sides:
        for side in tuple(sides):
            try:
                side.do_handshake()
                sides.remove(side)
            except ssl.SSLWantReadError:
                pass
    return client.getpeercert()


def test_a_client_that_trusts_the_ca_knows_every_node(run: Run, tmp_path: Path) -> None:
    made = tmp_path / "made"
    result = run("certs", "--dir", str(made), "--hosts", "a.example,10.0.0.2", "--cluster", "prod")
    assert result.exit_code == 0, result.stderr
    names = shown_to_a_client(made, "node1", "a.example")["subjectAltName"]
    assert ("URI", "raftkv://prod/n1") in names
    assert ("URI", "raftkv://prod/n2") in shown_to_a_client(made, "node2", "10.0.0.2")[
        "subjectAltName"
    ]
    shown_to_a_client(made, "node2", "localhost")
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        shown_to_a_client(made, "node2", "a.example")


def test_keys_are_for_their_owner_only(run: Run, tmp_path: Path) -> None:
    assert run("certs", "--dir", str(tmp_path), "--client", "ada").exit_code == 0
    keys = sorted(tmp_path.glob("*-key.pem"))
    assert [key.name for key in keys] == [
        "ada-key.pem", "ca-key.pem", "node1-key.pem", "node2-key.pem", "node3-key.pem",
    ]  # fmt: skip
    assert {key.stat().st_mode & 0o777 for key in keys} == {0o600}
    assert [path.name for path in tmp_path.glob(".*")] == [".gitignore"]


def test_the_same_command_renews_the_certificates_and_keeps_the_ca(
    run: Run, tmp_path: Path
) -> None:
    run("certs", "--dir", str(tmp_path))
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    run("certs", "--dir", str(tmp_path), "--days", "5")
    after = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    assert {name for name in before if before[name] == after[name]} == {
        ".gitignore",
        "ca.pem",
        "ca-key.pem",
    }
    shown_to_a_client(tmp_path, "node1", "localhost")


def test_certificates_for_an_added_node_keep_the_cluster_name(run: Run, tmp_path: Path) -> None:
    for words, cluster in (((), "raftkv"), (("--cluster", "prod"), "prod"), ((), "prod")):
        assert run("certs", "--dir", str(tmp_path), "--hosts", "a,b,c,d", *words).exit_code == 0
        names = shown_to_a_client(tmp_path, "node4", "d")["subjectAltName"]
        assert ("URI", f"raftkv://{cluster}/n4") in names


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["--hosts", "a b"], "a b: is not a valid host name or IP address"),
        (["--client", "../x"], "../x: is not a valid name"),
        (["--client", "ca"], "ca: is reserved for a CA or node certificate"),
        (["--cluster", ""], ": is not a valid name"),
    ],
)
def test_bad_names_are_refused(run: Run, tmp_path: Path, words: list[str], problem: str) -> None:
    result = run("certs", "--dir", str(tmp_path / "new"), *words)
    assert result.exit_code == 2
    assert problem in result.stderr
    assert not (tmp_path / "new").exists()


def test_a_ca_without_its_key_is_not_replaced(tmp_path: Path) -> None:
    def write() -> None:
        write_certificates(tmp_path, ["a"], cluster="x", days=1, now=datetime.now(UTC))

    write()
    (tmp_path / "ca-key.pem").unlink()
    with pytest.raises(ConfigError, match=r"ca-key\.pem: is missing; the CA cannot sign"):
        write()
    (tmp_path / "ca-key.pem").write_bytes((tmp_path / "node1-key.pem").read_bytes())
    with pytest.raises(ConfigError, match="is not the key of"):
        write()
