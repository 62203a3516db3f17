"""Cluster commands: status, transfer, info and ping. cli.diagnosis examines the nodes."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Any

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.diagnosis import findings
from raftkv.cli.diagnosis.probe import ProbeResult
from raftkv.cli.diagnosis.survey import Survey, survey
from raftkv.cli.options import Target, target_options
from raftkv.cli.terminal import Cell
from raftkv.client.status import NodeStatus, lag_entries, shown_role, status_from_reply
from raftkv.errors import DefiniteError, RequestError
from raftkv.health.availability import why_full
from raftkv.health.findings import conflicts
from raftkv.types import duration_text

STATUS_COLUMNS = ("node", "role", "term", "commit", "applied", "lag", "address")
# Last, so that the other columns stay where scripts expect them.
_COLUMNS = (*STATUS_COLUMNS, "version")
_PING_EXTRA_S_MAX = 1.0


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


def _table(found: Survey) -> tuple[tuple[str, ...], list[list[Cell]]]:
    """Return the columns and rows, which tell a node that is down from one that refuses us."""
    # Scripts written for pure nodes may take the last column for the version.
    has_build = terminal.is_terminal() or any(one.build == "compiled" for one in found.statuses)
    rows = status_rows(found.statuses)
    for row, node in zip(rows, found.nodes, strict=True):
        if node.failure is not None and node.failure.cause.role != "down":
            row[1] = (node.failure.cause.role, "yellow")
        row.append(node.info.get("raftkv_version", "-"))
        if has_build:
            row.append(node.status.build or "-")
    return (*_COLUMNS, "build") if has_build else _COLUMNS, rows


def _summary(found: Survey) -> list[tuple[str, str]]:
    """Return the lines below the table with their colours; that on backups only if there is one."""
    backup, archive = (_least_age(found, field) for field in ("backup_age_ms", "archive_lag_ms"))
    text = (
        f"last backup: {f'{backup} ago' if backup else 'none'}; "
        f"archive: {f'{archive} behind' if archive else 'none'}"
    )
    return [findings.headline(found), *([(text, "")] if backup or archive else [])]


def _least_age(found: Survey, field: str) -> str:
    """Return the lowest age that a node reports, since others may lag; empty if there is none."""
    ages_ms = [age for one in found.statuses if (age := int(one.fields.get(field, -1))) >= 0]
    return duration_text(min(ages_ms) // 1000) if ages_ms else ""


def _node_json(node: ProbeResult, found: Survey, target: Target) -> dict[str, Any]:
    status = node.status
    return {
        # Scripts rely on null to detect a node that is down.
        "node": None if status.error else status.node_id or None,
        "member": status.node_id or None,
        "address": status.address,
        "role": status.role or None,
        "member_role": status.member_role or None,
        "version": node.info.get("raftkv_version"),
        "build": status.build or None,
        "term": status.term,
        "commit": status.commit_index,
        "applied": status.applied_index,
        "last": status.last_index,
        "lag": lag_entries(status, found.statuses),
        "leader": status.leader_id or None,
        "error": status.error or None,
        "cause": node.failure and node.failure.cause.name.lower(),
        "remedy": node.failure and findings.node_remedy(node, found, target),
        "busy_ms": node.busy and node.busy.duration_ms,
        "fields": status.fields,
    }


@click.command()
@click.option("--watch", "-w", is_flag=True, help="Refresh until Ctrl-C.")
@click.option("--interval", type=click.FloatRange(min=0.1), default=1.0, metavar="SECONDS",
              show_default=True, help="Refresh interval for --watch.")  # fmt: skip
@target_options
def status(watch: bool, interval: float, target: Target) -> None:
    """Show the role, term, log, lag, version and build of each member, and what needs attention.

    Queries the given nodes and all members that they know. The exit code is 1 if none gives its
    status; for alarms, use `raftkv health`.
    """
    if watch:
        with contextlib.suppress(KeyboardInterrupt):
            _watch(interval, target)
        return
    found = survey(target, longest_s=target.deadline_s)
    _show_status(found, target)
    if all(node.failure for node in found.nodes):
        raise SystemExit(terminal.EXIT_FAILED)


def _show_status(found: Survey, target: Target) -> None:
    if target.json:
        terminal.echo_json([_node_json(node, found, target) for node in found.nodes])
        notes = [*conflicts(findings.facts_of(found)), *findings.strays(found, target)]
        terminal.echo_notes(notes, err=True)
        return
    terminal.echo_table(*_table(found))
    for text, colour in _summary(found):
        click.secho(terminal.printable_text(text), fg=colour or None)
    terminal.echo_notes(findings.notes(found, target))


def _surveys(interval_s: float, target: Target) -> Iterator[Survey]:
    members: list[str] = []
    while True:
        found = survey(target, longest_s=target.deadline_s, also=members)
        yield found
        members = [status.address for status in found.statuses]
        time.sleep(interval_s)


def _watch(interval_s: float, target: Target) -> None:
    """Refresh the table: in place on a terminal, otherwise by printing it again."""
    if target.json or not terminal.is_terminal():
        for found in _surveys(interval_s, target):
            _show_status(found, target)
    from rich.live import Live  # imported lazily: slower than a single status

    with Live(refresh_per_second=4, screen=False) as live:
        for found in _surveys(interval_s, target):
            live.update(status_panel(found, target))


def status_panel(found: Survey, target: Target) -> Any:
    """Return the node table, summary line and notes for `status --watch`."""
    from rich.console import Group
    from rich.text import Text

    lines = _summary(found)
    for note in findings.notes(found, target):
        lines += [(note.text, "yellow"), (f"  {note.remedy}", "")][: 2 if note.remedy else 1]
    texts = [Text(terminal.printable_text(text), style=style) for text, style in lines]
    return Group(terminal.rich_table(*_table(found)), *texts)


@click.command()
@click.argument("node", required=False)
@target_options
def transfer(node: str | None, target: Target) -> None:
    """Transfer leadership to NODE, or to the most up-to-date voter.

    Succeeds at once if NODE leads already.
    """
    with target.open() as client:
        try:
            leader = client.execute("RAFT", "TRANSFER", *([node] if node else []))
        except DefiniteError as error:
            if not node or not str(error).endswith("is already the leader"):
                raise
            leader = node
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
    """Print PONG if a node answers, and warn if that node knows that writes would fail."""
    with target.open() as client:
        target.show(client.ping())
        with contextlib.suppress(RequestError):
            if problem := _known_problem(client.within_at_most(_PING_EXTRA_S_MAX)):
                terminal.echo_warning(f"{problem}; see `raftkv health`")


def _known_problem(client: Client[bytes]) -> str:
    """Return what one node knows against writes, without waiting for any other."""
    status = status_from_reply("", client.execute("RAFT", "STATUS"))
    if status.error:
        return ""
    if not status.leader_id:
        return f"{status.node_id} has no leader"
    node = findings.node_facts(status)
    if node.disk_full:
        return f"the disk of {node.id} is full"
    return why_full(node) if node.dataset_full else ""
