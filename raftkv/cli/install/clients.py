"""The steps that install a gateway or the backup machine. Both need a running cluster."""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from raftkv.cli.commands.member_machine import cluster_id_of
from raftkv.cli.diagnosis.advice import advice
from raftkv.cli.diagnosis.survey import survey
from raftkv.cli.install import machine
from raftkv.cli.install.machine import Step
from raftkv.cli.install.probes import target_of
from raftkv.cli.waiting import wait_while
from raftkv.deploy import unit_files
from raftkv.deploy.cluster_files import GATEWAY_PROFILE_NAME, HOST_DIRECTORY
from raftkv.deploy.installation import Installation
from raftkv.deploy.pins import write_pin
from raftkv.errors import RaftKvError

_GATEWAY: Final = "raftkv-gateway"
_ARCHIVE: Final = "raftkv-archive"
# The cluster has just answered, so only an election can delay the gateway.
_GATEWAY_S_MAX: Final = 30.0


def gateway_steps(installation: Installation, timeout_s: float) -> Iterator[Step]:
    yield from machine.put_files(installation)
    # At once: if a later step fails, the next run finds no file changed.
    if installation.needs_restart and machine.is_active(_GATEWAY):
        yield machine.command("systemctl", "restart", _GATEWAY, unit=_GATEWAY)
    yield _pin_step(f"{HOST_DIRECTORY}/{GATEWAY_PROFILE_NAME}")
    yield from machine.start(f"{_GATEWAY}.socket")
    yield from machine.start(_GATEWAY)
    yield Step("wait until the gateway is ready", partial(_await_gateway, timeout_s))


def _await_gateway(timeout_s: float) -> None:
    def obstacle() -> str:
        machine.check_active(_GATEWAY)
        status = machine.property_of(_GATEWAY, "StatusText")
        return "" if status.startswith("ready") else status or "no status yet"

    if why := wait_while(obstacle, min(timeout_s, _GATEWAY_S_MAX)):
        raise RaftKvError(f"the gateway runs, but says: {why}")


def store_variables(place: str) -> dict[str, str]:
    """Return the variables of this process that the object store's library reads."""
    if not unit_files.is_object_store(place):
        return {}
    return {name: value for name, value in os.environ.items() if name.startswith("AWS_")}


def backup_steps(installation: Installation, place: str) -> Iterator[Step]:
    is_new = not machine.is_active(_ARCHIVE) or installation.needs_restart
    is_remote = unit_files.is_object_store(place)
    yield from machine.put_files(installation)
    if is_new:
        yield machine.command("systemctl", "stop", _ARCHIVE)
    yield from machine.service_directory(unit_files.CACHE_DIRECTORY if is_remote else place)
    yield _pin_step(unit_files.BACKUP_PROFILE)
    if is_new:
        # In the foreground, because the start of the service shows nothing about the store.
        yield machine.as_service(
            "backup", "follow", f"{place}/archive", "--once", "--key-file", unit_files.BACKUP_KEYS,
            "--profile", unit_files.BACKUP_PROFILE, variables=_service_variables,
        )  # fmt: skip
        yield machine.command("systemctl", "start", "raftkv-backup", unit="raftkv-backup")
    yield from machine.start(_ARCHIVE, "raftkv-backup.timer", "raftkv-verify.timer")


def _service_variables() -> dict[str, str]:
    variables = {"CACHE_DIRECTORY": unit_files.CACHE_DIRECTORY}
    path = Path(unit_files.BACKUP_ENVIRONMENT)
    try:
        with contextlib.suppress(FileNotFoundError):
            words = shlex.split(path.read_text("utf-8"), comments=True)
            variables |= dict(word.split("=", 1) for word in words)
    except ValueError:
        raise RaftKvError(f"{path} must have one NAME=VALUE on each line") from None
    return variables


def _pin_step(profile: str) -> Step:
    return Step(f"log in to the cluster, and pin {profile}", partial(_pin, profile))


def _pin(profile: str) -> None:
    target = target_of(profile)
    try:
        with target.open() as cluster:
            cluster.members()
            cluster_id = cluster_id_of(cluster)
    except RaftKvError as error:
        causes = (f"{note.text}. {note.remedy}" for note in advice(error, target))
        raise RaftKvError("\n".join([str(error), *causes])) from error
    if conflict := survey(target, longest_s=target.deadline_s).conflict:
        raise RaftKvError(conflict)
    if not cluster_id:
        raise RaftKvError("the cluster has no id yet; install all of its nodes first")
    write_pin(profile, cluster_id)
