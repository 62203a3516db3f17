"""A password requires a peer secret: without one, any local process could join and get all data.

`config.validation` checks the config file. This module covers the users in the log.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError, ConfigError
from raftkv.kv.acl.users import DEFAULT, Users

_ADVICE: Final = "without a peer secret, any process on this machine could join and get all data"


def check_stored_users(users: Users) -> None:
    """Raise `ConfigError` if a node without a peer secret must not start with these users."""
    if _has_password(users):
        raise ConfigError([
            "security.peer_secret_file: is missing; it is required because the cluster has a "
            f"password: {_ADVICE}. See \"Add a secret\" in docs/reference/security.md"
        ])  # fmt: skip


def check_user_change(users: Users, name: bytes, rules: list[bytes]) -> None:
    """Raise `CommandError` if prepared rules would give a cluster its first password."""
    if not _has_password(users) and _has_password(users.with_rules(name, rules)):
        raise CommandError(f"ERR set security.peer_secret_file on every node first: {_ADVICE}")


def _has_password(users: Users) -> bool:
    """Whether any user has one, or a client must log in at all."""
    default = users.by_name[DEFAULT]
    is_open = default.is_on and default.needs_no_password
    return not is_open or any(user.passwords for user in users.by_name.values())
