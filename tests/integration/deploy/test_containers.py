"""The files in cluster-configs/container/ and cluster-configs/kubernetes/."""

import importlib.util
import json
import os
import subprocess
import sys

import pytest

from raftkv.admin.recovery_probes import STALL_S
from raftkv.cli.commands.gateway import gateway
from tests.support.cases import rest_long
from tests.support.chaos import network
from tests.support.cluster.processes import node_environment
from tests.support.programs import report_absence
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

LIMIT_S = 380


def require(module):
    if importlib.util.find_spec(module) is None:
        report_absence(module)
    return importlib.import_module(module)


@pytest.fixture
def kubernetes():
    require("yaml")
    return importlib.import_module("tests.support.deploy.kubernetes")


@pytest.mark.parametrize("version", ["1.25", "1.37"])
def test_the_manifests_pass_the_published_schemas(kubernetes, version):
    validator = require("kubernetes_validate")
    resources = kubernetes.resources()
    others = (*kubernetes.documents("backup-reader.yaml"), kubernetes.in_maintenance())
    for manifest in (*resources.values(), *others):
        assert validator.validate(manifest, version, strict=True) == version
    resources["StatefulSet", "raftkv"]["spec"]["template"]["spec"]["containers"][0]["arg"] = []
    with pytest.raises(validator.utils.ValidationError):
        validator.validate(resources["StatefulSet", "raftkv"], version, strict=True)


def test_the_sidecar_passes_the_schema_and_its_command_parses(kubernetes):
    (manifest,) = kubernetes.documents("sidecar.yaml")
    assert require("kubernetes_validate").validate(manifest, "1.29", strict=True) == "1.29"
    (sidecar,) = manifest["spec"]["template"]["spec"]["initContainers"]
    options = gateway.make_context("gateway", sidecar["command"][2:]).params
    for probe in ("startupProbe", "livenessProbe"):
        assert options["metrics"] == f"0.0.0.0:{sidecar[probe]['httpGet']['port']}"


def test_the_metrics_of_the_compose_gateway_reach_its_network_and_the_host_alone():
    text = (ROOT / "cluster-configs" / "container" / "compose.yaml").read_text()
    service = require("yaml").safe_load(text)["services"]["gateway"]
    host, port = (
        gateway.make_context("gateway", service["command"][1:]).params["metrics"].split(":")
    )
    assert host == "0.0.0.0"
    assert f"127.0.0.1:7279:{port}" in service["ports"]


def test_the_kustomization_lists_every_manifest(kubernetes):
    (kustomization,) = kubernetes.documents("kustomization.yaml")
    names = {path.name for path in kubernetes.MANIFESTS.iterdir()}
    others = {"kustomization.yaml", "backup-reader.yaml", "maintenance.yaml", "sidecar.yaml"}
    assert names - set(kustomization["resources"]) == others


def test_every_selector_matches_the_nodes_and_not_the_backup_job(kubernetes):
    resources = kubernetes.resources()
    stateful_set = resources["StatefulSet", "raftkv"]["spec"]
    pod = stateful_set["template"]
    job = resources["CronJob", "raftkv-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    budget = resources["PodDisruptionBudget", "raftkv"]["spec"]
    (apart,) = pod["spec"]["affinity"]["podAntiAffinity"][
        "requiredDuringSchedulingIgnoredDuringExecution"
    ]
    for selector in (
        stateful_set["selector"]["matchLabels"],
        budget["selector"]["matchLabels"],
        apart["labelSelector"]["matchLabels"],
        *(resources["Service", name]["spec"]["selector"] for name in ("raftkv", "raftkv-peers")),
    ):
        assert selector.items() <= pod["metadata"]["labels"].items()
        assert not selector.items() <= job["metadata"]["labels"].items()
    assert budget["maxUnavailable"] <= (stateful_set["replicas"] - 1) // 2


def test_the_liveness_probe_outlasts_the_longest_command(kubernetes):
    pod = kubernetes.resources()["StatefulSet", "raftkv"]["spec"]["template"]["spec"]
    probe = pod["containers"][0]["livenessProbe"]
    assert probe["periodSeconds"] * (probe["failureThreshold"] - 1) >= STALL_S


def test_the_compose_file_passes_the_published_schema():
    require("check_jsonschema")
    # Read with PyYAML, as the test with processes does.
    text = (ROOT / "cluster-configs" / "container" / "compose.yaml").read_text()
    project = require("yaml").safe_load(text)

    def check():
        return subprocess.run(
            [sys.executable, "-m", "check_jsonschema", "--builtin-schema", "compose-spec", "-"],
            input=json.dumps(project), capture_output=True, text=True, timeout=LIMIT_S, check=False,
        )  # fmt: skip

    done = check()
    assert done.returncode == 0, done.stdout + done.stderr
    project["services"]["n1"]["comand"] = []
    assert "comand" in check().stdout


@pytest.mark.parametrize("part", rest_long(["compose", "kubernetes --short", "kubernetes"], 2))
def test_the_container_manifests_work_when_run_as_local_processes(tmp_path, part):
    require("yaml")
    if os.geteuid() != 0:
        report_absence("a root login")
    if problem := network.why_impossible():
        report_absence(f"a private network ({problem})")
    done = subprocess.run(
        [sys.executable, ROOT / "tests/tools/containers.py", "--dir", tmp_path, *part.split()],
        env=node_environment(), capture_output=True, text=True, timeout=LIMIT_S, check=False,
    )  # fmt: skip
    assert done.stdout.endswith("PASSED\n"), done.stdout + done.stderr
