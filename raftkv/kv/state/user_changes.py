"""Changes a user, and records from which revision its new access holds."""

from __future__ import annotations

from collections.abc import Iterable

from raftkv.kv.acl.users import User
from raftkv.kv.catalog.cluster_version import EARLIER_ACCESS
from raftkv.kv.state.keyspace import Keyspace


def change_user(keyspace: Keyspace, name: bytes, rules: Iterable[bytes]) -> User:
    """Apply ACL rules to a user, and return it; raises as `Users.with_rules` does."""
    revision = keyspace.revision if keyspace.cluster_version >= EARLIER_ACCESS else 0
    users = keyspace.system.users = keyspace.system.users.with_rules(name, rules, revision)
    return users.by_name[name]
