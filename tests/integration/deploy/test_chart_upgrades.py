"""Helm installs the chart, and upgrades that of 0.7.0, on a server that only stores objects."""

import subprocess

import pytest

from tests.support.deploy.api_server import api_server
from tests.support.deploy.chart import CHART, NAMESPACE, RefusedError, helm, parent_chart
from tests.support.programs import require_release
from tests.support.releases import RELEASES
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

NODES = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/raftkv"
CONFIG = f"/api/v1/namespaces/{NAMESPACE}/configmaps/raftkv"
TLS = ("--set", "tls.enabled=true")
UNCHOSEN = "Set tls.enabled"


class Kubernetes:
    def __init__(self, options, objects):
        self._options, self.objects = options, objects

    def helm(self, command, chart, *options):
        helm(*command.split(), "raftkv", chart, *self._options, *options)

    @property
    def has_tls(self):
        return "client_tls" in self.objects[CONFIG]["data"]["node.toml"]

    @property
    def fixed_fields(self):
        """What Kubernetes lets no upgrade change."""
        spec = self.objects[NODES]["spec"]
        return [spec[key] for key in ("selector", "serviceName", "volumeClaimTemplates")]


@pytest.fixture
def kubernetes(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path / "cache"))
    with api_server(tmp_path) as (options, objects):
        yield Kubernetes(options, objects)


@pytest.fixture(scope="module")
def old_chart(tmp_path_factory):
    source = require_release("0.7.0", tmp_path_factory.mktemp("old") / "source")
    path = CHART.relative_to(ROOT)
    archive = subprocess.check_output(["git", "archive", RELEASES["0.7.0"].commit, path], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
    return source / path


@pytest.mark.parametrize("command", ["install", "upgrade --install"])
def test_a_first_install_needs_a_choice_about_tls(kubernetes, command):
    with pytest.raises(RefusedError, match=UNCHOSEN):
        kubernetes.helm(command, CHART)
    kubernetes.helm(command, CHART, "--set", "tls.enabled=false")
    assert not kubernetes.has_tls


@pytest.mark.long_except("plain-same values", "tls---reuse-values")
@pytest.mark.parametrize("way", ["same values", "no values", "--reuse-values"])
@pytest.mark.parametrize("choice", [(), TLS], ids=["plain", "tls"])
def test_a_release_of_0_7_0_upgrades_and_keeps_its_choice(kubernetes, old_chart, choice, way):
    values = (*choice, "--set", "image.repository=registry.example.net/raftkv")
    kubernetes.helm("install", old_chart, *values)
    before = kubernetes.fixed_fields
    options = {"same values": values, "no values": ()}.get(way, (way, "--set", "maxmemory=1gb"))
    for _ in range(2):
        kubernetes.helm("upgrade", CHART, *options)
        assert (kubernetes.has_tls, kubernetes.fixed_fields) == (bool(choice), before)
    assert "raftkv:0.7.0" not in str(kubernetes.objects[NODES])


def test_an_upgrade_that_forgets_tls_is_refused(kubernetes, old_chart):
    kubernetes.helm("install", old_chart, *TLS)
    with pytest.raises(RefusedError, match=r"tls\.enabled cannot change"):
        kubernetes.helm("upgrade", CHART, "--set", "maxmemory=1gb")
    assert kubernetes.has_tls


def test_an_upgrade_that_adds_the_subchart_is_a_first_install(kubernetes, tmp_path):
    parent = parent_chart(tmp_path / "shop", "cache")
    (parent / "values.yaml").unlink()
    (empty := tmp_path / "empty").mkdir()
    (empty / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 0.1.0}")
    kubernetes.helm("install", empty)
    with pytest.raises(RefusedError, match=UNCHOSEN):
        kubernetes.helm("upgrade", parent)


def test_without_a_cluster_only_an_upgrade_renders_without_the_choice():
    with pytest.raises(RefusedError, match=UNCHOSEN):
        helm("template", "raftkv", CHART)
    assert "client_tls" not in helm("template", "raftkv", CHART, "--is-upgrade")
