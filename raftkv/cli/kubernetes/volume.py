"""Decides what a pod does with an empty volume: join, found a cluster, restore, or wait.

Invariants: a volume with data is never changed, and needs neither peers nor the object store. A
prefix serves one cluster: none is founded or restored where another has left objects. A node is
restored once, because the prefix records it before the node can start.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import time
from pathlib import Path, PurePosixPath
from typing import Final

import click

from raftkv import __version__
from raftkv.backup.backup_file import Origin, write_backup
from raftkv.backup.destination import Destination
from raftkv.backup.moment_parser import parse_moment
from raftkv.backup.moments import format_time
from raftkv.backup.newest_users import state_with_newest_users
from raftkv.backup.offline.new_cluster import NewCluster, new_token
from raftkv.backup.offline.replay import NEWEST
from raftkv.backup.records import BackupError
from raftkv.backup.restore import Changes, restored_cluster, set_user, state_at
from raftkv.backup.restored_files import check_empty, remove_unfinished, writing_member
from raftkv.backup.s3.bucket import Prefix
from raftkv.backup.s3.new_object import new_object
from raftkv.backup.source import open_backups
from raftkv.cli import terminal
from raftkv.cli.commands.restore.command import key_file_warnings
from raftkv.cli.diagnosis.survey import survey
from raftkv.cli.kubernetes.release import (
    ARCHIVE,
    GUIDE,
    RESTORE_SOURCE,
    RESTORE_START,
    RESTORED_NODES,
    STORE_DEADLINE_S,
    Release,
    is_nightly_backup,
    read_text,
)
from raftkv.config.schema import Config
from raftkv.deploy.machine_directories import USER_RULES
from raftkv.encoding.text import count_of
from raftkv.errors import RaftKvError
from raftkv.seams import DataKeys
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.storage.identity import IDENTITY_NAME
from raftkv.storage.replacement import RESTORE_MARKER
from raftkv.storage.snapshots import SnapshotStore
from raftkv.system.file_writing import sync_directory

DATA_VOLUME: Final = PurePosixPath("/var/lib/raftkv")
_SURVEY_S_MAX: Final = 5.0
_BLOCK_BYTES: Final = 256 * 1024


def other_data(release: Release, config: Config, volume: Path) -> str:
    """Return why the node must wait, if it would hide the data in another directory of its volume.

    It may start once the cluster has a leader, which refills it.
    """
    directory = Path(config.node.data_dir)
    if (directory / IDENTITY_NAME).exists():
        return ""
    found = min((one.parent for one in volume.rglob(IDENTITY_NAME) if one.is_file()), default=None)
    if found is None or survey(release.target("default"), longest_s=_SURVEY_S_MAX).leader:
        return ""
    return (
        f"{directory} has no node's data, but {found} has, and there is no leader. Set "
        "config.node.data_dir to that directory. For a new cluster, delete the volumes"
    )


def prepare_volume(release: Release, config: Config) -> str:
    """Make the volume fit for the node's start, or return what it has to wait for.

    Raises:
        OSError, RaftKvError: The node must not start.
    """
    directory = Path(config.node.data_dir)
    marker = directory / RESTORE_MARKER
    if is_unfinished := marker.exists():
        remove_unfinished(directory)
        sync_directory(directory)
    elif not _is_empty(directory):
        return ""
    peers = survey(release.target("default"), longest_s=_SURVEY_S_MAX)
    has_member = any(one.cluster for one in peers.nodes)
    # During a restore, the peers that have finished it belong to a cluster without a leader.
    if not (peers.leader or (has_member and not release.restore_from)):
        release.backup_keys()
        with contextlib.closing(release.open_prefix()) as prefix:
            names = {name for name, _ in prefix.objects()}
            has_run = any(is_nightly_backup(one) or one.startswith(f"{ARCHIVE}/") for one in names)
            was_restored = f"{RESTORED_NODES}/{config.node.id}" in names and not is_unfinished
            if release.restore_from and not (has_run or was_restored):
                if RESTORE_START in names:
                    _restore(release, config, prefix, is_first=False)
                elif has_member:
                    return f"another volume still has data; see {GUIDE}#restore-everything"
                elif config.node.id == config.members[0].id:
                    _restore(release, config, prefix, is_first=True)
                else:
                    return f"{config.members[0].id} is to restore {release.restore_source} first"
                return ""
        if (has_run or RESTORE_SOURCE in names) and not has_member:
            raise RaftKvError(
                f"this volume is empty, and no node with data answers, but {release.s3_url} "
                "belongs to a cluster. If all its volumes are lost, restore it with a new s3.url: "
                f"{GUIDE}#restore-everything. A new, empty cluster needs a new s3.url too"
            )
    marker.unlink(missing_ok=True)
    return ""


def _is_empty(directory: Path) -> bool:
    try:
        check_empty(directory)
    except BackupError:
        return False
    return True


def _restore(release: Release, config: Config, prefix: Prefix, *, is_first: bool) -> None:
    disk = RealDisk(config.node.data_dir)
    disk.keys = load_data_keys(config.security.data_key_file)
    # It outlasts a failure, after which the prefix may already list this node.
    Path(config.node.data_dir, RESTORE_MARKER).touch()
    with writing_member(config, disk.keys, waits_for_all=True) as write:
        cluster = (
            _new_start(release, config, disk.keys)
            if is_first
            else _stored_start(release, config, prefix)
        )
        write(cluster)
        if is_first:
            prefix.put(RESTORE_SOURCE, release.restore_source.encode())
            _store_start(disk, config.node.id, prefix.url_of(RESTORE_START), release.backup_keys())
        cluster_id = cluster.configuration.cluster_id
        prefix.put(f"{RESTORED_NODES}/{config.node.id}", cluster_id.encode())
    keys = count_of(cluster.store.status.key_count, "key")
    click.echo(f"Restored {keys} of {release.restore_source} as the new cluster {cluster_id}.")


def _new_start(release: Release, config: Config, data_keys: DataKeys) -> NewCluster:
    """Read the source, and give the chart's users the passwords in the Secret."""
    try:
        moment = parse_moment(release.restore_at) if release.restore_at else NEWEST
    except ValueError as error:
        raise RaftKvError(f"restore.at: {error}") from None
    remedy = "set config.security.data_key_file, or restore.allowUnencrypted=true"
    volumes = Destination("the volumes", data_keys, remedy, release.restores_unencrypted)
    source, keys = release.restore_from, volumes.reading(release.backup_keys())
    backups = open_backups(source, keys, deadline_s=STORE_DEADLINE_S)
    if release.restores_old_users:
        state = state_at(backups, moment)
    else:
        state = state_with_newest_users(backups, moment, backups)
    for warning in (*state.warnings, *key_file_warnings(source, state.header.key_id, keys)):
        terminal.echo_warning(warning)
    click.echo(f"Read revision {state.revision} ({format_time(state.wall_ms)}).")
    for user, rules in USER_RULES.items():
        if user.encode() not in state.store.users.by_name:
            set_user(state.store, user.encode(), f"on {rules}".encode().split())
    passwords = {user.encode(): release.password(user) for user in ("default", *USER_RULES)}
    now_ms = time.time_ns() // 1_000_000
    token = new_token(state.store, config.members, wall_ms=now_ms, random=random.SystemRandom())
    changes = Changes(keeps_ttls=False, passwords=passwords)
    return restored_cluster(state, config.members, token, changes)


def _store_start(disk: RealDisk, node_id: str, url: str, keys: DataKeys) -> None:
    """Upload the restored snapshot for the other nodes, because the source may still grow."""
    snapshots = SnapshotStore(disk)
    meta = snapshots.newest()
    assert meta is not None
    with (
        contextlib.closing(snapshots.open_raw(meta)) as raw,
        contextlib.closing(Prefix(url, STORE_DEADLINE_S)) as target,
        new_object(target, raw.size, replace=False) as stream,
    ):
        origin = Origin(
            node=node_id, version=__version__, taken_ms=meta.log_time_ms, snapshot_bytes=raw.size
        )
        offsets = itertools.count(0, _BLOCK_BYTES)
        write_backup(stream, origin, lambda: raw.read(next(offsets), _BLOCK_BYTES), keys)


def _stored_start(release: Release, config: Config, prefix: Prefix) -> NewCluster:
    url, source = prefix.url_of(RESTORE_START), read_text(prefix, RESTORE_SOURCE)
    (start,) = open_backups(url, release.backup_keys(), deadline_s=STORE_DEADLINE_S)
    configuration = start.header.meta.configuration
    peers = sorted(one.peer for one in configuration.members)
    if source != release.restore_source or peers != sorted(one.peer for one in config.members):
        raise RaftKvError(
            f"{release.s3_url} holds the restore of {source} for {', '.join(peers)}; another "
            "restore needs empty volumes and a new s3.url"
        )
    return NewCluster(start.load(), configuration)
