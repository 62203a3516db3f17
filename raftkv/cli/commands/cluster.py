"""Cluster commands: status, transfer, info and ping.

`status` queries all nodes concurrently, so a hung node does not hide the others.
"""

from __future__ import annotations

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.options import Target, target_options
from raftkv.cli.terminal import Cell
from raftkv.client.status import NodeStatus, lag_entries, merge_statuses, shown_role, unqueried
from raftkv.errors import RaftKvError

STATUS_COLUMNS = ("node", "role", "term", "commit", "applied", "lag", "address")
_THREADS_MAX = 16
_WARNINGS = tuple(
    f"{subject}_warning" for subject in ("disk", "clock", "address", "certificate", "password")
)


def query_all(client: Client[bytes]) -> list[NodeStatus]:
    """Query the status of all known nodes concurrently."""
    statuses: dict[str, NodeStatus] = {}
    with ThreadPoolExecutor(max_workers=_THREADS_MAX) as threads:
        # Connecting to a node may reveal more members.
        while missing := unqueried(client.addresses, statuses):
            statuses.update(zip(missing, threads.map(client.node_status, missing), strict=True))
    return merge_statuses(_named(client, list(statuses.values())))


def _named(client: Client[bytes], statuses: list[NodeStatus]) -> list[NodeStatus]:
    """Fill in the ids of unreachable nodes from another node's member list."""
    answered = next((one.address for one in statuses if not one.error), None)
    if answered is None or not any(one.error for one in statuses):
        return statuses
    names: dict[str, str] = {}
    with contextlib.suppress(RaftKvError):
        members = client.node(answered).members()
        names = {str(one.get("client")): str(one.get("id")) for one in members}
    return [
        replace(one, node_id=names.get(one.address, "")) if one.error else one for one in statuses
    ]


def status_rows(statuses: list[NodeStatus]) -> list[list[Cell]]:
    """Return one table row per node."""
    rows: list[list[Cell]] = []
    for status in statuses:
        if status.error:
            rows.append(
                [status.node_id or "?", ("down", "red"), "-", "-", "-", "-", status.address]
            )
            continue
        lag = lag_entries(status, statuses)
        role: Cell = (shown_role(status), terminal.ROLE_COLOURS.get(shown_role(status), ""))
        rows.append([
            status.node_id, role, str(status.term), str(status.commit_index),
            str(status.applied_index), "-" if lag is None else str(lag), status.address,
        ])  # fmt: skip
    return rows


def status_json(statuses: list[NodeStatus]) -> list[dict[str, Any]]:
    return [
        {
            # Scripts rely on null to detect a node that is down.
            "node": None if status.error else status.node_id or None,
            "address": status.address,
            "role": status.role or None,
            "member_role": status.member_role or None,
            "term": status.term,
            "commit": status.commit_index,
            "applied": status.applied_index,
            "last": status.last_index,
            "lag": lag_entries(status, statuses),
            "leader": status.leader_id or None,
            "error": status.error or None,
            "fields": status.fields,
        }
        for status in statuses
    ]


def summary(statuses: list[NodeStatus]) -> tuple[str, str]:
    """Return a one-line summary of the cluster's state, and its colour."""
    up = [status for status in statuses if not status.error]
    leaders = [status for status in up if status.is_leader]
    count = f"{len(up)} of {terminal.count_of(len(statuses), 'node')} answer"
    if len(statuses) == 1:
        count += "s"
    if not up:
        return ("no node answers", "red")
    if not leaders:
        if elected := next((one for one in up if one.role == "leader"), None):
            return (f"the witness {elected.node_id} is handing over leadership; {count}", "yellow")
        waiting_for = [str(status.fields.get("waiting_for") or "").split(",") for status in up]
        awaited = {name for names in waiting_for for name in names} - {""}
        founding = f"; the first election waits for {', '.join(sorted(awaited))}" if awaited else ""
        return (f"no leader{founding}; {count}", "red")
    leader = max(leaders, key=lambda status: status.term)
    line = f"{leader.node_id} leads at {leader.address}; {count}"
    not_upgraded = str(leader.fields.get("upgrade_waits_for") or "")
    if not_upgraded and len(up) == len(statuses):
        line += f"; the upgrade waits for {not_upgraded.replace(',', ', ')}"
    return (line, "green" if len(up) == len(statuses) else "yellow")


def _lost_disks(statuses: list[NodeStatus]) -> list[str]:
    """Explain why there is no leader if some nodes have data and others have lost theirs."""
    empty = [one.node_id for one in statuses if not one.error and not one.last_index]
    if not empty or any(one.leader_id for one in statuses):
        return []
    if not any(one.commit_index for one in statuses):
        return []
    return [
        f"{', '.join(empty)}: an empty data directory does not count towards a majority. If a "
        "majority of the disks is lost, stop all nodes and see `raftkv recover --help`"
    ]


def warnings(statuses: list[NodeStatus]) -> list[str]:
    """Return the warnings that the nodes report, and any about lost disks, one per line."""
    return _lost_disks(statuses) + [
        f"{status.node_id}: {status.fields[name]}"
        for status in statuses
        for name in _WARNINGS
        if status.fields.get(name)
    ]


@click.command()
@click.option("--watch", "-w", is_flag=True, help="Refresh until Ctrl-C.")
@click.option("--interval", type=click.FloatRange(min=0.1), default=1.0, metavar="SECONDS",
              show_default=True, help="Refresh interval for --watch.")  # fmt: skip
@target_options
def status(watch: bool, interval: float, target: Target) -> None:
    """Show the role, term, log and lag of each node.

    Queries the given nodes and all members that they know. The exit code is 1 if none replies.
    """
    with target.open() as client:
        if watch:
            with contextlib.suppress(KeyboardInterrupt):
                _watch(client, interval, target)
            return
        statuses = query_all(client)
        _show_status(statuses, target)
        if all(one.error for one in statuses):
            raise SystemExit(terminal.EXIT_FAILED)


def _show_status(statuses: list[NodeStatus], target: Target) -> None:
    if target.json:
        terminal.echo_json(status_json(statuses))
        return
    terminal.echo_table(STATUS_COLUMNS, status_rows(statuses))
    text, colour = summary(statuses)
    click.secho(text, fg=colour)
    for line in warnings(statuses):
        click.secho(terminal.printable_text(line), fg="yellow")


def _watch(client: Client[bytes], interval_s: float, target: Target) -> None:
    """Refresh the table: in place on a terminal, otherwise by printing it again."""
    if target.json or not terminal.is_terminal():
        while True:
            _show_status(query_all(client), target)
            time.sleep(interval_s)
    from rich.live import Live  # imported lazily: slower than a single status

    with Live(refresh_per_second=4, screen=False) as live:
        while True:
            live.update(status_panel(query_all(client)))
            time.sleep(interval_s)


def status_panel(statuses: list[NodeStatus]) -> Any:
    """Return the node table and summary line for `status --watch`."""
    from rich.console import Group
    from rich.text import Text

    text, colour = summary(statuses)
    table = terminal.rich_table(STATUS_COLUMNS, status_rows(statuses))
    notes = [Text(line, style="yellow") for line in warnings(statuses)]
    return Group(table, Text(text, style=colour), *notes)


@click.command()
@click.argument("node", required=False)
@target_options
def transfer(node: str | None, target: Target) -> None:
    """Transfer leadership to NODE, or to the most up-to-date voter."""
    with target.open() as client:
        leader = client.execute("RAFT", "TRANSFER", *([node] if node else []))
    name = leader.decode() if isinstance(leader, bytes) else str(leader)
    if target.json:
        terminal.echo_json({"leader": name})
    else:
        click.echo(f"{name} leads now")


@click.command()
@click.argument("section", required=False)
@target_options
def info(section: str | None, target: Target) -> None:
    """Show a node's INFO fields, optionally of one SECTION, such as raft."""
    with target.open() as client:
        target.show(client.info(section))


@click.command()
@target_options
def ping(target: Target) -> None:
    """Print PONG if a node answers."""
    with target.open() as client:
        try:
            target.show(client.ping())
        except RaftKvError as error:
            target.fail(error)
