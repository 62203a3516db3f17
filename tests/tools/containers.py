#!/usr/bin/env python3
"""Plays the container file, the compose file and the life of the StatefulSet with processes.

Needs root. Everything runs in private namespaces, and the commands for secrets and restore are
those of docs/reference/kubernetes.md.
"""

import argparse
import compileall
import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv import Client, __version__
from raftkv.types.build import IS_COMPILED
from tests.support.chaos import network
from tests.support.cluster.processes import node_environment
from tests.support.cluster.wire import Wire
from tests.support.deploy.compose import Compose
from tests.support.deploy.image import Image
from tests.support.deploy.kubernetes import ADDRESSES, NAMESPACE, Kubernetes, documents
from tests.support.deploy.sandbox import WAIT_S, Names, wait_until
from tests.support.repo import PACKAGE, ROOT

GUIDE = (ROOT / "docs" / "reference" / "kubernetes.md").read_text(encoding="utf-8")
SERVICE = f"raftkv.{NAMESPACE}.svc:7001"
BEGUN_S = time.monotonic()


def passed(step):
    print(f"{time.monotonic() - BEGUN_S:5.1f} s  {step}", flush=True)


def call(address, password, *requests):
    """Send requests like a client that knows nothing of the cluster; return the last reply."""
    with Wire(address) as wire:
        return wire.pipeline([("AUTH", password), *requests])[-1]


def eventually(address, password, *requests, reply=b"OK"):
    def is_answered():
        with contextlib.suppress(OSError):
            return call(address, password, *requests) == reply

    wait_until(is_answered, f"{address} answers {requests} with {reply!r:.80}")


def wait_for_refusal(address):
    def is_refused():
        reply = call(address, "wrong", ("GET", "plain"))
        assert isinstance(reply, Exception), reply
        return str(reply).startswith("NOAUTH")

    wait_until(is_refused, "a wrong password is refused")


def wait_until_healthy(sandbox):
    """The variables of a node's container must be all that `raftkv` commands need."""

    def is_healthy():
        done = sandbox.run(["raftkv", "status"])
        if done.returncode:
            print(done.stdout.decode(), done.stderr.decode(), file=sys.stderr)
        return done.returncode == 0

    wait_until(is_healthy, "`raftkv status` succeeds")


# -------------------------------------------------------------------- compose


def play_compose(compose, *, is_compiled):
    compose.up()
    inside = compose.sandboxes["n1"]
    version = inside.output(["raftkv", "--version"]).decode()
    assert __version__ in version
    assert ("compiled" in version) == is_compiled, version
    assert inside.output(["id", "-u"]) == b"10001\n"
    wait_until_healthy(inside)
    password = inside.output(["cat", "/etc/raftkv/password"]).strip()
    for name in ("n1", "n2", "n3"):
        eventually(f"{compose.addresses[name]}:7001", password, ("SET", name, "kept"))
    wait_for_refusal(f"{compose.addresses['n1']}:7001")
    gateway = f"{compose.addresses['gateway']}:7379"
    setting = [b"durable-pubsub", b"yes"]
    eventually(gateway, password, ("CONFIG", "GET", setting[0]), reply=setting)
    wait_for_refusal(gateway)
    passed("compose: first start")

    compose.stop("gateway", "n2", "n3")
    wait_until(lambda: not compose.is_healthy("n1"), "n1 is unhealthy")
    compose.stop("n1")
    compose.up(first_slot=2)
    eventually(f"{compose.addresses['n1']}:7001", password, ("GET", "n3"), reply=b"kept")
    passed("compose: restart with other addresses")


# ----------------------------------------------------------------- kubernetes


class Writer:
    """One client of the Service, which appends 0, 1, 2 and so on to a list. No write may fail."""

    def __init__(self, password):
        self.count = 0
        self._password = password
        self._failure = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self):
        try:
            with Client(SERVICE, password=self._password, deadline_s=WAIT_S) as client:
                while not self._stopping.wait(0.02):
                    assert client.execute("RPUSH", "numbers", self.count) == self.count + 1
                    self.count += 1
        except BaseException as error:
            self._failure = error

    def wait_for_more(self):
        goal = self.count + 10
        wait_until(lambda: self._failure or self.count >= goal, "more writes are acknowledged")
        if self._failure:
            raise self._failure

    def stop(self):
        self.wait_for_more()
        self._stopping.set()
        self._thread.join(WAIT_S)
        assert not self._thread.is_alive()
        assert self._failure is None, self._failure


class StatefulSetLife:
    """The steps, in the order of `play`."""

    def __init__(self, kubernetes):
        self.kubernetes = kubernetes
        self.pods = kubernetes.pods
        script = re.search(r"^ *(mkdir -m 0700 secrets.*?)^kubectl", GUIDE, re.S | re.M)[1]
        subprocess.run(
            ["bash", "-ec", f'raftkv() {{ "$0" -m raftkv "$@"; }}\n{script}', sys.executable],
            cwd=kubernetes.directory, env=node_environment(), check=True, timeout=WAIT_S,
            stdout=subprocess.DEVNULL,
        )  # fmt: skip
        files = {one.name: one.read_bytes() for one in (kubernetes.directory / "secrets").iterdir()}
        kubernetes.secrets["raftkv"] = files
        self.password = files["password"].decode().strip()

    def play(self, *, is_short):
        self.first_start()
        self.writer = Writer(self.password)
        self.another_address()
        if not is_short:
            self.rolling_update()
            self.lost_volume()
        self.writer.stop()
        self.check_every_copy()
        passed(f"all {self.writer.count} writes were acknowledged, and each is once on every node")
        if not is_short:
            self.skip_an_entry()
        backup = self.backup()
        eventually(SERVICE, self.password, ("LSET", "numbers", 0, "after the backup"))
        if not is_short:
            self.two_lost_volumes()
        self.restore(backup)

    def address(self, name):
        return f"{name}.raftkv-peers.{NAMESPACE}.svc:7001"

    def leader(self):
        def find():
            for name, pod in self.pods.items():
                if '"role": "leader"' in pod.probe("readinessProbe")[1]:
                    return name
            return None

        return wait_until(find, "a pod leads")

    def wait_until_live_but_not_ready(self, name, reason):
        pod = self.pods[name]
        wait_until(lambda: reason in pod.probe("readinessProbe")[1], f"{name} says {reason}")
        wait_until(lambda: not pod.is_ready, f"{name} is not ready")
        for probe in ("startupProbe", "livenessProbe"):
            wait_until(lambda probe=probe: pod.probe(probe)[0], f"{name} passes its {probe}")

    def check_every_copy(self):
        expected = [b"%d" % number for number in range(self.writer.count)]
        read = (("RAFT", "READS", "stale"), ("LRANGE", "numbers", 0, -1))
        for name in self.pods:
            eventually(self.address(name), self.password, *read, reply=expected)

    def empty_volume(self, name):
        shutil.rmtree(self.kubernetes.directory / "claims" / f"data-{name}")

    def first_start(self):
        self.kubernetes.create("raftkv-0")
        self.wait_until_live_but_not_ready("raftkv-0", "founding: waiting for")
        self.kubernetes.create_missing()
        for name in self.pods:
            eventually(self.address(name), self.password, ("SET", "plain", name))
        wait_for_refusal(self.address("raftkv-0"))
        wait_until_healthy(self.pods["raftkv-0"].sandbox)
        passed("first start")

    def another_address(self):
        self.writer.wait_for_more()
        name = self.leader()
        before = self.pods[name].address
        self.kubernetes.lose_machine(name)
        self.writer.wait_for_more()
        self.kubernetes.create_missing()
        assert self.pods[name].address != before
        other = self.address(next(one for one in self.pods if one != name))
        write = (("RAFT", "ROUTING", "redirect"), ("SET", "plain", "moved"))

        def redirects_there():
            call(self.address(self.leader()), self.password, ("RAFT", "TRANSFER", name))
            return str(call(other, self.password, *write)).endswith(f" {self.address(name)}")

        wait_until(redirects_there, f"clients are redirected to {name}")
        eventually(self.address(name), self.password, write[1])
        self.writer.wait_for_more()
        passed("the leader's machine is lost, and its pod returns with another address")

    def rolling_update(self):
        before = self.writer.count
        self.kubernetes.roll()
        self.writer.wait_for_more()
        passed(f"rolling update, during {self.writer.count - before} writes")

    def lost_volume(self):
        self.kubernetes.delete("raftkv-1")
        self.empty_volume("raftkv-1")
        self.kubernetes.create_missing()
        passed("a pod returns with an empty volume")

    def skip_an_entry(self):
        leader = self.address(self.leader())
        assert call(leader, self.password, ("SET", "skipped", "x")) == b"OK"
        fields = call(leader, self.password, ("RAFT", "STATUS"))
        status = dict(zip(fields[::2], fields[1::2], strict=True))
        command = re.search(r"-- (raftkv wal skip .*)", GUIDE)[1]
        command = command.replace("TERM", str(status[b"raft_term"]))
        read = (("RAFT", "READS", "stale"), ("EXISTS", "skipped"))
        for name in self.pods:
            eventually(self.address(name), self.password, *read, reply=1)
        with self.kubernetes.maintenance() as pods:
            # The leader may have logged entries of its own since; unconfirmed, a skip only lists.
            last = status[b"raft_last_index"]
            tries = (command.replace("INDEX", str(last - back)).split() for back in range(5))
            first = pods["raftkv-0"].sandbox
            words = next(one for one in tries if b"SET" in first.run(one).stdout)
            for pod in pods.values():
                pod.sandbox.output([*words, "--yes"])
        eventually(SERVICE, self.password, read[1], reply=0)
        passed("an entry is skipped in maintenance pods")

    def backup(self):
        kubernetes = self.kubernetes
        job = kubernetes.resources["CronJob", "raftkv-backup"]["spec"]["jobTemplate"]["spec"]
        old = [f"raftkv-200101{day:02}T030000Z.backup" for day in range(1, 15)]
        with kubernetes.other_pod("backup", job["template"]) as pod:
            pod.sandbox.output(["raftkv", "backup", "create", old[0]])
            for name in (*old[1:], ".raftkv-0123.partial"):
                pod.sandbox.output(["cp", old[0], name])
            pod.sandbox.output(pod.command)
            pod.sandbox.environment["RAFTKV_PASSWORD_FILE"] = "/etc/hosts"
            script = pod.command[-1].replace("--deadline 60", "--deadline 1")
            assert pod.sandbox.run([*pod.command[:-1], script]).returncode == 1
        with kubernetes.other_pod("reader", *documents("backup-reader.yaml")) as pod:
            *kept, new = pod.sandbox.output(["ls", "-A", "-I", "lost+found"]).decode().split()
            assert kept == old[1:]
            passed("the CronJob adds a backup and drops the oldest; a failed one changes nothing")
            return pod.sandbox.output(["cat", new])

    def two_lost_volumes(self):
        lost = ("raftkv-0", "raftkv-2")
        self.kubernetes.delete(*lost)
        self.wait_until_live_but_not_ready("raftkv-1", "no leader")
        for name in lost:
            self.empty_volume(name)
            self.kubernetes.create(name)
        for name in lost:
            self.wait_until_live_but_not_ready(name, "not admitted")
        reply = call(self.address("raftkv-0"), self.password, ("SET", "plain", "no"))
        assert str(reply).startswith(("CLUSTERDOWN", "NOAUTH")), reply
        passed("two empty volumes: every pod is live, and none takes writes")

    def restore(self, backup):
        kubernetes = self.kubernetes
        kubernetes.delete(*self.pods)
        (kubernetes.directory / "claims" / "data-raftkv-1" / "data" / "identity").write_text("?")
        assert kubernetes.run_to_exit("raftkv-1")
        with kubernetes.maintenance() as pods:
            self.restore_into(pods, backup)
        self.check_every_copy()
        passed("restore, although a node exits at every start")

    def restore_into(self, pods, backup):
        command = re.search(r'restore="(.*)"', GUIDE)[1]
        token = "TOKEN"
        for name, script in re.findall(r'kubectl exec -i (\S+) -- sh -c "(.*)" <', GUIDE):
            script = script.replace("$restore", command).replace("TOKEN", token)
            output = pods[name].sandbox.output(["sh", "-c", script], stdin=backup).decode()
            if token == "TOKEN":
                token = re.search(r"--token (\S+)", output)[1]
        data = self.kubernetes.resources["ConfigMap", "raftkv"]["data"]
        setting = re.search(r"Set `(data_dir = .*?)`", GUIDE)[1]
        data["node.toml"] = re.sub("data_dir = .*", setting, data["node.toml"])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="compose|kubernetes", help="default: both")
    parser.add_argument("--dir", type=Path, help="an empty directory for volumes and logs")
    parser.add_argument("--install", action="store_true", help="really run the image's pip install")
    parser.add_argument("--pure", action="store_true", help="with --install: do not compile")
    parser.add_argument("--short", action="store_true", help="fewer faults of the StatefulSet")
    options = parser.parse_args()
    parts = options.parts or ["compose", "kubernetes"]
    if not set(parts) <= {"compose", "kubernetes"}:
        parser.error(f"the parts are compose and kubernetes, got {parts}")
    if options.dir is None:
        options.dir = Path(tempfile.mkdtemp(prefix="raftkv-containers-"))
        sys.argv += ["--dir", str(options.dir)]
    directory = options.dir.resolve()
    os.umask(0o022)
    arguments = {"RAFTKV_COMPILE": "0"} if options.pure else {}
    is_compiled = not options.pure if options.install else IS_COMPILED
    image = Image(directory / "stages", installs=options.install, arguments=arguments)
    # This script starts again in the private network, which reaches no package index.
    if not image.root.exists():
        image.build()
        # A container cannot write bytecode, so each would compile the package again.
        compileall.compile_dir(PACKAGE, quiet=1, rx=re.compile("node_modules"))
    network.enter()
    network.PacketLinks(ADDRESSES, directory)
    names = Names(directory)
    names.use_here()
    try:
        if "compose" in parts:
            with contextlib.closing(Compose(directory, image, names)) as compose:
                play_compose(compose, is_compiled=is_compiled)
        if "kubernetes" in parts:
            with contextlib.closing(Kubernetes(directory, image, names)) as kubernetes:
                StatefulSetLife(kubernetes).play(is_short=options.short)
    except BaseException:
        for log in sorted(directory.glob("*.log")):
            print(log, *log.read_text().splitlines()[-15:], sep="\n", file=sys.stderr)
        raise
    print("PASSED")


if __name__ == "__main__":
    main()
