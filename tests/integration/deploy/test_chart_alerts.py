"""The chart's alert rules while pods are missing, and the targets that its monitors yield."""

import json
import re
import socket

import pytest

from tests.support.deploy.chart import NAMESPACE, load, render
from tests.support.observe.prometheus import check_rules, critical_alerts, serving
from tests.support.repo import ROOT
from tests.support.waiting import wait_until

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
    alerts = [(alert, name and f"{NAMESPACE}/{name}") for alert, name in expected]
    check_rules(directory, json.dumps({"groups": groups}), series, critical_alerts(600, alerts))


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


def gateways(*histories, kind="deployment"):
    for number, history in enumerate(histories):
        labels = f'job="raftkv-gateway",raftkv_cluster="{NAMESPACE}/raftkv",raftkv_kind="{kind}"'
        yield {"series": f'up{{{labels},instance="{kind}-{number}"}}', "values": history}


@pytest.mark.parametrize(("histories", "alerts"), [
    pytest.param((ALWAYS, ALWAYS), (), id="healthy"),
    pytest.param((ALWAYS, LEAVES), (), id="scaled down"),
    pytest.param(("_x10 1x30", "_x10 1x30"), (), id="just installed"),
    pytest.param(("1x24 0 stale", "_x22 0x1 1x16"), (), id="rolling update"),
    pytest.param(("1x24 stale", "1x25 stale"), ("NoGateway",), id="all gone"),
    pytest.param(("1x24 stale", "_x25 0x15"), ("NoGateway",), id="replacement cannot start"),
    pytest.param((NEVER, NEVER), ("NoGateway",), id="never scheduled"),
])  # fmt: skip
def test_a_deployment_without_gateways_raises_an_alert_despite_sidecars(
    tmp_path, histories, alerts
):
    groups = rules_of(MONITORED | {"gateway": {"enabled": True}})
    series = [*pods("raftkv", *[ALWAYS] * 3), *gateways(*histories)]
    series += gateways(ALWAYS, kind="sidecar")
    assert_fired(tmp_path, groups, series, [(alert, "raftkv") for alert in alerts])


def test_the_last_sidecar_may_be_scaled_away(tmp_path):
    series = [*pods("raftkv", *[ALWAYS] * 3), *gateways("1x24 0 stale", kind="sidecar")]
    assert_fired(tmp_path, rules_of(MONITORED), series, [])


def test_the_monitor_of_the_service_tells_its_gateways_from_sidecars():
    objects = render(MONITORED | {"gateway": {"enabled": True}})
    _, endpoint = objects["ServiceMonitor", "raftkv"]["spec"]["endpoints"]
    assert {one["targetLabel"]: one["replacement"] for one in endpoint["relabelings"]} == {
        "job": "raftkv-gateway",
        "raftkv_cluster": f"{NAMESPACE}/raftkv",
        "raftkv_kind": "deployment",
    }


def label_name(text):
    return re.sub(r"\W", "_", text)


def scrape_config(monitor):
    """Translate a PodMonitor as the operator does."""
    (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
    assert endpoint.keys() == {"interval", "relabelings"}
    steps = [
        {"action": "keep", "regex": value,
         "source_labels": ["__meta_kubernetes_pod_label_" + label_name(label)]}
        for label, value in monitor["spec"]["selector"]["matchLabels"].items()
    ]  # fmt: skip
    for step in endpoint["relabelings"]:
        steps.append({re.sub("(?=L)", "_", key).lower(): value for key, value in step.items()})
    return {
        "job_name": monitor["metadata"]["name"],
        "kubernetes_sd_configs": [{"role": "pod"}],
        "relabel_configs": steps,
    }


def application(name, address, *releases, phase="Running"):
    """Return a pod with the sidecars of these releases."""
    labels, sidecars = {}, []
    for objects in releases:
        (text,) = (
            one["data"]["patch"] for one in objects.values() if "patch" in one.get("data", ())
        )
        template = load(text)[0]["spec"]["template"]
        labels |= template["metadata"]["labels"]
        sidecars += template["spec"]["initContainers"]
    own = {"name": "web", "ports": [{"name": "metrics", "containerPort": 8000}]}
    return {
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": labels},
        "spec": {"initContainers": sidecars, "containers": [own]},
        "status": {"phase": phase, "podIP": address},
    }


def targets_of(pod):
    """Yield the targets of Prometheus' pod discovery, which Debian's build does not have."""
    meta = {"name": pod["metadata"]["name"], "phase": pod["status"]["phase"]}
    meta |= {f"label_{label_name(key)}": one for key, one in pod["metadata"]["labels"].items()}
    address = meta["ip"] = pod["status"]["podIP"]
    for container in (*pod["spec"].get("initContainers", ()), *pod["spec"]["containers"]):
        for port in container.get("ports", [{}]):
            own = {"container_name": container["name"], "container_port_name": port.get("name", "")}
            yield {
                "targets": [f"{address}:{port['containerPort']}" if port else address],
                "labels": {
                    f"__meta_kubernetes_pod_{key}": one for key, one in (meta | own).items()
                },
            }


def discovered(directory, pods, *jobs):
    """Return the labels of the jobs' targets. Their scrapes end at a proxy that never answers."""
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        for job in jobs:
            assert [one["role"] for one in job.pop("kubernetes_sd_configs")] == ["pod"]
            job["static_configs"] = [target for pod in pods for target in targets_of(pod)]
            job["proxy_url"] = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        with serving(directory, json.dumps({"scrape_configs": jobs})) as prometheus:

            def targets():
                found = prometheus.get("targets")["activeTargets"] if prometheus.is_ready() else ()
                return len({one["scrapePool"] for one in found}) == len(jobs) and found

            log = directory / "prometheus.log"
            found = wait_until(targets, limit_s=60, details=log.read_text, pause_s=0.1)
    return sorted((one["labels"] for one in found), key=lambda one: one["instance"])


def test_prometheus_finds_each_running_sidecar_once_and_for_its_own_cluster(tmp_path):
    first = render(MONITORED)
    second = render(MONITORED | {"sidecar": {"port": 6380}}, release="jobs")
    direct = application("direct", "127.0.0.5", first)
    del direct["spec"]["initContainers"]
    running = [
        application("both", "127.0.0.2", first, second),
        application("starting", "::1", first, phase="Pending"),
        application("finished", "127.0.0.3", first, phase="Succeeded"),
        application("evicted", "127.0.0.4", first, phase="Failed"),
        direct,
    ]
    monitors = first["PodMonitor", "raftkv-sidecars"], second["PodMonitor", "jobs-raftkv-sidecars"]
    found = discovered(tmp_path, running, *map(scrape_config, monitors))
    shared = {"job": "raftkv-gateway", "raftkv_kind": "sidecar"}
    assert found == [
        shared | {"instance": instance, "raftkv_cluster": f"{NAMESPACE}/{name}"}
        for instance, name in (
            ("127.0.0.2:7279", "raftkv"),
            ("127.0.0.2:7280", "jobs-raftkv"),
            ("[::1]:7279", "raftkv"),
        )
    ]


def test_the_job_of_the_reference_finds_the_sidecar_of_the_plain_manifest(tmp_path):
    page = (ROOT / "docs/reference/kubernetes.md").read_text()
    ((job,),) = load(re.search(r"```yaml\n(- job_name: .*?)```", page, re.DOTALL)[1])
    (manifest,) = load((ROOT / "cluster-configs/kubernetes/sidecar.yaml").read_text())
    running = [application("worker", "127.0.0.2") | {"spec": manifest["spec"]["template"]["spec"]}]
    labels = {"job": "raftkv-gateway", "raftkv_cluster": NAMESPACE, "pod": "worker"}
    assert discovered(tmp_path, running, job) == [labels | {"instance": "127.0.0.2:7279"}]
