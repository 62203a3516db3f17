"""The guide to the Helm chart, typed into a real Kubernetes. Each test continues the one before."""

import json
import re

import pytest

from tests.support.deploy.real_kubernetes import real_kubernetes, why_impossible
from tests.support.repo import ROOT
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

WAIT_S = 600
PAGES = [
    (ROOT / "docs" / one).read_text() for one in ("howto/containers.md", "reference/kubernetes.md")
]
# Added to the guide's commands, because there is one small machine.
ONE_MACHINE = "--set antiAffinity=preferred,resources.requests.cpu=10m"
ONE_MACHINE_PATCH = """
patches:
  - target: {kind: StatefulSet}
    patch: |
      - {op: remove, path: /spec/template/spec/affinity}
      - {op: replace, path: /spec/template/spec/containers/0/resources/requests/cpu, value: 10m}
"""
UPLOAD = """
import boto3
client = boto3.client("s3")
client.put_object(Bucket="backups", Key="last.backup", Body=open("last.backup", "rb"))
"""
NODES = "-l app.kubernetes.io/component=node"
UPGRADE = f"helm upgrade raftkv cluster-configs/helm {ONE_MACHINE} --reuse-values --wait"
# It exits at the first error or wrong count. A client from `from_url` resends nothing.
COUNTER = """
import itertools, os, time, redis
while "REDIS_URL" not in os.environ:
    time.sleep(1)
client = redis.from_url(os.environ["REDIS_URL"])
for count in itertools.count(1):
    assert client.incr(os.environ["HOSTNAME"]) == count
    print(count, flush=True)
    time.sleep(0.05)
"""
WORKER = {
    "name": "worker",
    "image": "your-application:1",
    "command": ["python", "-c", COUNTER],
    "securityContext": {
        "runAsNonRoot": True,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    },
}


def blocks(heading):
    (section,) = re.findall(rf"(?s)# {heading}\n(.*?)(?:\n##|\Z)", "".join(PAGES))
    found = re.findall(r"(?ms)^```\w*\n(.*?)^```$", section)
    return [
        one.replace("cluster-configs/helm", f"cluster-configs/helm {ONE_MACHINE}") for one in found
    ]


class Operator:
    def __init__(self, machine):
        self.machine = machine

    def run(self, script, **options):
        """Return the standard output; that of errors only after a failure."""
        try:
            quiet = "exec 2>~/errors; trap '[ $? = 0 ] || cat ~/errors' EXIT\n"
            return self.machine.run(quiet + script, timeout=WAIT_S, **options).strip()
        except AssertionError as error:
            error.add_note(self.state())
            raise

    def state(self):
        logs = "kubectl logs --all-containers --prefix --tail 8 --ignore-errors"
        script = f"kubectl get pods; kubectl get pods -o name | xargs -n 1 {logs}"
        return self.machine.run(script, check=False)

    def refused(self, command):
        return self.run(f"! {command.strip()} 2>&1")

    def wait_until(self, condition, what):
        return wait_until(condition, what, WAIT_S, details=self.state, pause_s=2)

    def raftkv(self, words):
        return self.run(f"kubectl exec raftkv-0 -- raftkv {words}")

    def health(self):
        return json.loads(self.raftkv("health --wait --json"))

    def secrets(self):
        return self.run("kubectl get secret raftkv raftkv-url -o jsonpath='{..data}'")

    def node_ids(self):
        return set(
            self.run(f"kubectl get pods {NODES} -o jsonpath='{{.items[*].metadata.uid}}'").split()
        )

    def new_namespace(self):
        self.run("""
            kubectl delete namespace shop --ignore-not-found
            kubectl create namespace shop
            kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted
            kubectl config set-context --current --namespace shop
        """)

    def save_values(self, values):
        values = values.replace("https://s3.example.net", self.run("echo $AWS_ENDPOINT_URL"))
        self.run("cat > raftkv.yaml", stdin=values)

    def connect(self):
        pod = {"containers": [WORKER], "terminationGracePeriodSeconds": 1}
        labels = {"app": "worker"}
        template = {"metadata": {"labels": labels}, "spec": pod}
        deployment = {
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "worker"},
            "spec": {"selector": {"matchLabels": labels}, "template": template},
        }  # fmt: skip
        self.run("kubectl apply -f -", stdin=json.dumps(deployment))
        self.run(blocks("Connect an application")[0] + "kubectl rollout status deployment/worker")
        names = "kubectl get pods -l app=worker -o jsonpath='{.items[*].metadata.name}'"
        self.wait_until(lambda: len(self.run(names).split()) == 1, "the earlier pods are gone")
        self.worker = self.run(names)
        self.counts_on()

    def count(self):
        restarts = self.run(f"kubectl get pod {self.worker} -o jsonpath='{{..restartCount}}'")
        assert restarts == "0 0", self.run(f"kubectl logs {self.worker} --previous --tail 30")
        return int(self.run(f"kubectl logs {self.worker} --tail 1") or 0)

    def counts_on(self):
        before = self.count()
        self.wait_until(lambda: self.count() > before + 10, "the application counts")

    def stop_worker(self):
        """Return the final value of its counter."""
        acknowledged = self.count()
        self.run("kubectl delete deployment worker --cascade=foreground")
        final = self.raftkv(f"get {self.worker}")
        assert int(final) >= acknowledged
        print(f"counted to {final}")
        return final

    def await_pod(self, name):
        self.run(f"kubectl wait --for=create pod/{name}")
        self.run(f"kubectl wait --for=condition=Ready pod/{name} --timeout 5m")
        self.health()

    def replace_volume(self, name):
        volume = f"kubectl get pvc data-{name} -o jsonpath='{{.spec.volumeName}}'"
        before = self.run(volume)
        self.run(blocks("Replace a volume")[0].replace("raftkv-1", name))
        self.await_pod(name)
        assert self.run(volume) != before
        assert "Restored" not in self.run(f"kubectl logs {name} -c prepare")
        self.raftkv(f"transfer {name}")
        self.counts_on()

    def restart_nodes_with(self, script):
        nodes, secrets = self.node_ids(), self.secrets()
        self.run(script)
        assert self.node_ids().isdisjoint(nodes)
        assert self.secrets() == secrets


@pytest.fixture(scope="module")
def operator():
    if reason := why_impossible():
        pytest.skip(reason)
    with real_kubernetes() as machine:
        yield Operator(machine)


def test_three_commands_connect_an_application(operator):
    operator.new_namespace()
    assert "name: raftkv-gateway" in operator.run(blocks("Kubernetes")[0])
    operator.connect()
    operator.final = operator.stop_worker()


def test_changes_that_cannot_roll_out_are_refused(operator):
    assert "containers.md#update" in operator.refused(f"{UPGRADE} --set nodes=5")
    assert "#stop-all-nodes" in operator.refused(f"{UPGRADE} --set tls.enabled=true")
    operator.run(blocks("Secrets")[0])
    assert "must equal" in operator.refused(f"{UPGRADE} --set existingSecret=my-raftkv")
    apply = (
        "helm template raftkv cluster-configs/helm --set {} -s templates/statefulset.yaml"
        " | kubectl apply --dry-run=server -f -"
    )
    operator.run(apply.format("nodes=3"))
    for change in ("nodes=5", "tls.enabled=true"):
        assert "Forbidden" in operator.refused(apply.format(change))


def test_a_reinstall_keeps_data_and_secrets(operator):
    install, secrets = blocks("Kubernetes")[0].strip(), operator.secrets()
    uninstall = blocks("Stop all nodes")[0].splitlines()[0]
    operator.run(uninstall)
    assert "founded with nodes=3" in operator.refused(f"{install} --set nodes=5")
    operator.run(install)
    assert operator.secrets() == secrets
    assert operator.raftkv(f"get {operator.worker}") == operator.final
    operator.run("kubectl delete secret raftkv")
    assert "with their passwords does not" in operator.refused(UPGRADE)


def test_an_install_with_tls_and_s3_ends_with_backups(operator):
    operator.new_namespace()
    files, secrets, values, install = blocks("Install with TLS and S3")
    operator.save_values(values)
    operator.run(files + secrets + install)
    operator.raftkv("health --strict")
    for job in ("backup", "verify"):
        operator.run(f"kubectl create job --from=cronjob/raftkv-{job} {job}")
        operator.run(f"kubectl wait --for=condition=complete job/{job} --timeout 5m")


def test_an_application_counts_through_a_killed_leader_and_an_upgrade(operator):
    operator.connect()
    leader = operator.health()["leader"]
    container = operator.run(
        f"kubectl get pod {leader} -o jsonpath='{{..containerStatuses[0].containerID}}'"
    )
    operator.run(f"ctr -n k8s.io tasks kill -s KILL {container.rpartition('/')[2]}")
    operator.run(f"kubectl delete pod {leader} --now")
    operator.counts_on()
    operator.await_pod(leader)
    operator.restart_nodes_with("echo 'maxmemory: 600mb' >> raftkv.yaml\n" + blocks("Update")[0])
    operator.counts_on()


def test_a_replaced_volume_catches_up(operator):
    operator.replace_volume("raftkv-1")


def test_the_gateways_deployment_serves_tls(operator):
    nodes = operator.node_ids()
    operator.run(blocks("TLS")[0] + f"{UPGRADE} --set gateway.enabled=true,gateway.replicas=1")
    url = operator.run("kubectl get secret raftkv-gateway-url -o jsonpath='{.data.*}' | base64 -d")
    script = (
        f'import sys, redis; print(redis.from_url("{url}", ssl_ca_data=sys.stdin.read()).incr("n"))'
    )
    command = f"kubectl exec -i {operator.worker} -- python -c '{script}' < gateway-certs/ca.pem"
    assert operator.run(command) == "1"
    assert operator.node_ids() == nodes


def test_two_commands_undo_a_flushall(operator):
    operator.final = operator.stop_worker()
    operator.raftkv("flushall --yes")
    assert operator.raftkv("dbsize") == "0"
    inspect, restore = blocks("Undo a FLUSHALL")
    at = operator.wait_until(lambda: re.search(r"--at \d+", operator.run(inspect)), "the flush")
    operator.run(restore.replace("--at 48211", at[0]), stdin="y\n")
    assert operator.raftkv(f"get {operator.worker}") == operator.final
    operator.raftkv("set after undo")
    operator.run("kubectl delete pod raftkv-admin-0")
    operator.await_pod("raftkv-admin-0")
    assert "raftkv-undo-" in operator.run("kubectl exec raftkv-admin-0 -- ls")
    changes = f"{inspect.strip()} --changes after"
    operator.wait_until(lambda: "created" in operator.run(changes), "the archive has the write")


def test_a_restore_follows_the_loss_of_the_namespace(operator):
    old = operator.secrets()
    operator.new_namespace()
    operator.run(blocks("Install with TLS and S3")[1])
    operator.run(
        "sed -i 's|s3://backups/raftkv|&-2|' raftkv.yaml\n" + blocks("Restore everything")[0]
    )
    operator.raftkv("health --strict")
    assert operator.secrets() != old
    assert operator.raftkv(f"get {operator.worker}") == operator.final
    assert operator.raftkv("get after") == "undo"
    operator.connect()


def test_no_upgrade_rollback_or_replaced_volume_repeats_the_restore(operator):
    cluster_id = operator.health()["cluster_id"]
    assert "Remove restore.from" in operator.refused(f"{UPGRADE} --set s3.url=s3://backups/other")
    operator.restart_nodes_with(f"{UPGRADE} --set maxmemory=700mb")
    operator.replace_volume("raftkv-0")
    operator.restart_nodes_with("helm rollback raftkv 1 --wait")
    operator.counts_on()
    operator.stop_worker()
    assert "from: s3://backups/raftkv/archive" in operator.run("helm get values raftkv")
    assert operator.health()["cluster_id"] == cluster_id


def test_maintenance_pods_can_read_their_volumes(operator):
    operator.run(blocks("Stop all nodes")[0])
    command = "kubectl exec raftkv-0 -- raftkv backup inspect /var/lib/raftkv/data"
    operator.wait_until(lambda: "cluster id" in operator.run(command, check=False), "the pod runs")


def test_one_volume_recovers_the_cluster(operator):
    recover, restart, add = blocks("Recover from one volume")
    token = re.search(r"--token (\w+)", operator.run(recover))[1]
    operator.run(f"{recover.strip()} --token {token}")
    operator.run("sed -i s/raftkv-2/raftkv-3/ raftkv.yaml\n" + restart + add)
    assert operator.health()["answering"] == 3
    assert operator.raftkv("get after") == "undo"


def test_pods_that_have_lost_all_volumes_refuse_to_start(operator):
    operator.run(blocks("Stop all nodes")[0].splitlines()[0] + f"\nkubectl delete pvc {NODES}")
    operator.refused(blocks("Restore everything")[0].replace("1h", "20s"))
    log = "kubectl logs raftkv-0 -c prepare"
    operator.wait_until(lambda: "belongs to a cluster" in operator.run(log, check=False), "refusal")


def test_a_million_keys_move_from_the_plain_manifests_to_the_chart(operator):
    operator.new_namespace()
    operator.run("cat >> cluster-configs/kubernetes/kustomization.yaml", stdin=ONE_MACHINE_PATCH)
    operator.run(blocks("Without Helm")[0])
    operator.raftkv("bench get --keys 1000000 --fill --duration 1")
    operator.run(blocks("Move to the chart")[0])
    operator.run("/opt/raftkv/bin/python", stdin=UPLOAD)
    operator.new_namespace()
    files, secrets, values, _ = blocks("Install with TLS and S3")
    operator.save_values(values.replace("backups/raftkv", "backups/moved"))
    operator.run(f"rm -rf certs\n{files}cp secrets/backup.keys .\n{secrets}")
    operator.run(blocks("Restore everything")[0].replace("raftkv/archive", "last.backup"))
    operator.raftkv("health --strict")
    assert operator.raftkv("dbsize") == "1000000"
    operator.connect()
