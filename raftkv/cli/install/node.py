"""The steps that install a node.

Invariants: no data is deleted, and a running node is not restarted.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import click

from raftkv.cli import terminal
from raftkv.cli.commands.cluster.member import finish_joining
from raftkv.cli.commands.cluster.member_machine import check_replaceable
from raftkv.cli.commands.nodes.pin import pin_from_data
from raftkv.cli.diagnosis.probe import ANSWER_S_MAX, reach
from raftkv.cli.diagnosis.survey import survey
from raftkv.cli.install import machine
from raftkv.cli.install.machine import Step
from raftkv.cli.install.probes import readiness, target_of
from raftkv.cli.waiting import wait_while
from raftkv.config.addresses import local_address
from raftkv.config.loader import load_config
from raftkv.config.schema import split_address
from raftkv.deploy.cluster_files import HOST_CONFIG, HOST_DIRECTORY, PROFILE_NAME
from raftkv.deploy.installation import Action, Installation
from raftkv.deploy.machine_directories import JOINING_NAME
from raftkv.deploy.unit_files import awaited_mount
from raftkv.errors import ConfigError, RaftKvError
from raftkv.storage.disk import LOCK_NAME
from raftkv.storage.identity import IDENTITY_NAME, read_identity
from raftkv.storage.read_only import ReadOnlyDisk
from raftkv.storage.replacement import RESTORE_MARKER
from raftkv.system.file_writing import sync_directory
from raftkv.types import MemberRole

_PROFILE = f"{HOST_DIRECTORY}/{PROFILE_NAME}"


class NodeInstaller:
    """Installs one node. After its steps, `outcome` says where the node stands."""

    def __init__(
        self, directory: Path, installation: Installation, *, rejoins: bool, timeout_s: float
    ) -> None:
        assert installation.config is not None
        self._directory = directory
        self._installation = installation
        self._config = installation.config
        self._id = self._config.node.id
        self._data = Path(self._config.node.data_dir)
        self._rejoins = rejoins
        self._timeout_s = timeout_s
        self._was_running = machine.is_active("raftkv")
        self._reached = {self._id}
        self._role = self.outcome = ""

    def steps(self) -> Iterator[Step]:
        """Yield the steps, or raise `RaftKvError` if the data directory rules them out."""
        self._warn_if_elsewhere()
        if self._rejoins:
            self._check_rejoining()
            if self._data.is_dir():
                if Path("/etc/systemd/system/raftkv.service").exists():
                    # It may be waiting for its next automatic restart.
                    yield machine.command("systemctl", "stop", "raftkv")
                yield Step(f"move the files of {self._data} to {self._data}.old.*", self._move_data)
        else:
            self._check_data()
        yield from machine.put_files(self._installation)
        yield from machine.service_directory(str(self._data))
        names = {path.name for path in self._data.glob("*")} - {"lost+found"}
        if (IDENTITY_NAME in names or names == {LOCK_NAME}) and not self._was_running:
            # As after a restore by root, even one that failed.
            yield machine.command("chown", "-R", f"{machine.USER}:", f"{self._data}/")
        yield machine.as_service("config", "check", "--strict", HOST_CONFIG)
        yield from machine.start("raftkv", "raftkv-pin")
        yield Step(f"wait for {self._id}, and pin its files once it has a cluster", self._finish)

    def _warn_if_elsewhere(self) -> None:
        host = split_address(self._config.own_member.peer)[0]
        with contextlib.suppress(OSError):
            for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
                with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
                    probe.bind(address)
                    return
        terminal.echo_warning(f"{self._id} belongs on {host}, which is no address of this machine")

    def _check_data(self) -> None:
        if (self._data / RESTORE_MARKER).exists():
            raise RaftKvError(f"a restore or --rejoin has not finished in {self._data}; repeat it")
        with contextlib.suppress(ConfigError):
            used = Path(load_config(HOST_CONFIG).config.node.data_dir)
            if used.resolve() != self._data.resolve() and (used / IDENTITY_NAME).exists():
                raise RaftKvError(
                    f"the installed node has its data in {used}, but this config names "
                    f"{self._data}. Correct node.data_dir, or stop the node and move the data"
                )
        identity = read_identity(ReadOnlyDisk(str(self._data))) if self._data.is_dir() else None
        if identity is None:
            self._check_mounted()
        pin = self._installation.cluster_id
        if identity is not None and identity.node_id != self._id:
            owner = f"the node {identity.node_id}, not to {self._id}"
        elif identity is not None and pin and identity.cluster_id not in ("", pin):
            owner = f"cluster {identity.cluster_id}, not to {pin}"
        else:
            return
        raise RaftKvError(
            f"{self._data} belongs to {owner}. If this is the right machine, stop the node and "
            f"move that directory away{', or add --rejoin' if pin else ''}"
        )

    def _check_mounted(self) -> None:
        """Refuse to start the node as a new one on the empty directory below its missing disk."""
        for file in self._installation.files:
            mount = awaited_mount(file.path.read_bytes()) if file.action is Action.REPLACE else ""
            is_above = mount and self._data.resolve().is_relative_to(mount)
            if is_above and not Path(awaited_mount(file.data) or "/").is_relative_to(mount):
                raise RaftKvError(
                    f"the installed node has its data on {mount}, which is not mounted. Mount it; "
                    f"if that disk is gone for good, delete {file.path}"
                )

    def _check_rejoining(self) -> None:
        if self._was_running:
            raise RaftKvError("the node still runs; stop it first, or leave out --rejoin")
        if not (pin := self._installation.cluster_id):
            raise RaftKvError("--rejoin needs a pinned config, as `raftkv member replace` writes")
        target = replace(target_of(self._directory / PROFILE_NAME), cluster_id=pin)
        check_replaceable(target, self._id)

    def _move_data(self) -> None:
        """Move the files, not the directory, which may be a mount point."""
        data, marker = self._data, self._data / RESTORE_MARKER
        # No node starts with this file, so none starts on half of its data.
        marker.touch()
        sync_directory(data)
        if names := set(os.listdir(data)) - {"lost+found", RESTORE_MARKER}:
            old = tempfile.mkdtemp(prefix=f"{data.name}.old.", dir=data.parent)
            for name in names:
                shutil.move(data / name, old)
        os.sync()
        marker.unlink()

    def _absent_peers(self, obstacle: str) -> list[str]:
        """Return the members that have yet to be installed before there can be a leader."""
        if not any(cause in obstacle for cause in ("founding:", "no leader:")):
            return []
        members = self._config.members
        for one in members:
            # Only until it answers, because a peer logs each such connection.
            if one.id not in self._reached and not reach(
                one.peer, end_s=time.monotonic() + ANSWER_S_MAX
            ):
                self._reached.add(one.id)
        absent = [str(one.id) for one in members if one.id not in self._reached]
        if "founding:" in obstacle:
            return absent
        voters = [one.id not in absent for one in members if one.voter]
        # A restored node has its data, and waits only for a majority.
        return absent if "not admitted:" not in obstacle and 2 * sum(voters) <= len(voters) else []

    def _finish(self) -> None:
        config, absent = self._config, list[str]()

        def obstacle() -> str:
            machine.check_active("raftkv")
            admin = local_address(config.listen.admin)
            found, self._role = readiness(admin, tls=config.tls.admin != "off")
            absent[:] = self._absent_peers(found)
            return "" if absent else found

        if why := wait_while(obstacle, self._timeout_s):
            raise RaftKvError(f"{self._id} runs, but is not ready: {why}")
        if absent:
            self._warn_if_elsewhere()
            self.outcome = (
                f"{self._id} runs, but has no leader yet: it cannot reach {', '.join(absent)}. "
                "Install the other nodes."
            )
        else:
            cluster_id = pin_from_data([_PROFILE, HOST_CONFIG])
            self._join()
            self._warn_if_listed_elsewhere()
            self.outcome = f"{self._id} is ready in cluster {cluster_id}, as {self._role}."
            if self._role == MemberRole.LEARNER.value:
                self.outcome += f" It votes only after `raftkv member promote {self._id}`."
        if self._was_running and self._installation.needs_restart:
            self.outcome += "\nIt was not restarted. For the new files: systemctl restart raftkv"

    def _warn_if_listed_elsewhere(self) -> None:
        """Compare host names too, which the node does not: two names may mean one machine."""
        own = self._config.own_member
        with contextlib.suppress(RaftKvError, click.UsageError):
            for one in survey(target_of(_PROFILE), longest_s=ANSWER_S_MAX).members:
                if one["id"] == own.id and (one["client"], one["peer"]) != (own.client, own.peer):
                    terminal.echo_warning(
                        f"the cluster lists {own.id} at {one['client']} and {one['peer']}, which "
                        "no config file changes. If this config is right, run `raftkv member move "
                        f"{own.id} {own.client} {own.peer} --nodes {own.client} "
                        f"--profile {_PROFILE}`"
                    )

    def _join(self) -> None:
        if (marker := self._directory / JOINING_NAME).exists():
            promotes = self._config.own_member.role is MemberRole.VOTER
            with target_of(_PROFILE).open() as cluster:
                finish_joining(cluster, self._id, promote=promotes, timeout_s=self._timeout_s)
            self._role = self._config.own_member.role.value
            # A later run must not undo a `member demote`. The directory may be read-only.
            with contextlib.suppress(OSError):
                marker.unlink()
