"""`raftkv busy`: shows the long commands that nodes execute, and stops one.

A busy node serves no request, so both go through the other nodes.
"""

from __future__ import annotations

import contextlib
from typing import Any

import click

from raftkv.cli import terminal
from raftkv.cli.diagnosis import findings
from raftkv.cli.diagnosis.probe import ask_node
from raftkv.cli.diagnosis.survey import Survey, survey
from raftkv.cli.options import Target, target_options
from raftkv.client.replies import to_mapping
from raftkv.errors import DefiniteError, IndefiniteError, RequestError
from raftkv.health.findings import absences
from raftkv.types import duration_text

_COLUMNS = ("node", "id", "state", "for", "command", "key", "db", "user", "client", "name")
_NONE = "no node that answers knows of a long command"

Row = dict[str, Any]


@click.command()
@click.argument("command_id", metavar="[ID]", required=False)
@click.option("--stop", is_flag=True, help="Stop the command with this ID, or the only one.")
@target_options
def busy(command_id: str | None, stop: bool, target: Target) -> None:
    """Show the commands that have run for over a second, or stop one.

    A stopped command has no effect, and its client gets an error. One that is being applied from
    the log cannot be stopped. Needs @admin, and a node that is not busy.
    """
    found = survey(target, longest_s=target.deadline_s)
    if found.conflict or not any(node.failure is None or node.busy for node in found.nodes):
        target.fail(DefiniteError(findings.headline(found)[0]), findings.notes(found, target))
    rows, reporters = _long_commands(found, target)
    rows = [row for row in rows if command_id in (None, row["id"])]
    if stop:
        row = _choose(rows, command_id, found, target)
        _stop(row["id"], reporters[row["id"]], target)
        rows = [row | {"state": "stopped"}]
    if target.json:
        terminal.echo_json(rows)
    elif rows:
        terminal.echo_table(_COLUMNS, [*map(_cells, rows)])
    else:
        click.echo(f"{_NONE} with this id" if command_id else _NONE)
    if not stop:
        terminal.echo_notes(absences(findings.facts_of(found, target)), err=target.json)


def _ask(address: str, target: Target, *request: bytes) -> Any:
    return ask_node(
        address, request, tls=target.tls(), login=target.login(), longest_s=target.deadline_s
    )


def _long_commands(found: Survey, target: Target) -> tuple[list[Row], dict[str, list[str]]]:
    """Return a row for each busy node, and by id the addresses of the nodes that report it."""
    rows: dict[str, Row] = {}
    reporters: dict[str, list[str]] = {}
    usable = [node.status.address for node in found.nodes if node.failure is None]
    errors: list[RequestError] = []
    for address in usable:
        try:
            listed = _ask(address, target, b"RAFT", b"BUSY")
        except RequestError as error:
            errors.append(error)
            continue
        for row in map(to_mapping, listed):
            reporters.setdefault(row["id"], []).append(address)
            # Only the node that has forwarded a command knows its client.
            if row["client"] or row["node"] not in rows:
                rows[row["node"]] = row
    if errors and len(errors) == len(usable):
        raise errors[0]
    for node in found.nodes:
        name = node.status.node_id or node.status.address
        # One that had an id in the survey has ended since.
        if node.busy and not node.busy.stop_id and name not in rows:
            state = "applying" if node.busy.is_applying else "running"
            duration_ms = node.busy.duration_ms
            rows[name] = {"node": name, "id": "", "state": state, "duration_ms": duration_ms}
    return [rows[node] for node in sorted(rows)], reporters


def _choose(rows: list[Row], command_id: str | None, found: Survey, target: Target) -> Row:
    """Return the command to stop, or exit with the reason why there is none."""
    running = [row for row in rows if row["id"] and row["state"] == "running"]
    if len(running) == 1:
        return running[0]
    if running:
        ids = ", ".join(f"{row['id']} on {row['node']}" for row in running)
        reason = f"several commands run, so give one ID: {ids}"
    elif any(row["state"] == "running" for row in rows):
        reason = "no other node reports the command"
    elif rows:
        reason = "the command is in the log"
    else:
        reason = f"no node reports {command_id}; it may have ended" if command_id else _NONE
    return target.fail(
        DefiniteError(f"not stopped: {reason}"), absences(findings.facts_of(found, target))
    )


def _stop(command_id: str, addresses: list[str], target: Target) -> None:
    """Stop a command through the first node that can reach its node."""
    request = (b"RAFT", b"KILL", command_id.encode())
    try:
        _ask(addresses[0], target, *request)
    except IndefiniteError:
        for address in addresses[1:]:
            # A refusal proves nothing now: the first request may have stopped it.
            with contextlib.suppress(RequestError):
                _ask(address, target, *request)
                return
        raise


def _cells(row: Row) -> list[str]:
    shown = row | {"for": duration_text(row["duration_ms"] // 1000)}
    if row.get("via"):
        shown["client"] = f"{row['client']} via {row['via']}".lstrip()
    return [terminal.printable_text(str(shown.get(name, ""))) or "-" for name in _COLUMNS]
