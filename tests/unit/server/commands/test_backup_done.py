"""RAFT BACKUP DONE: who may send it, to which node, and when."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from tests.support.server.harness import FrontEnds, Node

REPORT = "raft backup done archive 1"


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_any_node_records_a_backup_without_a_redirect_even_at_maxmemory(name):
    cluster = FrontEnds()
    shared = cluster["n1"].shared
    shared.apply([(int(Opcode.SET), b"k", b"v"), (int(Opcode.LIMIT_DATASET), 1)])
    assert cluster.ask(cluster[name].client(), REPORT) == b"OK"
    assert (shared.store.backup_times, shared.store.revision) == ((0, 1), 1)


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [("-@all resetkeys +raft|backup", True), ("-raft|backup", False), ("off", False)],
)
def test_backup_report_needs_only_an_enabled_user_with_the_permission(rules, is_allowed):
    cluster = FrontEnds()
    client = cluster["n1"].client_after(f"ACL SETUSER default {rules}")
    assert (cluster.ask(client, REPORT) == b"OK") is is_allowed
    assert any(cluster["n1"].shared.store.backup_times) is is_allowed


@pytest.mark.parametrize(
    "rest", ["", "BACKUP", "OTHER 1", "BACKUP -1", "BACKUP 1.5", "BACKUP 1 2", f"BACKUP {10**19}"]
)
def test_a_malformed_report_is_refused(rest):
    node = Node()
    assert node.client().ask(f"RAFT BACKUP DONE {rest}").startswith("ERR")
    assert not node.replica.asked
