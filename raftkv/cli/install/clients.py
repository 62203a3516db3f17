"""The steps that install a gateway or the backup machine.

They try the cluster and the store first, so that wrong files do not displace working ones.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import socket
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Final

from raftkv.backup.s3.bucket import Prefix
from raftkv.backup.s3.conditions import NoConditionalWritesError, probe_conditions
from raftkv.cli import terminal
from raftkv.cli.install import machine
from raftkv.cli.install.machine import Step
from raftkv.cli.install.probes import log_in, target_of
from raftkv.cli.waiting import wait_while
from raftkv.client.protocol import credentials_in, split_address
from raftkv.client.retry_policy import DEADLINE_S_DEFAULT
from raftkv.config.pins import write_pin
from raftkv.deploy import unit_files
from raftkv.deploy.cluster_files import GATEWAY_PROFILE_NAME, HOST_DATA, HOST_DIRECTORY
from raftkv.deploy.installation import Installation, store_files
from raftkv.deploy.machine_directories import APP_ENVIRONMENT_NAME, BACKUP_PROFILE_NAME
from raftkv.errors import RaftKvError
from raftkv.system.text_files import decode

_GATEWAY: Final = "raftkv-gateway"
_SOCKET: Final = f"{_GATEWAY}.socket"
_ARCHIVE: Final = "raftkv-archive"
_NIGHTLY: Final = "raftkv-backup"
_TIMERS: Final = ("raftkv-backup.timer", "raftkv-verify.timer")
# The cluster has just answered, so only an election can delay the gateway.
_GATEWAY_S_MAX: Final = 30.0


def _put_pinned(profile: Path, installation: Installation) -> Iterator[Step]:
    """Log in with the directory's profile, install the files, and pin the installed profile."""
    target = replace(target_of(profile), cluster_id=installation.cluster_id or None)
    cluster_id = cache(partial(log_in, target))
    installed = f"{HOST_DIRECTORY}/{profile.name}"
    yield Step(f"log in to the cluster with {profile}", cluster_id)
    yield from machine.put_files(installation)
    yield Step(f"pin {installed}", lambda: write_pin(installed, cluster_id()))


def gateway_steps(directory: Path, installation: Installation, timeout_s: float) -> Iterator[Step]:
    yield from _put_pinned(directory / GATEWAY_PROFILE_NAME, installation)
    (listen,) = machine.start(_SOCKET, keeps_running=False)
    listen = machine.explained(listen, _why_port_is_taken)
    if machine.is_active(_GATEWAY) and not machine.is_active(_SOCKET):
        # It was set up by hand, and holds the port itself.
        # From now on it needs the socket, so that stays.
        yield machine.while_stopped(_GATEWAY, listen._replace(undo=str))
    else:
        if installation.needs_restart and machine.is_active(_GATEWAY):
            yield machine.command("systemctl", "restart", _GATEWAY, unit=_GATEWAY)
        yield listen
    yield from machine.start(_GATEWAY, keeps_running=False)
    yield Step("wait until the gateway is ready", partial(_await_gateway, timeout_s))
    if (url := directory / APP_ENVIRONMENT_NAME).exists():
        yield Step(f"try the login in {url}", partial(_try_login, url))


def _why_port_is_taken() -> str:
    """Find the cause of a socket unit's failure, which systemd may report as an I/O error."""
    for address in re.findall(r"^(\S+:\d+) ", machine.property_of(_SOCKET, "Listen"), re.M):
        host, port = split_address(address)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            socket.create_server((host, port), family=family).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return (
                    f"{address} is in use, perhaps by Redis. Stop and disable that server, or give "
                    f"the gateway another ListenStream= with `systemctl edit {_SOCKET}`"
                )
    return ""


def _try_login(path: Path) -> None:
    """Warn if the URL for applications is outdated; they may well use another."""
    target = target_of(f"{HOST_DIRECTORY}/{GATEWAY_PROFILE_NAME}")
    text = decode(path.read_bytes(), "replace")
    for url in re.findall(r"(?:^|[\r\n])REDIS_URL=(redis://\S+)", text):
        try:
            with target.with_login(*credentials_in(url)).open() as client:
                client.ping()
        except (RaftKvError, ValueError) as error:
            terminal.echo_warning(f"the REDIS_URL in {path} does not work: {error}")


def _await_gateway(timeout_s: float) -> None:
    def obstacle() -> str:
        machine.check_active(_GATEWAY)
        status = machine.property_of(_GATEWAY, "StatusText")
        return "" if status.startswith("ready") else status or "no status yet"

    if why := wait_while(obstacle, min(timeout_s, _GATEWAY_S_MAX)):
        raise RaftKvError(f"the gateway runs, but says: {why}")


def backup_steps(
    directory: Path, installation: Installation, place: str, variables: Mapping[str, str],
    *, archives: bool,
) -> Iterator[Step]:  # fmt: skip
    was_installed = any(map(machine.is_active, (_ARCHIVE, *_TIMERS)))
    is_remote = unit_files.is_object_store(place)
    if is_remote:
        yield Step(f"list {place}", partial(_list, place, variables))
    reading = [
        machine.command("runuser", "-u", machine.USER, "--", "head", "-c0", path)
        for path in filter(os.path.exists, dict.fromkeys(store_files(variables).values()))
    ]
    putting = list(_put_pinned(directory / BACKUP_PROFILE_NAME, installation))
    # On a new machine, the user does not exist before its files do.
    yield from reading + putting if was_installed else putting + reading
    yield Step(
        f"check that the services use {place}", partial(_check_place, place, archives=archives)
    )
    yield from machine.service_directory(unit_files.CACHE_DIRECTORY if is_remote else place)
    # In the foreground, because a running service shows nothing about the store.
    catch_up = machine.as_service(
        "backup", "follow", f"{place}/archive", "--once", "--key-file", unit_files.BACKUP_KEYS,
        "--profile", unit_files.BACKUP_PROFILE,
        variables={**variables, "CACHE_DIRECTORY": unit_files.CACHE_DIRECTORY},
    )  # fmt: skip
    nightly, verify = _TIMERS
    if archives:
        yield machine.while_stopped(_ARCHIVE, catch_up) if was_installed else catch_up
    else:
        yield machine.command("systemctl", "disable", "--now", _ARCHIVE, verify)
    # First, because systemd remembers the run of a service only while its timer is loaded.
    yield from machine.start(_ARCHIVE, *_TIMERS) if archives else machine.start(nightly)
    # A run that failed may have replaced the files already.
    paths = [Path(unit_files.BACKUP_ENVIRONMENT), *(file.path for file in installation.files)]
    has_worked = was_installed and machine.has_succeeded(_NIGHTLY, paths)
    if installation.needs_restart or not has_worked:
        yield machine.command("systemctl", "start", _NIGHTLY, unit=_NIGHTLY)
    if archives:
        yield Step(f"check that {_ARCHIVE} runs", partial(machine.check_active, _ARCHIVE))


def _check_place(place: str, *, archives: bool) -> None:
    """Raise `RaftKvError` if the operator's drop-in sends a service's backups elsewhere."""
    if unit_files.is_object_store(place):
        is_used = {_NIGHTLY: f"{place}/" in machine.property_of(_NIGHTLY, "ExecStart")}
    else:
        is_used = {_NIGHTLY: Path(machine.property_of(_NIGHTLY, "WorkingDirectory")) == Path(place)}
    if archives:
        is_used[_ARCHIVE] = f"{place}/archive" in machine.property_of(_ARCHIVE, "ExecStart")
    for unit in is_used:
        if not is_used[unit]:
            raise RaftKvError(
                f"a drop-in makes {unit} use another place than {place}; see `systemctl cat "
                f"{unit}`. Remove that setting, or give that place to --to"
            )


def why_no_archive(place: str, variables: Mapping[str, str]) -> str:
    """Say why a place can hold only single backups, if so. Raises `ObjectStoreError`."""
    if unit_files.is_object_store(place):
        try:
            with _open_store(place, variables) as bucket:
                probe_conditions(bucket)
        except NoConditionalWritesError as error:
            return f"the object store {error.reason}"
    return ""


def _open_store(place: str, variables: Mapping[str, str]) -> contextlib.closing[Prefix]:
    # The services see neither root's ~/.aws, nor a variable that is empty.
    for name in [one for one in os.environ if one.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(variables, HOME=HOST_DATA)
    # Some stores allow one write of a key a second, and the probe makes several.
    return contextlib.closing(Prefix(place, DEADLINE_S_DEFAULT))


def _list(place: str, variables: Mapping[str, str]) -> None:
    with _open_store(place, variables) as bucket:
        next(bucket.objects(), None)
