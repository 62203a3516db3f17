"""The chart's nodes and gateway, as rendered, in private networks that have one IP version."""

import contextlib
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest
import redis

from tests.support.chaos import network
from tests.support.cluster.processes import node_environment
from tests.support.deploy.chart import NAMESPACE, container_of, render, variables_of, write_secret
from tests.support.deploy.sandbox import Names
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NODES = ("raftkv-0", "raftkv-1", "raftkv-2")
GATEWAY = "raftkv-gateway"


def host_of(pod):
    return f"{pod}.raftkv-peers.{NAMESPACE}.svc"


def build_network(directory, *, has_ipv6):
    """Give each pod a network namespace on one bridge, and a host name."""
    pattern, options = ("fd00:13::{}", "/64 nodad") if has_ipv6 else ("10.13.1.{}", "/24")
    addresses = {pod: pattern.format(number) for number, pod in enumerate((*NODES, GATEWAY), 2)}
    script = f"""
        mount -t tmpfs none /run
        ip link add pods up type bridge
        ip address add {pattern.format(1)}{options} dev pods
    """
    for number, (pod, address) in enumerate(addresses.items()):
        switch = "/proc/sys/net/ipv6/conf/all/disable_ipv6"
        script += f"""
            ip netns add {pod}
            ip link add port{number} up master pods type veth peer name eth0 netns {pod}
            ip -n {pod} link set eth0 up
            ip -n {pod} link set lo up
            ip -n {pod} address add {address}{options} dev eth0
        """
        if has_ipv6:
            script += f"ip -n {pod} address del 127.0.0.1/8 dev lo"
        elif Path(switch).exists():
            script += f"ip netns exec {pod} sh -c 'echo 1 > {switch}'"
    subprocess.run(["sh", "-ec", script], check=True)
    names = Names(directory)
    names.publish([(host_of(pod), address) for pod, address in addresses.items()])
    names.use_here()


@contextlib.contextmanager
def running_pod(directory, pod, workload, config_text):
    """Run a workload's containers. Directories of the test stand for their volumes."""

    def moved(text):
        for volume in ("/etc/raftkv", "/var/lib/raftkv", "/run/raftkv"):
            text = text.replace(volume, str(directory / pod))
        return text

    write_secret(directory / pod / "secrets")
    (directory / pod / "config").mkdir()
    (directory / pod / "config/node.toml").write_text(moved(config_text))
    container = container_of(workload)
    variables = {name: moved(one) for name, one in variables_of(container, pod).items()}
    options = {"env": node_environment() | variables, "cwd": directory}
    python = ["ip", "netns", "exec", pod, sys.executable]
    for first in workload["spec"]["template"]["spec"].get("initContainers", ()):
        subprocess.run([*python, *map(moved, first["command"][1:])], check=True, **options)
    command = [*python, "-m", "raftkv", *map(moved, container["args"])]
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def is_ready(pod, port):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{host_of(pod)}:{port}/readyz", timeout=5):
            return True
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return False
    except OSError:
        return False


@pytest.mark.long_except("only IPv6")
@pytest.mark.parametrize("has_ipv6", [True, False], ids=["only IPv6", "IPv6 switched off"])
@network.private
def test_a_client_counts_through_the_gateway_while_a_node_dies(tmp_path, has_ipv6):
    if has_ipv6 and not (socket.has_ipv6 and Path("/proc/sys/net/ipv6").exists()):
        pytest.skip("no IPv6 loopback on this machine")
    objects = render({"gateway": {"enabled": True}})
    text = objects["ConfigMap", "raftkv"]["data"]["node.toml"]
    build_network(tmp_path, has_ipv6=has_ipv6)
    workloads = dict.fromkeys(NODES, objects["StatefulSet", "raftkv"])
    workloads[GATEWAY] = objects["Deployment", GATEWAY]
    with contextlib.ExitStack() as stack:
        processes = {
            pod: stack.enter_context(running_pod(tmp_path, pod, workload, text))
            for pod, workload in workloads.items()
        }
        wait_until(lambda: all(is_ready(pod, 7201) for pod in NODES), "the nodes are ready", 90)
        wait_until(lambda: is_ready(GATEWAY, 7279), "the gateway is ready", 90)
        url = f"redis://app:{'app-password' * 8}@{host_of(GATEWAY)}:6379"
        client = stack.enter_context(redis.from_url(url, socket_timeout=60))
        assert client.incr("visits") == 1
        processes[client.info("all")["raft_leader_id"]].kill()
        assert client.incr("visits") == 2
