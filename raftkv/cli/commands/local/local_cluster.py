"""Manages the node processes and cluster directory of `raftkv up`.

The directory holds the config files and peer secret (created once), the data, a log and a pid
file per node, and the overrides of the current run. Nodes run as `python -m raftkv start`.
`up_down` prints the output.

Invariants: data is never deleted. A process is signalled only if its identity matches the recorded
one. Each node runs in its own session, so Ctrl-C reaches only the command.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from raftkv import Client
from raftkv.client.protocol import decode_text, split_address
from raftkv.config.join_record import record_path
from raftkv.config.loader import SETTINGS, load_config, parse_config
from raftkv.config.pins import first_pin
from raftkv.deploy.cluster_files import (
    ADMIN_PORT_STEP,
    BASE_PORT,
    LOCAL_HOST,
    RoleCounts,
    check_shared,
    default_gateway_port,
    holds_a_cluster,
    local_members,
    write_cluster,
)
from raftkv.deploy.node_process import GatewayProcess, NodeProcess
from raftkv.deploy.ports import is_free
from raftkv.deploy.processes import ProcessRecord, identity_of, load_record
from raftkv.encoding.text import count_of
from raftkv.errors import ConfigError, RaftKvError
from raftkv.storage.identity import IDENTITY_NAME
from raftkv.system.secret_files import password_of, read_option_file
from raftkv.types import MemberRole

DIRECTORY_DEFAULT = Path("raftkv-data")
# The smallest cluster that survives the loss of a node.
NODES = 3
# A node stops by itself within 5 s of SIGTERM.
STOP_S_MAX = 15.0
# How long the nodes stay up for the gateway, which delivers its answers and closes its sessions.
_GATEWAY_STOP_S_MAX = 2.0
_POLL_S = 0.05
# Holds the current `--set` overrides, so that a restarted node gets them too.
_OVERRIDES_FILE = "overrides.json"
# Exists if the current run has a gateway.
_GATEWAY_FILE = "gateway.port"
# Exists if that gateway is the default one.
_DEFAULT_GATEWAY_FILE = "gateway.default"
_USER, _PASSWORD, _PASSWORD_FILE = "RAFTKV_USER", "RAFTKV_PASSWORD", "RAFTKV_PASSWORD_FILE"


class ClusterDirectoryError(RaftKvError):
    """The local cluster cannot be started with the given options."""


class InUseError(ClusterDirectoryError):
    """A port is taken, or the cluster is already running."""


class LocalProcess(NodeProcess):
    """A process that may outlive the command that started it.

    Attributes:
        addresses: All addresses it listens on.
        adopted: Set instead of `process` if another command has since restarted it.
    """

    addresses: tuple[str, ...] = ()
    adopted: ProcessRecord | None = None

    def record(self) -> ProcessRecord | None:
        """Return the process in the node's pid file if it is still running, else None."""
        record = load_record(self.pid_file)
        return record if record is not None and record.is_alive() else None

    def unrecorded(self) -> ProcessRecord | None:
        """Return the node's running process if this command started it, ignoring the pid file."""
        return ProcessRecord(self.pid, identity_of(self.pid)) if self.is_running else None

    def has_ended(self) -> bool:
        """Whether the node's process, as last tracked by this command, has exited."""
        if self.adopted is not None:
            return not self.adopted.is_alive()
        return self.exit_code() is not None

    def adopt(self) -> bool:
        """Track the new process if another command restarted this node; return whether it did."""
        record = self.record() if self.has_ended() else None
        if record is not None:
            self.process, self.adopted = None, record
        return record is not None


class LocalMember(LocalProcess):
    """A node of the cluster.

    Attributes:
        client: Its client address; `client_tls` is that for TLS, if it has one.
        role: Its role according to its config.
        password_file: Its `security.password_file`.
        durable_pubsub: Its `notifications.durable_pubsub`.
    """

    def __init__(
        self, node_id: str, config: Path, client: str, addresses: tuple[str, ...],
        role: MemberRole = MemberRole.VOTER, password_file: str = "",
        *, data_dir: str = "", client_tls: str = "", durable_pubsub: bool | None = None,
    ) -> None:  # fmt: skip
        super().__init__(node_id, config.parent, Path(config.name))
        self.data_dir = config.parent / data_dir
        self.client = client
        self.client_tls = client_tls
        self.addresses = addresses
        self.role = role
        self.password_file = password_file
        self.durable_pubsub = durable_pubsub

    def has_data(self) -> bool:
        return (self.data_dir / IDENTITY_NAME).exists()


def _login_variables(nodes: Sequence[LocalMember]) -> dict[str, str]:
    """Return the login that the environment gives any command, or else the first password."""
    names = (_USER, _PASSWORD, _PASSWORD_FILE)
    login = {name: os.environ[name] for name in names if os.environ.get(name)}
    if _PASSWORD_FILE in login:
        login[_PASSWORD_FILE] = os.path.abspath(login[_PASSWORD_FILE])
    elif not login and nodes[0].password_file:
        login[_PASSWORD_FILE] = nodes[0].password_file
    return login


class LocalGateway(GatewayProcess, LocalProcess):
    """A resuming gateway on loopback, in front of the nodes' plain ports.

    Attributes:
        is_default: Nobody asked for it, so the cluster counts as whole without it.
        failure: Why this command has left it out; `remedy` says what to do.
    """

    def __init__(
        self, directory: Path, nodes: Sequence[LocalMember], port: int, *, is_default: bool = False
    ) -> None:
        listen, clients = f"{LOCAL_HOST}:{port}", ",".join(node.client for node in nodes)
        super().__init__("gateway", directory, ["--nodes", clients, "--listen", listen])
        self.port = port
        self.addresses = (listen,)
        self.url = f"redis://{listen}"
        self.login = _login_variables(nodes)
        self.is_default = is_default
        self.failure = self.remedy = ""

    def try_to_spawn(self) -> None:
        """Start it, or else set `failure`."""
        if not is_free(self.addresses[0]):
            remedy = "  Choose another port with --gateway, or none with --no-gateway."
            self.give_up(f"{self.addresses[0]} is in use by another program", remedy)
            return
        try:
            self.spawn()
        except OSError as error:
            self.give_up(f"it cannot be started: {error}")

    def give_up(self, failure: str, remedy: str = "") -> None:
        """Leave it out until the next restart."""
        self.kill()
        self.failure, self.remedy = failure, remedy

    def has_ended(self) -> bool:
        return bool(self.failure) or super().has_ended()

    def adopt(self) -> bool:
        if is_adopted := super().adopt():
            self.failure = ""
        return is_adopted


class ClusterDirectory:
    """A cluster on this machine, defined by the config files in one directory."""

    def __init__(self, directory: Path, nodes: Sequence[LocalMember]) -> None:
        self.directory = directory
        self.nodes = tuple(nodes)
        self.gateway: LocalGateway | None = None
        with contextlib.suppress(FileNotFoundError, ValueError):
            port = int((directory / _GATEWAY_FILE).read_bytes())
            is_default = (directory / _DEFAULT_GATEWAY_FILE).exists()
            self.gateway = LocalGateway(directory, nodes, port, is_default=is_default)

    @property
    def processes(self) -> tuple[LocalProcess, ...]:
        """The gateway, if there is one, and the nodes."""
        return (self.gateway, *self.nodes) if self.gateway else self.nodes

    @property
    def default_gateway(self) -> LocalGateway | None:
        """The gateway, unless `--gateway` asked for it."""
        return self.gateway if self.gateway and self.gateway.is_default else None

    @property
    def required(self) -> tuple[LocalProcess, ...]:
        """The processes that decide exit codes: all but the default gateway."""
        return self.nodes if self.default_gateway else self.processes

    @property
    def clients(self) -> str:
        """The nodes' client addresses, for use with `--nodes`."""
        return ",".join(node.client for node in self.nodes)

    @property
    def page(self) -> str:
        """URL of the first node's live page; every node serves one."""
        return f"http://{self.nodes[0].addresses[-1]}/"

    @property
    def restart_command(self) -> str:
        """The command line that restarts the stopped nodes."""
        is_default = self.directory == DIRECTORY_DEFAULT
        place = "" if is_default else f" --dir {shlex.quote(str(self.directory))}"
        return f"raftkv up --restart{place}"

    def why_empty_nodes_wait(self) -> str:
        """Say how to go on if no node has data, and not all may found a cluster; else return ""."""
        if any(holds_a_cluster(node.data_dir) for node in self.nodes):
            return ""
        configs = [self.directory / node.config for node in self.nodes]
        if first_pin(configs):
            files, effect = configs, ", which then writes new configs"
        else:
            files, effect = [*filter(os.path.lexists, map(record_path, configs))], ""
        if not files:
            return ""
        return (
            f"the nodes in {self.directory} have no data, and wait for the other members of their "
            "cluster. To begin an empty cluster instead, stop them, and run "
            f"`{shlex.join(['rm', *map(str, files)])}` before the next `raftkv up`{effect}"
        )

    def open_client(self) -> Client[bytes]:
        """Return a client that logs in as the gateway does.

        Raises:
            ConfigError: The password is missing, or its file cannot be read.
        """
        login = _login_variables(self.nodes)
        password = login.get(_PASSWORD)
        if _PASSWORD_FILE in login:
            path = str(self.directory / login[_PASSWORD_FILE])
            password = decode_text(password_of(read_option_file("password file", path)))
        if login and not password:
            raise ConfigError([f"{_USER} needs {_PASSWORD_FILE} or {_PASSWORD}"])
        return Client(
            self.clients, deadline_s=2.0, exactly_once=False, user=login.get(_USER),
            password=password,
        )  # fmt: skip

    def running(self) -> list[LocalProcess]:
        """Return the required processes that are alive according to their pid files."""
        return [one for one in self.required if one.record() is not None]

    def check_free(self, gateway_port: int | None = None) -> None:
        """Check that no node is running and all ports are free.

        A default gateway that has outlived its nodes is stopped.

        Raises:
            InUseError: The message names the conflict and the remedy.
        """
        running = self.running()
        if running:
            names = ", ".join(
                f"{node.id} (process {record.pid})"
                for node in running
                if (record := node.record()) is not None
            )
            advice = f"`raftkv down --dir {self.directory}` stops it."
            if len(running) < len(self.required):
                advice += f" `{self.restart_command}` starts the other nodes again."
            raise InUseError(f"already running in {self.directory}: {names}. {advice}")
        if self.default_gateway and self.default_gateway.record():
            self.stop()
        _check_addresses(
            self.nodes, "Stop it, or choose other ports with --base-port and another --dir."
        )
        _check_gateway_port(gateway_port, [one for node in self.nodes for one in node.addresses])

    def taken_client_addresses(self) -> list[str]:
        """Return the client addresses that are in use, each with its node id."""
        return [
            f"{node.client} ({node.id})"
            for node in self.nodes
            if node.client and not is_free(node.client)
        ]

    def start(
        self, overrides: Sequence[str] = (), gateway_port: int | None = None,
        *, default_gateway: bool = False,
    ) -> None:  # fmt: skip
        """Start every node with these `--set` overrides, without waiting for readiness.

        A gateway listens on `gateway_port` or, with `default_gateway`, on its default port.
        """
        from_environment = [
            f"{key}={os.environ[setting.environment_name]}"
            for key, setting in SETTINGS.items()
            if setting.environment_name in os.environ
        ]
        text = json.dumps([*from_environment, *overrides])
        (self.directory / _OVERRIDES_FILE).write_text(text + "\n", encoding="utf-8")
        self.gateway = None
        self._forget_gateway()
        if default_gateway:
            # Edited configs may have any ports, and the gateway must not take one first.
            addresses = [one for node in self.nodes for one in (*node.addresses, node.client_tls)]
            ports = [split_address(one)[1] for one in addresses if one]
            gateway_port = default_gateway_port(ports[0], taken=ports)
            (self.directory / _DEFAULT_GATEWAY_FILE).touch()
        if gateway_port is not None:
            self.gateway = LocalGateway(
                self.directory, self.nodes, gateway_port, is_default=default_gateway
            )
            (self.directory / _GATEWAY_FILE).write_text(f"{gateway_port}\n", encoding="utf-8")
        self._spawn(self.processes, overrides)

    def _spawn(self, processes: Sequence[LocalProcess], overrides: Sequence[str]) -> None:
        for one in processes:
            if one in self.required:
                one.spawn(*overrides)
        if self.default_gateway and self.default_gateway in processes:
            self.default_gateway.try_to_spawn()

    def _forget_gateway(self) -> None:
        for name in (_GATEWAY_FILE, _DEFAULT_GATEWAY_FILE):
            (self.directory / name).unlink(missing_ok=True)

    def restart(self) -> list[LocalProcess]:
        """Restart the stopped nodes with the saved `--set` overrides, and return them.

        Raises:
            InUseError: A port of such a node is taken; no node was started.
            ClusterDirectoryError: The overrides cannot be read.
        """
        if not any(node.record() or node.has_data() for node in self.nodes):
            self._stop_gateway()  # It would refuse the new cluster that these nodes found.
        stopped = [one for one in self.processes if one.record() is None]
        _check_addresses(
            [one for one in stopped if one in self.required],
            "If that is the node, started by hand, it is already running.",
        )
        path = self.directory / _OVERRIDES_FILE
        try:
            overrides = json.loads(path.read_bytes()) if path.exists() else []
        except ValueError as error:
            raise ClusterDirectoryError(f"{path} is not valid JSON: {error}") from None
        # An override may name the password file, or choose durable Pub/Sub.
        if stopped and (current := open_cluster(self.directory, overrides)):
            self.nodes, self.gateway = current.nodes, current.gateway
            names = {one.id for one in stopped}
            stopped = [one for one in self.processes if one.id in names]
        self._spawn(stopped, overrides)
        return stopped

    def ended(self) -> list[tuple[LocalProcess, int | None]]:
        """Return each exited node with its exit code, which is None if it was started elsewhere."""
        return [(node, node.exit_code()) for node in self.required if node.has_ended()]

    def stop(
        self,
        *,
        stop_s_max: float = STOP_S_MAX,
        killed: Callable[[LocalProcess], None] = lambda node: None,
    ) -> list[LocalProcess]:
        """Stop the gateway, and then the running nodes concurrently.

        Args:
            stop_s_max: Seconds after which a node that is still running is killed.
            killed: Called for each node that had to be killed.

        Returns:
            The nodes that were running.
        """
        records = {node.id: node.record() or node.unrecorded() for node in self.processes}
        stopping = [node for node in self.processes if records[node.id] is not None]
        try:
            self._stop_gateway()
        finally:  # Also after a second Ctrl-C.
            for running in filter(None, (records[node.id] for node in self.nodes)):
                running.terminate()
        end_s = time.monotonic() + stop_s_max
        for node in stopping:
            record = records[node.id]
            assert record is not None
            while _is_running(node, record):
                if time.monotonic() > end_s and record.kill():
                    killed(node)
                    end_s = float("inf")
                time.sleep(_POLL_S)
        for node in self.processes:
            node.pid_file.unlink(missing_ok=True)
        (self.directory / _OVERRIDES_FILE).unlink(missing_ok=True)
        self._forget_gateway()
        return stopping

    def _stop_gateway(self) -> None:
        gateway = self.gateway
        if gateway and (record := gateway.record() or gateway.unrecorded()) and record.terminate():
            end_s = time.monotonic() + _GATEWAY_STOP_S_MAX
            while _is_running(gateway, record) and time.monotonic() < end_s:
                time.sleep(_POLL_S)


def _check_addresses(nodes: Sequence[LocalProcess], advice: str) -> None:
    taken = [
        f"{address} ({node.id})"
        for node in nodes
        for address in node.addresses
        if not is_free(address)
    ]
    if taken:
        raise InUseError(f"in use by another program: {', '.join(taken)}. {advice}")


def _check_gateway_port(port: int | None, node_addresses: Sequence[str]) -> None:
    if port is None:
        return
    if any(address.endswith(f":{port}") for address in node_addresses):
        raise ClusterDirectoryError(f"--gateway {port} is a port of the nodes; choose another.")
    if not is_free(f"{LOCAL_HOST}:{port}"):
        raise InUseError(
            f"in use by another program: {LOCAL_HOST}:{port}. "
            "Stop it, or choose another port with --gateway."
        )


def _is_running(node: LocalProcess, record: ProcessRecord) -> bool:
    """Whether a process is still running; reaps it if it is our child and has exited."""
    if node.process is not None and node.process.pid == record.pid:
        return node.process.poll() is None
    return record.is_alive()


def open_cluster(directory: Path, overrides: Sequence[str] = ()) -> ClusterDirectory | None:
    """Return the cluster in a directory, or None if it has no config files.

    Raises:
        ConfigError: A config file is invalid, alone or with `overrides`.
    """
    found = [
        (int(match.group(1)), path)
        for path in directory.glob("node*.toml")
        if (match := re.fullmatch(r"node(\d+)\.toml", path.name))
    ]
    nodes = []
    for _, path in sorted(found):
        config = load_config(path, environment=os.environ, overrides=overrides).config
        nodes.append(
            LocalMember(
                node_id=config.node.id,
                config=path,
                client=config.listen.client,
                addresses=(config.listen.client, config.listen.peer, config.listen.admin),
                role=config.own_member.role,
                password_file=config.security.password_file,
                data_dir=config.node.data_dir,
                client_tls=config.listen.client_tls,
                durable_pubsub=config.notifications.durable_pubsub,
            )
        )
    return ClusterDirectory(directory, nodes) if nodes else None


def _check_ports(nodes: int, base_port: int) -> None:
    """Check that a new cluster's ports are free, before they are written to its configs."""
    taken = [
        address
        for number, member in enumerate(local_members(nodes, base_port=base_port))
        for address in (
            member.client,
            member.peer,
            f"{LOCAL_HOST}:{base_port + ADMIN_PORT_STEP + number}",
        )
        if not is_free(address)
    ]
    if taken:
        raise InUseError(
            f"in use by another program: {', '.join(taken)}. "
            "Stop it, or choose other ports with --base-port."
        )


def make_cluster(
    directory: Path,
    *,
    nodes: int | None,
    base_port: int | None,
    observers: int | None = None,
    witnesses: int | None = None,
    routing: str = "proxy",
    standalone: bool = False,
    durable_pubsub: bool | None = None,
    overrides: Sequence[str] = (),
) -> ClusterDirectory:
    """Return the cluster in a directory, creating it if necessary.

    Args:
        directory: Kept between runs.
        nodes: Number of nodes; None for the existing number, or three.
        base_port: Client port of the first node; None for the existing one, or 7001.
        observers: How many nodes are observers; None for the existing number, or none.
        witnesses: The same for witnesses.
        routing: `writes.on_follower` in the files of a new cluster.
        standalone: Set `clients.redis_mode` to `standalone` in those files.
        durable_pubsub: `notifications.durable_pubsub` in those files; None leaves it unset.
        overrides: Arguments for `--set` to check against the files; they are not written.

    Raises:
        ClusterDirectoryError: The existing cluster does not match the arguments.
        InUseError: A port of a new cluster is in use; nothing was written.
        ConfigError: A config file or an override is invalid, or a file cannot be written.
    """
    check_shared(overrides)
    cluster = open_cluster(directory, overrides)
    if cluster is None:
        nodes = NODES if nodes is None else nodes
        base_port = BASE_PORT if base_port is None else base_port
        _check_ports(nodes, base_port)
        write_cluster(
            directory,
            nodes=nodes,
            roles=RoleCounts(observers or 0, witnesses or 0),
            base_port=base_port,
            working_directory=directory,
            routing=routing,
            standalone=standalone,
            durable_pubsub=durable_pubsub,
            check=lambda path, text: parse_config(
                text, source=str(path), environment=os.environ, overrides=overrides
            ),
        )
        cluster = open_cluster(directory, overrides)
        assert cluster is not None
        return cluster
    if closed := [node.id for node in cluster.nodes if not node.client]:
        raise ClusterDirectoryError(
            f"`raftkv up` needs a plain client port, but {closed[0]} has no listen.client. "
            "Set one, or run each node with `raftkv start`."
        )
    count = len(cluster.nodes)
    first_port = split_address(cluster.nodes[0].client)[1]
    if nodes not in (None, count) or base_port not in (None, first_port):
        raise ClusterDirectoryError(
            f"{directory} holds a cluster of {count_of(count, 'node')} "
            f"from port {first_port} on. "
            "Start it without --nodes and --base-port, or choose another --dir."
        )
    for role, wanted, option in (
        (MemberRole.OBSERVER, observers, "--observers"),
        (MemberRole.WITNESS, witnesses, "--witnesses"),
    ):
        found = sum(node.role is role for node in cluster.nodes)
        if wanted not in (None, found):
            raise ClusterDirectoryError(
                f"{directory} holds a cluster with {option} {found}, not {wanted}. "
                f"Start it without {option}, or choose another --dir."
            )
    return cluster
