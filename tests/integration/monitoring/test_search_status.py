"""What a real node loads for its search indexes, and what it shows of them."""

import json

import pytest

from tests.support.cluster.processes import PATIENT, RealCluster

pytestmark = pytest.mark.slow


def test_the_first_index_loads_the_libraries_and_only_its_totals_are_shown(tmp_path):
    def shown():
        return node.call("INFO", "all").decode(), *(
            node.http(path)[1] for path in ("/metrics", "/api/status")
        )

    def imported():
        return [name in node.log_text() for name in ("numpy", "snowballstemmer")]

    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:
        (node,) = cluster.nodes
        node.environment = {"PYTHONPROFILEIMPORTTIME": "1"}
        cluster.start_upgraded()
        node.call("HSET", "hidden:1", "t", "hiddenword")
        node.call("HSET", "hidden:2", "n", "hiddenvalue")
        assert node.call("FT._LIST") == []
        assert "Unknown index" in str(node.call("FT.INFO", "absent"))
        assert "no such index" in str(node.call("FT.SEARCH", "absent", "*"))
        assert "# Search" not in shown()[0]
        assert not any(imported())

        node.call("FT.CREATE", b'a:b,=\r\n"\xff', "SCHEMA", "t", "TEXT", "n", "NUMERIC")
        cluster.wait_until(lambda: "search_index_built" in node.log_text(), "the build")
        assert all(imported())
        info, metrics, status = shown()
        assert "=a%3Ab%2C%3D%0D%0A%22%FF,state=ready,progress=1.00,documents=1,failures=1," in info
        assert 'raftkv_search_ready{index="a:b%2C%3D%0D%0A%22%FF"} 1' in metrics
        assert json.loads(status)["search_indexes"][0]["documents"] == 1
        assert "hidden" not in info + metrics + status + node.log_text()
