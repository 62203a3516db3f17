"""Upgrades, operators' mistakes and other platforms, on a real Kubernetes with Helm 3 and 4."""

import json
import subprocess

import pytest

from tests.support.deploy.real_kubernetes import real_kubernetes, why_impossible
from tests.support.deploy.real_kubernetes.operator import NODES, Operator, blocks
from tests.support.releases import RELEASES
from tests.support.repo import ROOT

pytestmark = pytest.mark.long

CHART, OLD_CHART = "cluster-configs/helm", "0.7.0/cluster-configs/helm"
# Those of 0.7.0, which needed no choice about TLS.
OLD_VALUES = {
    "image": {"repository": "registry.example.net/raftkv"},
    "antiAffinity": "preferred",
    "resources": {"requests": {"cpu": "10m"}},
}
VALUES = OLD_VALUES | {"tls": {"enabled": False}}
BUILD_OLD_IMAGE = """
mkdir -p 0.7.0/tests
tar -x -C 0.7.0
cp tests/constraints.txt 0.7.0/tests
cd 0.7.0
# The machine has stand-ins only for today's base images.
sed -i s/python:3.13/python:3.15/ cluster-configs/container/Containerfile
docker build --network none --provenance=false --output type=image,compression=uncompressed \
    -f cluster-configs/container/Containerfile --build-arg RAFTKV_COMPILE=0 \
    -t registry.example.net/raftkv:0.7.0 .
"""
PARENTS_SECRET = """
apiVersion: v1
kind: Secret
metadata: {name: from-parent}
stringData:
  {{- range list "peer.secret" "password" "app-password" "gateway-password" "backup-password" }}
  {{ . }}: {{ repeat 8 . }}
  {{- end }}
"""


@pytest.fixture(scope="module")
def machine():
    if reason := why_impossible():
        pytest.skip(reason)
    paths = ("raftkv", "cluster-configs", "pyproject.toml", "README.md", "LICENSE")
    old = subprocess.check_output(["git", "archive", RELEASES["0.7.0"].commit, *paths], cwd=ROOT)
    with real_kubernetes() as machine:
        machine.run(BUILD_OLD_IMAGE, stdin=old)
        yield machine


@pytest.fixture
def operator(machine):
    operator = Operator(machine)
    operator.new_namespace()
    return operator


def parent_of(operator, chart, *aliases):
    """Write a chart that has the given one as a subchart, and return its path."""
    dependencies = [{"name": "raftkv", "version": ">=0.7.0", "alias": one} for one in aliases]
    head = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    operator.run(
        f"rm -rf shop; mkdir -p shop/charts shop/templates; cp -r {chart} shop/charts/raftkv;"
        "cat > shop/Chart.yaml",
        stdin=json.dumps(head),
    )
    return "shop"


def upgrade(helm, chart, values, timeout="8m"):
    """Return the command that installs or upgrades the release `raftkv`."""
    return (
        f"{helm} upgrade --install raftkv {chart} --wait --timeout {timeout}"
        f" -f <(echo '{json.dumps(values)}')"
    )


def kept_objects(operator):
    """Return the names and ids of what an upgrade must not replace, and the passwords."""
    columns = "custom-columns=:kind,:metadata.name,:metadata.uid,:spec.volumeName"
    return operator.run(f"kubectl get statefulset,service,pvc -o {columns}"), operator.secrets()


def setting(operator, pod, key):
    show = f"kubectl exec {pod} -- raftkv config show /etc/raftkv/config/node.toml"
    return operator.run(f"{show} | grep -w {key}")


@pytest.mark.parametrize("alias", ["", "cache"])
@pytest.mark.parametrize("helm", ["helm3", "helm"])
def test_a_release_of_0_7_0_upgrades_and_survives_a_typo(operator, helm, alias):
    def command(chart, limits):
        values = OLD_VALUES | {"config": {"limits": limits}}
        if alias:
            return upgrade(helm, parent_of(operator, chart, alias), {alias: values})
        return upgrade(helm, chart, values)

    operator.run(command(OLD_CHART, {"clients_max": 2000}))
    operator.connect()
    before = kept_objects(operator)
    operator.restart_nodes_with(command(CHART, {"clients_max": 2000}))
    assert kept_objects(operator) == before
    operator.counts_on()

    nodes = operator.node_ids()
    assert "did you mean limits.clients_max" in operator.refused(
        command(CHART, {"client_max": 3000})
    )
    assert "shows as deployed" in operator.refused(f"{helm} rollback raftkv 3 --wait")
    history = json.loads(operator.run(f"{helm} history raftkv -o json"))
    assert [one["revision"] for one in history if one["status"] == "deployed"] == [2]
    operator.run(f"{helm} rollback raftkv 2 --wait")
    assert operator.node_ids() == nodes
    operator.restart_nodes_with(command(CHART, {"clients_max": 3000}))
    operator.run("kubectl delete pod raftkv-0")
    operator.await_pod("raftkv-0")
    assert "3000" in setting(operator, "raftkv-0", "limits.clients_max")
    operator.counts_on()
    operator.stop_worker()


@pytest.mark.parametrize("helm", ["helm3", "helm"])
def test_a_release_of_0_7_0_with_tls_upgrades_and_keeps_it(operator, helm):
    files, secrets, _, _ = blocks("Install with TLS and S3")
    operator.run(
        files + secrets + upgrade(helm, OLD_CHART, OLD_VALUES | {"tls": {"enabled": True}})
    )
    operator.connect()
    before = kept_objects(operator)
    operator.restart_nodes_with(f"{upgrade(helm, CHART, {})} --reuse-values")
    assert kept_objects(operator) == before
    assert "required" in setting(operator, "raftkv-0", "tls.peers")
    operator.counts_on()
    operator.stop_worker()


def test_a_wrong_image_and_a_password_that_only_the_secret_has_can_be_corrected(operator):
    wrong = VALUES | {"image": VALUES["image"] | {"tag": "typo", "pullPolicy": "Never"}}
    operator.refused(upgrade("helm3", CHART, wrong, timeout="10s"))
    assert not operator.node_ids()
    command = upgrade("helm3", CHART, VALUES)
    operator.run(command)

    url = "kubectl get secret raftkv-url -o jsonpath='{.data.REDIS_URL}' | base64 -d"
    before = operator.run(url)
    operator.run("""kubectl patch secret raftkv -p '{"stringData": {"app-password": "new"}}'""")
    assert "ACL SETUSER app" in operator.refused(command)
    assert operator.run(url) == before
    operator.raftkv("exec ACL SETUSER app '>new'")
    operator.run(command)
    assert operator.run(url) == "redis://app:new@127.0.0.1:6379"

    for change, reason in [
        ("nameOverride=other", "cannot be renamed"),
        ("podSecurityContext.runAsUser=1001", "belongs to the user 10001"),
        ("podSecurityContext.enabled=false", "belongs to the user 10001"),
        ("config.node.data_dir=/var/lib/raftkv/other", "data is in /var/lib/raftkv/data"),
        ("storage.className=fast", "#stop-all-nodes"),
        (f"config.node.cluster_id={'a' * 32}", "but the running cluster is"),
    ]:
        assert reason in operator.refused(f"{command} --set {change}")


def test_no_rollback_loses_the_data_key_and_no_install_hides_the_data(operator):
    values = VALUES | {"config": {"node": {"data_dir": "/var/lib/raftkv/$(RAFTKV_NODE_ID)"}}}
    command = upgrade("helm", CHART, values)
    operator.run(command)
    operator.raftkv("set greeting hello")
    operator.raftkv("transfer raftkv-0")
    key = " --set config.security.data_key_file=/etc/raftkv/secrets/data.keys"
    operator.run(f"""
        raftkv data-key add data.keys
        kubectl patch secret raftkv -p "$(jq -Rs '{{stringData: {{"data.keys": .}}}}' data.keys)"
        {command}{key}
    """)
    assert "the data is encrypted" in operator.refused("helm rollback raftkv 1")

    operator.uninstall()
    operator.refused(upgrade("helm", CHART, VALUES, timeout="30s") + key)
    log = "kubectl logs raftkv-0 -c prepare || true"
    operator.wait_until(lambda: "/var/lib/raftkv/raftkv-0 has" in operator.run(log), "the reason")
    operator.uninstall()
    operator.run(command + key)
    assert operator.raftkv("get greeting") == "hello"


def test_another_user_runs_every_pod_and_the_volumes_grow_without_a_restart(operator):
    files, secrets, values, install = blocks("Install with TLS and S3")
    operator.save_values(
        values + "podSecurityContext: {runAsUser: 1001, runAsGroup: 0, fsGroup: 2002}\n"
    )
    operator.run(files + secrets + install)
    operator.connect()
    for job in ("backup", "verify"):
        operator.run(f"kubectl create job --from=cronjob/raftkv-{job} {job}")
        operator.run(f"kubectl wait --for=condition=complete job/{job} --timeout 5m")
    containers = ("raftkv-0", "raftkv-admin-0", f"{operator.worker} -c raftkv-gateway")
    assert {operator.run(f"kubectl exec {one} -- id -u") for one in containers} == {"1001"}
    for pod, paths in {
        "raftkv-0": "/etc/raftkv/secrets/* /etc/raftkv/tls/*/tls.key /run/raftkv/users.acl",
        "raftkv-admin-0": "/etc/raftkv/s3/*",
    }.items():
        modes = operator.run(f"kubectl exec {pod} -- sh -c 'stat -L -c %a {paths}'").split()
        assert set(modes) <= {"440", "600"}

    nodes = operator.node_ids()
    operator.run("echo 'storage: {size: 20Gi}' >> raftkv.yaml")
    enlarge, replace = blocks("Grow the volumes")
    assert "#grow-the-volumes" in operator.refused(replace.splitlines()[-1])
    *orphan, again = replace.splitlines()
    operator.run(enlarge + "\n".join(orphan))
    assert "cannot be renamed" in operator.refused(f"{again} --set nameOverride=other")
    operator.run(again)
    sizes = "kubectl get statefulset,pvc -o jsonpath='{..resources.requests.storage}'"
    assert operator.run(sizes).split() == ["20Gi"] * 6
    operator.run(f"{replace.splitlines()[-1]} --set storage.size=20480Mi")
    assert operator.node_ids() == nodes
    operator.counts_on()
    operator.stop_worker()


def test_two_subcharts_are_two_clusters_for_one_application(operator):
    parent = parent_of(operator, CHART, "cache", "jobs")
    operator.run("cat > shop/templates/secret.yaml", stdin=PARENTS_SECRET)
    assert "nameOverride" in operator.refused(
        upgrade("helm3", parent, {"cache": VALUES, "jobs": VALUES})
    )
    jobs = {"nameOverride": "jobs", "existingSecret": "from-parent", "sidecar": {"port": 6380}}
    command = upgrade("helm", parent, {"cache": VALUES, "jobs": VALUES | jobs})
    operator.run(command)
    operator.run(command)
    assert len(operator.run(f"kubectl get pods {NODES} -o name").split()) == 6

    operator.connect()
    operator.run(blocks("As a subchart")[1] + "kubectl rollout status deployment/worker")
    script = """'import os, redis; print(redis.from_url(os.environ["JOBS_REDIS_URL"]).incr("n"))'"""
    pods = "kubectl get pods -l app=worker -o name"
    operator.wait_until(lambda: len(operator.run(pods).split()) == 1, "the earlier pods are gone")
    pod = operator.run(pods)
    assert operator.run(f"kubectl exec {pod} -- python -c {script}") == "1"
    operator.wait_until(
        lambda: operator.run(f"kubectl logs {pod} --tail 1"), "the first one counts"
    )
    assert operator.run("kubectl exec raftkv-jobs-0 -- raftkv dbsize") == "1"
    assert operator.raftkv("exists n") == "0"


def test_the_guide_imports_from_a_redis_in_the_same_cluster(operator):
    """A second release stands for that Redis."""
    operator.run(upgrade("helm", CHART, VALUES))
    operator.run(
        upgrade("helm", CHART, VALUES | {"nameOverride": "old"}).replace("raftkv", "redis", 1)
    )
    operator.run("kubectl exec redis-old-0 -- raftkv set greeting hello")
    password = operator.run(
        "kubectl get secret redis-old -o jsonpath='{.data.password}' | base64 -d"
    )
    (commands,) = blocks("Import from a Redis")
    commands = commands.replace("redis.shop.svc:6379", "redis-old.shop.svc:7001")
    assert "equal: 1 key" in operator.run(f"REDIS_PASSWORD={password}\n{commands}")
    assert operator.raftkv("get greeting") == "hello"
