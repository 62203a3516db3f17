"""`raftkv certs`: create a CA, and issue or renew the certificates of a cluster."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import click

from raftkv.cli import terminal
from raftkv.cli.commands.nodes.node import CLUSTER, DAYS, EXTRA_HOSTS, load_file, refuse
from raftkv.config.schema import Config, split_address
from raftkv.errors import ConfigError


def _read_members(
    context: click.Context, parameter: click.Parameter, values: tuple[str, ...]
) -> list[tuple[str, list[str]]]:
    members = []
    for value in values:
        node_id, _, hosts = value.partition("=")
        if not _split(hosts):
            raise click.BadParameter(f"must be ID=HOST, not {value!r}", context, parameter)
        members.append((node_id, _split(hosts)))
    return members


def _split(hosts: str) -> list[str]:
    return [host.strip() for host in hosts.split(",") if host.strip()]


def _members_of(config: Config) -> list[tuple[str, list[str]]]:
    """Return each member's id, and the hosts that clients connect to."""
    members = []
    for member in config.members:
        advertised = config.tls.client_address if member.id == config.node.id else ""
        addresses = filter(None, (member.client, advertised))
        members.append((str(member.id), [split_address(one)[0] for one in addresses]))
    return members


@click.command()
@click.option("--dir", "directory", type=click.Path(file_okay=False, path_type=Path),
              default=Path("certs"), show_default=True, metavar="DIR",
              help="Directory of the CA and the certificates.")  # fmt: skip
@click.option("--config", "-c", "path", metavar="FILE",
              help="Issue one for each member in a node's config, into DIR/ID/.")  # fmt: skip
@click.option("--member", "members", multiple=True, metavar="ID=HOST,...", callback=_read_members,
              help="Issue one for this member, into DIR/ID/; may be repeated.")  # fmt: skip
@click.option("--hosts", default="127.0.0.1,127.0.0.1,127.0.0.1", metavar="HOST,...",
              show_default="three nodes on this machine, if DIR has no certificates",
              help="Issue DIR/node1.pem, ... for n1, ... on these hosts.")  # fmt: skip
@EXTRA_HOSTS
@click.option("--client", "clients", multiple=True, metavar="NAME",
              help="Also create a client certificate for NAME; may be repeated.")  # fmt: skip
@CLUSTER
@DAYS
def certs(
    directory: Path, path: str | None, members: list[tuple[str, list[str]]], hosts: str,
    extra_hosts: tuple[str, ...], clients: tuple[str, ...], cluster: str | None, days: int,
) -> None:  # fmt: skip
    """Create a CA and a certificate for each node.

    An existing CA is kept. Without --config, --member or --hosts, renew the certificates of all
    nodes in DIR, with the same names.
    """
    from raftkv.deploy import ca

    source = click.get_current_context().get_parameter_source("hosts")
    has_hosts = source is not click.core.ParameterSource.DEFAULT
    if has_hosts and (path or members):
        raise click.UsageError("Give either --hosts, or --config and --member.")
    issued = ca.issued_in(directory)
    known_clusters = [name for name, _ in issued]
    if path:
        config = load_file(path, ()).config
        members = [*_members_of(config), *members]
        in_use = ca.read_node_certificate(Path(config.tls.cert_file))
        known_clusters[:0] = [config.tls.cluster_name, in_use[0] if in_use else ""]
    if cluster is None:
        cluster = next(filter(None, known_clusters), ca.CLUSTER_DEFAULT)
    if members:
        nodes = [ca.for_member(directory, *member) for member in members]
    elif issued and not has_hosts:
        nodes = [node for _, node in issued]
    else:
        nodes = ca.for_hosts(directory, _split(hosts))
    nodes = [node._replace(hosts=(*node.hosts, *extra_hosts)) for node in nodes]
    now, authority = datetime.now(UTC), ca.files_of(directory, ca.CA_NAME)
    is_replaced = bool(issued) and not authority.certificate.exists()
    try:
        ca_ends = ca.write_certificates(
            directory, nodes, cluster=cluster, clients=clients, days=days, now=now
        )
    except ConfigError as error:
        refuse(error)
    click.echo(f"{authority.certificate} is the CA: nodes and clients trust it")
    click.echo(f"{authority.key} is the CA's private key: keep it away from the nodes")
    owners = [(node.files, (*node.hosts, node.id)[0]) for node in nodes]
    for files, owner in (*owners, *((ca.files_of(directory, name), name) for name in clients)):
        click.echo(f"{files.certificate} and {files.key} are for {owner}")
    if is_replaced:
        terminal.echo_warning(
            f"{authority.certificate} is a new CA: nodes and clients that trust only the old one "
            "refuse these certificates"
        )
    # A certificate's dates have no fractions of a second.
    if ca_ends < now.replace(microsecond=0) + timedelta(days=days):
        terminal.echo_warning(f"the CA expires on {ca_ends:%Y-%m-%d}, and the certificates with it")
    if (before := next(filter(None, known_clusters), cluster)) != cluster:
        terminal.echo_warning(f"nodes of the cluster {before} refuse certificates for {cluster}")
