"""`raftkv up` and `raftkv down`: run a cluster on this machine and display its state.

A terminal gets a live table, other outputs one line per event. `local_cluster` manages
the processes.

Scripts read these lines, so the default gateway changes none of them and no exit code. It only adds
lines of its own, on standard output.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from types import FrameType
from typing import Any, NoReturn

import click

from raftkv import Client
from raftkv.cli import profile, terminal
from raftkv.cli.commands.cluster import status as admin
from raftkv.cli.commands.local.local_cluster import (
    DIRECTORY_DEFAULT,
    ClusterDirectory,
    ClusterDirectoryError,
    InUseError,
    LocalMember,
    LocalProcess,
    make_cluster,
    open_cluster,
)
from raftkv.cli.commands.local.up_checks import DurablePubSubCheck, GatewayCheck, Say
from raftkv.cli.commands.nodes.node import (
    DURABLE_PUBSUB_HELP,
    OBSERVERS,
    ROUTING_HELP,
    ROUTINGS,
    STANDALONE_HELP,
    WITNESSES,
    check_routing,
    refuse,
)
from raftkv.cli.diagnosis import findings
from raftkv.client.protocol import split_address
from raftkv.client.status import NodeStatus
from raftkv.config.addresses import local_address
from raftkv.deploy.cluster_files import BASE_PORT, GATEWAY_PORT_STEP
from raftkv.encoding.text import count_of
from raftkv.errors import ConfigError
from raftkv.storage.replacement import unfinished_restore

# Generous, because the first election waits for all members and the machine may be busy.
_READY_S_MAX = 30.0
_REFRESH_S = 0.5
_EXIT_MEANINGS = {
    0: "stopped as asked",
    2: "bad config",
    3: "damaged data",
    4: "a port or the data directory is in use",
    6: "the disk failed, or an internal error",
    7: "refused by the cluster",
}

_DIRECTORY = click.option(
    "--dir", "directory", default=DIRECTORY_DEFAULT, show_default=True, metavar="DIR",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory of the cluster, kept between runs.",
)  # fmt: skip


def exit_meaning(code: int) -> str:
    """Describe a process's exit code."""
    if code < 0:
        with contextlib.suppress(ValueError):
            return f"killed by {signal.Signals(-code).name}"
        return f"killed by signal {-code}"
    meaning = _EXIT_MEANINGS.get(code)
    return f"exit code {code}" + (f": {meaning}" if meaning else "")


def _exit_label(code: int) -> str:
    """Return a short form of an exit code, so that the table fits 80 columns."""
    if code >= 0:
        return f"exit {code}"
    with contextlib.suppress(ValueError):
        return signal.Signals(-code).name
    return f"signal {-code}"


@click.command()
@click.option("--nodes", type=click.IntRange(1, 15), metavar="N",
              help="Number of nodes. [default: 3]")  # fmt: skip
@OBSERVERS
@WITNESSES
@_DIRECTORY
@click.option("--base-port", type=int, metavar="PORT",
              help="Client port of the first node. [default: 7001]")  # fmt: skip
@click.option("--routing", type=ROUTINGS,
              help=f"{ROUTING_HELP} Written to new files; overrides existing ones for this run. "
                   "[default: proxy]")  # fmt: skip
@click.option("--standalone", is_flag=True,
              help=f"{STANDALONE_HELP} Written to new files; overrides existing ones for this "
                   "run.")  # fmt: skip
@click.option("--durable-pubsub/--no-durable-pubsub", default=None,
              help=f"{DURABLE_PUBSUB_HELP} Written to new files; overrides existing ones. "
                   "[default: on]")  # fmt: skip
@click.option("--gateway", type=click.IntRange(1, 65535), metavar="PORT",
              help="Port of the gateway, whose clients notice no failover. If given, the gateway "
                   f"must start. [default: the base port + {GATEWAY_PORT_STEP}]")  # fmt: skip
@click.option("--no-gateway", is_flag=True, help="Run no gateway.")
@click.option("--set", "overrides", multiple=True, metavar="SECTION.KEY=VALUE",
              help="Override one setting on every node for this run; may be repeated.")  # fmt: skip
@click.option(
    "--detach", "-d", is_flag=True, help="Exit once the cluster is ready, leaving it running."
)
@click.option("--restart", is_flag=True,
              help="Restart killed or stopped nodes, then exit.")  # fmt: skip
def up(
    nodes: int | None,
    observers: int | None,
    witnesses: int | None,
    directory: Path,
    base_port: int | None,
    routing: str | None,
    standalone: bool,
    durable_pubsub: bool | None,
    gateway: int | None,
    no_gateway: bool,
    overrides: tuple[str, ...],
    detach: bool,
    restart: bool,
) -> None:
    """Start a cluster and a gateway on this machine, and show their state.

    Ctrl-C stops it. Its data stays in DIR for the next time. The exit code is 4 if a
    port is in use or the cluster already runs.
    """
    if restart:
        layout = (nodes, observers, witnesses, base_port, gateway, no_gateway)
        if any((*layout, routing, standalone, durable_pubsub is not None, overrides)):
            raise click.UsageError(
                "--restart keeps the settings of the running cluster, and takes only --dir"
            )
        _restart(directory)
        return
    check_routing(routing, standalone=standalone)
    if gateway and no_gateway:
        raise click.UsageError("Give either --gateway or --no-gateway.")
    if durable_pubsub is not None:
        overrides = (f"notifications.durable_pubsub={str(durable_pubsub).lower()}", *overrides)
    if standalone:
        overrides = ("clients.redis_mode=standalone", *overrides)
    if routing is not None:
        overrides = (f"writes.on_follower={routing}", *overrides)
    with _refusals():
        if problem := unfinished_restore(directory):
            raise ClusterDirectoryError(problem)
        cluster = make_cluster(
            directory,
            nodes=nodes,
            base_port=base_port,
            observers=observers,
            witnesses=witnesses,
            routing=routing or "proxy",
            standalone=standalone,
            durable_pubsub=durable_pubsub,
            overrides=overrides,
        )
        cluster.check_free(gateway)
    _set_profile_aside(cluster)
    if reason := cluster.why_empty_nodes_wait():
        terminal.echo_warning(reason)
    with _stop_signals():
        try:
            cluster.start(overrides, gateway, default_gateway=not (gateway or no_gateway))
            count = count_of(len(cluster.nodes), "node")
            _say(f"Starting {count} in {cluster.directory}")
            view = _ClusterWatch(cluster, durable_pubsub=durable_pubsub)
            if detach:
                _wait_until_ready(view)
                return
            _show_while_running(view)
        except KeyboardInterrupt, _StopRequestedError:
            _stop(cluster)
        except OSError as error:
            # Either the terminal or pipe was closed, so Ctrl-C can no longer arrive, or a process
            # or its files could not be created.
            is_output_closed = error.errno in (errno.EPIPE, errno.EIO)
            if not is_output_closed:
                terminal.echo_error(error)
            _stop(cluster, failed=not is_output_closed)


@click.command()
@_DIRECTORY
def down(directory: Path) -> None:
    """Stop the cluster that `up` started in DIR, and keep its data."""
    cluster = _existing_cluster(directory)
    stopped = cluster.stop(killed=_report_killed)
    required = [one for one in stopped if one in cluster.required]
    for node in required or stopped:
        click.echo(f"{node.id} stopped")
    if not required:
        click.echo(f"Nothing is running in {directory}")
    _report_left_alone(cluster)


def _set_profile_aside(cluster: ClusterDirectory) -> None:
    """Make commands that name no nodes reach this cluster, if it has the default ports."""
    if not _has_default_ports(cluster):
        return
    try:
        path = profile.prefer_local_cluster(cluster.directory)
        if path and profile.is_pinned(path):
            _say(
                f"The profile {path} is pinned; to use this cluster, give --profile {profile.NONE}"
            )
        elif path:
            _say(f"While this cluster runs, commands use it instead of the profile {path}")
    except OSError as error:
        terminal.echo_warning(
            f"commands will use your profile, not this cluster ({error}); "
            f"run `export {profile.VARIABLE}={profile.NONE}`"
        )


def _has_default_ports(cluster: ClusterDirectory) -> bool:
    return cluster.nodes[0].client.endswith(f":{BASE_PORT}")


@contextlib.contextmanager
def _refusals() -> Iterator[None]:
    """Catch errors that prevent a cluster from starting, print them, and exit accordingly."""
    try:
        yield
    except ConfigError as error:
        refuse(error)
    except InUseError as error:
        terminal.echo_error(error)
        raise SystemExit(terminal.EXIT_IN_USE) from None
    except ClusterDirectoryError as error:
        terminal.echo_error(error)
        raise SystemExit(terminal.EXIT_USAGE) from None
    except OSError as error:
        terminal.echo_error(error)
        raise SystemExit(terminal.EXIT_FAILED) from None


def _existing_cluster(directory: Path) -> ClusterDirectory:
    with _refusals():
        cluster = open_cluster(directory)
    if cluster is None:
        terminal.echo_error(f"there is no cluster in {directory}")
        raise SystemExit(terminal.EXIT_FAILED)
    return cluster


def _restart(directory: Path) -> None:
    """Start the stopped nodes and wait for them. A failure leaves the other nodes running."""
    cluster = _existing_cluster(directory)
    with _refusals():
        started = cluster.restart()
    names = ", ".join(one.id for one in started if one in cluster.required)
    _say(f"Starting {names} again" if names else f"Every node in {directory} is running")
    if not started:
        return
    if reason := cluster.why_empty_nodes_wait():
        terminal.echo_warning(reason)
    view = _ClusterWatch(cluster)
    failure = _await_leader(view)
    if failure and names:
        terminal.echo_error(failure)
        raise SystemExit(terminal.EXIT_FAILED)
    if names:
        _say(f"Ready: {cluster.clients}")
    if cluster.default_gateway in started and (view.gateway.url or failure):
        _say(f"URL:   {view.gateway.url}" if view.gateway.url else view.gateway.problem)


class _StopRequestedError(Exception):
    """SIGTERM or SIGHUP was received."""


@contextlib.contextmanager
def _stop_signals() -> Iterator[None]:
    """Handle SIGTERM and SIGHUP like Ctrl-C, by stopping the cluster."""

    def request(number: int, frame: FrameType | None) -> NoReturn:
        raise _StopRequestedError

    previous = {
        number: signal.signal(number, request) for number in (signal.SIGTERM, signal.SIGHUP)
    }
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _say(text: str, *, err: bool = False) -> None:
    """Print a line, ignoring a closed terminal or pipe.

    A write error must not change whether the nodes are stopped or left running.
    """
    try:
        click.echo(text, err=err)
    except OSError:
        stream = sys.stderr if err else sys.stdout
        null = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null, stream.fileno())
        os.close(null)


def _stop(cluster: ClusterDirectory, *, failed: bool = False) -> None:
    """Stop all nodes and exit; the code is 1 if `failed` or a node did not stop cleanly."""
    _say("\nStopping ...")
    already = {node.id for node, _ in cluster.ended()}
    stopped = cluster.stop(killed=_report_killed)
    for node in (one for one in stopped if one in cluster.required):
        code = node.exit_code()
        if node.id not in already:
            _say(f"{node.id} stopped")
        # A node that had not yet installed its handler is killed by the signal itself.
        failed = failed or code not in (0, None, -signal.SIGTERM)
    _report_left_alone(cluster)
    _say(f"The data is kept in {cluster.directory}")
    raise SystemExit(terminal.EXIT_FAILED if failed else 0)


def _report_killed(node: LocalProcess) -> None:
    text = f"{node.id} did not stop in time and was killed"
    _say(click.style(text, fg="yellow"), err=True)


def _report_left_alone(cluster: ClusterDirectory) -> None:
    """Report client ports that are still in use, probably by nodes started by hand."""
    addresses = cluster.taken_client_addresses()
    if addresses:
        text = f"not started by `raftkv up`, and left alone: {', '.join(addresses)}"
        _say(click.style(text, fg="yellow"), err=True)


class _ClusterWatch:
    """Polls the state of the node processes and reports changes."""

    def __init__(self, cluster: ClusterDirectory, *, durable_pubsub: bool | None = None) -> None:
        self.cluster = cluster
        self.statuses: list[NodeStatus] = []
        self._client = Client(cluster.clients, deadline_s=1.0)
        self._threads = ThreadPoolExecutor(max_workers=len(cluster.nodes))
        self._reported: set[str] = set()
        self._leader = ""
        self.gateway = GatewayCheck(cluster)
        self._durable_pubsub = DurablePubSubCheck(cluster, is_chosen=durable_pubsub is not None)

    def close(self) -> None:
        self._threads.shutdown(cancel_futures=True)
        self._client.close()

    def refresh(self, say: Say) -> None:
        """Query every node and report what changed since the last call."""
        self.statuses = list(self._threads.map(self._ask, self.cluster.nodes))
        # Before the exits are reported, so that none that it has seen is missed.
        self.gateway.refresh(say, has_leader=self.has_leader)
        ended, gateway = self.cluster.ended(), self.cluster.default_gateway
        if gateway and gateway.has_ended() and not gateway.failure:
            ended.append((gateway, gateway.exit_code()))
        for node, code in ended:
            if node.id not in self._reported:
                self._reported.add(node.id)
                self._report_exit(node, code, say)
            if node.adopt():
                self._reported.discard(node.id)
                say(f"{node.id} was started again")
        leaders = [status for status in self.statuses if status.is_leader]
        if leaders:
            leader = max(leaders, key=lambda status: status.term)
            if leader.node_id != self._leader:
                self._leader = leader.node_id
                term = f" in term {leader.term}" if leader.term else ""
                say(f"{leader.node_id} leads{term} at {leader.address}")
        if self.is_led:
            self._durable_pubsub.refresh(say, self.statuses)

    def _ask(self, node: LocalMember) -> NodeStatus:
        status = self._client.node_status(node.client)
        if status.error.startswith(("NOAUTH", "NOPERM")):
            return _public_status(node) or status
        return status

    def _report_exit(self, node: LocalProcess, code: int | None, say: Say) -> None:
        colour = "green" if code == 0 else "red"
        meaning = "" if code is None else f" ({exit_meaning(code)})"
        say(click.style(f"{node.id} ended{meaning}", fg=colour))
        if code != 0:
            for line in node.last_log_lines():
                say(f"  {line}")
            say(f"  Full log: {node.log}")
            say(f"  To start it again: {self.cluster.restart_command}")

    @property
    def has_leader(self) -> bool:
        return any(status.is_leader for status in self.statuses)

    @property
    def is_led(self) -> bool:
        """Whether every node reports an elected leader."""
        return self.has_leader and all(status.leader_id for status in self.statuses)

    @property
    def problem(self) -> str:
        """What is missing besides a leader and the default gateway."""
        of_gateway = "" if self.cluster.default_gateway else self.gateway.problem
        return of_gateway or (self._durable_pubsub.problem if self.is_led else "")

    @property
    def is_ready(self) -> bool:
        return self.is_led and not self.problem and not self.gateway.is_awaited

    @property
    def has_nodes(self) -> bool:
        return not all(node.has_ended() for node in self.cluster.nodes)

    def rows(self) -> list[list[terminal.Cell]]:
        """Return one table row per node, including its process."""
        rows = admin.status_rows(self.statuses)
        for row, node, status in zip(rows, self.cluster.nodes, self.statuses, strict=True):
            code = node.exit_code()
            row[0] = node.id
            if status.error:
                row[1] = ("stopped", "red") if node.has_ended() else ("starting", "yellow")
            elif not status.term:
                row[2:6] = ["-"] * 4
            process: terminal.Cell = "by hand"
            known = node.process or node.adopted
            if known is not None and not node.has_ended():
                process = str(known.pid)
            elif known is not None and status.error:
                process = ("ended" if code is None else _exit_label(code), "red")
            row.append(process)
        return rows


def _public_status(node: LocalMember) -> NodeStatus | None:
    """Ask the admin port, which tells the role and the leader without a login, but no term."""
    try:
        with contextlib.closing(
            HTTPConnection(*split_address(local_address(node.addresses[-1])), 1.0)
        ) as admin_port:
            admin_port.request("GET", "/readyz")
            document = json.load(admin_port.getresponse())
        return NodeStatus(
            address=node.client,
            node_id=document["node"],
            role=document["role"],
            leader_id=document["leader"] or "",
            fields={"member_role": document.get("member_role")},
        )
    except OSError, HTTPException, ValueError, KeyError:
        return None


def _hints(cluster: ClusterDirectory) -> list[str]:
    """Return suggested commands to try next."""
    first_port = cluster.nodes[0].client.rpartition(":")[2]
    chosen = None if cluster.default_gateway else cluster.gateway
    redis_options = f"-p {chosen.port}" if chosen else f"-c -p {first_port}"
    hints = [
        "raftkv set greeting hello",
        "raftkv cli",
        f"redis-cli {redis_options} GET greeting",
    ]
    is_named = os.environ.get(profile.VARIABLE, "") not in ("", profile.NONE)
    if is_named or not _has_default_ports(cluster):
        hints.insert(0, f"export RAFTKV_NODES={cluster.clients}")
    return hints


def _await_leader(view: _ClusterWatch) -> str:
    """Wait until every node knows a leader; return what went wrong, or an empty string."""
    end_s = time.monotonic() + _READY_S_MAX
    with contextlib.closing(view):
        while not view.is_ready:
            view.refresh(_say)
            if ended := view.cluster.ended():
                return (
                    "the gateway ended" if ended[0][0] is view.cluster.gateway else "a node ended"
                )
            if time.monotonic() > end_s:
                if view.has_leader and view.problem:
                    return view.problem
                if not view.is_led:
                    return f"no leader within {_READY_S_MAX:.0f} s"
            time.sleep(0.1)
    return ""


def _announce(view: _ClusterWatch, say: Say) -> None:
    say(f"Ready: {view.cluster.clients}")
    if view.gateway.url:
        say(f"URL:   {view.gateway.url}")
    say(f"Watch: {view.cluster.page}")


def _wait_until_ready(view: _ClusterWatch) -> None:
    """Wait for a leader; stop the cluster and fail if a node exits or the wait times out."""
    if failure := _await_leader(view):
        terminal.echo_error(f"{failure}; stopping the others")
        view.cluster.stop(killed=_report_killed)
        raise SystemExit(terminal.EXIT_FAILED)
    _announce(view, _say)
    _say("Try:   " + "\n       ".join(_hints(view.cluster)))
    _say(f"Stop:  raftkv down --dir {view.cluster.directory}")


def _show_while_running(view: _ClusterWatch) -> None:
    """Display the cluster until all nodes have exited or the user stops it."""
    with contextlib.closing(view):
        if terminal.is_terminal():
            _show_live(view)
        else:
            _show_lines(view)
    codes = [code for _, code in view.cluster.ended()]
    view.cluster.stop()
    raise SystemExit(terminal.EXIT_FAILED if any(code != 0 for code in codes) else 0)


def _show_lines(view: _ClusterWatch) -> None:
    ready = has_url = False
    while view.has_nodes:
        view.refresh(click.echo)
        if view.is_ready and not ready:
            ready = True
            _announce(view, click.echo)
        elif ready and view.gateway.url and not has_url:
            click.echo(f"URL:   {view.gateway.url}")
        has_url = has_url or (ready and bool(view.gateway.url))
        time.sleep(_REFRESH_S if ready else 0.1)
    view.refresh(click.echo)


def _show_live(view: _ClusterWatch) -> None:
    from rich.console import Console
    from rich.live import Live
    from rich.text import Text

    console = Console()
    with Live(console=console, refresh_per_second=8) as live:
        while view.has_nodes:
            view.refresh(lambda line: console.print(Text.from_ansi(line)))
            live.update(_panel(view))
            time.sleep(_REFRESH_S if view.has_leader else 0.1)


def _panel(view: _ClusterWatch) -> Any:
    """Return the live panel: table, summary and suggested commands."""
    from rich.console import Group
    from rich.text import Text

    table = terminal.rich_table(
        (*admin.STATUS_COLUMNS, "process"),
        view.rows(),
        title=f"raftkv in {view.cluster.directory}",
    )
    text, colour = findings.summary(view.statuses)
    lines = [Text(text, style=colour), Text("")]
    if problem := view.problem or view.gateway.problem:
        lines.insert(1, Text(problem, style="yellow"))
    elif view.gateway.url:
        lines += [Text(f"  For Redis clients: {view.gateway.url}", style="dim")]
    if view.has_leader:
        lines += [Text(f"  In a browser: {view.cluster.page}", style="dim")]
        lines += [Text("  In another shell:", style="dim")]
        lines += [Text(f"    {hint}", style="cyan") for hint in _hints(view.cluster)]
    lines.append(Text("  Ctrl-C stops the cluster and keeps its data.", style="dim"))
    return Group(table, *lines)
