"""The live page of a witness, in a real browser."""

import pytest

from raftkv.deploy.cluster_files import RoleCounts
from tests.support.cluster.browser import go_to, headline
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY, set_all

pytestmark = pytest.mark.slow


def test_the_page_of_a_witness_shows_the_roles_and_the_clusters_keys(tmp_path, page):
    overrides = (*STEADY, "reads.level=stale")
    with RealCluster(tmp_path, size=4, roles=RoleCounts(1, 1), overrides=overrides) as cluster:
        for node in cluster.nodes:
            node.fork_server = 1
        cluster.start()
        set_all(cluster, {"greeting": b"hello", "other": b"value"})
        page.goto(f"http://{cluster['n4'].admin}/")
        headline(page, "All is well")
        for text in ("can tolerate 1 more failure", "holds no data", "does not vote", "in 2 keys"):
            page.get_by_text(text).first.wait_for()

        go_to(page, "Data")
        page.get_by_text("greeting", exact=True).click()
        page.get_by_text("hello", exact=True).wait_for()
        set_all(cluster, {"greeting": b"changed"})
        page.get_by_text("changed", exact=True).first.wait_for()

        go_to(page, "Operate")
        page.get_by_role("button", name="Snapshot: n4").wait_for()
        for absent in ("Make leader: n3", "Make leader: n4", "Promote: n3", "Promote: n4"):
            assert page.get_by_role("button", name=absent).count() == 0
        page.get_by_role("button", name="Add a node").click()
        page.get_by_label("Role").select_option("observer")
