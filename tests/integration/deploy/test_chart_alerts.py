"""The chart's alert rules while pods are missing, evaluated by promtool."""

import json
import subprocess

import pytest

from tests.support.deploy.chart import NAMESPACE, render
from tests.support.programs import require_tool

pytestmark = pytest.mark.slow

MONITORED = {"metrics": {"serviceMonitor": True, "rules": True}}
# Samples are 15 s apart. A target that leaves is marked as stale.
ALWAYS = "1x40"
LEAVES = "1x8 stale"
NEVER = "_x40"
IS_REPLACED = "1x8 stale _x3 1x28"


def rules_of(values, *options, release="raftkv"):
    objects = render(values, *options, release=release)
    rules = (
        one["spec"]["groups"] for (kind, _), one in objects.items() if kind == "PrometheusRule"
    )
    return [group for groups in rules for group in groups]


def pods(name, *histories):
    """Return the series of a cluster's pods. They have a leader while two of them exist."""
    has_leader = sum(one in (ALWAYS, IS_REPLACED) for one in histories) >= 2
    for number, history in enumerate(histories):
        labels = f'{{job="raftkv",raftkv_cluster="{NAMESPACE}/{name}",instance="{name}-{number}"}}'
        yield {"series": f"up{labels}", "values": history}
        leader = history if has_leader else history.replace("1x", "0x")
        yield {"series": f"raftkv_has_leader{labels}", "values": leader}


def assert_fired(directory, groups, series, expected):
    """Check which alerts have fired in ten minutes. `expected` has (alert, cluster) pairs."""
    samples = []
    for alert, name in expected:
        cluster = f',raftkv_cluster="{NAMESPACE}/{name}"' if name else ""
        labels = f'{{alertname="Raftkv{alert}",severity="critical"{cluster}}}'
        samples.append({"labels": labels, "value": 1})
    fired = 'group by (alertname, severity, raftkv_cluster) (max_over_time(ALERTS{alertstate="firing"}[10m]))'  # noqa: E501
    check = {"expr": fired, "eval_time": "10m", "exp_samples": samples}
    case = {"interval": "15s", "input_series": list(series), "promql_expr_test": [check]}
    test = {"rule_files": ["rules.yml"], "evaluation_interval": "15s", "tests": [case]}
    (directory / "rules.yml").write_text(json.dumps({"groups": groups}))
    (directory / "test.yml").write_text(json.dumps(test))
    done = subprocess.run(
        [require_tool("promtool"), "test", "rules", "test.yml"],
        cwd=directory, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("histories", "alerts"), [
    ((ALWAYS, ALWAYS, ALWAYS), ()),
    ((ALWAYS, ALWAYS, IS_REPLACED), ()),
    ((ALWAYS, ALWAYS, LEAVES), ("NodeMissing",)),
    ((ALWAYS, LEAVES, LEAVES), ("NodeMissing", "NoLeader")),
    ((LEAVES, LEAVES, LEAVES), ("NodeMissing", "NoLeader")),
    ((NEVER, NEVER, NEVER), ("NodeMissing", "NoLeader")),
])  # fmt: skip
def test_missing_pods_raise_a_critical_alert(tmp_path, histories, alerts):
    expected = [(alert, "raftkv") for alert in alerts]
    assert_fired(tmp_path, rules_of(MONITORED), pods("raftkv", *histories), expected)


def test_the_rules_of_one_release_notice_the_missing_pods_of_another(tmp_path):
    values = {"nodes": 5, "metrics": {"serviceMonitor": True}}
    operator = ("--api-versions", "monitoring.coreos.com/v1/PrometheusRule")
    assert rules_of(values) == []
    groups = rules_of(MONITORED) + rules_of(values, *operator, release="jobs")
    series = [*pods("raftkv", *[ALWAYS] * 3), *pods("jobs-raftkv", *[ALWAYS] * 4)]
    assert_fired(tmp_path, groups, series, [("NodeMissing", "jobs-raftkv")])


@pytest.mark.parametrize(("history", "expected"), [(ALWAYS, []), (NEVER, [("NothingScraped", "")])])
def test_rules_that_know_no_size_notice_that_nothing_is_scraped(tmp_path, history, expected):
    groups = rules_of({"metrics": {"rules": True}})
    assert_fired(tmp_path, groups, pods("raftkv", *[history] * 3), expected)
