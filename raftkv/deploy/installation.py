"""Works out which files `raftkv install` writes for a machine's directory. It only reads.

Invariants: only files that the config or the profile names are taken from the directory. An
installed pin or encryption key is never dropped, and the retention of backups never changed.
"""

from __future__ import annotations

import enum
import os
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.config.loader import load_config
from raftkv.config.pins import PinFile, read_pin_file, with_setting
from raftkv.config.schema import Config
from raftkv.deploy import cluster_files as names
from raftkv.deploy import machine_directories as machines
from raftkv.deploy import unit_files
from raftkv.errors import ConfigError
from raftkv.system.text_files import LINE_END, encoding_of, why_wide

_FILES_OF_PROFILE: Final = ("cacert", "cert", "key", "password_file")
_STORE_KEYS: Final = frozenset(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"))
_STORE_SESSION: Final = frozenset(
    ("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN", "AWS_CREDENTIAL_EXPIRATION")
)
# The library consults these only if no keys are set.
_OTHER_LOGINS: Final = ("AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_WEB_IDENTITY_TOKEN_FILE")
SERVICE_MODE: Final = 0o640
_ROOT_MODE: Final = 0o600
_UNIT_MODE: Final = 0o644
_BACKUP_WARNINGS: Final[dict[str, str | bool]] = {
    "warn_if_none": False,
    "archive_lag_seconds_max": "5min",
    "age_seconds_max": "26h",
}


class InstallationKind(enum.Enum):
    """What a directory installs. The value is the file by which it is recognised."""

    NODE = machines.CONFIG_NAME
    BACKUPS = machines.BACKUP_PROFILE_NAME
    GATEWAY = names.GATEWAY_PROFILE_NAME


class Action(enum.Enum):
    """What installing does to a file."""

    CREATE = "create"
    KEEP = "keep"
    PIN = "pin"
    REPLACE = "replace"


class File(NamedTuple):
    """A file as it is to be installed. With `SERVICE_MODE`, its group is the service's."""

    path: Path
    data: bytes
    mode: int
    action: Action


@dataclass(frozen=True, slots=True)
class Installation:
    """The files of one service.

    Attributes:
        cluster_id: The pin that its config or profile will have; empty if none.
        config: A node's config, as the directory has it.
    """

    files: list[File]
    cluster_id: str
    config: Config | None = None

    @property
    def replaced(self) -> list[Path]:
        return [file.path for file in self.files if file.action is Action.REPLACE]

    @property
    def needs_restart(self) -> bool:
        return any(file.action in (Action.CREATE, Action.REPLACE) for file in self.files)


def kind_of(directory: Path) -> InstallationKind:
    """Return what a directory installs, or raise `ConfigError`."""
    kind = next((one for one in InstallationKind if (directory / one.value).exists()), None)
    if kind is not InstallationKind.NODE and (directory / names.PEER_SECRET_NAME).exists():
        raise ConfigError([
            f"{directory}: has the files of the whole cluster. Keep it on your own machine, and "
            "install one of the directories in it, such as n1"
        ])  # fmt: skip
    if kind is None:
        wanted = ", ".join(one.value for one in InstallationKind)
        raise ConfigError([f"{directory}: has none of {wanted}; `raftkv init --hosts` writes them"])
    return kind


def store_files(variables: Mapping[str, str]) -> dict[str, str]:
    """Return those variables of an object store that name a file."""
    return {name: one for name, one in variables.items() if name.endswith(("_FILE", "_BUNDLE"))}


def _updated_variables(installed: dict[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """A new login displaces all parts of the installed one, and an empty variable is removed."""
    given = {name: value for name, value in environment.items() if name.startswith("AWS_")}
    displaced: frozenset[str] = frozenset()
    if not _STORE_KEYS.isdisjoint(given):
        displaced = _STORE_SESSION
    elif any(given.get(name) not in (None, "", installed.get(name)) for name in _OTHER_LOGINS):
        displaced = _STORE_KEYS | _STORE_SESSION
    kept = {name: value for name, value in installed.items() if name not in displaced}
    return {name: value for name, value in (kept | given).items() if value}


class Planner:
    """Compares a machine's directory with what is installed below `root`.

    Its methods raise `ConfigError` or `OSError` for a file that is missing or invalid.
    """

    def __init__(self, directory: Path, program: str, root: Path = Path("/")) -> None:
        self._directory = directory
        self._program = program
        self._etc = root / names.HOST_DIRECTORY.lstrip("/")
        self._units = root / "etc/systemd/system"
        self._mounts = root / "proc/self/mountinfo"

    def node(self) -> Installation:
        config = load_config(self._directory / machines.CONFIG_NAME).config
        written = wanted = read_pin_file(self._directory / machines.CONFIG_NAME)
        security, tls = config.security, config.tls
        paths = [
            security.peer_secret_file, security.password_file, security.users_file,
            security.data_key_file, tls.ca_file, tls.cert_file, tls.key_file,
        ]  # fmt: skip
        # Not in the config of `init`, whose other callers add users and a [backup] of their own.
        if (self._directory / machines.USERS_NAME).exists():
            if security.password_file and not security.users_file:
                paths.append(f"{names.HOST_DIRECTORY}/{machines.USERS_NAME}")
                wanted = with_setting(wanted, "users_file", paths[-1], table="security")
            if "backup" not in written.document:
                for key, value in _BACKUP_WARNINGS.items():
                    wanted = with_setting(wanted, key, value, table="backup")
        own, pin = self._pinnable(wanted, written)
        files = [*self._named(paths), *self._profile(names.PROFILE_NAME)[0], own]
        data = config.node.data_dir
        units = unit_files.for_node(self._program, data, self._mount_point_of(data))
        return Installation(self._with_units(files, units), pin, config)

    def _mount_point_of(self, directory: str) -> str:
        """Unlike `os.path.ismount`, this finds a bind mount, and takes no subvolume for a mount."""
        lines = self._mounts.read_bytes().splitlines() if self._mounts.exists() else []
        points = {os.fsdecode(line.split()[4]) for line in lines}
        path = Path(os.path.realpath(directory))
        return next((str(one) for one in (path, *path.parents) if str(one) in points), "/")

    def gateway(self) -> Installation:
        files, pin = self._profile(names.GATEWAY_PROFILE_NAME)
        if (url := self._directory / machines.APP_ENVIRONMENT_NAME).exists():
            files.append(_compared(self._etc / url.name, url.read_bytes(), _ROOT_MODE))
        return Installation(self._with_units(files, unit_files.for_gateway(self._program)), pin)

    def installed_place(self) -> str:
        """Return where the installed services keep their backups, or else the default."""
        return unit_files.place_in(self._installed("raftkv-archive")) or unit_files.BACKUPS_DEFAULT

    def _installed(self, service: str) -> str:
        """Return the text of those files of a service that an installation replaces."""
        paths = (self._units / f"{service}.service{end}" for end in ("", ".d/install.conf"))
        return "\n".join(path.read_text("utf-8", "replace") for path in paths if path.exists())

    def store_variables(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return the installed variables for the object store, updated from `environment`."""
        path = self._etc / Path(unit_files.BACKUP_ENVIRONMENT).name
        data = path.read_bytes() if path.exists() else b""
        if encoding_of(data)[1] or why_wide(data):
            raise ConfigError([f"{path}: systemd needs it in UTF-8 without a byte order mark"])
        try:
            words = shlex.split(LINE_END.sub("\n", data.decode()), comments=True)
            installed = dict(word.split("=", 1) for word in words)
        except ValueError:
            raise ConfigError([f"{path}: must have one NAME=VALUE on each line"]) from None
        return _updated_variables(installed, environment)

    def backups(self, place: str, variables: Mapping[str, str]) -> Installation:
        for name, value in store_files(variables).items():
            unit_files.check_path(name, value)
        files, pin = self._profile(machines.BACKUP_PROFILE_NAME)
        files += self._named([unit_files.BACKUP_KEYS])
        if unit_files.is_object_store(place) and variables != self.store_variables({}):
            text = "".join(f"{name}={shlex.quote(variables[name])}\n" for name in sorted(variables))
            path = self._etc / Path(unit_files.BACKUP_ENVIRONMENT).name
            files.append(_compared(path, text.encode(), _ROOT_MODE))
        retention = {
            service: keep
            for service in ("raftkv-archive", "raftkv-backup")
            if (keep := unit_files.retention_in(self._installed(service)))
        }
        units = unit_files.for_backups(self._program, place, retention)
        return Installation(self._with_units(files, units), pin)

    def _with_units(self, files: list[File], units: Mapping[str, str]) -> list[File]:
        return [
            *dict.fromkeys(files),
            *(_compared(self._units / name, units[name].encode(), _UNIT_MODE) for name in units),
        ]

    def _named(self, paths: Iterable[str]) -> list[File]:
        """Return those of these files that belong into the directory of configs."""
        files = []
        for path in (Path(names.HOST_DIRECTORY, one) for one in paths if one):
            source, target = self._directory / path.name, self._etc / path.name
            if path.parent == Path(names.HOST_DIRECTORY):
                # A key or certificate from elsewhere may be in place already.
                data = (target if target.exists() and not source.exists() else source).read_bytes()
                files.append(_compared(target, data, SERVICE_MODE))
        return files

    def _profile(self, name: str) -> tuple[list[File], str]:
        profile = read_pin_file(self._directory / name)
        own, pin = self._pinnable(profile)
        named = self._named(str(profile.document.get(key, "")) for key in _FILES_OF_PROFILE)
        return [*named, own], pin

    def _pinnable(self, wanted: PinFile, *as_good: PinFile) -> tuple[File, str]:
        """Compare a config or a profile by its settings; also return the pin that it will have."""
        path = self._etc / Path(wanted.path).name
        try:
            installed = read_pin_file(path)
        except ConfigError:
            return _compared(path, wanted.data, SERVICE_MODE), wanted.pin
        pin = wanted.pin or installed.pin

        def pinned(file: PinFile) -> PinFile:
            return with_setting(file, "cluster_id", pin) if pin and not file.pin else file

        if all(pinned(one).document != pinned(installed).document for one in (wanted, *as_good)):
            return File(path, pinned(wanted).data, SERVICE_MODE, Action.REPLACE), pin
        action = Action.KEEP if installed.pin == pin else Action.PIN
        return File(path, pinned(installed).data, SERVICE_MODE, action), pin


def _compared(path: Path, data: bytes, mode: int) -> File:
    if not path.exists():
        return File(path, data, mode, Action.CREATE)
    machines.check_keeps_keys(path, data)
    return File(path, data, mode, Action.KEEP if path.read_bytes() == data else Action.REPLACE)
