"""Files that commands write: who may read them, and what becomes of symbolic links."""

import os
import stat

import pytest

from raftkv.cli.commands.migrate import export
from raftkv.config.peer_secret_file import ensure_peer_secret
from raftkv.storage.encryption_keys import add_data_key, load_data_keys, write_plain
from tests.support.cli.runner import run_command


@pytest.fixture(autouse=True)
def _usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def link_to(target, name):
    link = target.parent.parent / name
    link.symlink_to(target.relative_to(link.parent))
    return link


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


def test_only_the_owner_may_read_an_export(run, cluster, tmp_path):
    cluster.keys[b"card"] = b"4111"
    file = tmp_path / "keys.jsonl"
    (tmp_path / "keys.jsonl.partial").write_text("left by an earlier export")
    assert run("export", str(file)).exit_code == 0
    assert mode_of(file) == 0o600


def test_an_unfinished_export_is_private_too(run, cluster, tmp_path, monkeypatch):
    cluster.keys[b"card"] = b"4111"

    def fail(_self):
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(export._Output, "finish", fail)
        assert run("export", str(tmp_path / "keys.jsonl")).exit_code == 1
    assert [mode_of(path) for path in tmp_path.iterdir()] == [0o600, 0o600]
    # As version 0.2.0 left it.
    (tmp_path / "keys.jsonl.partial").chmod(0o644)
    assert run("export", str(tmp_path / "keys.jsonl")).exit_code == 0
    assert mode_of(tmp_path / "keys.jsonl") == 0o600


def test_an_export_to_a_link_replaces_its_target(run, cluster, volume):
    cluster.keys[b"card"] = b"4111"
    target = volume / "keys.jsonl"
    target.write_text("old")
    link = link_to(target, "latest.jsonl")
    assert run("export", str(link), "--force").exit_code == 0
    assert link.is_symlink()
    assert "4111" in target.read_text()


def test_an_export_to_a_pipe_writes_into_it(run, cluster, tmp_path):
    cluster.keys[b"card"] = b"4111"
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        assert run("export", str(pipe), "--force").exit_code == 0
        assert b"4111" in reader.read()
    assert pipe.is_fifo()


@pytest.mark.parametrize("change", [add_data_key, write_plain])
def test_data_keys_behind_a_link_are_changed_in_its_target(volume, change):
    target = volume / "data.keys"
    first = add_data_key(str(target))
    link = link_to(target, "data.keys")
    change(str(link))
    assert link.is_symlink()
    assert load_data_keys(str(target)).newest_id != first
    assert first in target.read_text()
    assert list(volume.iterdir()) == [target]


def test_renewed_certificates_behind_links_replace_their_targets(tmp_path, volume):
    arguments = ("certs", "--dir", str(tmp_path), "--hosts", "a")
    assert run_command(arguments).exit_code == 0
    before = {}
    for name in ("node1.pem", "node1-key.pem"):
        before[name] = (tmp_path / name).rename(volume / name).read_bytes()
        link_to(volume / name, name)
    (volume / "node1-key.pem").chmod(0o640)
    assert run_command(arguments).exit_code == 0
    for name, old in before.items():
        assert (tmp_path / name).is_symlink()
        assert (volume / name).read_bytes() != old
    assert mode_of(volume / "node1-key.pem") == 0o640


def test_a_new_peer_secret_is_created_where_a_link_points(volume):
    link = link_to(volume / "peer.secret", "peer.secret")
    assert ensure_peer_secret(link)
    assert link.is_symlink()
    assert mode_of(volume / "peer.secret") == 0o600
