"""The `--password-file` option of commands that log in."""

from __future__ import annotations

from collections.abc import Callable

import click

from raftkv.cli import terminal
from raftkv.client.protocol import decode_text
from raftkv.errors import CommandError, ConfigError, RaftKvError
from raftkv.system.secret_files import password_of, password_warnings, read_option_file


def choose_password(
    path: str, log_in: Callable[[str], object], *, option: str = "--password-file"
) -> str:
    """Return the password in a file, or an empty string if the file is empty.

    Args:
        path: Path of the file.
        log_in: Tries the password of a doubtful file, whose warnings are shown only if that fails.
        option: What names the file, for messages.

    Raises:
        UsageError: The file is unreadable or contains no password.
    """
    try:
        file = read_option_file(option, path)
        if not file.raw.strip(b"\r\n"):
            return ""
        password = decode_text(password_of(file))
    except ConfigError as error:
        raise click.UsageError(error.problems[0]) from None
    warnings = password_warnings(file)
    if warnings and _is_refused(password, log_in):
        for warning in warnings:
            terminal.echo_warning(warning)
    return password


def _is_refused(password: str, log_in: Callable[[str], object]) -> bool:
    try:
        log_in(password)
    except RaftKvError as error:
        # The command itself reports that the cluster cannot be reached.
        return isinstance(error, CommandError) and error.code == "WRONGPASS"
    return False
