"""Compares a data directory's addresses with a config, and gives it that config's (ADR 87).

Only the identity changes, in one atomic step. All functions block.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import replace
from typing import NamedTuple

from raftkv.backup.offline.data_dir_reader import locked
from raftkv.backup.offline.skip_entry import OwnersDisk
from raftkv.backup.offline.survey import DirectorySurvey, require_identity, survey_from
from raftkv.config.schema import Config
from raftkv.errors import RaftKvError
from raftkv.replica.cluster import belonging
from raftkv.replica.cluster.address_check import readdress_advice
from raftkv.replica.ports import RandomSource
from raftkv.seams import Disk
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.storage.identity import load_identity, save_identity
from raftkv.storage.read_only import ReadOnlyDisk, ScratchDisk
from raftkv.storage.snapshots import SnapshotStore
from raftkv.types import Configuration
from raftkv.types.addresses import Readdressing

_NO_DATA = (
    "holds no data of a cluster. If it is lost, give the other nodes their addresses, start them, "
    "and write this node's config with `raftkv member config`"
)


class Readdressed(NamedTuple):
    """The result of `readdress`.

    Attributes:
        is_changed: False if the directory had this token already.
        unlisted: Members that the config lacks, which keep their addresses.
    """

    token: str
    before: Configuration
    after: Configuration
    is_changed: bool
    unlisted: list[str]


def address_problem(config: Config) -> str:
    """Say why a node needs `readdress`; return "" if not, or if its directory cannot be read.

    The node may be running.
    """
    if not os.path.isdir(config.node.data_dir):
        return ""
    with contextlib.suppress(RaftKvError, OSError):
        disk = ReadOnlyDisk(config.node.data_dir)
        disk.keys = load_data_keys(config.security.data_key_file)
        found = _read(disk, config)
        return belonging.token_conflict(config, found.identity) or readdress_advice(
            config.node.id, config.members, found.configurations[-1]
        )
    return ""


def readdress(config: Config, token: str, random: RandomSource) -> Readdressed:
    """Give a stopped node the addresses in its config; durable on return.

    Args:
        config: Lists every member at its new addresses.
        token: The result on the first node; empty on that node.
        random: Makes the token unique.

    Raises:
        RaftKvError: Nothing was changed; the message says what to do.
    """
    directory = config.node.data_dir
    with locked(directory, load_data_keys(config.security.data_key_file)) as disk:
        found = _read(disk, config)
        if found.damage:
            raise found.damage[0]
        if config.node.cluster_id not in ("", found.cluster_id):
            raise RaftKvError(
                f"{directory} belongs to cluster {found.cluster_id}, but node.cluster_id is "
                f"{config.node.cluster_id}"
            )
        before, listed = found.configurations[-1], {one.id for one in config.members}
        unlisted = [str(one.id) for one in before.members if one.id not in listed]
        if unlisted and not token:
            raise RaftKvError(
                f"[[members]] lacks {', '.join(unlisted)}: list every member in each node's file. "
                "If this node has missed a removal, begin on another node"
            )
        change = _continued(found, config, token) if token else _begun(found, config, random)
        if change.token == found.identity.readdressing.token:
            # An earlier run may have ended between its rename and its sync.
            OwnersDisk(directory).sync_directory("")
            return Readdressed(change.token, before, before, False, unlisted)
        save_identity(OwnersDisk(directory), replace(found.identity, readdressing=change))
    return Readdressed(change.token, before, change.applied_to(before, 0), True, unlisted)


def _read(disk: Disk, config: Config) -> DirectorySurvey:
    """Read the log, but only the header of the snapshot."""
    if load_identity(disk, node_id=config.node.id) is not None:
        identity = require_identity(disk)
        found = survey_from(disk, identity, SnapshotStore(ScratchDisk(disk)).newest(), [])
        if found.configurations:
            return found
        if found.damage:
            raise found.damage[0]
    raise RaftKvError(f"{disk.path('')} {_NO_DATA}")


def _begun(found: DirectorySurvey, config: Config, random: RandomSource) -> Readdressing:
    saved, stored = found.identity.readdressing, found.configurations[-1]
    last_term = max(found.log.position[0], saved.first_term)
    change = Readdressing.new(found.cluster_id, config.members, last_term, random.getrandbits(48))
    if change.applied_to(stored, 0) != stored:
        return change
    if replace(change, token=saved.token).fits_token:
        return saved
    if saved.token and found.log.position[0] < saved.first_term:
        # The list was corrected for a member that this node has not heard of.
        return change
    raise RaftKvError(
        "[[members]] has the addresses that the cluster uses already: put the new ones there first"
    )


def _continued(found: DirectorySurvey, config: Config, token: str) -> Readdressing:
    change = Readdressing.of(token, config.members)
    if not change.is_for(found.cluster_id):
        raise RaftKvError(f"the token was not made for this node's cluster, {found.cluster_id}")
    if not change.fits_token:
        raise RaftKvError(
            "the token is mistyped, or was made for other [[members]]: all files must list the "
            "same ids and addresses"
        )
    if token != found.identity.readdressing.token and found.log.position[0] >= change.first_term:
        raise RaftKvError(
            "this node has run under another token that is at least as new. If it belongs with "
            "the others, run the command here without --token, and give them the token it prints"
        )
    return change
