"""The password with which a new cluster begins, from `security.password_file`.

It counts on this node from its start on, so that nobody gets in before the cluster has agreed on
anything. The first leader that can puts it into the log. From then on the users of the cluster
count, and so they do where `default` was ever changed by ACL SETUSER.

Called only on the thread that owns the state.
"""

from __future__ import annotations

import os
import secrets
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from raftkv.config import Config, is_loopback
from raftkv.errors import ConfigError
from raftkv.kv import levels
from raftkv.kv.access.passwords import SALT_BYTES, derive, redis_hash
from raftkv.kv.access.users import DEFAULT, Users
from raftkv.kv.commands import Opcode
from raftkv.seams import Failure
from raftkv.server.ports import Replica

PASSWORD_BYTES_MAX: Final = 4096


def load_password(path: str) -> bytes:
    """Read a password: the first line of a file that nobody else may read.

    Raises:
        ConfigError: There is none, or others may read it.
    """
    try:
        status = os.stat(path)
        if not stat.S_ISREG(status.st_mode):
            raise _refused(path, "is not a regular file")
        if os.name == "posix" and status.st_mode & 0o077:
            raise _refused(path, f"may be read by others; run `chmod 600 {path}`")
        line = Path(path).read_bytes()[: PASSWORD_BYTES_MAX + 1].split(b"\n")[0].rstrip(b"\r")
    except OSError as error:
        raise _refused(path, f"cannot be read: {error.strerror or error}") from None
    if not 0 < len(line) <= PASSWORD_BYTES_MAX:
        raise _refused(path, f"holds no password of 1 to {PASSWORD_BYTES_MAX} bytes")
    return line


def open_address(config: Config) -> str:
    """Return the address at which clients of other machines need no certificate; or nothing."""
    listen = config.listen
    encrypted = "" if config.tls.client_certificates == "required" else listen.client_tls
    for address in (listen.client, encrypted):
        if address and not is_loopback(address):
            return address
    return ""


def _refused(path: str, why: str) -> ConfigError:
    return ConfigError([f"security.password_file: {path} {why}"])


class FirstPassword:
    """What `default` needs while no entry of the log has decided it; the slot of the proposal."""

    def __init__(self, path: str, replica: Replica) -> None:
        """Read the file; an empty path is for a cluster that begins open.

        Raises:
            ConfigError: As `load_password`.
        """
        self._replica = replica
        self._rule = b""
        self._users: Users | None = None
        self._before: Users | None = None
        self._is_under_way = False
        if path:
            record = derive(redis_hash(load_password(path)), secrets.token_bytes(SALT_BYTES))
            self._rule = b"$" + record

    def applied_to(self, users: Users) -> Users:
        """Return the users that count on this node."""
        if not self._rule or users.is_decided:
            return users
        if users is not self._before or self._users is None:
            self._before, self._users = users, users.with_rules(DEFAULT, (self._rule,))
        return self._users

    def tick(self, *, leads: bool) -> None:
        """Let the log have the password, once all members understand it."""
        store = self._replica.store
        if (
            self._rule
            and leads
            and not self._is_under_way
            and not store.users.is_decided
            and store.level >= levels.SAID
        ):
            self._is_under_way = True
            self._replica.propose(((int(Opcode.ACL_SETUSER), DEFAULT, self._rule),), self)

    def resolve(self, _results: Sequence[object]) -> None:
        """The log has it."""
        self._is_under_way = False

    def fail(self, _failure: Failure) -> None:
        """It may have it, or not: the next tick looks."""
        self._is_under_way = False
