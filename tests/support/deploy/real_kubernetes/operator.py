"""Types the manual's commands into the machine, and watches an application that counts."""

import json
import re

from tests.support.repo import ROOT
from tests.support.waiting import wait_until

WAIT_S = 600
PAGES = [
    (ROOT / "docs" / one).read_text() for one in ("howto/containers.md", "reference/kubernetes.md")
]
# Added to the guide's commands, because there is one small machine.
ONE_MACHINE = "--set antiAffinity=preferred,resources.requests.cpu=10m"
NODES = "-l app.kubernetes.io/component=node"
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

    def uninstall(self):
        self.run(blocks("Stop all nodes")[0].partition("helm install")[0])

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
