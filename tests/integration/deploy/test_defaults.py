"""With no option at all, an application stays exact through leader faults and an upgrade."""

import itertools
import json
import os
import re
import shutil
import subprocess

import pytest

import raftkv
from tests.support.deploy.application import COUNTERS_QUEUE_AND_SUBSCRIBER, Application
from tests.support.deploy.deployment import INSTALL_GATEWAY, SEND_GATEWAY
from tests.support.deploy.hosts import Hosts
from tests.support.guides import blocks, released_blocks
from tests.support.programs import report_absence, require_commit
from tests.support.releases import RELEASES
from tests.support.repo import ROOT

pytestmark = pytest.mark.long

SIGNALS = ("KILL", "STOP", "KILL", "TERM", "KILL")
# The guide of 0.7.0 made its environment with the system's Python.
OLD_PYTHON = "/usr/bin/python3"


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


def build_old_wheels(commit, directory):
    """Return a directory with the wheels of a release, its dependencies and redis-py.

    They are for `OLD_PYTHON`. This needs a package index.
    """
    require_commit(commit)
    is_older = "import ensurepip, sys; assert (3, 11) <= sys.version_info < (3, 15)"
    if subprocess.run(["sh", "-c", f"{OLD_PYTHON} -c '{is_older}'"], check=False).returncode:
        report_absence("a system's Python from 3.11 to 3.14, with venv,")
    source = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=source, cwd=directory, check=True)
    script = f"""
        {OLD_PYTHON} -m venv .venv
        .venv/bin/pip wheel -q --use-pep517 -w wheels -c tests/constraints.txt '.[s3]' redis
    """
    environment = os.environ | {"RAFTKV_COMPILE": "0", "PYTHONPATH": ""}
    subprocess.run(["sh", "-ec", script], cwd=directory, env=environment, check=True)
    return directory / "wheels"


def install_old_release(machines, wheels, install):
    """Replace today's installation, and leave today's wheel as the newest in root's home."""
    first, *others = machines
    for host in machines:
        host.type("rm -r /opt/raftkv /usr/local/bin/raftkv")
    shutil.copytree(wheels, first.file("/run/wheels"))
    script = f"cd /run/wheels\n{install}/opt/raftkv/bin/pip install redis"
    first.type(f"(export PIP_FIND_LINKS=/run/wheels; {script})", {"python3": OLD_PYTHON})
    first.type("tar -cf /run/old.tar -C / opt/raftkv usr/local/bin/raftkv")
    for host in others:
        host.type(f"tar -xf /run/hosts/{first.name}/run/old.tar -C /")


def runs_old_python(host, unit="raftkv"):
    process = f"/proc/$(systemctl show --property MainPID --value {unit})"
    return not host.run(f"test {process}/exe -ef {OLD_PYTHON}").returncode


def assert_equal_states(hosts, web):
    """Pause the application, and compare the state hashes of all nodes at one index."""

    def hashes_at_one_index():
        infos = [one.type(f"raftkv exec INFO raft --nodes {one.name}:7001") for one in hosts.nodes]
        ids, indexes, hashes = (
            {re.search(rf"raft_{name}:(\w+)", info)[1] for info in infos}
            for name in ("node_id", "state_hash_index", "state_hash")
        )
        assert len(ids) == len(hosts.nodes)
        return hashes if len(indexes) == 1 else None

    web.type("systemctl kill --signal=STOP shop")
    assert len(hosts.wait_until(hashes_at_one_index, "one index on all nodes")) == 1
    web.type("systemctl kill --signal=CONT shop")


def test_a_deployment_of_0_7_0_on_an_older_python_is_upgraded_under_load(tmp_path):
    _, install, init, start, pin, *_ = released_blocks("", "deploy.md")
    send_backup, _ = released_blocks("Back up", "back-up.md", directory="runbooks")
    upgrade, units, go_back = blocks("", page="upgrade.md")
    with Hosts(nodes=3, others=("web", "vault")) as hosts:
        admin, (r1, *_), (web, vault) = hosts.admin, hosts.nodes, hosts.others
        wheels = build_old_wheels(RELEASES["0.7.0"].commit, tmp_path)
        install_old_release([admin, *hosts.nodes, web, vault], wheels, install)
        refused = r1.run("/opt/raftkv/bin/pip install raftkv-*.whl --no-deps")
        assert "requires a different Python" in refused.stderr
        admin.type(init)
        for number, node in enumerate(hosts.nodes, 1):
            node.type(start, {"n1": f"n{number}"})
        admin.type(pin + SEND_GATEWAY + send_backup)
        web.type(INSTALL_GATEWAY)
        vault.type("raftkv install backup")
        application = Application(hosts, web, COUNTERS_QUEUE_AND_SUBSCRIBER)

        def change(node, block):
            node.type(f"systemctl stop raftkv\n{block}{units}raftkv health --wait")
            application.wait_for_writes()

        change(r1, upgrade)
        r1.type("raftkv transfer n1")
        application.wait_for_writes()
        assert [runs_old_python(node) for node in hosts.nodes] == [False, True, True]
        assert_equal_states(hosts, web)
        change(r1, go_back)
        assert runs_old_python(r1)
        assert "0.7.0" in r1.type("raftkv --version")

        for node in hosts.nodes:
            change(node, upgrade)
            assert not runs_old_python(node)
            assert_equal_states(hosts, web)
        web.type(f"{upgrade}raftkv install gateway --force")
        application.wait_for_writes()
        assert "taking over" in web.log("raftkv-gateway")
        assert not runs_old_python(web, "raftkv-gateway")
        vault.type(f"{upgrade}raftkv install backup --force; systemctl restart raftkv-archive")
        vault.type("systemctl start raftkv-backup raftkv-verify")

        admin.type(f"{upgrade}export RAFTKV_PROFILE=~/new-cluster/profile.toml")
        assert admin.type("raftkv status").count(raftkv.__version__) == 3
        leader = hosts.nodes[int(health(admin, "--strict")["leader"][1:]) - 1]
        leader.type("systemctl kill --signal=KILL raftkv")
        application.wait_for_writes()
        acknowledged = application.counts()[-1]
        assert int(admin.type("raftkv get a")) >= acknowledged
