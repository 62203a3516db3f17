"""The systemd units of each kind of machine, by their paths below the directory of units.

The units in `units/` are installed as they are, apart from the path of the program and the
retention. What depends on the machine goes into a drop-in, which sorts before that of
`systemctl edit`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from importlib import resources
from typing import Final

from raftkv.deploy.cluster_files import HOST_DATA, HOST_DIRECTORY
from raftkv.deploy.machine_directories import BACKUP_KEYS_NAME, BACKUP_PROFILE_NAME
from raftkv.errors import ConfigError

BACKUPS_DEFAULT: Final = "/var/backups/raftkv"
BACKUP_KEYS: Final = f"{HOST_DIRECTORY}/{BACKUP_KEYS_NAME}"
BACKUP_PROFILE: Final = f"{HOST_DIRECTORY}/{BACKUP_PROFILE_NAME}"
BACKUP_ENVIRONMENT: Final = f"{HOST_DIRECTORY}/backup.env"
CACHE_DIRECTORY: Final = "/var/cache/raftkv"

_PROGRAM: Final = "/opt/raftkv/bin/raftkv"
_CENTURY_DAYS: Final = 36_500
# What neither systemd nor a shell interprets.
_PLAIN: Final = re.compile(r"[\w/.:+=,@-]+")
# The sandbox of the units hides these.
_HIDDEN: Final = ("/home/", "/root/", "/run/user/", "/tmp/", "/var/tmp/")


def is_object_store(place: str) -> bool:
    return place.startswith("s3://")


def check_path(what: str, path: str) -> None:
    """Raise `ConfigError` if a unit cannot name this path or URL, or its service cannot see it."""
    if not _PLAIN.fullmatch(path):
        raise ConfigError([f"{what}: {path!r} has a space or a special character"])
    if not path.startswith("/") and not is_object_store(path):
        raise ConfigError([f"{what}: {path} is not an absolute path"])
    if hidden := next(filter(f"{path}/".startswith, _HIDDEN), ""):
        raise ConfigError([f"{what}: the service cannot use {path}, because it is in {hidden}"])


def for_node(program: str, data_directory: str, mount_point: str = "/") -> dict[str, str]:
    """Return the units of a node whose data is on the file system at `mount_point`."""
    check_path("node.data_dir", data_directory)
    lines, mounts = [], [data_directory]
    if data_directory != HOST_DATA:
        lines.append(f"ReadWritePaths={data_directory}")
    if mount_point != "/" and _PLAIN.fullmatch(mount_point):
        # For a mount that systemd does not know. Process 1 sees it even if it is not propagated.
        is_mounted = f"findmnt --task 1 --mountpoint {mount_point} >/dev/null"
        script = f"{is_mounted} || echo waiting for the mount {mount_point}"
        lines.append(f"ExecStartPre=+/bin/sh -c '{script}; until {is_mounted}; do sleep 1; done'")
        mounts.append(mount_point)
    lines += ["[Unit]", f"RequiresMountsFor={' '.join(dict.fromkeys(mounts))}"]
    return _shipped(program, "raftkv.service", "raftkv-pin.service") | _drop_in("raftkv", *lines)


def awaited_mount(drop_in: bytes) -> str:
    """Return the mount point for which a node's drop-in waits; empty if there is none."""
    found = re.search(r" --mountpoint (\S+) ", drop_in.decode("utf-8", "replace"))
    return found[1] if found else ""


def for_gateway(program: str) -> dict[str, str]:
    return _shipped(program, "raftkv-gateway.service", "raftkv-gateway.socket")


def place_in(archive_unit: str) -> str:
    """Return where the text of an archive's service keeps the backups; empty if unknown."""
    found = re.search(r" follow (\S+)/archive(?!\S)", _commands(archive_unit))
    return found[1] if found else ""


def retention_in(unit: str) -> str:
    """Return the `KEEP` or `PERIOD` that a service's text amounts to; empty if unknown."""
    if commands := _commands(unit):
        found = re.search(r" --keep[ =]+[\"']?(\$|[\w.]+)", commands)
        if not found:
            # Nothing was ever deleted.
            return f"{_CENTURY_DAYS}d" if " follow " in commands else str(_CENTURY_DAYS)
        if found[1] != "$":
            return found[1]
    values = re.findall(r"^\s*Environment=.*\b(?:KEEP|PERIOD)=([\w.]+)", unit, re.M)
    return str(values[-1]) if values else ""


def _commands(unit: str) -> str:
    """Return each `ExecStart` that no later empty one has removed, one on a line."""
    values = re.findall(r"^\s*ExecStart=(.*)", unit.replace("\\\n", " "), re.M)
    while "" in values:
        del values[: values.index("") + 1]
    return "\n".join(values)


def for_backups(program: str, place: str, retention: Mapping[str, str] = {}) -> dict[str, str]:
    """Return the units that keep backups in a directory or an object store.

    `retention` has, by service, the value that replaces the default `KEEP` or `PERIOD`.
    """
    check_path("--to", place)
    services = ("raftkv-archive", "raftkv-backup", "raftkv-verify")
    units = _shipped(
        program,
        *(f"{one}.service" for one in services),
        "raftkv-backup.timer",
        "raftkv-verify.timer",
    )

    for service, keep in retention.items():
        name = f"{service}.service"
        units[name] = re.sub(r"(?m)^(Environment=(?:KEEP|PERIOD)=).*", rf"\g<1>{keep}", units[name])

    def command(words: str) -> str:
        return f"{program} backup {words} --key-file {BACKUP_KEYS}"

    def patient(words: str) -> str:
        return f"{program} --deadline 60 backup {words} --key-file {BACKUP_KEYS}"

    shared = [f"Environment=RAFTKV_PROFILE={BACKUP_PROFILE}", "ReadWritePaths="]
    follow = _instead(command(f"follow {place}/archive --keep ${{PERIOD}}"))
    if is_object_store(place):
        shared += [
            f"EnvironmentFile=-{BACKUP_ENVIRONMENT}",
            "CacheDirectory=raftkv",
            "CacheDirectoryMode=0700",
            "WorkingDirectory=/",
            "RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK",
        ]
        script = (
            f"new={place}/raftkv-$$(date -u +%%Y%%m%%dT%%H%%M%%SZ).backup",
            patient('create "$$new" --no-record'),
            patient('verify "$$new" --replay'),
            "status=0",
            patient('record "$$new"') + " || status=1",
            patient(f'prune {place} --keep "$$KEEP"'),
            "exit $$status",
        )
        nightly = _instead(f"/bin/sh -ec '{'; '.join(script)}'")
        verify = _instead(patient(f"verify {place}/archive --replay"))
    else:
        shared.append(f"WorkingDirectory={place}")
        nightly, verify = [f"ReadWritePaths={place}"], []
        follow += nightly
    for service, own in zip(services, (follow, nightly, verify), strict=True):
        units |= _drop_in(service, *shared, *own)
    return units


def _instead(command: str) -> list[str]:
    return ["ExecStart=", f"ExecStart={command}"]


def _shipped(program: str, *units: str) -> dict[str, str]:
    directory = resources.files("raftkv.deploy") / "units"
    return {one: (directory / one).read_text("utf-8").replace(_PROGRAM, program) for one in units}


def _drop_in(service: str, *lines: str) -> dict[str, str]:
    head = f"# Written by `raftkv install`. Make your changes with `systemctl edit {service}`."
    return {f"{service}.service.d/install.conf": "\n".join((head, "[Service]", *lines, ""))}
