"""With no option at all, an application stays exact through leader faults and an upgrade."""

import itertools
import json
import shutil
import subprocess
import sys

import pytest

import raftkv
from tests.support.deploy.application import COUNTERS_QUEUE_AND_SUBSCRIBER, Application
from tests.support.deploy.deployment import INSTALL_GATEWAY, SEND_GATEWAY
from tests.support.deploy.hosts import Hosts, shared_files
from tests.support.guides import blocks, released_blocks
from tests.support.programs import require_commit
from tests.support.releases import RELEASES
from tests.support.repo import ROOT

pytestmark = pytest.mark.long

SIGNALS = ("KILL", "STOP", "KILL", "TERM", "KILL")
REINSTALL = "/opt/raftkv/bin/pip install --quiet --force-reinstall --no-deps"


def health(host, options=""):
    return json.loads(host.type(f"raftkv health --json --deadline 60 {options}"))


def strike_ten_leaders(hosts, host, application, *, send, restart):
    """`send(leader, signal)` signals a node, and `restart(leader)` starts one that has ended."""
    for name in itertools.islice(itertools.cycle(SIGNALS), 10):
        leader = health(host, "--wait")["leader"]
        send(leader, name)
        hosts.wait_until(lambda old=leader: health(host)["leader"] != old, "another leader")
        application.wait_for_writes()
        if name == "STOP":
            send(leader, "CONT")
        else:
            restart(leader)
    health(host, "--wait")
    application.wait_for_writes()


def test_the_cluster_of_up_hides_ten_leader_faults():
    with Hosts(nodes=0) as hosts:
        host = hosts.admin
        host.type("systemd-run --unit raftkv-up --working-directory /root raftkv up")
        hosts.wait_until(lambda: "7379" in host.log("raftkv-up"), "the gateway of up")
        url = "redis://127.0.0.1:7379"
        application = Application(hosts, host, COUNTERS_QUEUE_AND_SUBSCRIBER, url=url)

        def send(leader, name):
            pid = json.loads(host.type(f"cat $(find . -name {leader}.pid)"))["pid"]
            host.type(f"kill -{name} {pid}")
            if name != "STOP" and name != "CONT":
                hosts.wait_until(lambda: host.run(f"kill -0 {pid}").returncode, "the node's end")

        strike_ten_leaders(
            hosts, host, application, send=send, restart=lambda _: host.type("raftkv up --restart")
        )


def test_a_gateway_that_gets_only_its_profile_hides_ten_leader_faults():
    with Hosts(nodes=3, others=["web"]) as hosts:
        admin, (web,) = hosts.admin, hosts.others
        nodes = {f"n{number}": node for number, node in enumerate(hosts.nodes, 1)}
        admin.type(f"raftkv init --hosts {','.join(one.name for one in hosts.nodes)} --dir new")
        for name, node in nodes.items():
            admin.type(f"scp -r new/{name} {node.name}:")
            node.type(f"raftkv install {name}")
        admin.type(f"scp -r new/gateway {web.name}:; export RAFTKV_PROFILE=~/new/profile.toml")
        web.type("systemd-run --unit raftkv-own raftkv gateway --profile ~/gateway/gateway.toml")
        hosts.wait_until(lambda: "info ready" in web.log("raftkv-own"), "the gateway")
        url = web.type('. gateway/app.env; printf %s "$REDIS_URL"')
        application = Application(hosts, web, COUNTERS_QUEUE_AND_SUBSCRIBER, url=url)

        def send(leader, name):
            # systemd starts a node again after a crash, and that node might be elected once more.
            kill = f"systemctl kill --kill-who=main --signal={name} raftkv"
            stop = "systemctl stop raftkv"
            nodes[leader].type({"KILL": f"{kill}; {stop}", "TERM": stop}.get(name, kill))

        def restart(leader):
            nodes[leader].type("systemctl reset-failed; systemctl start raftkv")

        strike_ten_leaders(hosts, admin, application, send=send, restart=restart)


def build_wheel(commit, directory):
    require_commit(commit)
    source = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=source, cwd=directory, check=True)
    build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel"]
    subprocess.run(build, cwd=directory, check=True)
    return next(directory.glob("dist/*.whl"))


def test_a_deployment_of_0_7_0_is_upgraded_under_load_with_no_further_step(tmp_path):
    old, (new,) = (
        build_wheel(RELEASES["0.7.0"].commit, tmp_path),
        shared_files(is_compiled=False).glob("*.whl"),
    )
    _, _, init, start, pin, *_ = released_blocks("", "deploy.md")
    send_backup, _ = released_blocks("Back up", "back-up.md", directory="runbooks")
    (units,) = blocks("The units", page="upgrade.md")
    with Hosts(nodes=3, others=("web", "vault")) as hosts:
        admin, (web, vault) = hosts.admin, hosts.others
        for host in (admin, *hosts.nodes, web, vault):
            shutil.copy(old, host.file("/root"))
            assert "0.7.0" in host.type(f"{REINSTALL} {old.name}; raftkv --version")
        admin.type(init)
        for number, node in enumerate(hosts.nodes, 1):
            node.type(start, {"n1": f"n{number}"})
        admin.type(pin + SEND_GATEWAY + send_backup)
        web.type(INSTALL_GATEWAY)
        vault.type("raftkv install backup")
        application = Application(hosts, web, COUNTERS_QUEUE_AND_SUBSCRIBER)

        upgrade = f"{REINSTALL} {new.name}\n"
        for node in hosts.nodes:
            node.type(f"systemctl stop raftkv\n{upgrade}{units}raftkv health --wait")
            application.wait_for_writes()
        web.type(f"{upgrade}raftkv install gateway --force")
        application.wait_for_writes()
        assert "taking over" in web.log("raftkv-gateway")
        vault.type(f"{upgrade}raftkv install backup --force; systemctl restart raftkv-archive")
        vault.type("systemctl start raftkv-backup raftkv-verify")

        admin.type(f"{upgrade}export RAFTKV_PROFILE=~/new-cluster/profile.toml")
        assert admin.type("raftkv status").count(raftkv.__version__) == 3
        leader = hosts.nodes[int(health(admin, "--strict")["leader"][1:]) - 1]
        leader.type("systemctl kill --signal=KILL raftkv")
        application.wait_for_writes()
        acknowledged = application.counts()[-1]
        assert int(admin.type("raftkv get a")) >= acknowledged
