"""`raftkv certs`: create a CA and certificates for a cluster."""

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
              help="Host of each node, in the same order as for `raftkv init`.")  # fmt: skip
@click.option("--client", "clients", multiple=True, metavar="NAME",
              help="Also create a client certificate for NAME; may be repeated.")  # fmt: skip
@click.option("--cluster", metavar="NAME",
              help="Cluster name; nodes reject peer certificates of other clusters. "
                   "[default: that of the certificates in DIR, or raftkv]")  # fmt: skip
@click.option("--days", type=click.IntRange(1, 3650), default=365, show_default=True,
              metavar="N", help="How long the certificates are valid.")  # fmt: skip
def certs(
    directory: Path, hosts: str, clients: tuple[str, ...], cluster: str | None, days: int
) -> None:
    """Create a CA and a certificate for each node.

    An existing CA is kept, so running the command again renews the certificates.
    """
    from raftkv.deploy.ca import cluster_of, write_certificates

    if cluster is None:
        cluster = cluster_of(directory) or "raftkv"
    names = [host.strip() for host in hosts.split(",") if host.strip()]
    try:
        authority, *others = write_certificates(
            directory, names, cluster=cluster, clients=clients, days=days, now=datetime.now(UTC)
        )
    except ConfigError as error:
        refuse(error)
    click.echo(f"{authority.certificate} is the CA: nodes and clients trust it")
    click.echo(f"{authority.key} is the CA's private key: keep it away from the nodes")
    for owner, files in zip((*names, *clients), others, strict=True):
        click.echo(f"{files.certificate} and {files.key} are for {owner}")
