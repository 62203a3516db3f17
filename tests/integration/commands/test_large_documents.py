"""Large JSON documents on real nodes: what small writes cost, and that the leader stays."""

import json

import pytest
import redis

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY
from tests.tools.bench.harness.usage import written_bytes
from tests.tools.bench.large_commands import Nodes, run_cases


@pytest.mark.slow
def test_a_thousand_small_writes_add_little_to_the_log_and_the_history(tmp_path):
    first = {"n": 0, "rows": [{"id": one, "text": "x" * 80} for one in range(10_000)], "log": []}
    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        with redis.from_url(f"redis://{leader.client}", protocol=3) as client:
            documents = client.json()
            documents.set("k", "$", first)
            cluster.wait_until_converged()
            (revision,) = leader.call("KV", "REVISIONS", "k")
            before = written_bytes(leader.pid)
            for number in range(250):
                documents.numincrby("k", "$.n", 1)
                documents.arrappend("k", "$.log", number)
                documents.set("k", f"$.rows[{number * 40}].text", "changed")
                documents.merge("k", "$", {"n": number + 1, "last": number})
            written = written_bytes(leader.pid) - before
            history = client.execute_command("KV", "HISTORY")
            assert history[b"newest"] == revision + 1000
            assert max(written, history[b"bytes"]) < 5_000_000
            assert documents.get("k", "n", "log") == {"n": 250, "log": list(range(250))}
            assert json.loads(leader.call("KV", "GET", "k", "REV", revision)[1]) == first
        cluster.check_hashes()


@pytest.mark.long
def test_no_request_on_a_document_of_the_largest_size_deposes_the_leader(tmp_path):
    with RealCluster(tmp_path) as cluster:
        cluster.start_upgraded()
        outcomes = list(run_cases(Nodes(cluster), 100_000, lambda case: case.startswith("json")))
    assert outcomes
    assert [one for one in outcomes if one[2].has_failed] == []
