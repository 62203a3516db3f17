"""`raftkv pin`: ties config files and profiles to one cluster.

All files are checked before the first is changed. An id that the operator did not type is written
only to files that describe the cluster which gave it.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from raftkv.cli import terminal
from raftkv.cli.diagnosis import findings
from raftkv.cli.diagnosis.survey import Survey, survey
from raftkv.cli.options import Target, offline_if
from raftkv.cli.profile import read_profile
from raftkv.client.protocol import parse_addresses
from raftkv.config.join_record import record_path
from raftkv.config.pins import PinFile, read_pin_file, write_pin
from raftkv.deploy.machine_directories import pinnable_files
from raftkv.errors import ConfigError, RaftKvError
from raftkv.storage.identity import read_identity
from raftkv.storage.read_only import ReadOnlyDisk
from raftkv.types.cluster_ids import RESTORED_REVISION_MIN

_POLL_S = 0.5
_BY_HAND = "Nothing was changed; --cluster-id ID chooses the cluster"


@click.command()
@click.argument("paths", nargs=-1, required=True, metavar="FILE...")
@click.option("--replace", "replaces", is_flag=True, help="Change a pin of another cluster.")
@click.option("--wait", "waits", is_flag=True, default=None,
              help="Wait for the id in the node's data directory; keep existing pins.")  # fmt: skip
@offline_if("cluster_id", "waits", profile_in="paths")
def pin(paths: tuple[str, ...], replaces: bool, waits: bool | None, target: Target) -> None:
    """Write the cluster's id into config files and profiles.

    A pinned node never founds a cluster, even with an empty disk, and a pinned profile reaches no
    other cluster. The running cluster is asked for its id, unless --cluster-id gives it. A
    directory from `raftkv init --hosts` stands for all of its files, and its profile is used.
    """
    if waits and (replaces or target.cluster_id or target.json):
        raise click.UsageError("--wait takes none of --replace, --cluster-id and --json.")
    paths = tuple(
        one for path in paths for one in [*map(str, pinnable_files(Path(path)))] or [path]
    )
    try:
        if waits:
            click.echo(f"the node is pinned to cluster {pin_from_data(paths)}")
            return
        files = [read_pin_file(path) for path in paths]
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
    if target.cluster_id and not target.is_pinned_by_profile:
        cluster_id = target.cluster_id
    else:
        cluster_id = _ask(replace(target, cluster_id=None) if replaces else target, files)
    for file in files:
        if file.pin.strip().lower() not in ("", cluster_id) and not replaces:
            raise RaftKvError(
                f"{file.path} is pinned to cluster {file.pin}, not to {cluster_id}. Nothing was "
                "changed; after a restore or a recovery, add --replace"
            )
    for file in files:
        write_pin(file.path, cluster_id)
        # The pin does its work now, and is all that has to go before an empty cluster can begin.
        with contextlib.suppress(OSError):
            record_path(file.path).unlink()
        if not target.json:
            state = "was already" if file.pin == cluster_id else "is now"
            click.echo(f"{file.path} {state} pinned to cluster {cluster_id}")
        if other := _other_data(file, cluster_id):
            terminal.echo_warning(f"{other}; the node will not start with that directory")
    if target.json:
        changed = [file.path for file in files if file.pin != cluster_id]
        terminal.echo_json({"cluster_id": cluster_id, "changed": changed})


def pin_from_data(paths: Sequence[str]) -> str:
    """Wait until a node has a cluster id, write it into its unpinned files, and return it.

    Raises:
        ConfigError: The files are not one config and any number of profiles.
        IdentityRefusedError: Another cluster has claimed the node, which a pin would overrule.
    """
    from raftkv.config.loader import load_config
    from raftkv.replica.cluster.belonging import check_directory

    configs = [path for path in paths if not read_pin_file(path).is_profile]
    if len(configs) != 1:
        raise ConfigError(["--wait needs the config file of exactly one node"])
    node = load_config(configs[0], environment=os.environ).config.node
    cluster_id = node.cluster_id
    while not cluster_id:
        disk = ReadOnlyDisk(node.data_dir) if os.path.isdir(node.data_dir) else None
        if disk and (identity := read_identity(disk)) and (cluster_id := identity.cluster_id):
            check_directory(disk, "", cluster_id, revision=0)
        else:
            time.sleep(_POLL_S)
    for path in paths:
        if not read_pin_file(path).pin:
            write_pin(path, cluster_id)
    return cluster_id


def _ask(target: Target, files: list[PinFile]) -> str:
    """Return the id of the running cluster, if there is no doubt that the files mean it."""
    found = survey(target, longest_s=target.deadline_s)
    if found.conflict:
        target.fail(RaftKvError(f"{found.conflict}. {_BY_HAND}"))
    if found.leader is None:
        problem = f"{findings.headline(found)[0]}. {_BY_HAND}"
        target.fail(RaftKvError(problem), findings.notes(found, target))
    # The real cluster may be down, while a node that lost its disk answers.
    if strays := findings.strays(found, target):
        target.fail(RaftKvError(f"not all given nodes belong to this cluster. {_BY_HAND}"), strays)
    cluster_id = found.cluster_id
    if not cluster_id:
        raise RaftKvError(f"the nodes do not name their cluster. {_BY_HAND}")
    is_restored = found.leader.status.fields.get("revision", 0) >= RESTORED_REVISION_MIN
    for file in files:
        if file.pin.strip().lower() not in ("", cluster_id) and not is_restored:
            raise RaftKvError(
                f"{file.path} is pinned to cluster {file.pin}, and {cluster_id} was neither "
                f"restored nor recovered: a node that lost its disk may have founded it. {_BY_HAND}"
            )
        if other := _other_data(file, cluster_id):
            raise RaftKvError(f"{other}, but the nodes belong to {cluster_id}. {_BY_HAND}")
        if not _describes(file, found, target):
            raise RaftKvError(
                f"{file.path} names no node of cluster {cluster_id}, which answered at "
                f"{found.leader.status.address}. Nothing was changed; give --nodes, --profile or "
                "--cluster-id"
            )
    return cluster_id


def _describes(file: PinFile, found: Survey, target: Target) -> bool:
    """Whether a file has the address of one of the cluster's nodes."""
    known = {*target.addresses, *(status.address for status in found.statuses)}
    known -= {stray.status.address for stray in found.strays}
    known |= {str(member.get(kind)) for member in found.members for kind in ("client", "peer")}
    if file.is_profile:
        return not known.isdisjoint(parse_addresses(read_profile(file.path).nodes))
    members = file.document.get("members")
    tables = [one for one in members if isinstance(one, dict)] if isinstance(members, list) else []
    return any(str(one.get(kind, "")) in known for one in tables for kind in ("client", "peer"))


def _other_data(file: PinFile, cluster_id: str) -> str:
    """Describe a config's data directory, if it can be read and belongs to another cluster."""
    path = file.document.get("node", {}).get("data_dir")
    if isinstance(path, str) and os.path.isdir(path):
        with contextlib.suppress(RaftKvError, OSError):
            identity = read_identity(ReadOnlyDisk(path))
            if identity is not None and identity.cluster_id not in ("", cluster_id):
                return f"{path}, of {file.path}, belongs to cluster {identity.cluster_id}"
    return ""
