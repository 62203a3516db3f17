"""Reads all secret files: the peer secret, passwords, data keys and TLS keys.

A node's secret file is a regular file that only its owner may write and that its group may at
most read, which is how Kubernetes mounts a secret. Text is UTF-8, or UTF-16 or UTF-32 with a
byte order mark. Blank lines are skipped. A line that begins with `#` is a comment unless it is
the only line, since a password may begin with that character.

No message contains any part of a file's content.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import stat
from typing import Final, NamedTuple

from raftkv.errors import ConfigError
from raftkv.system.text_files import decode, why_not_plain

PASSWORD_BYTES_MAX: Final = 4096
FILE_BYTES_MAX: Final = 256 * 1024

_FORBIDDEN_MODES: Final = stat.S_IWGRP | stat.S_IXGRP | stat.S_IRWXO
# webencodings knows no UTF-32, but the secret in such a file must never change.
_UTF32_MARKS: Final = (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)


class SecretFile(NamedTuple):
    """The content of a secret file.

    Attributes:
        setting: The setting or option that names the file, for messages.
        path: The path as the user gave it.
        raw: The undecoded content.
    """

    setting: str
    path: str
    raw: bytes

    def __repr__(self) -> str:
        """Omit the content, so that it cannot appear in a traceback."""
        return f"SecretFile({self.path!r})"

    @property
    def text(self) -> bytes:
        """The content as UTF-8 without a byte order mark; binary content is left as it is."""
        with contextlib.suppress(UnicodeError):
            is_utf32 = self.raw.startswith(_UTF32_MARKS)
            return (self.raw.decode("utf-32") if is_utf32 else decode(self.raw)).encode()
        return self.raw.removeprefix(codecs.BOM_UTF8)

    def lines(self) -> list[bytes]:
        """Return the lines that are neither blank nor comments, without their line ends."""
        lines = self.text.splitlines()
        if not any(map(is_comment, lines)):
            # A carriage return may be part of a random password.
            lines = self.text.split(b"\n")
        lines = [line.rstrip(b"\r") for line in lines if line.strip()]
        return lines if len(lines) == 1 else [line for line in lines if not is_comment(line)]

    def message(self, text: str) -> str:
        """Prefix `text` with the setting and the path of this file."""
        return f"{self.setting}: {self.path} {text}"

    def error(self, text: str) -> ConfigError:
        """Return a `ConfigError` about this file."""
        return ConfigError([self.message(text)])

    def lone_comment_warnings(self) -> list[str]:
        """Warn if the file's only line looks like a comment, since it is used as the secret."""
        if any(line.split()[0] == b"#" for line in self.lines()):
            return [self.message("has only one line, which is used though it looks like a comment")]
        return []


def is_comment(line: bytes) -> bool:
    """Whether a line counts as a comment when the file has several lines."""
    return line.lstrip().startswith(b"#")


def read_node_file(
    setting: str, path: str, *, is_secret: bool = True, bytes_max: int = FILE_BYTES_MAX
) -> SecretFile:
    """Read a file named in a node's config.

    Args:
        setting: The setting that names the file.
        path: The value of that setting.
        is_secret: False for a certificate, which may have any mode.
        bytes_max: Maximum file size.

    Raises:
        ConfigError: The file is missing, unreadable, too large, not a regular file, or accessible
            to others.
    """
    empty = SecretFile(setting, path, b"")
    try:
        # Open without blocking, so that a FIFO at this path cannot hang the node.
        with open(path, "rb", opener=_open_nonblocking) as file:
            mode = os.fstat(file.fileno()).st_mode
            if not stat.S_ISREG(mode):
                raise empty.error("is not a regular file")
            if is_secret and os.name == "posix" and mode & _FORBIDDEN_MODES:
                raise empty.error(
                    f"has mode {stat.S_IMODE(mode):04o}, which is too permissive; "
                    f"run `chmod 600 {path}`, or mount it with mode 0440"
                )
            return _bounded(empty, file.read(bytes_max + 1), bytes_max)
    except OSError as error:
        raise empty.error(f"cannot be read: {error.strerror or error}") from error


def read_option_file(option: str, path: str) -> SecretFile:
    """Read a file that a command-line option names; it may be a pipe, and have any mode.

    Raises:
        ConfigError: The file is missing, unreadable or too large.
    """
    empty = SecretFile(option, path, b"")
    try:
        with open(path, "rb") as file:
            return _bounded(empty, file.read(FILE_BYTES_MAX + 1), FILE_BYTES_MAX)
    except OSError as error:
        raise empty.error(f"cannot be read: {error.strerror or error}") from error


def _open_nonblocking(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK)


def _bounded(empty: SecretFile, raw: bytes, bytes_max: int) -> SecretFile:
    if len(raw) > bytes_max:
        raise empty.error(f"is larger than {bytes_max} bytes")
    return empty._replace(raw=raw)


# ----------------------------------------------------------------- passwords


def password_of(file: SecretFile) -> bytes:
    """Return the password in a file: its first non-comment line, including spaces.

    Raises:
        ConfigError: The password is missing or too long.
    """
    # A password may consist of spaces.
    lines = file.lines() or [b"" if file.text.strip() else file.text.strip(b"\r\n")]
    if not 0 < len(lines[0]) <= PASSWORD_BYTES_MAX:
        raise file.error(f"must contain a password of 1 to {PASSWORD_BYTES_MAX} bytes")
    return lines[0]


def password_warnings(file: SecretFile) -> list[str]:
    """Return warnings about likely mistakes in a password file."""
    warnings = file.lone_comment_warnings()
    lines = file.lines()
    if len(lines) > 1:
        warnings.append(file.message("has several lines; only the first is the password"))
    if lines and lines[0] != lines[0].strip():
        warnings.append(file.message("has spaces around the password, which are part of it"))
    if lines and b"\0" in lines[0]:
        warnings.append(file.message("has zero bytes in the password; save it as UTF-8"))
    elif lines and (why := why_not_plain(lines[0])):
        warnings.append(file.message(f"{why}. That changes the password"))
    return warnings
