"""ACL DRYRUN is logged, so its results change only with the cluster version."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.cluster_version import VERSION_3
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, store_at, words
from tests.support.server.command_table import ALL, request_for


@pytest.mark.parametrize(
    ("rules", "line", "was_allowed"),
    [
        ("+command|count", "COMMAND COUNT", False),
        ("+@all -command|count", "COMMAND COUNT", True),
        ("+@all", "COMMAND COUNT more", True),
        ("+@all", "COMMAND NOTHING", True),
        ("+@all -@blocking", "WAIT 0 0", True),
        ("+@blocking", "WAITAOF 0 0 0", False),
    ],
)
def test_older_entries_keep_their_results(rules, line, was_allowed):
    user = (int(Opcode.ACL_SETUSER), b"u", *words(rules))
    asked = (int(Opcode.ACL_DRYRUN), b"u", *words(line))
    versions = (cluster_version.VERSION_5, cluster_version.VERSION_6)
    allowed = [apply(store_at(one), [user, asked])[1] == "OK" for one in versions]
    assert allowed == [was_allowed, not was_allowed]


@pytest.mark.parametrize(
    "row", [row for row in ROWS if row.cluster_version > VERSION_3], ids=lambda row: row.name
)
def test_a_wrapped_command_is_denied_until_every_member_knows_it(row):
    request = request_for(ALL[row.name.lower()])[0]
    dry_run = (int(Opcode.ACL_DRYRUN), b"ann", *b"KV ONCE 1 1 1".split(), *request)
    user = (int(Opcode.ACL_SETUSER), b"ann", b"+@all", b"~k:*")
    store = KvStore()
    before, after = (
        apply(store, [(int(Opcode.SET_LEVEL), version), user, dry_run])[-1]
        for version in (row.cluster_version - 1, row.cluster_version)
    )
    # The subcommands of COMMAND counted as COMMAND.
    assert request[0] == b"COMMAND" or b"no permissions to run" in before
    assert after == "OK" or b"no permissions to run" not in after


@pytest.mark.parametrize("rule", [b"+@all", b"+@json", b"+json.debug"])
@pytest.mark.parametrize(
    "line", ["json.debug memory k", "json.debug x", "json.debug", "json.debug|help"]
)
def test_a_newer_container_is_denied_in_the_words_of_older_members(rule, line):
    user = (int(Opcode.ACL_SETUSER), b"u", b"~*", b"+kv", rule)
    asked = (int(Opcode.ACL_DRYRUN), b"u", *words(f"KV ONCE 1 1 1 {line}"))
    result = apply(store_at(cluster_version.VERSION_6), [user, asked])[1]
    assert result == b"This user has no permissions to run the '%b' command" % words(line)[0]
