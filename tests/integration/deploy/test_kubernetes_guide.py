"""The guide to the Helm chart, typed into a real Kubernetes. Each test continues the one before."""

import re

import pytest

from tests.support.deploy.real_kubernetes import real_kubernetes, why_impossible
from tests.support.deploy.real_kubernetes.operator import NODES, ONE_MACHINE, Operator, blocks

pytestmark = pytest.mark.long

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
UPGRADE = f"helm upgrade raftkv cluster-configs/helm {ONE_MACHINE} --reuse-values --wait"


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
        "helm template raftkv cluster-configs/helm --set tls.enabled=false --set {}"
        " -s templates/statefulset.yaml | kubectl apply --dry-run=server -f -"
    )
    operator.run(apply.format("nodes=3"))
    for change in ("nodes=5", "tls.enabled=true"):
        assert "Forbidden" in operator.refused(apply.format(change))


def test_a_reinstall_keeps_data_and_secrets(operator):
    install, secrets = blocks("Kubernetes")[0].strip(), operator.secrets()
    operator.uninstall()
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
    operator.uninstall()
    operator.run(f"kubectl delete pvc {NODES}")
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
