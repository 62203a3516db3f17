"""Node commands: start, init and config.

They import raftkv.config.loader, raftkv.deploy.cluster_files and raftkv.node only when needed.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click

from raftkv.cli import terminal
from raftkv.deploy import CERTIFICATE_DAYS
from raftkv.errors import ConfigError, StorageError

if TYPE_CHECKING:
    from raftkv.config.loader import LoadedConfig
    from raftkv.deploy.cluster_files import ClusterFiles

OVERRIDES = click.option(
    "--set", "overrides", multiple=True, metavar="SECTION.KEY=VALUE",
    help="Override one setting; may be repeated.",
)  # fmt: skip
ROUTINGS = click.Choice(["proxy", "redirect"])
ROUTING_HELP = "Whether a follower forwards requests to the leader, or replies MOVED."
STANDALONE_HELP = "Make every node look like a single Redis server, not a Redis Cluster."
DURABLE_PUBSUB_HELP = "Whether messages go through the log, so that subscribers miss none."
OBSERVERS = click.option(
    "--observers", type=click.IntRange(0, 14), metavar="N",
    help="How many of the nodes are observers, which hold the data but never vote.",
)  # fmt: skip
WITNESSES = click.option(
    "--witnesses", type=click.IntRange(0, 7), metavar="N",
    help="How many of the nodes are witnesses, which vote but hold no keys.",
)  # fmt: skip

CLUSTER = click.option(
    "--cluster", metavar="NAME",
    help="Cluster name in the certificates; nodes reject peers of other clusters. "
         "[default: that of the existing certificates, or raftkv]",
)  # fmt: skip
DAYS = click.option(
    "--days", type=click.IntRange(1, 3650), default=CERTIFICATE_DAYS, show_default=True,
    metavar="N", help="How long the certificates are valid. Safari accepts at most 825.",
)  # fmt: skip
EXTRA_HOSTS = click.option(
    "--extra-host", "extra_hosts", multiple=True, metavar="HOST",
    help="Also name HOST, such as a gateway, in each node's certificate; may be repeated.",
)  # fmt: skip


def refuse(error: ConfigError) -> NoReturn:
    """Print every config problem and exit with code 2."""
    count = len(error.problems)
    title = "1 problem in the config:" if count == 1 else f"{count} problems in the config:"
    click.secho(title, fg="red", bold=True, err=True)
    for problem in error.problems:
        click.echo(f"  {problem}", err=True)
    raise SystemExit(terminal.EXIT_USAGE)


def check_routing(routing: str | None, *, standalone: bool) -> None:
    """Raise a usage error if --routing contradicts --standalone."""
    if standalone and routing == "redirect":
        raise click.UsageError(
            "--standalone needs --routing proxy: a single Redis never redirects."
        )


def load_file(path: str, overrides: tuple[str, ...]) -> LoadedConfig:
    """Load a node's config and print its warnings; exit if it is invalid."""
    from raftkv.config.loader import load_config

    try:
        loaded = load_config(path, environment=os.environ, overrides=overrides)
    except ConfigError as error:
        refuse(error)
    _warn(loaded)
    return loaded


def _warn(loaded: LoadedConfig) -> None:
    for warning in loaded.warnings:
        click.echo(f"{click.style('warning:', fg='yellow')} {warning}", err=True)


def _load_without_file(overrides: tuple[str, ...]) -> tuple[LoadedConfig, str | None]:
    """Build a config from flags and environment variables, defaulting to a single node.

    Returns:
        The config and, for the single node, the path after which its join record is named.

    Raises:
        ConfigError: A setting is invalid, or the user probably forgot `--config`.
    """
    from raftkv.config.loader import parse_config
    from raftkv.deploy import single_node

    if nearby := single_node.config_files_nearby():
        raise ConfigError([
            f"--config: is missing, but {nearby[0]} exists. "
            f"Start that node with: raftkv start --config {nearby[0]}"
        ])  # fmt: skip
    if single_node.describes_a_member(os.environ, overrides):
        try:
            loaded = parse_config("", source="(none)", environment=os.environ, overrides=overrides)
        except ConfigError as error:
            advice = (
                "--config: is missing; with a node or member setting, give a file or all of these"
            )
            raise ConfigError([advice, *error.problems]) from None
        return loaded, None
    loaded = single_node.single_node_config(os.environ, overrides)
    node, listen = loaded.config.node, loaded.config.listen
    _check_owner(node.data_dir, node.id)
    click.echo(
        f"No config file: running a single node on {listen.client}, with its data in "
        f"{node.data_dir}. Nothing is replicated; `raftkv up` starts a cluster.",
        err=True,
    )
    return loaded, node.data_dir


def _check_owner(data_directory: str, node_id: str) -> None:
    """Raise `ConfigError` if a data directory belongs to another node; writes nothing."""
    from raftkv.storage.disk import RealDisk
    from raftkv.storage.identity import read_identity

    if not os.path.isdir(data_directory):
        return
    try:
        identity = read_identity(RealDisk(data_directory))
    except StorageError, OSError:
        # The node reports this, with its own exit code.
        return
    if identity is not None and identity.node_id != node_id:
        raise ConfigError([
            f"--config: is missing, but {data_directory} belongs to the cluster member "
            f"{identity.node_id}. Start it with its config file"
        ])  # fmt: skip


def _check_working_directory(path: str, data_directory: str) -> None:
    """Refuse to create a second, empty data directory from the wrong working directory.

    Relative paths are resolved against the working directory, so a node restarted from another one
    would find no data and start as a new node.
    """
    home = os.path.dirname(path)
    beside_the_file = os.path.join(home, data_directory)
    if os.path.isabs(data_directory) or os.path.exists(data_directory):
        return
    if os.path.exists(os.path.join(beside_the_file, "identity")):
        refuse(ConfigError([
            f"node.data_dir: {data_directory} does not exist in the working directory; "
            f"the data of this node is in {beside_the_file}. "
            f"Start it with: cd {home} && raftkv start --config {os.path.basename(path)}"
        ]))  # fmt: skip


@click.command()
@click.option("--config", "-c", "path", metavar="FILE", help="Config file.")
@OVERRIDES
def start(path: str | None, overrides: tuple[str, ...]) -> None:
    """Run one node in the foreground until SIGTERM or Ctrl-C.

    Without --config, run a single node on 127.0.0.1:7001 with its data in raftkv-data/, unless
    ./node*.toml or /etc/raftkv/node.toml exists, or flags or variables describe a cluster member.

    \b
    Exit codes:
      0  stopped on request
      2  bad config; lists every problem
      3  damaged data; says where, and what to do
      4  a port or the data directory is in use
      6  the disk failed, no memory was left, or an internal error
      7  removed from the cluster, or refused by it
    """
    if path is None:
        try:
            loaded, path = _load_without_file(overrides)
        except ConfigError as error:
            refuse(error)
        _warn(loaded)
    else:
        loaded = load_file(path, overrides)
        _check_working_directory(path, loaded.config.node.data_dir)
    from raftkv.node.node import run

    raise SystemExit(run(loaded.config, path))


@click.command()
@click.option("--nodes", type=click.IntRange(1, 15), default=3, show_default=True,
              metavar="N", help="Number of nodes.")  # fmt: skip
@OBSERVERS
@WITNESSES
@click.option("--hosts", metavar="HOST,...", help="Configure one node on each of these machines.")
@click.option("--tls/--no-tls", default=None,
              help="With --hosts: whether all ports use TLS. [default: yes, or as in the files "
                   "that --force replaces]")  # fmt: skip
@CLUSTER
@EXTRA_HOSTS
@DAYS
@click.option("--dir", "directory", type=click.Path(file_okay=False, path_type=Path),
              default=Path("cluster-configs"), show_default=True, metavar="DIR",
              help="Directory for the files.")  # fmt: skip
@click.option("--base-port", type=int, default=7001, show_default=True, metavar="PORT",
              help="Client port of the first node; with --hosts, of each node.")  # fmt: skip
@click.option("--routing", type=ROUTINGS, default="proxy", show_default=True, help=ROUTING_HELP)
@click.option("--standalone", is_flag=True, help=STANDALONE_HELP)
@click.option("--durable-pubsub/--no-durable-pubsub", default=None,
              help=f"{DURABLE_PUBSUB_HELP} [default: on]")  # fmt: skip
@click.option("--force", is_flag=True, help="Replace existing config files; keep secrets and pins.")
def init(
    nodes: int, observers: int | None, witnesses: int | None, hosts: str | None, directory: Path,
    base_port: int, routing: str, standalone: bool, force: bool, tls: bool | None,
    cluster: str | None, extra_hosts: tuple[str, ...], days: int, durable_pubsub: bool | None,
) -> None:  # fmt: skip
    """Write a config file for each node, and the secret that the nodes share.

    The files are for a cluster on this machine or, with --hosts, on several machines. Voters come
    first, then observers, then witnesses. --hosts also writes a directory for `raftkv install` on
    each node, gateway and backup machine, with the users app, gateway and backup.
    """
    from raftkv.config.pins import first_pin
    from raftkv.deploy.cluster_files import RoleCounts, write_cluster, write_for_hosts
    from raftkv.deploy.machine_directories import (
        earlier_tls,
        secrets_to_be_made,
        write_for_new_cluster,
    )

    check_routing(routing, standalone=standalone)
    if tls and hosts is None:
        raise click.UsageError("--tls needs --hosts; for a local cluster, see `raftkv certs`.")
    had_tls, is_chosen = earlier_tls(directory), tls is not None
    if tls is None:
        tls = hosts is not None and had_tls is not False
    source = click.get_current_context().get_parameter_source("days")
    has_days = source is not click.core.ParameterSource.DEFAULT
    if not tls and (cluster is not None or extra_hosts or has_days):
        raise click.UsageError("--cluster, --extra-host and --days need --hosts, and TLS.")
    names = [host.strip() for host in (hosts or "").split(",") if host.strip()]
    roles = RoleCounts(observers or 0, witnesses or 0)
    try:
        new = secrets_to_be_made(directory, tls=tls) if hosts is not None else []
        if tls:
            from raftkv.deploy.tls_cluster import write_with_tls

            files = write_with_tls(
                directory, names, cluster=cluster, extra_hosts=extra_hosts, days=days, roles=roles,
                base_port=base_port, routing=routing, standalone=standalone, overwrite=force,
                durable_pubsub=durable_pubsub,
            )  # fmt: skip
        elif hosts is not None:
            files = write_for_hosts(
                directory,
                names,
                roles=roles,
                base_port=base_port,
                routing=routing,
                standalone=standalone,
                durable_pubsub=durable_pubsub,
                overwrite=force,
            )
        else:
            files = write_cluster(
                directory,
                nodes=nodes,
                roles=roles,
                base_port=base_port,
                routing=routing,
                standalone=standalone,
                durable_pubsub=durable_pubsub,
                overwrite=force,
            )
        if hosts is not None:
            write_for_new_cluster(directory, files, tls=tls)
    except ConfigError as error:
        refuse(error)
    for path in new:
        terminal.echo_warning(f"{path} is new; a cluster that already runs does not know it")
    if hosts is not None and not tls and (had_tls or not is_chosen):
        terminal.echo_warning(
            f"{'unlike' if had_tls else 'like'} the earlier files, these use no TLS, so passwords "
            "and data cross the network in plain text"
        )
    if pin := first_pin(files.configs):
        terminal.echo_warning(
            f"the files stay pinned to cluster {pin}, and so found no other. For a restored "
            "cluster, use `raftkv pin --replace`; for an empty one, another --dir"
        )
    notes = ["" if one.role == "voter" else f" ({one.role})" for one in files.members]
    if hosts is not None:
        _say_where_files_belong(files, names, notes, tls=tls)
        return
    for path, note in zip(files.configs, notes, strict=True):
        click.echo(f"wrote {path}{note}")
    click.echo(f"peer secret: {files.peer_secret}")
    for node_directory in files.used_data_directories:
        warning = f"{node_directory} holds data of an earlier node, which would be used"
        click.echo(f"{click.style('warning:', fg='yellow')} {warning}", err=True)
    click.echo(
        "\nStart each node from this directory, because the data and secret paths are relative:"
    )
    click.echo(f"  raftkv start --config {files.configs[0]}")


def _say_where_files_belong(
    files: ClusterFiles, hosts: list[str], notes: list[str], *, tls: bool
) -> None:
    from raftkv.deploy import machine_directories as names

    directory = files.peer_secret.parent
    click.echo("Copy each directory to its machine, and run `raftkv install DIR` there as root:")
    for host, member, note in zip(hosts, files.members, notes, strict=True):
        click.echo(f"  {directory / member.id} on {host}{note}")
    click.echo(f"  {directory / names.GATEWAY_DIRECTORY} on each application machine")
    click.echo(f"  {directory / names.BACKUP_DIRECTORY} on the backup machine")
    click.echo(f"Once the nodes run: raftkv pin {shlex.quote(str(directory))}")
    keys = "the keys of the CA and of the backups" if tls else "the key of the backups"
    click.echo(f"\nKeep {directory} safe and private: it has all passwords, and {keys}.")


@click.group()
def config() -> None:
    """Check or show the settings of a node."""


@config.command(short_help="List every problem in config FILES.")
@click.argument("files", nargs=-1, required=True, metavar="FILE...")
@OVERRIDES
@click.option("--strict", is_flag=True,
              help="Also fail for missing credentials, or new addresses.")  # fmt: skip
def check(files: tuple[str, ...], overrides: tuple[str, ...], strict: bool) -> None:
    """Check config FILES and list every problem; the exit code is 2 if there is one."""
    from raftkv.backup.offline.readdress import address_problem
    from raftkv.cli.commands.nodes.secret_checks import check_secret_files, password_problem
    from raftkv.config.loader import load_config

    problems = []
    for path in files:
        try:
            loaded = load_config(path, environment=os.environ, overrides=overrides)
        except ConfigError as error:
            prefix = f"{path}: " if len(files) > 1 else ""
            problems += [
                problem if problem.startswith(path) else prefix + problem
                for problem in error.problems
            ]
            continue
        warnings, unavailable, broken = check_secret_files(loaded.config)
        if moved := address_problem(loaded.config):
            (broken if strict else warnings).append(moved)
        unprotected, is_certain = password_problem(loaded.config)
        if unprotected:
            (broken if strict and is_certain else warnings).append(unprotected)
        if strict:
            broken += unavailable
        else:
            warnings += [f"a node cannot start here: {reason}" for reason in unavailable]
        for warning in (*loaded.warnings, *warnings):
            click.echo(f"{click.style('warning:', fg='yellow')} {path}: {warning}", err=True)
        if broken:
            problems += [f"{path}: {problem}" for problem in broken]
        elif moved:
            click.echo(f"{path}: the settings are valid, but do not match the data directory")
        elif unavailable:
            click.echo(f"{path}: the settings are valid, but files that they name are unavailable")
        else:
            click.echo(f"{path}: {click.style('ok', fg='green')}")
    if problems:
        refuse(ConfigError(problems))


@config.command()
@click.argument("file", required=False)
@click.option(
    "--config",
    "-c",
    "path",
    metavar="FILE",
    help="Config file; an alternative to the FILE argument.",
)
@OVERRIDES
@click.option("--json", "json_output", is_flag=True, help="Write JSON.")
def show(file: str | None, path: str | None, overrides: tuple[str, ...], json_output: bool) -> None:
    """Show the effective settings of FILE and where each comes from.

    Without FILE, show every setting with its default and the allowed values.
    """
    chosen = file or path
    if chosen is None:
        _show_settings(json_output)
        return
    loaded = load_file(chosen, overrides)
    if json_output:
        terminal.echo_json({
            value.key: {"value": _plain(value.value), "origin": value.origin}
            for value in loaded.values
        })  # fmt: skip
        return
    rows: list[list[terminal.Cell]] = [
        [value.key, _shown(value.value), (value.origin, "dim" if value.origin == "default" else "")]
        for value in loaded.values
    ]
    terminal.echo_table(("setting", "value", "from"), rows)


def _show_settings(json_output: bool) -> None:
    from raftkv.config.loader import MISSING, list_settings

    settings = list_settings()
    defaults = [None if one.default is MISSING else one.default for one in settings]
    if json_output:
        terminal.echo_json({
            one.key: {"default": _plain(default), "allowed": one.kind.allowed}
            for one, default in zip(settings, defaults, strict=True)
        })  # fmt: skip
        return
    rows: list[list[terminal.Cell]] = [
        [one.key, "(required)" if one.default is MISSING else _shown(one.default), one.kind.allowed]
        for one in settings
    ]
    terminal.echo_table(("setting", "default", "allowed"), rows)


def _plain(value: Any) -> Any:
    """Convert a setting's value for JSON; a member or a cache rule becomes an object."""
    from raftkv.config.cache_tables import table_of

    if hasattr(value, "prefix"):
        return table_of(value)
    if isinstance(value, tuple):
        return [_plain(item) for item in value]
    if hasattr(value, "peer"):
        role = {"role": value.role} if value.role != "voter" else {}
        return {"id": value.id, "client": value.client, "peer": value.peer, **role}
    return value


def _shown(value: Any) -> str:
    """Format a setting's value for display."""
    if value is None:
        return "(unset)"
    if type(value) is tuple:
        return ", ".join(_shown(item) for item in value)
    if hasattr(value, "peer"):
        role = f", {value.role}" if value.role != "voter" else ""
        return f"{value.id} ({value.client}{role})"
    return '""' if value == "" else str(value)
