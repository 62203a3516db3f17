"""Keeps a node that lost its disk from running a second cluster (ADR 74).

A node with a pin or a join record (`founding`) never founds a cluster. One that has lost these too
may, so it stops when members of the real cluster claim it. The claim is saved, or a restart would
serve again. The same holds for an old copy that may have forked its own cluster (ADR 103).

Copies of a cluster share its id, and are told apart by their address tokens (ADR 87).
"""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Final

from raftkv.config.schema import Config
from raftkv.errors import IdentityRefusedError, StorageError
from raftkv.seams import Disk
from raftkv.storage.identity import Identity, save_identity
from raftkv.types import Configuration, NodeId
from raftkv.types.addresses import NOT_READDRESSED, Readdressing
from raftkv.types.cluster_ids import RESTORED_REVISION_MIN

# An empty file, whose name ends with the id of the claiming cluster.
_CLAIM: Final = "claimed-by-"
# Likewise, with the id of the directory's own cluster. `raftkv recover` changes that id.
_FORK: Final = "forked-from-"


def check_directory(disk: Disk, pin: str, cluster_id: str, revision: int) -> None:
    """Check that a node may start with a directory of this cluster, which is empty if it has none.

    Raises:
        IdentityRefusedError: The pin names another cluster, or there is none and a claim was saved,
            or a fork was saved.
    """
    if pin and cluster_id not in ("", pin):
        raise IdentityRefusedError(
            f"{disk.path('')} belongs to cluster {cluster_id}, but node.cluster_id is {pin}. If "
            "the directory was restored or recovered, run `raftkv pin --replace --cluster-id "
            f"{cluster_id} CONFIG_FILE`. If the pin is right, move the directory away"
        )
    if disk.exists(_FORK + cluster_id):
        raise _forked(disk, cluster_id)
    if not pin and revision < RESTORED_REVISION_MIN:
        for name in disk.names(""):
            if name.startswith(_CLAIM) and name != _CLAIM + cluster_id:
                raise _claimed(disk, cluster_id, name.removeprefix(_CLAIM))


def _configured(config: Config) -> Readdressing:
    """Return a config's address token, unless it is left over from before a restore."""
    found = Readdressing.of(config.node.address_token, config.members)
    return found if found.is_for(config.node.cluster_id) else NOT_READDRESSED


def token_conflict(config: Config, identity: Identity) -> str:
    """Describe a directory of the pinned cluster that lacks the config's token; else return ""."""
    wanted, saved = _configured(config).token, identity.readdressing.token
    if wanted in ("", saved) or identity.cluster_id not in ("", config.node.cluster_id):
        return ""
    return (
        f"node.address_token is {wanted}, but {config.node.data_dir} has {saved or 'none'}: the "
        "directory is from another copy of the cluster, or `raftkv member readdress` has not "
        "finished on this node"
    )


def with_token(disk: Disk, config: Config, identity: Identity, *, is_new: bool) -> Identity:
    """Give a new directory the config's address token, and check that of any other.

    A new node must not learn the token from a peer: two copies of a cluster may both dial it.

    Raises:
        IdentityRefusedError: The directory has data, and another token than the config.
    """
    if is_new and not identity.cluster_id and identity.readdressing != _configured(config):
        identity = replace(identity, readdressing=_configured(config))
        save_identity(disk, identity)
    if conflict := token_conflict(config, identity):
        raise IdentityRefusedError(conflict)
    return identity


def yields_to(
    claimant: NodeId, config: Config, configuration: Configuration, revision: int
) -> bool:
    """Whether this node must stop when a node of another cluster takes it for a member.

    One of its own members is no claimant: it was added here, and came with the wrong directory.
    """
    return (
        not config.node.cluster_id
        and [voter.id for voter in configuration.voters] == [config.node.id]
        and configuration.member(claimant) is None
        and revision < RESTORED_REVISION_MIN
    )


def save_claim(disk: Disk, own: str, other: str) -> IdentityRefusedError:
    """Record that the cluster `other` claims this node; return the error that stops it."""
    _mark(disk, _CLAIM + other)
    return _claimed(disk, own, other)


def save_fork(disk: Disk, cluster_id: str) -> IdentityRefusedError:
    """Record that this directory may have run apart; return the error that stops the node."""
    _mark(disk, _FORK + cluster_id)
    return _forked(disk, cluster_id)


def _mark(disk: Disk, name: str) -> None:
    with contextlib.suppress(StorageError):
        disk.open(name, create=True).close()
        disk.sync_directory("")


def _forked(disk: Disk, cluster_id: str) -> IdentityRefusedError:
    return IdentityRefusedError(
        f"{disk.path('')} is an old copy from before the cluster grew, and may hold writes that "
        "the other members never got. Save them with `raftkv export FILE --data-dir DIRECTORY`. To "
        f"join the others again, run `raftkv pin --cluster-id {cluster_id} CONFIG_FILE` and move "
        "the directory away. To go on without them instead, see `raftkv recover --help`"
    )


def _claimed(disk: Disk, own: str, other: str) -> IdentityRefusedError:
    text = (
        f"this node is its own only voter, but nodes of cluster {other} count it as their member: "
        f"it has probably lost its disk. To join them again, run `raftkv pin --cluster-id {other} "
        f"CONFIG_FILE` and move {disk.path('')} away"
    )
    if own:
        text += (
            f". That directory holds a second cluster, {own}, and the only copy of what was "
            "written to it; to keep running that one, pin its id instead"
        )
    return IdentityRefusedError(text)
