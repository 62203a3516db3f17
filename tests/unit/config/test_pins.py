"""A pin is written into files as people save them, and nothing else changes."""

import os

import pytest

from raftkv.config.pins import read_pin_file, write_pin
from raftkv.errors import ConfigError
from raftkv.system import file_writing
from tests.support.cli.runner import run_command

ID, OTHER = "ab" * 16, "cd" * 16
PIN = f'cluster_id = "{ID}"'


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (
            '# [node] é\n[node] # me\nid = "a"\n\n# ports\n[listen]\n',
            f'# [node] é\n[node] # me\nid = "a"\n{PIN}\n\n# ports\n[listen]\n',
        ),
        (
            '[node]\n# cluster_id = "x"\ncluster_id = "" # pin\n',
            f'[node]\n# cluster_id = "x"\n{PIN} # pin\n',
        ),
        (
            '[[members]]\n["node"]\n\n# added later\n[[members]]\n',
            f'[[members]]\n["node"]\n{PIN}\n\n# added later\n[[members]]\n',
        ),
        ('node = { id = "a" }\n', f'node = {{ id = "a", {PIN}}}\n'),
        ('node.id = "a"\n[log]\n', f'node.id = "a"\nnode.{PIN}\n[log]\n'),
        ("[listen]\n", f"[listen]\n\n[node]\n{PIN}\n"),
        ('\nnodes = ["a:1"] # end', f'\nnodes = ["a:1"] # end\n{PIN}\n'),
    ],
)
def test_only_the_pin_changes(tmp_path, before, after):
    path = tmp_path / "file.toml"
    for mark, encoding, end in (
        ("", "utf-8", "\n"),
        ("", "utf-8", "\r"),
        ("\ufeff", "utf-8", "\r\n"),
        ("\ufeff", "utf-16-be", "\r\n"),
    ):
        path.write_bytes((mark + before.replace("\n", end)).encode(encoding))
        write_pin(path, ID)
        assert path.read_bytes() == (mark + after.replace("\n", end)).encode(encoding)


def test_mixed_line_ends_stay(tmp_path):
    path = tmp_path / "file.toml"
    path.write_bytes(b'# a\r\n[node]\r\nid = "a"\n\r\n# b\r\n[log]\n')
    write_pin(path, ID)
    assert path.read_bytes() == b'# a\r\n[node]\r\nid = "a"\n%b\n\r\n# b\r\n[log]\n' % PIN.encode()


def test_owner_mode_and_link_stay(tmp_path):
    path, link = tmp_path / "file.toml", tmp_path / "link"
    path.write_text("[node]\n")
    path.chmod(0o664)
    os.chown(path, os.geteuid() or 1234, -1)
    link.symlink_to(path)
    old = path.stat()
    write_pin(link, ID)
    assert (path.stat().st_uid, path.stat().st_mode) == (old.st_uid, old.st_mode)
    assert (link.is_symlink(), read_pin_file(path).pin) == (True, ID)


def edit_during_syncs(monkeypatch, path, texts):
    """Save the next of `texts` during each sync, as an operator might."""
    texts, sync = iter(texts), file_writing.full_sync

    def edit_and_sync(descriptor):
        if text := next(texts, ""):
            path.write_text(text)
        sync(descriptor)

    monkeypatch.setattr(file_writing, "full_sync", edit_and_sync)


def test_an_edit_that_is_saved_meanwhile_stays(tmp_path, monkeypatch):
    path = tmp_path / "profile.toml"
    path.write_text('nodes = ["exmaple:1"]\n')
    edit_during_syncs(monkeypatch, path, ['nodes = ["example:1"]\n'])
    write_pin(path, ID)
    assert path.read_text() == f'nodes = ["example:1"]\n{PIN}\n'
    assert [*tmp_path.iterdir()] == [path]


def test_a_file_that_keeps_changing_is_not_pinned(tmp_path, monkeypatch):
    path = tmp_path / "profile.toml"
    path.write_text("nodes = []\n")
    edit_during_syncs(monkeypatch, path, (f'nodes = ["a:{port}"]\n' for port in range(1, 1000)))
    with pytest.raises(ConfigError, match="another program keeps changing it"):
        write_pin(path, ID)
    assert read_pin_file(path).pin == ""


@pytest.mark.parametrize("data", [b"", b"[project]", b"node = 1", b"[node", b"# \xe9\n[node]"])
def test_other_files_are_refused(tmp_path, data):
    (tmp_path / "file").write_bytes(data)
    with pytest.raises(ConfigError, match=r"file: (line 1 )?is n"):
        write_pin(tmp_path / "file", ID)


def test_the_command_changes_no_file_if_one_has_another_pin(tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    first.write_text("[node]\n")
    second.write_text(f"[node]\n{PIN}\n")
    words = ["pin", str(first), str(second), "--cluster-id"]
    assert [run_command([*words, one]).exit_code for one in (OTHER, "", "abc")] == [1, 2, 2]
    assert first.read_text() == "[node]\n"
    assert run_command([*words, OTHER.upper(), "--replace"]).exit_code == 0
    assert read_pin_file(first).pin == read_pin_file(second).pin == OTHER
