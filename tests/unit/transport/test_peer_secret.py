"""The secret is read only where nobody else can."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from raftkv.config.peer_secret_file import ensure_peer_secret
from raftkv.errors import ConfigError
from raftkv.transport.peer_secret import (
    SECRET_BYTES_MAX,
    SECRET_BYTES_MIN,
    load_secrets,
)
from tests.support.secret_files import write


def load_secret(path: str) -> bytes:
    return load_secrets(path).known[0]


def test_an_empty_path_gives_an_empty_secret() -> None:
    assert load_secret("") == b""


def test_the_secret_that_a_new_cluster_gets_can_be_read(tmp_path: Path) -> None:
    ensure_peer_secret(tmp_path / "peer.secret")
    secret = load_secret(str(tmp_path / "peer.secret"))
    assert len(secret) == 64
    assert secret == (tmp_path / "peer.secret").read_bytes().strip()


def test_whitespace_around_the_secret_is_ignored(tmp_path: Path) -> None:
    """An editor that adds a line end must not split a cluster."""
    plain = write(tmp_path / "plain", b"s" * 40)
    padded = write(tmp_path / "padded", b"  " + b"s" * 40 + b"\r\n\n")
    assert load_secret(plain) == load_secret(padded) == b"s" * 40


@pytest.mark.parametrize(
    ("size", "accepted"),
    [
        (0, False),
        (SECRET_BYTES_MIN - 1, False),
        (SECRET_BYTES_MIN, True),
        (SECRET_BYTES_MAX, True),
        (SECRET_BYTES_MAX + 1, False),
        (10 * SECRET_BYTES_MAX, False),
    ],
)
def test_a_secret_too_short_or_too_long_is_refused(tmp_path: Path, size: int, accepted: bool):
    path = write(tmp_path / "secret", b"s" * size)
    if accepted:
        assert load_secret(path) == b"s" * size
    else:
        with pytest.raises(ConfigError, match=r"peer_secret_file: .* bytes"):
            load_secret(path)


@pytest.mark.skipif(os.name != "posix", reason="modes are those of POSIX")
@pytest.mark.parametrize("mode", [0o644, 0o660, 0o604, 0o602, 0o610])
def test_a_secret_that_others_may_use_is_refused(tmp_path: Path, mode: int) -> None:
    path = write(tmp_path / "secret", b"s" * 64, mode)
    with pytest.raises(ConfigError, match=f"mode {mode:04o}.*chmod 600") as caught:
        load_secret(path)
    assert "ssss" not in str(caught.value)


def test_a_missing_file_or_a_directory_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read"):
        load_secret(str(tmp_path / "missing"))
    with pytest.raises(ConfigError):
        load_secret(str(tmp_path))


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="needs named pipes")
def test_a_fifo_is_refused_without_blocking(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe", 0o600)
    with pytest.raises(ConfigError, match="not a regular file"):
        load_secret(str(tmp_path / "pipe"))


def test_several_lines_are_several_secrets_unless_one_is_too_short(tmp_path: Path) -> None:
    first, second = b"a" * 40, b"b" * 40
    assert load_secrets(write(tmp_path / "one", first + b"\n")).known == (first,)
    both = first + b"\n" + second
    assert load_secrets(write(tmp_path / "two", both + b"\n")).known == (first, second)
    # As `openssl rand -base64 64` writes it.
    wrapped = first + b"\n" + b"c" * 24
    assert load_secrets(write(tmp_path / "wrapped", wrapped)).known == (wrapped,)
    assert load_secrets("").known == (b"",)


def test_the_empty_secret_can_be_listed_only_beside_another_and_on_one_machine(tmp_path):
    path = tmp_path / "peer.secret"
    path.touch(0o600)
    path.write_text(f"accept-no-secret\r\n{'s' * 32}\r\n")
    found = load_secrets(str(path), is_local=True)
    assert (found.known, found.warnings) == ((b"s" * 32, b""), (found.reminder,))
    with pytest.raises(ConfigError, match="needs loopback peer addresses"):
        load_secrets(str(path))
    path.write_text("accept-no-secret\n")
    with pytest.raises(ConfigError, match="has a secret of 0 bytes"):
        load_secrets(str(path), is_local=True)
