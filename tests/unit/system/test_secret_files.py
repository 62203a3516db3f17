"""Secret files as editors, templates and Kubernetes leave them."""

import codecs

import pytest

from raftkv.deploy.cluster_files import write_cluster
from raftkv.errors import ConfigError
from raftkv.server.auth.initial_password import read_password_file
from raftkv.storage.encryption_keys import add_data_key, load_data_keys
from raftkv.system.secret_files import SecretFile, password_of, password_warnings
from raftkv.transport.peer_secret import load_secrets
from tests.support.cases import first_short
from tests.support.cli.runner import run_command
from tests.support.secret_files import COMMENT, write
from tests.support.transport.wiring import SECRET

FORMS = {
    "comment": lambda text: COMMENT + b"\n" + text + b"\n",
    "indented comment below": lambda text: text + b"\n  " + COMMENT,
    "blank lines": lambda text: b"\n \n" + text + b"\n\n",
    "CRLF": lambda text: COMMENT + b"\r\n" + text + b"\r\n",
    "CR": lambda text: COMMENT + b"\r" + text + b"\r",
    "UTF-8 mark": lambda text: codecs.BOM_UTF8 + text,
    "marked comment": lambda text: codecs.BOM_UTF8 + COMMENT + b"\n" + text,
    "UTF-16": lambda text: (COMMENT + b"\r\n" + text + b"\r\n").decode().encode("utf-16"),
    "UTF-16 BE": lambda text: codecs.BOM_UTF16_BE + text.decode().encode("utf-16-be"),
    "UTF-32": lambda text: text.decode().encode("utf-32"),
}


def in_memory(raw):
    return SecretFile("setting", "path", raw)


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_every_kind_of_secret_is_found_in_every_form(tmp_path, form):
    path = write(tmp_path / "secret", form(SECRET))
    assert password_of(read_password_file(path)) == SECRET
    assert load_secrets(path).known == (SECRET,)
    keys = tmp_path / "keys"
    name = add_data_key(str(keys))
    write(keys, form(keys.read_bytes().splitlines()[-1]))
    assert load_data_keys(str(keys)).newest_id == name


@pytest.mark.parametrize("line", [b"#hash", b" padded ", b"\xff\xfe\x00", b"a\rb", b"  "])
def test_one_line_is_the_password_as_it_is(line):
    assert password_of(in_memory(line + b"\r\n")) == line


@pytest.mark.parametrize(
    ("raw", "word"),
    [(b"pw \n", "spaces"), (b"pw\nmore\n", "several"), (COMMENT, "comment"), (b"p\0w\0", "UTF-8")],
)
def test_a_doubtful_password_gets_a_warning(raw, word):
    (warning,) = password_warnings(in_memory(raw))
    assert word in warning


def test_comments_do_not_make_up_for_a_missing_or_short_secret(tmp_path):
    with pytest.raises(ConfigError, match="must contain a password"):
        read_password_file(write(tmp_path / "password", COMMENT + b"\n" + COMMENT))
    with pytest.raises(ConfigError, match="5 bytes"):
        load_secrets(write(tmp_path / "secret", COMMENT + b"\nshort\n"))


@pytest.fixture
def check(tmp_path, monkeypatch):
    """Run `config check` on a node that has every kind of secret file."""
    monkeypatch.chdir(tmp_path)
    config = write_cluster(tmp_path).configs[0]
    write(tmp_path / "password", b"pw\n")
    add_data_key("keys")
    assert run_command(["certs", "--dir", "."]).exit_code == 0
    settings = (
        "security.password_file=password", "security.data_key_file=keys", "tls.peers=required",
        "tls.cert_file=node1.pem", "tls.key_file=node1-key.pem", "tls.ca_file=ca.pem",
    )  # fmt: skip
    return lambda: run_command(["config", "check", str(config), *(f"--set={s}" for s in settings)])


@pytest.mark.parametrize(
    "name", first_short(["password", "data/peer.secret", "keys", "node1-key.pem"])
)
def test_the_group_may_read_a_secret_and_others_may_not(check, tmp_path, name):
    (tmp_path / name).chmod(0o440)
    result = check()
    assert (result.exit_code, result.stderr) == (0, "")
    for mode in (0o444, 0o660):
        (tmp_path / name).chmod(mode)
        result = check()
        assert result.exit_code == 2
        assert f"{name} has mode {mode:04o}" in result.stderr


def test_config_check_warns_of_a_doubtful_password(check, tmp_path):
    write(tmp_path / "password", COMMENT + b"\npw \n")
    result = check()
    assert result.exit_code == 0
    assert "password has spaces around the password" in result.stderr
