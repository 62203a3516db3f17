"""The metrics of real nodes agree with the reference and with Prometheus' conventions."""

from __future__ import annotations

import re
import subprocess

import pytest

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.tls import encrypt, make_certificates
from tests.support.observe.prometheus import MONITORING
from tests.support.programs import require_tool
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def scraped(tmp_path_factory) -> str:
    directory = tmp_path_factory.mktemp("metrics")
    with RealCluster(directory, size=1) as cluster:
        encrypt(cluster, make_certificates(directory / "certificates"))
        cluster.start()
        return cluster["n1"].http("/metrics")[1]


def types_of(scraped):
    return dict(re.findall(r"^# TYPE (raftkv_\w+) (\w+)$", scraped, re.MULTILINE))


def promtool(*arguments, given=""):
    done = subprocess.run(
        [require_tool("promtool"), *arguments],
        input=given, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_reference_lists_exactly_what_a_node_exports(scraped) -> None:
    page = (ROOT / "docs" / "reference" / "metrics.md").read_text().partition("## The gateway")[0]
    rows = dict(re.findall(r"^\| `(raftkv_\w+)` \|.*?\| (.*) \|$", page, re.MULTILINE))
    assert dict(re.findall(r"^# HELP (raftkv_\w+) (.*)$", scraped, re.MULTILINE)) == rows


def test_exactly_the_counters_end_in_total(scraped) -> None:
    types = types_of(scraped)
    assert all(name.endswith("_total") is (kind == "counter") for name, kind in types.items())


def test_promtool_accepts_the_metrics(scraped) -> None:
    promtool("check", "metrics", given=scraped)


def test_promtool_accepts_the_rules_and_the_config() -> None:
    promtool("check", "rules", "--lint-fatal", str(MONITORING / "alerts.yml"))
    promtool("check", "config", str(MONITORING / "prometheus.yml"))
