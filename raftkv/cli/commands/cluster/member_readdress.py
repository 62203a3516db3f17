"""`raftkv member readdress`, the one change of members that needs no running cluster."""

from __future__ import annotations

import random
import shlex

import click

from raftkv.cli import terminal
from raftkv.cli.commands.nodes.node import OVERRIDES, load_file, refuse
from raftkv.errors import ConfigError, DirectoryInUseError, RaftKvError


@click.command("readdress")
@click.option("--config", "-c", "path", required=True, metavar="FILE", help="The node's config.")
@click.option("--token", metavar="TOKEN", help="What the command printed on the first node.")
@OVERRIDES
def readdress_members(path: str, token: str | None, overrides: tuple[str, ...]) -> None:
    """Give all members the addresses in a stopped node's config file.

    Run it on one node, then on each other one with the token that it prints. The cluster keeps its
    id and data. Nodes with that token link only with each other, so a copy of a cluster stays apart
    from its original. The token and the cluster id are also written into FILE.
    """
    from raftkv.backup.offline.readdress import readdress
    from raftkv.deploy.pins import write_settings

    if token is not None and not token.strip():
        raise click.UsageError("--token is empty; leave it out only on the first node.")
    config = load_file(path, overrides).config
    try:
        done = readdress(config, (token or "").strip().lower(), random.SystemRandom())
    except ConfigError as error:
        refuse(error)
    except DirectoryInUseError as error:
        raise click.ClickException(f"{error}; stop the node first") from error
    except (RaftKvError, OSError) as error:
        raise click.ClickException(str(error)) from error
    settings = {"cluster_id": done.after.cluster_id, "address_token": done.token}
    try:
        write_settings(path, settings)
    except ConfigError as error:
        lines = " and ".join(f'{key} = "{value}"' for key, value in settings.items())
        terminal.echo_warning(f"{error.problems[0]}. Before you start, put {lines} under [node]")
    if done.unlisted:
        terminal.echo_warning(
            f"[[members]] lacks {', '.join(done.unlisted)}. Unless this node has missed a removal, "
            "list every member in all files, and begin again on this node"
        )
    rows: list[list[terminal.Cell]] = [
        [new.id, new.client, new.peer, "the same" if new == old else f"{old.client} {old.peer}"]
        for old, new in zip(done.before.members, done.after.members, strict=True)
    ]
    terminal.echo_table(("id", "client", "peer", "before"), rows)
    state = "has these addresses now" if done.is_changed else "had these addresses already"
    click.echo(f"{config.node.id} {state}, and links only with nodes that have the same token.")
    if token is None:
        click.echo("On each other node, with its own file, before you start it:")
        click.echo(f"  raftkv member readdress --config {shlex.quote(path)} --token {done.token}")
