"""`raftkv data-key`: manage the key file for encryption at rest.

storage.encryption_keys reads and writes the file; this module sees only key ids.
"""

from __future__ import annotations

import os

import click

from raftkv.cli import terminal
from raftkv.cli.commands.nodes.node import refuse
from raftkv.errors import ConfigError

_FILE = click.argument("file", type=click.Path(dir_okay=False))


@click.group("data-key")
def data_key() -> None:
    """Manage the keys for encryption at rest.

    A node reads the key file named by security.data_key_file when it starts.
    """


@data_key.command()
@_FILE
def add(file: str) -> None:
    """Add a new key at the top of FILE, creating FILE if necessary.

    New data is encrypted with the first key. The others are still needed to read existing data.
    """
    from raftkv.storage.encryption_keys import add_data_key

    is_new = not os.path.lexists(file)
    try:
        name = add_data_key(file)
    except ConfigError as error:
        refuse(error)
    click.echo(f"{file}: new data is encrypted with key {name} after the node restarts")
    if is_new:
        click.echo("Keep a copy of the file elsewhere: without it the data cannot be read.")


@data_key.command()
@_FILE
def plain(file: str) -> None:
    """Stop encrypting new data; the keys in FILE are kept to read existing data."""
    from raftkv.storage.encryption_keys import write_plain

    try:
        write_plain(file)
    except ConfigError as error:
        refuse(error)
    click.echo(f"{file}: new data is plain after the node restarts")


@data_key.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False))
@click.option("--json", "json_output", is_flag=True, help="Write JSON.")
def used(directory: str, json_output: bool) -> None:
    """Show which keys the data in DIRECTORY needs, and whether any of it is unencrypted.

    DIRECTORY is node.data_dir. The node may be running.
    """
    from raftkv.storage.disk import RealDisk
    from raftkv.storage.identity import IDENTITY_NAME
    from raftkv.storage.key_report import keys_in_use

    if not os.path.isfile(os.path.join(directory, IDENTITY_NAME)):
        refuse(ConfigError([f"{directory} is not a node's data directory"]))
    found = keys_in_use(RealDisk(directory))
    if json_output:
        terminal.echo_json(found)
        return
    rows: list[list[terminal.Cell]] = [
        [name, str(len(files)), files[0]] for name, files in sorted(found.items())
    ]
    terminal.echo_table(("key", "files", "such as"), rows)
