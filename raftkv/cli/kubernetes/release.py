"""A Helm release as its pods see it: variables, Secrets, and its prefix in the object store."""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.backup.s3.bucket import NoSuchObjectError, Prefix
from raftkv.cli.target import Access, Target
from raftkv.client.protocol import decode_text, parse_addresses
from raftkv.client.retry_policy import DEADLINE_S_DEFAULT
from raftkv.deploy.cluster_files import PASSWORD_NAME
from raftkv.deploy.machine_directories import password_file, read_password
from raftkv.errors import ConfigError, RaftKvError
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import load_data_keys, option_problem

GUIDE: Final = "docs/howto/containers.md"
STORE_DEADLINE_S: Final = 60

ARCHIVE: Final = "archive"
# The layout below it is in docs/internals/formats/files.md.
RESTORE: Final = "restore"
RESTORE_SOURCE: Final = f"{RESTORE}/source"
RESTORE_START: Final = f"{RESTORE}/start.backup"
RESTORED_NODES: Final = f"{RESTORE}/nodes"


class Release(NamedTuple):
    """The chart's values; those that are not set are empty."""

    addresses: tuple[str, ...]
    cacert: str
    secrets: Path
    s3_url: str
    key_file: str
    restore_from: str
    restore_at: str
    restores_old_users: bool = False
    restores_unencrypted: bool = False

    @classmethod
    def of(cls, variables: Mapping[str, str]) -> Release:
        return cls(
            addresses=parse_addresses(variables["RAFTKV_NODES"]),
            cacert=variables.get("RAFTKV_CACERT", ""),
            secrets=Path(variables["RAFTKV_PASSWORD_FILE"]).parent,
            s3_url=variables.get("S3_URL", ""),
            key_file=variables.get("KEY_FILE", ""),
            restore_from=variables.get("RESTORE_FROM", ""),
            restore_at=variables.get("RESTORE_AT", ""),
            restores_old_users=variables.get("RESTORE_OLD_USERS") == "true",
            restores_unencrypted=variables.get("RESTORE_UNENCRYPTED") == "true",
        )

    @property
    def restore_source(self) -> str:
        return " at ".join(filter(None, (self.restore_from, self.restore_at)))

    def password(self, user: str) -> bytes:
        if user == "default":
            return read_password(self.secrets / PASSWORD_NAME)
        return read_password(password_file(self.secrets, user))

    def target(self, user: str) -> Target:
        password = decode_text(self.password(user))
        return Target(
            addresses=self.addresses, json=False, deadline_s=DEADLINE_S_DEFAULT,
            access=Access(cacert=self.cacert or None, user=user, password=password),
        )  # fmt: skip

    def backup_keys(self) -> DataKeys:
        try:
            return load_data_keys(self.key_file)
        except ConfigError as error:
            raise RaftKvError(option_problem(error, "s3.secret")) from None

    def open_prefix(self) -> Prefix:
        return Prefix(self.s3_url, STORE_DEADLINE_S)


def is_nightly_backup(name: str) -> bool:
    return "/" not in name and fnmatchcase(name, "raftkv-*Z.backup")


def read_text(prefix: Prefix, name: str) -> str:
    """Return the content of a small object; empty if it is missing."""
    try:
        return prefix.get(name)[0].decode(errors="replace")
    except NoSuchObjectError:
        return ""
