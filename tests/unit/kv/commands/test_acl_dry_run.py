"""ACL DRYRUN is logged, so its results change only with the cluster version."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from tests.support.kv.driver import apply, store_at, words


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
