"""Large JSON documents on real nodes: what small writes cost, and that the leader stays."""

import json

import pytest
import redis

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY
from tests.tools.bench.harness.usage import written_bytes
from tests.tools.bench.large_cases import DATA_SETS
from tests.tools.bench.large_commands import Nodes, run_cases


@pytest.mark.slow
@pytest.mark.parametrize("rounds", [25, pytest.param(250, marks=pytest.mark.long)])
def test_small_writes_add_little_to_the_log_and_the_history(rounds, tmp_path):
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
            for number in range(rounds):
                documents.numincrby("k", "$.n", 1)
                documents.arrappend("k", "$.log", number)
                documents.set("k", f"$.rows[{number * 40}].text", "changed")
                documents.merge("k", "$", {"n": number + 1, "last": number})
            written = written_bytes(leader.pid) - before
            history = client.execute_command("KV", "HISTORY")
            assert history[b"newest"] == revision + 4 * rounds
            assert max(written, history[b"bytes"]) < 5000 * 4 * rounds
            assert documents.get("k", "n", "log") == {"n": rounds, "log": list(range(rounds))}
            assert json.loads(leader.call("KV", "GET", "k", "REV", revision)[1]) == first
        cluster.check_hashes()


@pytest.mark.long
@pytest.mark.parametrize("name", [one for one in DATA_SETS if one.startswith("json")])
def test_no_request_on_a_document_of_the_largest_size_deposes_the_leader(name, tmp_path):
    with RealCluster(tmp_path) as cluster:
        cluster.start_upgraded()
        outcomes = list(run_cases(Nodes(cluster), 100_000, lambda case: case.startswith(name)))
    assert outcomes
    assert [one for one in outcomes if one[2].has_failed] == []
