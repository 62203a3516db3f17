"""A short form of `python -m tests.support.differential.access`."""

from __future__ import annotations

import pytest

from raftkv.kv.acl.setuser import prepared
from raftkv.kv.acl.users import User
from tests.support.differential.access import Access
from tests.support.differential.redis_process import running_redis


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "seed"), [(300, 1), pytest.param(1500, 2, marks=pytest.mark.long)]
)
def test_random_rules_do_what_they_do_in_redis(redis_server: str, changes: int, seed: int) -> None:
    with running_redis(redis_server) as redis:
        access = Access(redis, seed)
        for _ in range(changes):
            access.check()
    assert access.seen.keys() == {"taken", "refused", "allowed", "command", "key", "channel"}


def test_rules_may_name_every_command_of_redis(redis_connection):
    names = redis_connection.call(b"COMMAND", b"LIST")
    rules = [sign + name for name in names for sign in (b"+", b"-")]
    assert prepared(User(0), rules, b"") == rules
