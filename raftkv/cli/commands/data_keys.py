"""`raftkv data-key`: the file of keys that a node's data is encrypted with.

Owns how the ids of keys are shown, and no key: the file is written by storage.data_keys.
"""

from __future__ import annotations

import os

import click

from raftkv.cli import terminal
from raftkv.cli.commands.node import refuse
from raftkv.errors import ConfigError

_FILE = click.argument("file", type=click.Path(dir_okay=False))


@click.group("data-key")
def data_key() -> None:
    """Make and change the keys of encrypted data.

    A node uses them if security.data_key_file names their FILE, and reads it when it starts.
    """


@data_key.command()
@_FILE
def add(file: str) -> None:
    """Put a new key first in FILE, and make FILE if there is none.

    New data is written with the first key. The others are still needed to read what is there.
    """
    from raftkv.storage.encryption_keys import add_data_key

    is_new = not os.path.lexists(file)
    try:
        name = add_data_key(file)
    except ConfigError as error:
        refuse(error)
    click.echo(f"{file}: new data is encrypted with key {name} when the node has started again")
    if is_new:
        click.echo("Keep a copy of the file elsewhere: without it nobody can read the data.")


@data_key.command()
@_FILE
def plain(file: str) -> None:
    """Write new data without encryption; the keys in FILE stay for what is there."""
    from raftkv.storage.encryption_keys import write_plain

    try:
        write_plain(file)
    except ConfigError as error:
        refuse(error)
    click.echo(f"{file}: new data is plain when the node has started again")


@data_key.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False))
@click.option("--json", "json_output", is_flag=True, help="Write JSON.")
def used(directory: str, json_output: bool) -> None:
    """Show which keys the data in DIRECTORY needs, and whether any of it is plain.

    DIRECTORY is node.data_dir. The node may be running.
    """
    from raftkv.storage.disk import RealDisk
    from raftkv.storage.identity import IDENTITY_NAME
    from raftkv.storage.key_report import keys_in_use

    if not os.path.isfile(os.path.join(directory, IDENTITY_NAME)):
        refuse(ConfigError([f"{directory} is no data directory of a node"]))
    found = keys_in_use(RealDisk(directory))
    if json_output:
        terminal.echo_json(found)
        return
    rows: list[list[terminal.Cell]] = [
        [name, str(len(files)), files[0]] for name, files in sorted(found.items())
    ]
    terminal.echo_table(("key", "files", "such as"), rows)
