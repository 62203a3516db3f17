"""Writes the config files and the peer secret of a new cluster.

`raftkv init` and `raftkv up` use this module, and the local examples in cluster-configs/ are its
output with redirect routing. The template lives here because an installed package does not include
that folder.

Invariants: existing files are overwritten only on request, and keep their pins; a rendered file
loads without errors or warnings.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from raftkv.config.join_record import record_path
from raftkv.config.peer_secret_file import ensure_peer_secret
from raftkv.config.pins import first_pin, keeping_pin
from raftkv.config.schema import (
    MEMBERS_MAX,
    ListenConfig,
    is_wildcard,
    split_address,
)
from raftkv.config.validation import check_roles
from raftkv.config.writer import FILE_HEADER, quoted, render_members
from raftkv.deploy.git_ignore import ignore
from raftkv.errors import ConfigError, StorageError
from raftkv.storage.identity import read_identity
from raftkv.storage.read_only import ReadOnlyDisk
from raftkv.types import Member, MemberRole, NodeId

LOCAL_HOST = "127.0.0.1"
BASE_PORT = 7001
# Offsets from a node's client port: 7001 for clients, 7101 for peers, 7201 for HTTP.
PEER_PORT_STEP = 100
ADMIN_PORT_STEP = 200
# The gateway of `raftkv up` is on 7379: above all ports of the nodes, including 7301 and up for
# TLS, and away from the round numbers at which a second cluster would begin.
GATEWAY_PORT_STEP = 378
_GATEWAY_PORT_STEP_DOWN = 22
# Those of Redis, and of Redis Cluster's tutorial and macOS' AirPlay.
_WELL_KNOWN_PORTS = (6379, 7000)
_PORT_MAX = 65535
DATA_DIRECTORY = "data"
PEER_SECRET_NAME = "peer.secret"
# The admin port of the last node must still be a valid port.
BASE_PORT_MAX = _PORT_MAX - ADMIN_PORT_STEP - MEMBERS_MAX
# Paths for a node that runs on its own machine.
HOST_DIRECTORY = "/etc/raftkv"
HOST_CONFIG = "/etc/raftkv/node.toml"
HOST_SECRET = "/etc/raftkv/peer.secret"
HOST_PASSWORD = "/etc/raftkv/password"
HOST_DATA = "/var/lib/raftkv"
PASSWORD_NAME = "password"
PROFILE_NAME = "profile.toml"
GATEWAY_PROFILE_NAME = "gateway.toml"
GATEWAY_USER = "gateway"
GATEWAY_RULES = "+raft|status +raft|members +raft|routing +raft|gateway"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFiles:
    """The files written for a new cluster.

    Attributes:
        configs: One config file per node, in member order.
        peer_secret: The peer secret file.
        password: The initial password file; None for a local cluster.
        members: The founding members.
        used_data_directories: Data directories that already contain a node's data.
    """

    configs: tuple[Path, ...]
    peer_secret: Path
    members: tuple[Member, ...]
    used_data_directories: tuple[Path, ...]
    password: Path | None = None


class RoleCounts(NamedTuple):
    """How many nodes of a new cluster are not plain voters."""

    observers: int = 0
    witnesses: int = 0

    def for_nodes(self, nodes: int) -> list[MemberRole]:
        """Return each node's role: voters first, then observers, then witnesses.

        Raises:
            ConfigError: Too few voters would hold the data.
        """
        voters = nodes - self.observers - self.witnesses
        if min(self) < 0 or voters < 1:
            raise ConfigError([
                f"nodes: {nodes} must include {self.observers} observers, {self.witnesses} "
                "witnesses and at least one voter with data"
            ])  # fmt: skip
        roles = [MemberRole.VOTER] * voters
        roles += [MemberRole.OBSERVER] * self.observers + [MemberRole.WITNESS] * self.witnesses
        members = (Member(id=NodeId(""), client="", peer="", role=role) for role in roles)
        if problems := check_roles(members):
            raise ConfigError(problems)
        return roles


ALL_VOTERS = RoleCounts()


def local_members(
    nodes: int, *, base_port: int = BASE_PORT, roles: RoleCounts = ALL_VOTERS
) -> tuple[Member, ...]:
    """Return the members n1, n2, ... of a cluster on this machine.

    Args:
        nodes: Number of nodes, 1..15.
        base_port: Client port of the first node; the others use consecutive ports.
        roles: How many of the nodes are observers and witnesses.

    Raises:
        ConfigError: An argument is out of range.
    """
    problems = []
    if not 1 <= nodes <= MEMBERS_MAX:
        problems.append(f"nodes: {nodes} is out of range; allowed: 1..{MEMBERS_MAX}")
    if not 1 <= base_port <= BASE_PORT_MAX:
        problems.append(f"base port: {base_port} is out of range; allowed: 1..{BASE_PORT_MAX}")
    if problems:
        raise ConfigError(problems)
    return tuple(
        Member(
            id=NodeId(f"n{number}"),
            client=f"{LOCAL_HOST}:{base_port + number - 1}",
            peer=f"{LOCAL_HOST}:{base_port + PEER_PORT_STEP + number - 1}",
            role=role,
        )
        for number, role in enumerate(roles.for_nodes(nodes), start=1)
    )


def default_gateway_port(base_port: int, *, taken: Collection[int] = ()) -> int:
    """Return the port of a local cluster's gateway; below the base port if the usual is unfit."""
    ports = itertools.chain(
        [base_port + GATEWAY_PORT_STEP], range(base_port - _GATEWAY_PORT_STEP_DOWN, 0, -1)
    )
    unfit = {*_WELL_KNOWN_PORTS, *taken}
    return next((port for port in ports if port <= _PORT_MAX and port not in unfit), _PORT_MAX)


def render_node_config(
    *,
    node_id: str,
    data_dir: str,
    listen: ListenConfig,
    members: tuple[Member, ...],
    peer_secret_file: str,
    password_file: str = "",
    routing: str = "redirect",
    standalone: bool = False,
    durable_pubsub: bool | None = None,
) -> str:
    """Render a config file with the per-node settings and the commonly changed ones.

    Limits are omitted, so that the node picks up better defaults from later versions.
    """
    password = (
        f"password_file = {quoted(password_file)}  # initial password of the `default` user\n"
        if password_file
        else ""
    )
    client = f"client_tls = {quoted(listen.client_tls)}"
    if listen.client:
        client = f"client = {quoted(listen.client)}"
    relative = "" if data_dir.startswith("/") else "  # relative to the working directory"
    clients = (
        '[clients]\nredis_mode = "standalone"  # cluster | standalone\n\n' if standalone else ""
    )
    notifications = (
        ""
        if durable_pubsub is None
        else f"[notifications]\ndurable_pubsub = {str(durable_pubsub).lower()}\n\n"
    )
    return f"""\
{FILE_HEADER}

[node]
id = {quoted(node_id)}
data_dir = {quoted(data_dir)}{relative}

[listen]
{client}  # Redis protocol
peer = {quoted(listen.peer)}  # the other members
admin = {quoted(listen.admin)}  # HTTP: /livez /readyz /metrics

# The founding members; list the same ones on every node. Clients and the
# other members connect to these addresses.

{render_members(members)}

[durability]
sync = "always"  # always | interval | never

[reads]
level = "linearizable"  # linearizable | lease | bounded | stale

[writes]
on_follower = {quoted(routing)}  # redirect | proxy

{clients}{notifications}[timing]
heartbeat_ms = 50
election_timeout_ms = [300, 600]
leader_wait_ms = 2000
request_timeout_ms = 4000

[security]
peer_secret_file = {quoted(peer_secret_file)}  # mode 0600, the same on every node
{password}"""


def write_cluster(
    directory: str | Path,
    *,
    nodes: int = 3,
    roles: RoleCounts = ALL_VOTERS,
    base_port: int = BASE_PORT,
    data_directory: str = DATA_DIRECTORY,
    working_directory: str | Path = ".",
    routing: str = "redirect",
    standalone: bool = False,
    durable_pubsub: bool | None = None,
    overwrite: bool = False,
    check: Callable[[Path, str], object] = lambda _path, _text: None,
) -> ClusterFiles:
    """Write `node1.toml`, `node2.toml`, ... and the peer secret for a local cluster.

    A node without data loses its join record, so that it can found this cluster.

    Args:
        directory: Directory for the config files; created if missing.
        nodes: Number of nodes, 1..15.
        roles: How many of them are observers and witnesses.
        base_port: Client port of the first node.
        data_directory: Directory for the secret and all nodes' data; written to the files as given.
        working_directory: Directory in which the nodes will start, used to resolve a relative
            `data_directory`.
        routing: The value of `writes.on_follower`.
        standalone: Set `clients.redis_mode` to `standalone`.
        durable_pubsub: The value of `notifications.durable_pubsub`; None leaves it unset.
        overwrite: Replace existing config files. An existing secret is always kept, since running
            nodes may be using it.
        check: Called with each config's path and text before anything is written; may raise.

    Raises:
        ConfigError: An argument is out of range, or a file exists or cannot be written.
    """
    members = local_members(nodes, base_port=base_port, roles=roles)
    data_path = data_directory.rstrip("/") or data_directory
    secret_file = f"{data_path}/{PEER_SECRET_NAME}"
    texts = {
        Path(directory) / f"node{number}.toml": render_node_config(
            node_id=member.id,
            data_dir=f"{data_path}/{member.id}",
            listen=ListenConfig(
                client=member.client,
                peer=member.peer,
                admin=f"{LOCAL_HOST}:{base_port + ADMIN_PORT_STEP + number - 1}",
            ),
            members=members,
            peer_secret_file=secret_file,
            routing=routing,
            standalone=standalone,
            durable_pubsub=durable_pubsub,
        )
        for number, member in enumerate(members, start=1)
    }
    for path, text in texts.items():
        check(path, text)
    secret_path = Path(working_directory) / secret_file
    write_files(texts, secret_path, overwrite=overwrite)
    data_dirs = [Path(working_directory) / data_path / member.id for member in members]
    for path, data_dir in zip(texts, data_dirs, strict=True):
        if not holds_a_cluster(data_dir):
            # If it stays, the node names it.
            with contextlib.suppress(OSError):
                record_path(path).unlink()
    return ClusterFiles(
        configs=tuple(texts),
        peer_secret=secret_path,
        members=members,
        used_data_directories=tuple(path for path in data_dirs if (path / "identity").exists()),
    )


def holds_a_cluster(data_dir: Path) -> bool:
    """Whether a data directory has joined a cluster, or may have because it cannot be read."""
    try:
        identity = read_identity(ReadOnlyDisk(str(data_dir))) if data_dir.is_dir() else None
    except StorageError, OSError:
        return True
    return identity is not None and bool(identity.cluster_id)


def write_for_hosts(
    directory: str | Path,
    hosts: Sequence[str],
    *,
    roles: RoleCounts = ALL_VOTERS,
    base_port: int = BASE_PORT,
    routing: str = "redirect",
    standalone: bool = False,
    durable_pubsub: bool | None = None,
    overwrite: bool = False,
) -> ClusterFiles:
    """Write the configs, secrets and profiles for a cluster with one node per host.

    Args:
        directory: Output directory, from which the operator copies the files.
        hosts: Host names or IP addresses that clients and peers connect to.
        roles: As in `write_cluster`.
        base_port: Client port on every host.
        routing: As in `write_cluster`.
        standalone: As in `write_cluster`.
        durable_pubsub: As in `write_cluster`.
        overwrite: As in `write_cluster`.

    Raises:
        ConfigError: A host is invalid, or a file exists or cannot be written.
    """
    members = host_members(hosts, roles=roles, base_port=base_port)
    texts = {
        Path(directory) / f"node{number}.toml": render_host_config(
            member, members, routing=routing, standalone=standalone, durable_pubsub=durable_pubsub
        )
        for number, member in enumerate(members, start=1)
    }
    texts[Path(directory) / PROFILE_NAME] = render_profile(members)
    texts[Path(directory) / GATEWAY_PROFILE_NAME] = render_profile(members, user=GATEWAY_USER)
    secret_path, password_path = (
        Path(directory) / name for name in (PEER_SECRET_NAME, PASSWORD_NAME)
    )
    write_files(texts, secret_path, password_path, overwrite=overwrite)
    return ClusterFiles(
        configs=tuple(texts)[: len(members)],
        peer_secret=secret_path,
        members=members,
        used_data_directories=(),
        password=password_path,
    )


def host_members(hosts: Sequence[str], *, roles: RoleCounts, base_port: int) -> tuple[Member, ...]:
    """Return the members n1, n2, ... of a cluster with one node per host.

    Raises:
        ConfigError: A host is invalid, or an argument is out of range.
    """
    members = tuple(
        replace(
            member,
            client=_on_host(host, base_port),
            peer=_on_host(host, base_port + PEER_PORT_STEP),
        )
        for host, member in zip(
            hosts, local_members(len(hosts), base_port=base_port, roles=roles), strict=True
        )
    )
    problems = []
    for host, member in zip(hosts, members, strict=True):
        try:
            if is_wildcard(member.client):
                problems.append(f"{host}: is a wildcard address, which nobody can connect to")
        except ValueError:
            problems.append(f"{host}: is not a valid host name or IP address")
    problems += [f"{host}: is listed twice" for host in sorted(set(hosts)) if hosts.count(host) > 1]
    if problems:
        raise ConfigError(problems)
    return members


def render_host_config(
    member: Member,
    members: tuple[Member, ...],
    *,
    routing: str,
    standalone: bool = False,
    durable_pubsub: bool | None = None,
    tls: bool = False,
) -> str:
    """Render the config of a node on its own machine; with `tls`, it has no plain client port."""
    host, port = split_address(member.client)
    any_address = "[::]" if ":" in host else "0.0.0.0"
    return render_node_config(
        node_id=member.id,
        data_dir=HOST_DATA,
        listen=ListenConfig(
            client="" if tls else f"{any_address}:{port}",
            client_tls=f"{any_address}:{port}" if tls else "",
            peer=f"{any_address}:{port + PEER_PORT_STEP}",
            admin=f"{LOCAL_HOST}:{port + ADMIN_PORT_STEP}",
        ),
        members=members,
        peer_secret_file=HOST_SECRET,
        password_file=HOST_PASSWORD,
        routing=routing,
        standalone=standalone,
        durable_pubsub=durable_pubsub,
    )


def render_profile(members: Sequence[Member], *, user: str = "", cacert: str = "") -> str:
    """Render the profile of the operator, or of a user. It is valid wherever its files are."""
    reader = f"the user `{user}`" if user else "`raftkv` commands"
    password_file = f"{user}-{PASSWORD_NAME}" if user else PASSWORD_NAME
    entries = {"user": user, "password_file": password_file, "cacert": cacert}
    return (
        f"# Tells {reader} where the cluster is. Paths are relative to this file.\n"
        f"nodes = [{', '.join(quoted(member.client) for member in members)}]\n"
    ) + "".join(f"{key} = {quoted(value)}\n" for key, value in entries.items() if value)


def _on_host(host: str, port: int) -> str:
    return f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"


def check_absent(paths: Iterable[Path]) -> None:
    """Raise `ConfigError` if one of these files exists."""
    if existing := [path for path in paths if path.exists()]:
        raise ConfigError([f"{path}: exists; nothing was written" for path in existing])


def write_files(texts: Mapping[Path, str], *secrets: Path, overwrite: bool) -> None:
    """Write a cluster's files, keeping existing secrets and pins.

    Raises:
        ConfigError: A config file exists (nothing is written), or a write failed.
    """
    if not overwrite:
        check_absent(texts)
    directory, pin = next(iter(texts)).parent, first_pin(texts)
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for path, text in texts.items():
            path.write_bytes(keeping_pin(path, text.encode(), pin))
            if path.name in (PROFILE_NAME, GATEWAY_PROFILE_NAME):
                # Whatever the umask: commands refuse a profile that others may write.
                path.chmod(0o644)
        for path in secrets:
            ignore(path.parent, f"/{path.name}")
            ensure_peer_secret(path)
    except OSError as error:
        where = error.filename or directory
        raise ConfigError([f"{where}: cannot be written: {error.strerror or error}"]) from None


def check_shared(overrides: Sequence[str]) -> None:
    """Check that cluster-wide overrides contain no node-specific settings.

    Raises:
        ConfigError: Lists the node-specific settings.
    """
    keys = [override.partition("=")[0].strip() for override in overrides]
    problems = [
        f"{key}: differs between nodes, so it cannot be set for the whole cluster"
        for key in keys
        if key.partition(".")[0] in ("node", "listen", "members")
    ]
    if problems:
        raise ConfigError(problems)
