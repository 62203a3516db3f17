"""Renders the Helm chart without a cluster."""

import json
import re
import shutil
import subprocess

import pytest

from tests.support.programs import require_helm
from tests.support.repo import ROOT

CHART = ROOT / "cluster-configs" / "helm"
NAMESPACE = "shop"


class RefusedError(Exception):
    """Helm has failed, with this output."""


def helm(*arguments, values=None):
    """Run Helm. Values for our chart that say nothing about TLS turn it off."""
    if values is not None and CHART in arguments:
        values = values | {"tls": {"enabled": False} | values.get("tls", {})}
    done = subprocess.run(
        [require_helm(), *arguments, "--namespace", NAMESPACE, "--values", "-"],
        input=json.dumps(values or {}), capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    if done.returncode:
        raise RefusedError(done.stdout + done.stderr)
    return done.stdout


def load(text):
    yaml = pytest.importorskip("yaml")
    return list(filter(None, yaml.safe_load_all(text)))


def render(values, *options, release="raftkv", chart=CHART):
    """Return the objects by kind and name."""
    found = load(helm("template", release, chart, *options, values=values))
    objects = {(one["kind"], one["metadata"]["name"]): one for one in found}
    assert len(objects) == len(found)
    return objects


def container_of(workload):
    return workload["spec"]["template"]["spec"]["containers"][0]


def variables_of(container, pod):
    """Return a container's variables, expanded as Kubernetes does it."""
    variables = {"RAFTKV_NODE_ID": pod, "NAMESPACE": NAMESPACE}

    def expand(found):
        return variables.get(found[1], found[0]) if found[1] else "$"

    for one in container["env"]:
        if "value" in one:
            variables[one["name"]] = re.sub(r"\$\$|\$\((\w+)\)", expand, one["value"])
    return variables


def parent_chart(directory, *aliases, chart=CHART):
    """Write a chart that has ours as a subchart, once for each alias."""
    dependencies = [{"name": "raftkv", "version": ">=0.6.0", "alias": one} for one in aliases]
    shutil.copytree(chart, directory / "charts/raftkv")
    head = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    (directory / "Chart.yaml").write_text(json.dumps(head))
    plain = {one: {"tls": {"enabled": False}} for one in aliases}
    (directory / "values.yaml").write_text(json.dumps(plain))
    return directory


def write_secret(directory):
    """Write the files that the Secret with the passwords has in a pod."""
    directory.mkdir(parents=True, exist_ok=True)
    for name in ("peer.secret", "password", "app-password", "gateway-password", "backup-password"):
        (directory / name).write_text(name * 8)
        (directory / name).chmod(0o440)
