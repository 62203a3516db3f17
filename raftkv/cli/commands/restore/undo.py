"""The undo of `raftkv restore --in-place`: the name of its backup, and the command to type."""

from __future__ import annotations

import os
import shlex
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click

from raftkv.cli import profile as profiles
from raftkv.cli.target import Target
from raftkv.migrate.in_place.markers import Marker

# The options that override a profile, with their parameters.
_OVERRIDES: Final = {
    "nodes": "nodes", "host": "host", "port": "port", "tls": "tls", "cacert": "cacert",
    "cert": "cert", "key": "key_file", "user": "user", "password-file": "password_file",
    "cluster-id": "cluster_id",
}  # fmt: skip


def new_backup_path(directory: Path, *, is_partly_restored: bool) -> str:
    """Return an absolute path; only the state before a restore's first run is called `undo`."""
    kind = "partly-restored" if is_partly_restored else "undo"
    name = f"raftkv-{kind}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}-{os.urandom(2).hex()}.backup"
    return str(directory.absolute() / name)


def undo_command(marker: Marker, target: Target) -> str:
    """Return a command that works in any directory, and contains no password."""
    words = ["raftkv", "restore", marker.file, "--in-place"]
    if marker.database is not None:
        words += ["--db", str(marker.database)]
    if marker.key_file:
        words += ["--key-file", marker.key_file]
    given = click.get_current_context().params
    if given["allow_unencrypted"]:
        words += ["--allow-unencrypted"]
    if (directory := given["undo_dir"]) is not None:
        words += ["--undo-dir", str(directory.absolute())]
    return shlex.join([*words, *_connection_options(target)])


def _connection_options(target: Target) -> list[str]:
    context, access = click.get_current_context(), target.access
    is_overridden = any(
        option in (context.find_root().obj or {})
        or context.get_parameter_source(parameter) is not click.core.ParameterSource.DEFAULT
        for option, parameter in _OVERRIDES.items()
    )
    if target.source and not is_overridden:
        return ["--profile", str(Path(target.source).absolute())]
    words = ["--profile", profiles.NONE, "--nodes", ",".join(sorted(target.addresses))]
    words += ["--tls"] * access.tls
    if access.password:
        words += ["--user", access.user or "default"]
    files = {
        "--cacert": access.cacert, "--cert": access.cert, "--key": access.key,
        "--password-file": target.password_file,
    }  # fmt: skip
    for option, path in files.items():
        if path and os.path.isfile(path):
            words += [option, str(Path(path).absolute())]
    return words
