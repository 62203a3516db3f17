"""`raftkv member`: list and change the members, and set up a node that joins.

A change that is not possible yet (a learner is catching up, or another change is in progress) is
retried until the deadline. `add` obtains and writes the config before it changes the cluster, so
a config that is invalid or cannot be written adds no member. Only `readdress` needs no running
cluster.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import shlex
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.commands.nodes.node import OVERRIDES, load_file, refuse
from raftkv.cli.diagnosis.causes import Cause, ProbeFailure
from raftkv.cli.diagnosis.probe import ANSWER_S_MAX, reach
from raftkv.cli.options import Target, target_options
from raftkv.cli.terminal import Cell
from raftkv.client.protocol import split_address
from raftkv.client.status import status_from_reply
from raftkv.errors import (
    CommandError,
    ConfigError,
    DefiniteError,
    DirectoryInUseError,
    NoLeaderError,
    RaftKvError,
    RequestError,
)

_STANDARD_OUTPUT = "-"
_POLL_S = 0.1
_HIDDEN = ("disk_id", "admitted")
_ADDED = {
    "learner": "{node} is a learner now; let it vote with `raftkv member promote {node}`",
    "observer": "{node} is an observer now",
    "witness": "{node} is a witness now; it votes once it has caught up",
}
_CONFIG_CHANGES = click.option(
    "--set", "overrides", multiple=True, metavar="SECTION.KEY=VALUE",
    help="Change one setting in the node's config; may be repeated.",
)  # fmt: skip

_DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)
_DIRECTORY_HELP = "The directory from `raftkv init --hosts`; write DIR/NODE for `raftkv install`."


@click.group()
def member() -> None:
    """List and change the members of the cluster."""


@member.command("list")
@target_options
def list_members(target: Target) -> None:
    """List the members with their addresses and roles."""
    with target.open() as client:
        members = client.members()
    if target.json:
        terminal.echo_json(members)
        return
    columns = list(dict.fromkeys(name for one in members for name in one if name not in _HIDDEN))
    # Last, so that the other columns stay where scripts expect them.
    columns.sort(key=lambda name: name == "role")
    rows = [[_member_cell(name, one.get(name)) for name in columns] for one in members]
    terminal.echo_table([name.replace("_", " ") for name in columns], rows)
    end_s = time.monotonic() + ANSWER_S_MAX
    for one in members:
        address = str(one.get("client") or "")
        # As when a name was corrected in the files, the profile among them.
        is_unlisted = address not in ("", *target.addresses) and _has_host_name(address)
        if is_unlisted and reach(address, end_s=end_s) == ProbeFailure(Cause.UNKNOWN_HOST):
            terminal.echo_warning(
                f"{address} does not resolve here. If it is wrong, correct it with "
                f"`raftkv member move {one['id']} CLIENT PEER --nodes CLIENT`; no config file "
                "changes this list"
            )


def _has_host_name(address: str) -> bool:
    return not re.fullmatch(r"(\[.*\]|[\d.]+):\d+", address)


def _member_cell(name: str, value: Any) -> Cell:
    """Format one member field for the table; flags become yes or no."""
    if name in ("voter", "leader", "connected") and value is not None:
        return ("yes", "green") if int(value) else "no"
    return "-" if value in (None, "") else str(value)


@member.command("add")
@click.argument("node")
@click.argument("client")
@click.argument("peer")
@click.option("--role", type=click.Choice(list(_ADDED)), default="learner", show_default=True,
              help="An observer never votes; a witness votes but holds no keys.")  # fmt: skip
@click.option("--write-config", "path", metavar="FILE",
              help="Write the node's config to a new FILE; - prints it.")  # fmt: skip
@click.option("--dir", "directory", type=_DIRECTORY, metavar="DIR", help=_DIRECTORY_HELP)
@_CONFIG_CHANGES
@click.option("--wait", is_flag=True, help="Wait until the node runs and has caught up.")
@click.option("--promote", is_flag=True, help="Wait, then make the learner a voter.")
@click.option("--timeout", type=click.FloatRange(min=0.001), default=3600.0, metavar="SECONDS",
              show_default=True, help="Stop waiting after this time.")  # fmt: skip
@partial(target_options, profile_in="directory")
def add_member(
    node: str, client: str, peer: str, role: str, path: str | None, overrides: tuple[str, ...],
    wait: bool, promote: bool, timeout: float, directory: Path | None, target: Target,
) -> None:  # fmt: skip
    """Add NODE, by default as a learner, which receives data but does not vote.

    CLIENT and PEER are its HOST:PORT addresses for clients and for other nodes. Its config has the
    leader's settings, the cluster id and no secret; the output says which files to copy. With
    --dir it gets all files and a certificate, and `raftkv install` makes a learner vote.
    """
    if promote and role != "learner":
        raise click.UsageError(f"--promote is for a learner, not for --role {role}")
    if directory is not None and (path is not None or wait or promote):
        raise click.UsageError("--dir takes none of --write-config, --wait and --promote")
    if directory is not None:
        _add_machine(node, client, peer, role, directory, overrides, target)
        return
    if overrides and path is None:
        raise click.UsageError("--set needs --write-config or --dir")
    result: dict[str, Any] = {"member": node, "change": "add", "done": True}

    def say(text: str) -> None:
        click.echo(text, err=target.json or path == _STANDARD_OUTPUT)

    with target.open() as cluster:
        text, steps = "", list[str]()
        if path is not None:
            text = cluster.member_config(node, client, peer, role=role)
            text, steps = _checked(text, [*_pin(cluster), *overrides])
        with _new_file(path, text):
            cluster.member_add(node, client, peer, role=role)
        if not target.json:
            say(f"{node} is a learner now" if promote else _ADDED[role].format(node=node))
        _warn_if_unreachable(node, client, peer)
        if path is not None:
            result |= _show_config(node, text, steps, path, target, say)
        elif terminal.is_terminal() and not target.json:
            click.echo(f"`raftkv member config {node}` prints its config file", err=True)
        if wait or promote:
            say(f"Waiting for {node} to start and catch up ...")
            try:
                finish_joining(cluster, node, promote=promote, timeout_s=timeout)
            except KeyboardInterrupt:
                raise RaftKvError(f"stopped waiting; {node} remains a member") from None
            result |= {"caught_up": True, "promoted": promote}
            say(f"{node} votes now" if promote else f"{node} has caught up")
    if target.json:
        terminal.echo_json(result)


def _add_machine(
    node: str, client: str, peer: str, role: str, directory: Path, overrides: Sequence[str],
    target: Target,
) -> None:  # fmt: skip
    with target.open() as cluster:
        text = cluster.member_config(node, client, peer, role=role)
        steps = _write_directory(cluster, text, overrides, directory, is_joining=True)
        cluster.member_add(node, client, peer, role=role)
    _warn_if_unreachable(node, client, peer)
    _show_steps(node, "add", steps, target)


@member.command("replace")
@click.argument("node")
@click.option("--dir", "directory", type=_DIRECTORY, required=True, metavar="DIR",
              help=_DIRECTORY_HELP)  # fmt: skip
@_CONFIG_CHANGES
@partial(target_options, profile_in="directory")
def replace_member(node: str, directory: Path, overrides: tuple[str, ...], target: Target) -> None:
    """Write the files of a machine that takes the place of the lost member NODE.

    The member must be stopped, and the others a healthy majority. The new machine has the member's
    addresses; `member move` changes them.
    """
    from raftkv.cli.commands.cluster.member_machine import check_replaceable
    from raftkv.deploy.machine_directories import JOINING_NAME

    check_replaceable(target, node)
    with target.open() as cluster:
        text = cluster.member_config(node)
        # It may have been lost before its first `install` had ended.
        is_joining = (directory / node / JOINING_NAME).exists() and any(
            one["id"] == node and not one["voter"] for one in cluster.members()
        )
        steps = _write_directory(cluster, text, overrides, directory, is_joining=is_joining)
    _show_steps(node, "replace", steps, target)


def _write_directory(
    cluster: Client[bytes], text: str, overrides: Sequence[str], directory: Path,
    *, is_joining: bool,
) -> list[str]:  # fmt: skip
    from raftkv.cli.commands.cluster.member_machine import write_directory

    text, _ = _checked(text, [*_pin(cluster), *overrides])
    try:
        return write_directory(directory, text, is_joining=is_joining)
    except ConfigError as error:
        refuse(error)


def _show_steps(node: str, change: str, steps: list[str], target: Target) -> None:
    if target.json:
        terminal.echo_json({"member": node, "change": change, "steps": steps})
        return
    copy, install = steps
    click.echo(f"Wrote the files of {node}. Copy them:\n  {copy}\nOn that machine:\n  {install}")


def _warn_if_unreachable(node: str, *addresses: str) -> None:
    """Warn about hosts that look mistyped. A closed port is normal: the node starts later."""
    for host, address in {split_address(one)[0]: one for one in addresses}.items():
        failure = reach(address, end_s=time.monotonic() + ANSWER_S_MAX)
        if failure is not None and failure.cause is not Cause.REFUSED:
            terminal.echo_warning(
                f"{host}: {failure.text}. If the address is wrong, correct it with "
                f"`raftkv member move {node} CLIENT PEER`"
            )


@member.command("config")
@click.argument("node")
@click.option("--write-config", "path", metavar="FILE", default=_STANDARD_OUTPUT,
              help="Write it to a new FILE instead.")  # fmt: skip
@click.option("--force", is_flag=True, help="Replace FILE, and keep its owner and mode.")
@_CONFIG_CHANGES
@target_options
def member_config(
    node: str, path: str, force: bool, overrides: tuple[str, ...], target: Target
) -> None:
    """Print a config file for the member NODE, with the leader's settings."""
    if force and path == _STANDARD_OUTPUT:
        raise click.UsageError("--force needs --write-config FILE")
    exists = path != _STANDARD_OUTPUT and os.path.exists(path)
    if exists and not force:
        refuse(ConfigError([f"{path}: cannot be created: File exists; --force replaces it"]))
    with target.open() as cluster:
        text, steps = _checked(cluster.member_config(node), [*_pin(cluster), *overrides])
    if exists:
        _replace_config(path, node, text)
    with _new_file(None if exists else path, text):
        shown = _show_config(
            node, text, steps, path, target, lambda line: click.echo(line, err=True)
        )
    if target.json:
        terminal.echo_json({"member": node, **shown})


def _pin(cluster: Client[bytes]) -> list[str]:
    """Return the setting that pins a config to the cluster; none if it has no id yet."""
    from raftkv.cli.commands.cluster.member_machine import cluster_id_of

    cluster_id = cluster_id_of(cluster)
    return [f"node.cluster_id={cluster_id}"] if cluster_id else []


def _checked(text: str, overrides: Sequence[str]) -> tuple[str, list[str]]:
    """Return a config with the overrides applied, and the files it needs; exit if it is invalid."""
    from raftkv.config.joining import files_to_provide
    from raftkv.config.loader import parse_config
    from raftkv.config.writer import render_config

    try:
        config = parse_config(text, source="the new config", overrides=overrides).config
    except ConfigError as error:
        refuse(ConfigError([*error.problems, "correct it with --set SECTION.KEY=VALUE"]))
    return render_config(config), files_to_provide(config)


@contextlib.contextmanager
def _new_file(path: str | None, text: str) -> Iterator[None]:
    """Write a config file, and delete it again if the block fails definitely."""
    if path is None or path == _STANDARD_OUTPUT:
        yield
        return
    try:
        with open(path, "x", encoding="utf-8") as file:
            file.write(text)
    except OSError as error:
        refuse(ConfigError([f"{path}: cannot be created: {error.strerror or error}"]))
    try:
        yield
    except DefiniteError:
        Path(path).unlink()
        raise


def _replace_config(path: str, node: str, text: str) -> None:
    """Replace the config of this node, but no other file, and name the settings that change."""
    import tomllib

    from raftkv.config.loader import SECTIONS, SETTINGS
    from raftkv.config.pins import read_pin_file
    from raftkv.system.file_writing import replace_file

    try:
        file = read_pin_file(path)
        if file.is_profile or file.document.get("node", {}).get("id", node) != node:
            raise ConfigError([f"{path}: is not the config of {node}"])
        replace_file(path, text.encode(), mode=stat.S_IMODE(os.stat(path).st_mode))
    except ConfigError as error:
        refuse(ConfigError([*error.problems, "to replace it all the same, move it away"]))
    except OSError as error:
        refuse(ConfigError([f"{path}: cannot be written: {error.strerror or error}"]))
    new = tomllib.loads(text)
    for section in SECTIONS:
        table = file.document.get(section)
        for name, value in table.items() if isinstance(table, dict) else ():
            setting = SETTINGS.get(f"{section}.{name}")
            now = new.get(section, {}).get(name, setting and setting.default)
            if now != value and now != (tuple(value) if isinstance(value, list) else value):
                click.echo(f"{section}.{name} was {value!r}, and is {now!r} now", err=True)


def _show_config(
    node: str, text: str, steps: list[str], path: str, target: Target, say: Callable[[str], None]
) -> dict[str, Any]:
    """Print the config if requested, and how to start the node; return the fields for JSON."""
    is_printed = path == _STANDARD_OUTPUT
    start = f"raftkv start --config {'FILE' if is_printed else path}"
    if not target.json:
        if is_printed:
            click.echo(text, nl=False)
        else:
            say(f"Wrote {path}")
        say(f"On the machine of {node}:")
        for step in (*steps, start):
            say(f"  {step}")
    return {"config": text, "steps": [*steps, start]}


def finish_joining(cluster: Client[bytes], node: str, *, promote: bool, timeout_s: float) -> None:
    """Wait until the node counts as a member and has the leader's log; then promote it if asked.

    Only the leader is asked, because the new node may be unreachable from here.

    Raises:
        RaftKvError: The time is up, or the node was removed meanwhile.
    """
    end_s = time.monotonic() + timeout_s
    goal_index = 0
    while True:
        try:
            last_index, seen = _as_the_leader_sees(cluster, node)
            if seen.get("connected") and seen.get("admitted", 1):
                # Fixed once, because under load every follower lags a little.
                goal_index = goal_index or last_index
                behind = goal_index - seen.get("match_index", 0)
                reason = f"it has {behind} entries to go" if behind > 0 else ""
                if seen.get("role") == "witness" and not seen["voter"]:
                    reason = reason or "it does not vote yet"
            else:
                reason = "it has not connected to the leader"
            # An earlier attempt with an unknown outcome may have promoted it.
            if not reason and promote and not seen["voter"]:
                cluster.member_promote(node)
        except CommandError:
            raise
        except RequestError as error:
            reason = str(error)
        if not reason:
            return
        if time.monotonic() >= end_s:
            advice = f"; promote it later with `raftkv member promote {node}`" if promote else ""
            raise RaftKvError(
                f"{node} was added, but is not ready after {timeout_s:g} s: {reason}{advice}"
            )
        time.sleep(_POLL_S)


def _as_the_leader_sees(cluster: Client[bytes], node: str) -> tuple[int, dict[str, Any]]:
    """Return the leader's last log index, and its `RAFT MEMBERS` entry for a node."""
    status = status_from_reply("", cluster.execute("RAFT", "STATUS"))
    if not status.is_leader and status.leader_address:
        cluster = cluster.node(status.leader_address)
        status = status_from_reply("", cluster.execute("RAFT", "STATUS"))
    if not status.is_leader:
        raise NoLeaderError("no leader is elected")
    for seen in cluster.members():
        if seen["id"] == node:
            return status.last_index, seen
    raise CommandError(f"ERR {node} is no longer a member")


def _change(
    target: Target, kind: str, node: str, change: Callable[[Client[bytes]], None], *, done: str
) -> None:
    """Request one membership change and print the result."""
    with target.open() as client:
        change(client)
    if target.json:
        terminal.echo_json({"member": node, "change": kind, "done": True})
    else:
        click.echo(done)


@member.command("promote")
@click.argument("node")
@target_options
def promote_member(node: str, target: Target) -> None:
    """Make the learner NODE a voter once it has caught up; waits until --deadline."""
    _change(target, "promote", node, lambda it: it.member_promote(node), done=f"{node} votes now")


@member.command("demote")
@click.argument("node")
@target_options
def demote_member(node: str, target: Target) -> None:
    """Turn the voter NODE into a learner."""
    done = f"{node} is a learner now"
    _change(target, "demote", node, lambda it: it.member_demote(node), done=done)


@member.command("remove")
@click.argument("node")
@target_options
def remove_member(node: str, target: Target) -> None:
    """Remove NODE from the cluster; that node's process exits with code 7."""
    done = f"{node} is no longer a member"
    _change(target, "remove", node, lambda it: it.member_remove(node), done=done)


@member.command("move")
@click.argument("node")
@click.argument("client")
@click.argument("peer")
@target_options
def move_member(node: str, client: str, peer: str, target: Target) -> None:
    """Change the addresses of NODE to CLIENT and PEER (each HOST:PORT)."""
    done = f"{node} has new addresses"
    _change(target, "move", node, lambda it: it.member_move(node, client, peer), done=done)
    _warn_if_unreachable(node, client, peer)


@member.command("readdress")
@click.option("--config", "-c", "path", required=True, metavar="FILE", help="The node's config.")
@click.option("--token", metavar="TOKEN", help="What the command printed on the first node.")
@OVERRIDES
def readdress_members(path: str, token: str | None, overrides: tuple[str, ...]) -> None:
    """Give all members the addresses in a stopped node's config file.

    Run it on one node, then on each other one with the token that it prints. The cluster keeps its
    id and data. Nodes with that token link only with each other, so a copy of a cluster stays apart
    from its original. The token and the cluster id are also written into FILE.
    """
    from raftkv.backup.offline.readdress import readdress
    from raftkv.config.pins import write_settings

    if token is not None and not token.strip():
        raise click.UsageError("--token is empty; leave it out only on the first node.")
    config = load_file(path, overrides).config
    try:
        done = readdress(config, (token or "").strip().lower(), random.SystemRandom())
    except ConfigError as error:
        refuse(error)
    except DirectoryInUseError as error:
        raise click.ClickException(f"{error}; stop the node first") from error
    except (RaftKvError, OSError) as error:
        raise click.ClickException(str(error)) from error
    settings = {"cluster_id": done.after.cluster_id, "address_token": done.token}
    try:
        write_settings(path, settings)
    except ConfigError as error:
        lines = " and ".join(f'{key} = "{value}"' for key, value in settings.items())
        terminal.echo_warning(f"{error.problems[0]}. Before you start, put {lines} under [node]")
    if done.unlisted:
        terminal.echo_warning(
            f"[[members]] lacks {', '.join(done.unlisted)}. Unless this node has missed a removal, "
            "list every member in all files, and begin again on this node"
        )
    rows: list[list[terminal.Cell]] = [
        [new.id, new.client, new.peer, "the same" if new == old else f"{old.client} {old.peer}"]
        for old, new in zip(done.before.members, done.after.members, strict=True)
    ]
    terminal.echo_table(("id", "client", "peer", "before"), rows)
    state = "has these addresses now" if done.is_changed else "had these addresses already"
    click.echo(f"{config.node.id} {state}, and links only with nodes that have the same token.")
    if token is None:
        click.echo("On each other node, with its own file, before you start it:")
        click.echo(f"  raftkv member readdress --config {shlex.quote(path)} --token {done.token}")
