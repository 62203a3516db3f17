"""The file of keys: nobody else reads it, and no damage of it passes for a key."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from raftkv.errors import ConfigError
from raftkv.storage.encryption_keys import (
    NO_KEYS,
    add_data_key,
    load_data_keys,
    make_key,
    write_plain,
)


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "data.keys")


def refused(path: str) -> str:
    """What is wrong with a file, and never one of its keys."""
    with pytest.raises(ConfigError) as caught:
        load_data_keys(path)
    (problem,) = caught.value.problems
    assert problem.startswith(f"security.data_key_file: {path} ")
    for line in Path(path).read_text("latin-1").splitlines() if os.path.isfile(path) else ():
        for word in line.split():
            assert len(word) < 60 or word not in problem
    return problem


def test_an_empty_path_disables_encryption() -> None:
    assert load_data_keys("") is NO_KEYS
    assert NO_KEYS.new_cipher() is None
    assert NO_KEYS.newest_id == "plain"


def test_a_new_key_comes_first_and_the_old_ones_stay(path: str) -> None:
    ids = [add_data_key(path) for _ in range(3)]
    assert os.stat(path).st_mode & 0o777 == 0o600
    assert os.listdir(os.path.dirname(path)) == ["data.keys"]
    keys = load_data_keys(path)
    assert keys.newest_id == ids[-1]
    lines = [line for line in Path(path).read_text("latin-1").splitlines() if line[0] != "#"]
    assert [line.split()[0] for line in lines] == ids[::-1]
    for name in ids:
        assert keys.has(bytes.fromhex(name) + bytes(16))


@pytest.mark.skipif(os.getuid() != 0, reason="only root gives files away")
def test_the_file_stays_that_of_the_node_when_root_changes_it(path: str) -> None:
    add_data_key(path)
    os.chown(path, 1234, 1235)
    add_data_key(path)
    status = os.stat(path)
    assert (status.st_uid, status.st_gid, status.st_mode & 0o777) == (1234, 1235, 0o600)


def test_new_files_may_be_plain_while_the_keys_stay(path: str) -> None:
    first = add_data_key(path)
    write_plain(path)
    write_plain(path)
    keys = load_data_keys(path)
    assert keys.newest_id == "plain"
    assert keys.new_cipher() is None
    assert keys.has(bytes.fromhex(first) + bytes(16))
    assert load_data_keys(path).is_newest(b"")
    second = add_data_key(path)
    assert load_data_keys(path).newest_id == second


def test_there_must_be_a_key_before_files_can_be_plain_again(path: str) -> None:
    with pytest.raises(ConfigError, match="does not exist"):
        write_plain(path)


@pytest.mark.parametrize("mode", [0o644, 0o660, 0o602, 0o610])
def test_a_file_that_others_may_use_is_refused(path: str, mode: int) -> None:
    add_data_key(path)
    os.chmod(path, mode)
    assert f"run `chmod 600 {path}`" in refused(path)
    before = Path(path).read_bytes()
    with pytest.raises(ConfigError, match="too permissive"):
        add_data_key(path)
    assert Path(path).read_bytes() == before


def test_a_missing_file_a_directory_and_a_pipe_are_refused(path: str) -> None:
    assert "cannot be read: No such file" in refused(path)
    os.mkdir(path)
    assert "cannot be read: Is a directory" in refused(path) or "regular" in refused(path)
    os.rmdir(path)
    os.mkfifo(path, 0o600)
    assert "is not a regular file" in refused(path)


def test_every_changed_letter_is_noticed_and_an_old_key_is_never_given_up(path: str) -> None:
    add_data_key(path)
    whole = Path(path).read_bytes()
    first = whole.rindex(b"\n", 0, -1) + 1
    for position in range(first, len(whole) - 1):
        letter = b"1" if whole[position : position + 1] == b"0" else b"0"
        Path(path).write_bytes(whole[:position] + letter + whole[position + 1 :])
        assert "is damaged in line 3" in refused(path)
        with pytest.raises(ConfigError):
            add_data_key(path)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "contains no key"),
        ("# nothing\n", "contains no key"),
        ("plain\n", "contains no key"),
        ("plain\nplain\n", "line 2"),
        ("0123456789abcdef\n", "line 1"),
        ("\xff\xfe\x00", "line 1"),
        ("x" * 300_000, "larger than"),
    ],
)
def test_other_text_is_refused(path: str, text: str, problem: str) -> None:
    Path(path).write_text(text, "latin-1")
    os.chmod(path, 0o600)
    assert problem in refused(path)


def test_a_duplicate_key_or_a_misplaced_plain_line_is_refused(path: str) -> None:
    name = add_data_key(path)
    text = Path(path).read_text()
    line = text.splitlines()[-1]
    Path(path).write_text(f"{text}{line}\n")
    assert f"has key {name} twice" in refused(path)
    Path(path).write_text(f"{text}plain\n")
    assert "damaged in line 4" in refused(path)


def test_the_repr_of_a_key_hides_its_secret() -> None:
    key = make_key(b"s" * 32)
    assert repr([key]) == f"[DataKey({key.id.hex()})]"


def test_the_id_of_a_key_never_changes() -> None:
    """Or no file that is there could be read."""
    assert make_key(bytes(range(32))).id.hex() == "42dd61bc3ba198a2"
