"""The chart's check of new values, with its rendered command and variables, and no cluster."""

import os
import shutil
import subprocess
import sys
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from raftkv.cli.kubernetes import jobs
from raftkv.cli.kubernetes.__main__ import command
from raftkv.deploy.ca import write_certificates
from raftkv.storage.encryption_keys import add_data_key
from tests.support.deploy.chart import NAMESPACE, container_of, render, variables_of, write_secret
from tests.support.programs import require_release

pytestmark = pytest.mark.slow

TLS = {"tls": {"enabled": True}}


@pytest.fixture
def preflight(tmp_path, monkeypatch):
    """Return a function that runs the Job. The test's directory stands for /etc/raftkv."""
    monkeypatch.setattr(jobs, "why_no_node_is_ready", lambda _: "there is no cluster")
    write_secret(tmp_path / "secrets")

    def run(values, *, without=""):
        container = container_of(render(values)["Job", "raftkv-preflight"])
        variables = variables_of(container, "raftkv-preflight-x7k2p")
        variables = {
            key: one.replace("/etc/raftkv", str(tmp_path)) for key, one in variables.items()
        }
        words = [word for word in container["command"][3:] if word != without]
        return CliRunner().invoke(command, words, env=variables, catch_exceptions=False)

    return run


@pytest.mark.parametrize(("values", "problem"), [
    ({"config": {"limits": {"client_max": 5}}}, "did you mean limits.clients_max?"),
    ({"config": {"limit": {"clients_max": 5}}}, "limit: unknown section; did you mean limits?"),
    ({"config": {"limits": {"clients max": 5}}}, "limits.clients max: unknown setting"),
    ({"config": {"limits": {"clients_max": "many"}}}, "limits.clients_max: 'many'"),
    ({"config": {"timing": {"heartbeat_ms": 1500}}}, "three times timing.heartbeat_ms"),
    ({"config": {"caches": [{"db": 1}]}}, "caches[0].size: is missing"),
    ({"config": {"security": {"data_key_file": "/etc/raftkv/secrets/data.keys"}}}, "data.keys"),
    ({"config": {"node": {"data_dir": "/data"}}}, "must be on the volume"),
    ({"config": {"security": {"users_file": "/etc/raftkv/secrets/users"}}}, "chart writes"),
])  # fmt: skip
def test_a_setting_that_a_node_would_refuse_fails(preflight, values, problem):
    result = preflight(values)
    assert result.exit_code == 2
    assert result.output.count(problem) == 1


def test_an_image_that_is_older_than_the_chart_fails(preflight, tmp_path, monkeypatch):
    container = container_of(render({})["Job", "raftkv-preflight"])
    old = subprocess.run(
        [sys.executable, *container["command"][1:]], cwd=require_release("0.7.0", tmp_path / "old"),
        env=os.environ | variables_of(container, "raftkv-preflight-x7k2p"),
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (old.returncode, "--image-at-least" in old.stderr) == (2, True)
    monkeypatch.setattr("raftkv.__version__", "0.7.9")
    result = preflight({})
    assert (result.exit_code, "image.tag" in result.output) == (2, True)


def test_valid_settings_pass(preflight):
    config = {
        "limits": {"clients_max": 5000, "maxmemory": None},
        "caches": [{"db": 1, "keep": True}],
    }
    assert preflight({"config": config}).output == "The nodes accept these values.\n"


@pytest.mark.parametrize("config", [
    {"node": {"data_dir": "/var/lib/raftkv"}},
    {"security": {"data_key_file": "/var/lib/raftkv/data.keys"}},
])  # fmt: skip
def test_any_path_on_the_data_volume_passes(preflight, config):
    assert preflight({"config": config}).exit_code == 0


def test_settings_that_lose_a_data_key_fail(preflight, tmp_path):
    def with_keys(name):
        return {"config": {"security": {"data_key_file": f"/etc/raftkv/secrets/{name}"}}}

    old, other, longer = (tmp_path / "secrets" / name for name in ("old", "other", "longer"))
    key = add_data_key(str(old))
    shutil.copy(old, longer)
    add_data_key(str(longer))
    add_data_key(str(other))
    (tmp_path / "config").mkdir()
    (tmp_path / "config" / "node.toml").write_text(f'[security]\ndata_key_file = "{old}"\n')
    assert "is missing, but the data is encrypted" in preflight({}).output
    assert f"lacks the key {key}" in preflight(with_keys("other")).output
    assert [preflight(with_keys(name)).exit_code for name in ("old", "longer")] == [0, 0]


def test_a_secret_that_does_not_exist_yet_passes_and_a_wrong_one_fails(preflight, tmp_path):
    secrets = tmp_path / "secrets"
    (secrets / "peer.secret").unlink()
    assert "peer.secret" in preflight({}).output
    shutil.rmtree(secrets)
    # The kubelet's own entry in an empty volume.
    (secrets / "..data").mkdir(parents=True)
    assert preflight({}).exit_code == 0


def test_the_certificate_of_every_node_is_checked(preflight, tmp_path):
    assert preflight(TLS).exit_code == 0
    assert "raftkv-2/tls." in preflight(TLS, without="--certificates-may-follow").output

    pods = [f"raftkv-{number}" for number in range(3)]
    made = tmp_path / "made"
    write_certificates(
        made,
        [f"{pod}.raftkv-peers.{NAMESPACE}.svc" for pod in pods],
        cluster="shop",
        days=30,
        now=datetime.now(UTC),
    )
    for pod in pods:
        (tmp_path / "tls" / pod).mkdir(parents=True)
        for name, source in {
            "tls.crt": "node1.pem",
            "tls.key": "node2-key.pem",
            "ca.crt": "ca.pem",
        }.items():
            os.link(made / source, tmp_path / "tls" / pod / name)
    result = preflight(TLS)
    assert result.exit_code == 2
    assert all(f"{pod}/tls." in result.output for pod in pods)
