"""`raftkv init --force` in the directory of a cluster that already runs."""

import shutil
from pathlib import Path

import pytest

from raftkv.config.pins import read_pin_file, write_pin, write_settings
from tests.support.cli.runner import run_command

ID = "a" * 32
HOSTS = ["--hosts", "a.example,b.example"]
TLS, PLAIN = [*HOSTS, "--tls"], [*HOSTS, "--no-tls"]


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def init(*words):
    return run_command(["init", "--dir", "new", *words])


def pin_all():
    for path in Path("new").rglob("*.toml"):
        write_pin(path, ID)


def files():
    return {path: path.read_bytes() for path in Path("new").rglob("*") if path.is_file()}


@pytest.mark.parametrize("words", [[], PLAIN, TLS], ids=" ".join)
def test_pins_and_address_tokens_stay_and_new_files_get_them(words):
    init(*words)
    pin_all()
    config = "new/n1/node.toml" if words else "new/node1.toml"
    write_settings(config, {"address_token": "0" * 32})
    shutil.rmtree("new/backup", ignore_errors=True)
    again = init(*words, "--force", "--standalone")
    assert {read_pin_file(path).pin for path in Path("new").rglob("*.toml")} == {ID}
    document = read_pin_file(config).document
    assert (document["node"]["address_token"], "clients" in document) == ("0" * 32, True)
    assert (again.exit_code, f"pinned to cluster {ID}" in again.stderr) == (0, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "lost", ["backup.keys", "peer.secret", "password", "app-password", "ca.pem ca-key.pem"]
)
def test_no_secret_is_made_anew_for_a_running_cluster_or_without_a_word(lost):
    def lose():
        shutil.rmtree("new/backup")
        for name in lost.split():
            Path("new", name).unlink()

    assert init(*TLS).stderr == ""
    lose()
    unpinned = init(*TLS, "--force")
    assert (unpinned.exit_code, f"new/{lost.split()[0]} " in unpinned.stderr) == (0, True)
    pin_all()
    lose()
    before = files()
    refused = init(*TLS, "--force")
    assert (refused.exit_code, f"new/{lost.split()[0]}: " in refused.stderr) == (2, True)
    assert files() == before


def test_the_machines_secrets_stay_if_only_their_directories_are_left():
    init(*HOSTS)
    pin_all()
    for path in [*Path("new").glob("*.toml"), Path("new/peer.secret")]:
        path.unlink()
    before = files()
    refused = init(*HOSTS)
    assert (refused.exit_code, "new/peer.secret: " in refused.stderr) == (2, True)
    assert files() == before


def uses_tls():
    listen = read_pin_file("new/n1/node.toml").document["listen"]
    assert ("cacert" in read_pin_file("new/gateway/gateway.toml").document) == (
        "client" not in listen
    )
    return "client" not in listen


@pytest.mark.parametrize("earlier", [None, []], ids=["new directory", "that of a local cluster"])
def test_a_cluster_on_several_machines_gets_tls(earlier):
    if earlier is not None:
        init(*earlier)
    assert (init(*HOSTS, "--force", "--days", "30").exit_code, uses_tls()) == (0, True)


@pytest.mark.parametrize("choices", [[PLAIN], [TLS], [PLAIN, TLS], [TLS, PLAIN]], ids=str)
def test_forcing_keeps_the_last_choice_about_tls(choices):
    for words in choices:
        assert init(*words, "--force").exit_code == 0
    again = init(*HOSTS, "--force")
    assert (again.exit_code, uses_tls()) == (0, choices[-1] is TLS)
    assert ("plain text" in again.stderr) == (choices[-1] is PLAIN)


def test_dropping_tls_is_named():
    assert init(*PLAIN).stderr == ""
    assert init(*TLS, "--force").stderr == ""
    assert "plain text" in init(*PLAIN, "--force").stderr


def test_certs_says_that_a_ca_is_new():
    init(*TLS)
    assert run_command(["certs", "--dir", "new"]).stderr == ""
    for name in ("ca.pem", "ca-key.pem"):
        Path("new", name).unlink()
    assert "is a new CA" in run_command(["certs", "--dir", "new"]).stderr


def test_the_pin_of_a_file_that_is_not_valid_any_more_stays():
    init("--nodes", "1")
    Path("new/node1.toml").write_text(f'[node\ncluster_id\u00a0= "{ID}"\n', "utf-16")
    assert init("--nodes", "1", "--force").exit_code == 0
    assert read_pin_file("new/node1.toml").pin == ID
