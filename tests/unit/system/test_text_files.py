"""A file that cannot be read as it was saved gets a message that names the cause."""

import codecs
from datetime import UTC, datetime

import pytest

from raftkv.deploy.installation import Planner
from raftkv.deploy.signing import load_authority
from raftkv.errors import ConfigError, RaftKvError
from raftkv.gateway.tls import ListenerTls
from raftkv.migrate.jsonl import part_of
from raftkv.server.auth.initial_users import read_users_file
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.system.secret_files import SecretFile, password_of, password_warnings
from raftkv.system.text_files import why_not_plain
from raftkv.transport.peer_secret import load_secrets
from tests.support.cli.runner import run_command
from tests.support.secret_files import write

LINE = b"0123456789abcdef" * 2
FORMS = {
    "bare CR": lambda data: data.replace(b"\n", b"\r"),
    "not UTF-8": lambda data: data.decode().encode("utf-16-le"),
}
each_form = pytest.mark.parametrize(("cause", "form"), FORMS.items(), ids=FORMS)


@each_form
@pytest.mark.parametrize("name", ["node.pem", "node-key.pem", "ca.pem"])
def test_certificates_and_keys(tmp_path, monkeypatch, name, cause, form):
    assert run_command(["certs", "--dir", str(tmp_path), "--member", "a=localhost"]).exit_code == 0
    path = tmp_path / "a" / name
    monkeypatch.chdir(path.parent)
    write(path, form(path.read_bytes()))
    with pytest.raises(ValueError, match=f"{name}.* {cause}"):
        ListenerTls("node.pem", "node-key.pem", "ca.pem")
    options = ["--cacert", "ca.pem", "--cert", "node.pem", "--key", "node-key.pem"]
    shown = run_command(["get", "k", "--nodes", "127.0.0.1:1", *options]).stderr
    assert f"{name}: " in shown
    assert cause in shown


@pytest.mark.parametrize("name", ["ca.pem", "ca-key.pem"])
def test_the_files_of_a_ca(tmp_path, name):
    assert run_command(["certs", "--dir", str(tmp_path), "--member", "a=localhost"]).exit_code == 0
    write(tmp_path / name, (tmp_path / name).read_text().encode("utf-16"))
    with pytest.raises(ConfigError, match=f"{name}: is not UTF-8"):
        load_authority(tmp_path / "ca.pem", tmp_path / "ca-key.pem", datetime.now(UTC))


@each_form
def test_a_secret_stays_as_it_is_and_gets_a_warning(tmp_path, cause, form):
    raw = form(LINE + b"\nrest")
    secrets = load_secrets(write(tmp_path / "secret", raw))
    assert secrets.known == (raw,)
    assert [cause in warning for warning in secrets.warnings] == [True]


def test_spaces_inside_a_secret_of_several_lines_get_a_warning(tmp_path):
    (warning,) = load_secrets(write(tmp_path / "secret", LINE + b" \nrest\n")).warnings
    assert "spaces" in warning
    assert not load_secrets(write(tmp_path / "secret", LINE + b"\r\nrest\r\n")).warnings


def test_whole_secrets_may_end_in_a_bare_cr(tmp_path):
    secrets = load_secrets(write(tmp_path / "secret", LINE + b"\r" + LINE.upper() + b"\r"))
    assert (secrets.known, secrets.warnings) == ((LINE, LINE.upper()), ())


def test_a_password_with_a_bare_cr_stays_and_gets_a_warning():
    file = SecretFile("setting", "path", b"pw\rmore\r")
    assert password_of(file) == b"pw\rmore"
    assert ["bare CR" in warning for warning in password_warnings(file)] == [True]


@pytest.mark.parametrize("start", [b"\xff", codecs.BOM_UTF16_LE + b"\0\xd8", codecs.BOM_UTF32_LE])
def test_a_binary_secret_keeps_its_bytes(start):
    raw = start + b"a\rb\0\xff\xfe\xfd\xfc"
    assert (SecretFile("setting", "path", raw).text, why_not_plain(raw)) == (raw, "")


@pytest.mark.parametrize("read", [read_users_file, load_data_keys])
def test_users_and_data_keys(tmp_path, read):
    with pytest.raises(ConfigError, match="not UTF-8"):
        read(write(tmp_path / "file", "# a comment\nuser app on\n".encode("utf-16-le")))


@each_form
def test_json_lines(cause, form):
    with pytest.raises(RaftKvError, match=cause):
        part_of(form(b'{"key":"k","type":"string","value":"v"}\n' * 2))


def test_the_variables_of_an_object_store(tmp_path):
    path, planner = tmp_path / "etc/raftkv/backup.env", Planner(tmp_path, "raftkv", tmp_path)
    path.parent.mkdir(parents=True)
    path.write_bytes(b"# mine\rAWS_REGION=west\r")
    assert planner.store_variables({}) == {"AWS_REGION": "west"}
    path.write_text("AWS_REGION=west\n", "utf-8-sig")
    with pytest.raises(ConfigError, match="byte order mark"):
        planner.store_variables({})
