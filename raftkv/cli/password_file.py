"""The `--password-file` option of commands that log in.

Version 0.2.0 treated comments, a byte order mark and extra lines as part of the password, and a
cluster may still have such a password. That interpretation is tried second, with a warning.
"""

from __future__ import annotations

from collections.abc import Callable

import click

from raftkv.cli import terminal
from raftkv.client.protocol import decode_text
from raftkv.errors import CommandError, ConfigError, RaftKvError
from raftkv.system.secret_files import (
    older_passwords_of,
    password_of,
    password_warnings,
    read_option_file,
)


def choose_password(
    path: str, log_in: Callable[[str], object], *, option: str = "--password-file"
) -> str:
    """Return the password in a file, or an empty string if the file is empty.

    Args:
        path: Path of the file.
        log_in: Tries a password on the cluster. Not called if the file contains only a password.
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
    older, warnings = older_passwords_of(file), password_warnings(file)
    if not (older or warnings):
        return password
    try:
        if _is_accepted(password, log_in):
            return password
        for candidate in map(decode_text, older):
            if _is_accepted(candidate, log_in):
                terminal.echo_warning(
                    file.message(
                        "works only as version 0.2.0 read it, with its comment, byte order mark "
                        "or other lines. Change the password with ACL SETUSER or `raftkv acl reset`"
                    )
                )
                return candidate
    except RaftKvError:
        # The command itself reports that the cluster cannot be reached.
        return password
    for warning in warnings:
        terminal.echo_warning(warning)
    return password


def _is_accepted(password: str, log_in: Callable[[str], object]) -> bool:
    try:
        log_in(password)
    except CommandError as error:
        return not error.message.startswith("WRONGPASS")
    return True
