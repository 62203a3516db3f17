"""Plays the parts of Kubernetes that cluster-configs/kubernetes/ relies on, from its manifests.

A pod is a sandbox in one of the network namespaces of `PacketLinks`; a new pod gets another one,
and so another address. Volumes get the layout, modes and owners that a kubelet gives them. A
Service is a set of host names. Probes run more often than the manifests say, and restart nothing.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import threading
from collections import deque
from http.client import HTTPConnection, HTTPException

import yaml

from tests.support.chaos.network import PacketLinks, node_address
from tests.support.deploy.sandbox import Sandbox, wait_until
from tests.support.repo import ROOT

MANIFESTS = ROOT / "cluster-configs" / "kubernetes"
NAMESPACE = "shop"
ADDRESSES = 6
_PROBE_PERIOD_S = 0.25
_PROBE_TIMEOUT_S = 5


def documents(name):
    return list(yaml.safe_load_all((MANIFESTS / name).read_text()))


def resources():
    """Return what the kustomization applies, by kind and name."""
    (kustomization,) = documents("kustomization.yaml")
    found = (one for name in kustomization["resources"] for one in documents(name))
    return {(one["kind"], one["metadata"]["name"]): one for one in found}


def patched(value, patch):
    """Apply a strategic merge patch: null deletes a field, and containers merge by name."""
    if isinstance(patch, dict):
        merged = value | {key: patched(value.get(key, {}), one) for key, one in patch.items()}
        return {key: one for key, one in merged.items() if one is not None}
    if isinstance(patch, list) and isinstance(patch[0], dict):
        changes = {one["name"]: one for one in patch}
        return [patched(one, changes.get(one["name"], {})) for one in value]
    return patch


def in_maintenance():
    """Return the StatefulSet with the patch that the kustomization has in a comment."""
    text = (MANIFESTS / "kustomization.yaml").read_text().replace("# patches:", "patches:")
    (patch,) = yaml.safe_load(text)["patches"]
    return patched(resources()["StatefulSet", "raftkv"], *documents(patch["path"]))


class Pod:
    """A pod with one container, which is not started yet."""

    def __init__(self, cluster, name, template, claims=None):
        self.name = name
        self.labels = template["metadata"].get("labels", {})
        self.slot = cluster.free_slots.popleft()
        self.address = node_address(self.slot)
        self.is_ready = self.is_terminating = self._has_started = False
        self._streak = 0
        spec, image = template["spec"], cluster.image
        (self.spec,) = spec["containers"]
        assert self.spec["securityContext"]["readOnlyRootFilesystem"]
        security = spec["securityContext"]
        group = security.get("fsGroup")

        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE}
        variables = {}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda it: variables.get(it[1], it[0]), text)

        for one in self.spec.get("env", ()):
            source = one.get("valueFrom")
            value = fields[source["fieldRef"]["fieldPath"]] if source else expand(one["value"])
            variables[one["name"]] = value
        default = [] if "command" in self.spec else image.command
        words = self.spec.get("command", image.entrypoint) + self.spec.get("args", default)
        self.command = list(map(expand, words))

        volumes = {key: cluster.claim(claim, group) for key, claim in (claims or {}).items()}
        volumes |= {one["name"]: cluster.volume(name, one, group) for one in spec["volumes"]}
        self.sandbox = Sandbox(
            image.root, PacketLinks.inside(self.slot), cluster.names, image.environment | variables,
            security["runAsUser"], security["runAsGroup"], [group] if group else [],
            image.mounts + [
                (volumes[one["name"]], one["mountPath"], one.get("readOnly", False))
                for one in self.spec["volumeMounts"]
            ],
            self.spec.get("workingDir", "/"),
        )  # fmt: skip

    def port(self, name):
        return {one["name"]: one["containerPort"] for one in self.spec["ports"]}[name]

    def probe(self, kind):
        """Return whether a probe passes, and the body of its response."""
        target = self.spec[kind]["httpGet"]
        port = self.port(target["port"])
        with contextlib.closing(HTTPConnection(self.address, port, _PROBE_TIMEOUT_S)) as http:
            try:
                http.request("GET", target["path"], headers={"User-Agent": "kube-probe/1.32"})
                response = http.getresponse()
                return 200 <= response.status < 400, response.read().decode()
            except OSError, HTTPException:
                return False, ""

    def update_readiness(self):
        if not self._has_started:
            self._has_started = self.probe("startupProbe")[0]
            return
        self._streak = 0 if self.probe("readinessProbe")[0] == self.is_ready else self._streak + 1
        threshold = "failureThreshold" if self.is_ready else "successThreshold"
        if self._streak >= self.spec["readinessProbe"][threshold]:
            self.is_ready, self._streak = not self.is_ready, 0


class Kubernetes:
    """One namespace, to which the kustomization was applied. `close` ends its pods.

    Attributes:
        pods: The running pods of the StatefulSet, by name.
    """

    def __init__(self, directory, image, names):
        self.directory, self.image, self.names = directory, image, names
        self.resources = resources()
        self.secrets = {}
        self.pods = {}
        self.free_slots = deque(range(1, ADDRESSES + 1))
        self.stateful_set = self.resources["StatefulSet", "raftkv"]["spec"]
        self.pod_names = [f"raftkv-{number}" for number in range(self.stateful_set["replicas"])]
        self._containers = {}
        self._lock = threading.Lock()
        self._closed = threading.Event()

    def close(self):
        self._closed.set()
        for container in self._containers.values():
            container.kill()

    # ---------------------------------------------------------------- volumes

    def claim(self, name, group):
        """Return a persistent volume; a new one is like an empty ext4 file system."""
        path = self.directory / "claims" / name
        if not path.exists():
            (path / "lost+found").mkdir(parents=True)
            if group:
                for one in (path, path / "lost+found"):
                    os.chown(one, 0, group)
                    one.chmod(0o2775)
        return path

    def volume(self, pod, volume, group):
        if claim := volume.get("persistentVolumeClaim"):
            return self.claim(claim["claimName"], group)
        if source := volume.get("secret"):
            files = self.secrets[source["secretName"]]
        else:
            source = volume["configMap"]
            data = self.resources["ConfigMap", source["name"]]["data"]
            files = {name: text.encode() for name, text in data.items()}
        if "items" in source:
            files = {one["path"]: files[one["key"]] for one in source["items"]}
        path = self.directory / "projected" / pod / volume["name"]
        shutil.rmtree(path, ignore_errors=True)
        (path / "..version").mkdir(parents=True)
        (path / "..data").symlink_to("..version")
        for name, content in files.items():
            file = path / "..version" / name
            file.write_bytes(content)
            os.chown(file, 0, group or 0)
            file.chmod(source.get("defaultMode", 0o644) | (0o440 if group else 0))
            (path / name).symlink_to(f"..data/{name}")
        return path

    # ------------------------------------------------------------------- pods

    def create(self, name):
        """Start a pod of the StatefulSet."""
        pod = self.pods[name] = self._start(name, self.stateful_set)
        threading.Thread(target=self._keep_probing, args=(pod,), daemon=True).start()
        return pod

    def _start(self, name, stateful_set):
        templates = (one["metadata"]["name"] for one in stateful_set["volumeClaimTemplates"])
        pod = Pod(self, name, stateful_set["template"], {one: f"{one}-{name}" for one in templates})
        self._containers[name] = pod.sandbox.start(pod.command, self.directory / f"{name}.log")
        return pod

    def run_to_exit(self, name):
        """Start a pod whose node cannot run, and return the exit code."""
        self.free_slots.append(self._start(name, self.stateful_set).slot)
        return wait_until(lambda: self._containers[name].exit_code, f"{name} fails")

    @contextlib.contextmanager
    def maintenance(self):
        """Replace all pods with maintenance pods, yield those, and start the nodes again."""
        self.delete(*self.pods)
        pods = {name: self._start(name, in_maintenance()["spec"]) for name in self.pod_names}
        yield pods
        for name, pod in pods.items():
            assert self._containers[name].exit_code is None
            assert not {"startupProbe", "livenessProbe"} & pod.spec.keys()
            assert not pod.probe("readinessProbe")[0]
            self._containers[name].kill()
            self.free_slots.append(pod.slot)
        self.create_missing()

    def create_missing(self):
        for name in self.pod_names:
            if name not in self.pods:
                self.create(name)
                if self.stateful_set.get("podManagementPolicy") != "Parallel":
                    self.wait_until_ready(name)
        self.wait_until_ready(*self.pod_names)

    def delete(self, *names):
        """Stop pods in the orderly way."""
        hooks = []
        for name in names:
            pod = self.pods[name]
            pod.is_terminating = True
            command = pod.spec["lifecycle"]["preStop"]["exec"]["command"]
            hooks.append(pod.sandbox.start(command, self.directory / f"{name}.log"))
        self._publish()
        wait_until(lambda: all(hook.exit_code == 0 for hook in hooks), "the hooks have run")
        for name in names:
            assert self._containers[name].stop() == 0
            self.free_slots.append(self.pods.pop(name).slot)
        self._publish()

    def lose_machine(self, name):
        """End a pod so that no packet tells its peers, and its address never answers again."""
        pod = self.pods.pop(name)
        pod.is_terminating = True
        subprocess.run([*pod.sandbox.network, "ip", "route", "del", "default"], check=True)
        subprocess.run(["ip", "route", "add", "blackhole", f"{pod.address}/32"], check=True)
        self._containers[name].kill()
        self._publish()

    def roll(self):
        """Replace each pod, the last one first, once the one before it is ready."""
        for name in reversed(self.pod_names):
            self.delete(name)
            self.create(name)
            self.wait_until_ready(name)

    def wait_until_ready(self, *names):
        def are_ready():
            for name in self.pods:
                assert self._containers[name].exit_code is None, f"{name} has exited"
            return all(self.pods[name].is_ready for name in names)

        wait_until(are_ready, f"ready: {', '.join(names)}")

    @contextlib.contextmanager
    def other_pod(self, name, template):
        """Yield a pod outside the StatefulSet, for commands that run to their end."""
        pod = Pod(self, name, template)
        try:
            yield pod
        finally:
            self.free_slots.append(pod.slot)

    # --------------------------------------------------------------- services

    def _keep_probing(self, pod):
        while not self._closed.wait(_PROBE_PERIOD_S) and not pod.is_terminating:
            self._publish()
            pod.update_readiness()

    def _publish(self):
        with self._lock:
            self.names.publish(list(self._records()))

    def _records(self):
        for (kind, name), resource in self.resources.items():
            if kind != "Service":
                continue
            service = resource["spec"]
            for pod in list(self.pods.values()):
                is_endpoint = service["selector"].items() <= pod.labels.items() and (
                    service.get("publishNotReadyAddresses")
                    or (pod.is_ready and not pod.is_terminating)
                )
                if not is_endpoint:
                    continue
                assert all(one["port"] == pod.port(one["targetPort"]) for one in service["ports"])
                hosts = [name]
                if service.get("clusterIP") == "None" and name == self.stateful_set["serviceName"]:
                    hosts.append(f"{pod.name}.{name}")
                for host in hosts:
                    for suffix in ("", f".{NAMESPACE}", f".{NAMESPACE}.svc"):
                        yield host + suffix, pod.address
