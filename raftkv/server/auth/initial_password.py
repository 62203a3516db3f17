"""The password with which a new cluster begins, from `security.password_file`.

It counts on this node from its start on, so that nobody gets in before the cluster has agreed on
anything. The first leader that can puts it into the log. From then on the users of the cluster
count, and so they do where `default` was ever changed by ACL SETUSER.

Called only on the thread that owns the state.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from raftkv.config.schema import Config, is_loopback
from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
from raftkv.kv.acl.users import DEFAULT, Users
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.seams import Failure, Observer
from raftkv.secret_files import (
    SecretFile,
    is_comment,
    older_passwords_of,
    password_of,
    password_warnings,
    read_node_file,
)
from raftkv.server.ports import Replica


def read_password_file(path: str) -> SecretFile:
    """Read the file with the first password.

    Raises:
        ConfigError: It holds no password, or others may read it.
    """
    file = read_node_file("security.password_file", path)
    password_of(file)
    return file


def first_password_warnings(file: SecretFile) -> list[str]:
    """Say what may be wrong with the file, or with a cluster that an older version began by it."""
    warnings = password_warnings(file)
    lines = file.text.split(b"\n")
    if is_comment(lines[0]) and lines[0].rstrip(b"\r") != password_of(file):
        warnings.append(
            file.message(
                "begins with a comment. If version 0.2.0 created this cluster, that comment "
                "became the password: change it with `raftkv acl reset`"
            )
        )
    return warnings


def _passwords(file: SecretFile) -> list[bytes]:
    """Return the password, and what clients of 0.2.0 send for the same file of one line."""
    password = password_of(file)
    is_one_line = file.text.rstrip(b"\r\n") == password
    return [password, *(older_passwords_of(file)[-1:] if is_one_line else ())]


def open_address(config: Config) -> str:
    """Return the address at which clients of other machines need no certificate; or nothing."""
    listen = config.listen
    encrypted = "" if config.tls.client_certificates == "required" else listen.client_tls
    for address in (listen.client, encrypted):
        if address and not is_loopback(address):
            return address
    return ""


class FirstPassword:
    """What `default` needs while no entry of the log has decided it; the slot of the proposal."""

    def __init__(self, path: str, replica: Replica, observer: Observer) -> None:
        """Read the file; an empty path is for a cluster that begins open.

        Raises:
            ConfigError: As `read_password_file`.
        """
        self._replica = replica
        self._rules: tuple[bytes, ...] = ()
        self._users: Users | None = None
        self._before: Users | None = None
        self._is_under_way = False
        if path:
            file = read_password_file(path)
            salt = secrets.token_bytes(SALT_BYTES)
            self._rules = tuple(b"$" + derive(redis_hash(one), salt) for one in _passwords(file))
            for warning in first_password_warnings(file):
                observer.event("secret_file_warning", reason=warning)

    def applied_to(self, users: Users) -> Users:
        """Return the users that count on this node."""
        if not self._rules or users.is_decided:
            return users
        if users is not self._before or self._users is None:
            self._before, self._users = users, users.with_rules(DEFAULT, self._rules)
        return self._users

    def tick(self, *, leads: bool) -> None:
        """Let the log have the password, once all members understand it."""
        store = self._replica.store
        if (
            self._rules
            and leads
            and not self._is_under_way
            and not store.users.is_decided
            and store.level >= cluster_version.SAID
        ):
            self._is_under_way = True
            self._replica.propose(((int(Opcode.ACL_SETUSER), DEFAULT, *self._rules),), self)

    def resolve(self, _results: Sequence[object]) -> None:
        """The log has it."""
        self._is_under_way = False

    def fail(self, _failure: Failure) -> None:
        """It may have it, or not: the next tick looks."""
        self._is_under_way = False
