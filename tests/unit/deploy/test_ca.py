"""`raftkv certs` and `init --tls`, judged by what a node and a client make of their files."""

import shutil
import socket
import subprocess
import threading
import tomllib
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from raftkv.client.tls import Tls, encrypted
from raftkv.config.loader import load_config
from raftkv.deploy.ca import read_node_certificate, write_certificates
from raftkv.errors import ConfigError
from raftkv.transport.tls_certificates import read_certificates
from raftkv.transport.tls_chain import expiry_warning, parse_certificates
from tests.support import openssl
from tests.support.cases import first_short
from tests.support.cli.runner import run_command
from tests.support.programs import require_tool
from tests.support.repo import ROOT

PRODUCTION = str(ROOT / "cluster-configs/production/node.toml")
HOST = "raftkv-1.example.net"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def certs(*words):
    result = run_command(["certs", *words])
    assert result.exit_code == 0, result.stderr
    return result


def settings(home):
    return [
        f"tls.cert_file={home}/node.pem", f"tls.key_file={home}/node-key.pem",
        f"tls.ca_file={home}/ca.pem", "tls.peers=required",
    ]  # fmt: skip


def loaded(node="r1", *more, home=None):
    """Return the certificates as a member of the production example loads them."""
    overrides = [*settings(home or f"certs/{node}"), "listen.client_tls=0.0.0.0:7301", *more]
    config = load_config(PRODUCTION, overrides=[f"node.id={node}", *overrides]).config
    return read_certificates(config)


def connect(certificates, cacert, host=HOST):
    """Do the handshake of our client with a node."""
    near, far = socket.socketpair()
    far.settimeout(30)
    with certificates.clients.wrap_socket(
        far, server_side=True, do_handshake_on_connect=False
    ) as server:
        accepting = threading.Thread(target=server.do_handshake)
        accepting.start()
        try:
            with near:
                client = encrypted(near, f"{host}:7301", Tls(cacert), 30)
        finally:
            accepting.join()
        client.close()


def test_certificates_are_issued_for_all_members_of_a_config():
    certs("--config", PRODUCTION, "--cluster", "prod", "--extra-host", "gateway.example.net")
    for node in ("r1", "r2", "r3"):
        assert loaded(node).clusters == {"prod"}
    connect(loaded(), "certs/ca.pem")
    connect(loaded(), "certs/ca.pem", "gateway.example.net")


def test_a_certificate_for_one_member_leaves_the_others_alone():
    certs("--member", f"r1={HOST}", "--cluster", "prod")
    before = Path("certs/r1/node.pem").read_bytes()
    certs("--member", "r2=10.0.0.2,raftkv-2.example.net")
    assert loaded("r2").clusters == {"prod"}
    assert Path("certs/r1/node.pem").read_bytes() == before


@pytest.mark.parametrize(
    ("words", "path"),
    [(("--member", f"r1={HOST},fd00::1"), "r1/node.pem"), (("--hosts", "a,b"), "node2.pem")],
)
def test_renewal_keeps_the_cluster_the_ids_and_the_hosts(words, path):
    certs(*words, "--cluster", "prod", "--extra-host", "gateway")
    file = Path("certs", path)
    names, content, files = read_node_certificate(file), file.read_bytes(), {*Path().rglob("*")}
    certs()
    assert file.read_bytes() != content
    assert read_node_certificate(file) == names
    assert {*Path().rglob("*")} == files


def test_a_new_ca_takes_the_cluster_name_from_the_certificate_in_the_config(monkeypatch):
    certs("--config", PRODUCTION, "--cluster", "prod", "--dir", "old")
    monkeypatch.setenv("RAFTKV_TLS_CERT_FILE", "old/r1/node.pem")
    certs("--config", PRODUCTION)
    assert loaded().clusters == {"prod"}
    assert "nodes of the cluster prod refuse" in certs("--cluster", "test").stderr


def test_a_certificate_for_another_member_or_cluster_is_refused_with_the_reason():
    certs("--member", f"n1={HOST}", "--member", f"r1={HOST}")
    with pytest.raises(ConfigError, match=r"it is for n1 of the cluster raftkv.*--member r1=HOST"):
        loaded(home="certs/n1")
    with pytest.raises(ConfigError, match=r"raftkv://prod/r1.*it is for r1 of the cluster raftkv"):
        loaded("r1", "tls.cluster_name=prod")
    # Only peers look at these names.
    assert loaded("r1", "tls.peers=off", "tls.cluster_name=prod", home="certs/n1").clients


def with_key_id(value):
    return ("-addext", f"subjectKeyIdentifier={value}", "-addext", "authorityKeyIdentifier=none")


EXISTING = {
    "Ed25519": {"key": ("-newkey", "ed25519")},
    "own key id": {"options": with_key_id("0102030405")},
    "no key id": {"options": with_key_id("none")},
    "Ed448": {"key": ("-newkey", "ed448")},
    "RSA": {"key": ("-newkey", "rsa:2048")},
    "P-384": {"key": ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-384")},
}


@pytest.mark.parametrize("kind", first_short(list(EXISTING)))
def test_an_existing_ca_signs(kind):
    how = EXISTING[kind]
    openssl.request(Path("certs"), "ca", *how.get("options", ()), key=how.get("key", openssl.P256))
    certs("--member", f"r1={HOST}")
    connect(loaded(), "certs/ca.pem")


def test_a_client_may_trust_a_plain_root_or_its_intermediate_ca():
    root = openssl.request(Path("certs"), "root")
    middle = openssl.request(Path("certs"), "ca", *openssl.signed_by("root"))
    shutil.copy(middle, "middle.pem")
    middle.write_bytes(root.read_bytes() + middle.read_bytes())
    certs("--member", f"r1={HOST}")
    connect(loaded(), str(root))
    connect(loaded(), "middle.pem")


@pytest.mark.parametrize(
    ("extension", "problem"),
    [
        ("basicConstraints=CA:FALSE", "invalid CA certificate"),
        ("nameConstraints=permitted;DNS:.example.org", "permitted subtree violation"),
    ],
)
def test_a_ca_that_may_not_sign_replaces_nothing(extension, problem):
    certs("--member", f"r1={HOST}")
    openssl.request(Path("certs"), "ca", "-addext", extension)
    before = {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}
    result = run_command(["certs"])
    assert result.exit_code == 2
    assert f"would be refused: {problem}" in result.stderr
    assert {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()} == before


def test_an_expired_ca_signs_nothing():
    long_ago = datetime.now(UTC) - timedelta(days=4000)
    write_certificates(Path("certs"), ["a"], cluster="x", days=1, now=long_ago)
    assert "certs/ca.pem: expired on" in run_command(["certs"]).stderr


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["--client", "ca-key"], "ca-key: is reserved"),
        (["--member", "../r1=a"], "../r1: is not a valid name"),
        (["--member", "r1"], "must be ID=HOST, not 'r1'"),
        (["--member", "r1=a", "--member", "r1=b"], "r1: is listed twice"),
        (["--member", "r1=a", "--hosts", "a"], "either --hosts"),
        (["--extra-host", "a b"], "a b: is not a valid host name"),
    ],
)
def test_bad_options_write_nothing(words, problem):
    result = run_command(["certs", *words])
    assert result.exit_code == 2
    assert problem in result.stderr
    assert not [*Path().iterdir()]


def test_a_cluster_name_of_63_characters_fits_a_certificate():
    certs("--member", f"r1={HOST}", "--cluster", "c" * 63)
    assert loaded().clusters == {"c" * 63}


def warning_now():
    return expiry_warning(loaded().chain, int(datetime.now(UTC).timestamp()))


def test_a_ca_that_ends_in_two_days_is_a_warning():
    openssl.request(Path("certs"), "ca", "-days", "2")
    assert "the CA expires on" in certs("--member", f"r1={HOST}").stderr
    assert "the CA CN=ca in certs/r1/ca.pem expires in " in warning_now()
    words = [f"--set={one}" for one in settings("certs/r1")]
    assert (
        "CN=ca in certs/r1/ca.pem expires"
        in run_command(["config", "check", PRODUCTION, *words]).stderr
    )


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["root", "ca"])
def test_every_ca_of_the_chain_is_watched(ending):
    days = {"root": "900", "ca": "900", ending: "5"}
    root = openssl.request(Path("certs"), "root", "-days", days["root"])
    middle = openssl.request(Path("certs"), "ca", "-days", days["ca"], *openssl.signed_by("root"))
    middle.write_bytes(middle.read_bytes() + root.read_bytes())
    certs("--member", f"r1={HOST}")
    shutil.copy(root, "certs/r1/ca.pem")
    assert warning_now().startswith(f"the CA CN={ending} in ")


@pytest.mark.slow
def test_only_the_ca_that_signed_counts_and_its_renewal_ends_the_warning():
    old = openssl.request(Path("certs"), "ca", "-days", "5").read_bytes()
    namesake = openssl.request(Path("other"), "ca", "-days", "900").read_bytes()
    stranger = openssl.request(Path("other"), "stranger", "-days", "1").read_bytes()
    certs("--member", f"r1={HOST}")
    trusted = Path("certs/r1/ca.pem")
    trusted.write_bytes(stranger + namesake + old)
    assert warning_now().startswith("the CA CN=ca in ")
    renewed = openssl.request(Path("certs"), "ca", "-days", "900", key=("-key", "ca-key.pem"))
    trusted.write_bytes(stranger + old + renewed.read_bytes())
    assert warning_now() == ""


def test_closing_the_plain_port_warns_if_it_is_still_advertised():
    closed = [*settings("certs/r1"), "listen.client=", "listen.client_tls=0.0.0.0:7301"]
    (warning,) = load_config(PRODUCTION, overrides=closed).warnings
    assert f"{HOST}:7001 is advertised; set tls.client_address" in warning
    closed.append(f"tls.client_address={HOST}:7301")
    assert not load_config(PRODUCTION, overrides=closed).warnings


INIT = ["init", "--hosts", "a.example,fd00::2,c.example", "--tls", "--dir", "new"]


def test_init_writes_one_directory_per_machine():
    result = run_command([*INIT, "--cluster", "prod", "--extra-host", "all.example"])
    assert "new/n2 on fd00::2" in result.stdout
    for node in ("n1", "n2", "n3"):
        home = Path("new", node)
        assert sorted(path.name for path in home.iterdir()) == [
            "ca.pem", "node-key.pem", "node.pem", "node.toml", "password", "peer.secret",
            "profile.toml", "users.acl",
        ]  # fmt: skip
        for name in ("ca.pem", "password", "peer.secret", "profile.toml"):
            assert (home / name).read_bytes() == Path("new", name).read_bytes()
        moved = Path("moved.toml")
        moved.write_text((home / "node.toml").read_text().replace("/etc/raftkv", str(home)))
        checked = run_command(["config", "check", "--strict", "moved.toml"])
        assert (checked.stdout, checked.stderr) == ("moved.toml: ok\n", "")
    config = load_config(moved).config
    certificates = read_certificates(config)
    assert (config.listen.client, config.tls.peers) == ("", "required")
    assert (certificates.clusters, bool(certificates.admin)) == ({"prod"}, True)
    connect(certificates, "new/ca.pem", "all.example")
    assert tomllib.loads(Path("new/profile.toml").read_text()) == {
        "nodes": ["a.example:7001", "[fd00::2]:7001", "c.example:7001"],
        "password_file": "password",
        "cacert": "ca.pem",
    }


@pytest.mark.parametrize("words", [INIT, ["certs", "--dir", "new", "--member", "n1=a.example"]])
def test_certificates_last_five_years(words):
    assert run_command(words).exit_code == 0
    (certificate,) = parse_certificates(Path("new/n1/node.pem").read_bytes())
    assert (certificate.not_valid_after_utc - datetime.now(UTC)).days // 365 == 5


def test_init_again_replaces_nothing_and_with_force_keeps_the_secrets():
    def files():
        return {str(path): path.read_bytes() for path in Path("new").rglob("*") if path.is_file()}

    run_command([*INIT, "--cluster", "prod"])
    before = files()
    assert run_command(INIT).exit_code == 2
    assert files() == before
    assert run_command([*INIT, "--force"]).exit_code == 0
    changed = {Path(name).name for name, content in files().items() if content != before[name]}
    assert changed == {"node.pem", "node-key.pem"}


@pytest.mark.parametrize(
    "words",
    [
        ["--tls"],
        ["--hosts", "a", "--no-tls", "--cluster", "x"],
        ["--hosts", "a", "--tls", "--cluster", "a b"],
    ],
)
def test_init_with_bad_options_writes_nothing(words):
    assert run_command(["init", *words]).exit_code == 2
    assert not [*Path().iterdir()]


def first_node():
    moved = Path("moved.toml")
    moved.write_text(Path("new/n1/node.toml").read_text().replace("/etc/raftkv", "new/n1"))
    return read_certificates(load_config(moved).config)


@pytest.mark.parametrize("host", ["b.test.", "B.Test", "a_b."])
def test_a_node_accepts_the_certificate_for_its_host_also_after_a_renewal(host):
    assert run_command(["init", "--tls", "--hosts", host, "--dir", "new"]).exit_code == 0
    connect(first_node(), "new/ca.pem", host)
    certs("--dir", "new")
    connect(first_node(), "new/ca.pem", host)


@pytest.mark.parametrize(
    "host", ["a..test", "x" * 64 + ".test", "10.0.0.1.", "010.0.0.1", "fe80::1%eth0", "0.0.0.0"]
)
def test_init_refuses_a_host_that_no_node_could_use(host):
    result = run_command(["init", "--tls", "--hosts", host])
    assert (result.exit_code, f"{host}: " in result.stderr) == (2, True)
    assert not [*Path().iterdir()]


def test_init_issues_certificates_for_the_given_days():
    assert run_command([*INIT, "--days", "30"]).exit_code == 0
    (own,) = parse_certificates(Path("new/n1/node.pem").read_bytes())
    assert (own.not_valid_after_utc - own.not_valid_before_utc).days == 30
    assert "need --hosts" in run_command(["init", "--days", "365"]).stderr


def seen_by_git():
    git = [require_tool("git"), "-c", "core.excludesFile="]
    subprocess.run([*git, "init", "-q"], check=True)
    listed = subprocess.check_output([*git, "ls-files", "-o", "--exclude-standard"], text=True)
    return [Path(name) for name in listed.splitlines()]


@pytest.mark.parametrize(
    "words",
    [["init"], ["init", "--hosts", "a", "--dir", "."], INIT, ["certs", "--client", "app"]],
    ids=" ".join,
)
def test_git_sees_no_secret_in_any_repository(words):
    Path(".gitignore").write_text("mine")
    Path("mine").touch()
    assert run_command(words).exit_code == 0
    names = {path.name for path in seen_by_git()}
    assert names & {"node1.toml", "ca.pem"}
    secret = ("mine", "password", "secret", "-key.pem", ".keys", ".env", ".acl")
    assert not [one for one in names if one.endswith(secret)]


def test_this_repository_ignores_the_secrets_of_the_guides():
    if not (ROOT / ".gitignore").exists():
        return  # A source distribution.
    shutil.copy(ROOT / ".gitignore", ".")
    for name in ("secrets/password", "secrets/backup.keys", "a/peer.secret", "old-ca/ca-key.pem"):
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).touch()
    assert seen_by_git() == [Path(".gitignore")]
