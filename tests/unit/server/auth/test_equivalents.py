"""Denying a command of Redis also denies the RAFT subcommand that does the same."""

from __future__ import annotations

import pytest

from raftkv.kv.acl.command_sets import ABSENT, NAMES, covered_by
from raftkv.kv.acl.equivalents import EQUIVALENTS
from tests.support.server.harness import Node
from tests.support.server.requests import logged_in

pytestmark = pytest.mark.usefixtures("cheap_passwords")


def client_with(rules):
    node = Node()
    assert node.client().ask(f"ACL SETUSER ann on >pw ~* {rules}") == b"OK"
    return logged_in(node)


@pytest.mark.parametrize(
    ("rules", "line"),
    [
        ("+@all -config", "RAFT CONFIG SET maxmemory 1"),
        ("+@all -config|set", "RAFT CONFIG RESET maxmemory"),
        ("+@all -config +config|get +@raft", "RAFT CONFIG SET maxmemory 1"),
        ("(+@all -config)", "RAFT CONFIG SET maxmemory 1"),
        ("+@all -config", "KV TXN 0 1 5 RAFT CONFIG SET maxmemory 1 0"),
        ("+@all -config", "RAFT SETTINGS"),
        ("+@all -bgsave", "RAFT SNAPSHOT"),
        ("+@all -save", "RAFT ON n1 RAFT SNAPSHOT"),
        ("+@all -client", "RAFT TOP"),
        ("+@all -failover", "RAFT TRANSFER"),
        ("+@all -cluster", "RAFT MEMBER REMOVE n2"),
        ("+@all -sync -psync", "RAFT BACKUP BEGIN"),
    ],
)
def test_denying_a_redis_command_denies_its_raft_equivalent(rules, line):
    assert "no permissions to run the 'raft|" in str(client_with(rules).ask(line))


@pytest.mark.parametrize(
    "rules",
    [
        "+@raft",
        "+raft|settings -config",
        "+@all -config +raft|settings",
        "+@all -config +config|get",
        "+@all -config +@admin",
        "+@all -config|set",
    ],
)
def test_raft_settings_is_allowed_if_the_rules_permit_it(rules):
    assert isinstance(client_with(rules).ask("RAFT SETTINGS"), list)


def test_every_administrative_subcommand_has_its_equivalents():
    # RAFT ON is checked by the command that it wraps, and Redis has nothing like RAFT GATEWAY.
    assert {*EQUIVALENTS, "raft|on", "raft|gateway"} == covered_by("raft") & covered_by("@admin")
    assert {name for names in EQUIVALENTS.values() for name in names} <= NAMES | ABSENT
