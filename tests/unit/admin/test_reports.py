"""A node's report, which nodes of different releases exchange."""

from __future__ import annotations

import msgspec

from raftkv.admin.reports import NodeReport
from tests.support.observe.exchanges import Network


def report_of(**changes):
    node = Network("n1").nodes["n1"]
    node.changes |= changes
    return node.report()


def test_it_has_the_sync_time_and_the_members_that_delay_an_upgrade():
    report = report_of(sync_ms=800, upgrade_waits_for=("n2", "n3"))
    assert (report.sync_ms, report.upgrade_waits_for) == (800, ["n2", "n3"])


def test_the_sync_time_of_an_older_node_is_unknown():
    report = msgspec.convert({"id": "n2", "started_ms": 1}, NodeReport)
    assert (report.sync_ms, report.upgrade_waits_for) == (-1, [])
