"""`raftkv certs`: certificates for a cluster that has no CA of its own yet."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import click

from raftkv.cli.commands.node import refuse
from raftkv.errors import ConfigError


@click.command()
@click.option("--dir", "directory", type=click.Path(file_okay=False, path_type=Path),
              default=Path("certs"), show_default=True, metavar="DIR",
              help="Directory for the files.")  # fmt: skip
@click.option("--hosts", default="127.0.0.1,127.0.0.1,127.0.0.1", metavar="HOST,...",
              show_default="three nodes on this machine",
              help="Machine of each node, in the order of `raftkv init`.")  # fmt: skip
@click.option("--client", "clients", multiple=True, metavar="NAME",
              help="Make a certificate for a client or user, too; may be repeated.")  # fmt: skip
@click.option("--cluster", default="raftkv", show_default=True, metavar="NAME",
              help="Name of the cluster; its nodes accept no others.")  # fmt: skip
@click.option("--days", type=click.IntRange(1, 3650), default=365, show_default=True,
              metavar="N", help="How long the certificates are valid.")  # fmt: skip
def certs(directory: Path, hosts: str, clients: tuple[str, ...], cluster: str, days: int) -> None:
    """Make a CA and a certificate for each node.

    The CA is kept if there is one: the same command renews the certificates.
    """
    from raftkv.deploy.ca import write_certificates

    names = [host.strip() for host in hosts.split(",") if host.strip()]
    try:
        authority, *others = write_certificates(
            directory, names, cluster=cluster, clients=clients, days=days, now=datetime.now(UTC)
        )
    except ConfigError as error:
        refuse(error)
    click.echo(f"{authority.certificate} is the CA: nodes and clients trust it")
    click.echo(f"{authority.key} signs for it: keep it away from the nodes")
    for owner, files in zip((*names, *clients), others, strict=True):
        click.echo(f"{files.certificate} and {files.key} are for {owner}")
