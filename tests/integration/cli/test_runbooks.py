"""Runbooks that need no `raftkv install`, typed as they stand.

Each test unpacks all code blocks of its section, so a new block cannot go untested.
"""

import contextlib
import shutil

import pytest

from raftkv import Client
from raftkv.config.pins import write_pin
from raftkv.deploy.machine_directories import USER_RULES
from raftkv.storage.disk import RealDisk
from raftkv.storage.identity import read_identity
from tests.support.cli.runner import run_command
from tests.support.cluster.machines import Machines
from tests.support.cluster.processes import WAIT_S
from tests.support.guides import blocks, printed

# In CI, tests/integration/deploy and tests/integration/faults perform these procedures.
pytestmark = pytest.mark.long

FOUNDERS = ("r1", "r2", "r3")
DATA = {f"user:{number}": f"name {number}" for number in range(20)}
# What `raftkv install` would do, which needs root.
BACK_UP = """
scp r1.example.net:/etc/raftkv/{profile.toml,ca.pem} /etc/raftkv/
echo secret > /etc/raftkv/password
echo 'user = "backup"' >> /etc/raftkv/profile.toml
raftkv data-key add /etc/raftkv/backup.keys
mkdir -p /var/backups/raftkv
systemctl start raftkv-archive
"""
JOIN = """
scp r3.example.net:/etc/raftkv/{peer.secret,password,profile.toml} /etc/raftkv/
raftkv member add n4 r4.example.net:7001 r4.example.net:7101 --write-config /etc/raftkv/node.toml
systemctl start raftkv
raftkv member promote n4 --deadline 600
"""
CERTIFY = """
raftkv certs --dir new-cluster --member n4=r4.example.net
scp new-cluster/n4/*.pem r4.example.net:/etc/raftkv/
"""


@pytest.fixture
def machines(tmp_path):
    """A deployed and pinned cluster with TLS that holds `DATA`, and spare machines."""
    hosts = ",".join(f"{name}.example.net" for name in FOUNDERS)
    with contextlib.closing(Machines(tmp_path)) as machines:
        machines["r1"].type(
            f"raftkv init --hosts {hosts} --base-port {machines.port} --dir new-cluster"
        )
        for name in FOUNDERS:
            written = machines["r1"].root / "new-cluster" / f"n{name[1]}"
            shutil.copytree(written, machines[name].etc, dirs_exist_ok=True)
            machines[name].type("systemctl start raftkv\n")
        wait_until_ready(machines, *FOUNDERS)
        with connect(machines, *FOUNDERS) as client:
            client.mset(DATA)
        cluster_id = read_identity(RealDisk(str(machines["r1"].data))).cluster_id
        for name in FOUNDERS:
            for file in ("node.toml", "profile.toml"):
                write_pin(machines[name].etc / file, cluster_id)
        yield machines


def connect(machines, *names, database=0):
    password = (machines["r1"].root / "new-cluster" / "password").read_text().strip()
    nodes = ",".join(f"rediss://{machines[name].client}/{database}" for name in names)
    cacert = str(machines["r1"].etc / "ca.pem")
    return Client(nodes, cacert=cacert, password=password, decode=True, deadline_s=WAIT_S)


def wait_until_ready(machines, *names):
    for name in names:
        machines.wait_until(machines[name].is_ready, f"{name} to be ready")


def wait_until_held(machines, data, *names):
    """Wait until each of these nodes has exactly `data` in its own store."""
    wait_until_ready(machines, *names)
    with connect(machines, *names) as client:
        for name in names:
            own = client.node(machines[name].client).reading("stale")
            machines.wait_until(
                lambda own=own: own.dbsize() == len(data) and own.mget([*data]) == [*data.values()],
                f"the data on {name}",
            )


def voters(machines, *names):
    with connect(machines, *names) as client:
        return sorted(one["id"] for one in client.members() if one["voter"])


def back_up(machines):
    with connect(machines, *FOUNDERS) as client:
        client.execute("ACL", "SETUSER", "backup", "on", ">secret", *USER_RULES["backup"].split())
    machines["vault"].type(BACK_UP)
    etc = machines["vault"].etc
    archive = machines["vault"].root / "var/backups/raftkv/archive"
    verify = ["backup", "verify", str(archive), "--key-file", str(etc / "backup.keys")]
    machines.wait_until(lambda: run_command(verify).exit_code == 0, "a backup in the archive")


def add_node(machines, name):
    names = {"n4": f"n{name[1]}", "r4.": f"{name}."}
    machines["r1"].type(CERTIFY, names)
    machines[name].type(JOIN, names)
    wait_until_ready(machines, name)


def test_move_to_other_machines(machines):
    readdress, remove, disable = blocks("Move to other machines")
    new = ("r4", "r5", "r6")
    for name in new:
        add_node(machines, name)
    machines["r4"].type(readdress + remove)
    for name in FOUNDERS:
        assert machines[name].services["raftkv"].wait(WAIT_S) == 7
        machines[name].type(disable)
    assert voters(machines, *new) == ["n4", "n5", "n6"]
    wait_until_held(machines, DATA, *new)


def carry(machines, old, new):
    """Take the disks of one machine to another."""
    machines[old].power_off()
    shutil.copytree(machines[old].etc, machines[new].etc, dirs_exist_ok=True)
    machines[old].data.rename(machines[new].data)


def test_change_the_address_of_one_node(machines):
    certify, move, send, start = blocks("Change the address of one node")
    machines["r1"].type(certify)
    machines["r2"].type(move)
    carry(machines, "r2", "r5")
    machines["r1"].type(send)
    machines["r5"].type(start)
    wait_until_held(machines, DATA, "r5")


def test_change_the_addresses_of_all_nodes(machines):
    certify, correct, first, others, start = blocks("Change the addresses of all nodes")
    new, vault = ("r4", "r5", "r6"), machines["vault"]
    back_up(machines)
    vault.type("systemctl stop raftkv-archive\n")
    for old, name in zip(FOUNDERS, new, strict=True):
        carry(machines, old, name)
    machines["r1"].type(certify)
    for name in new:
        machines[name].type(correct)
    token = printed("--token", machines["r4"].type(first))
    for name in new[1:]:
        machines[name].type(others, {"TOKEN": token})
    for name in new:
        machines[name].type(start)
    wait_until_held(machines, DATA, *new)

    # The pinned backup user continues the archive, without a new backup.
    machines["r5"].type("raftkv set moved yes")
    vault.type(correct, {"{node,profile}": "profile"})
    archive = "/var/backups/raftkv/archive --key-file /etc/raftkv/backup.keys"
    vault.type(f"raftkv backup follow {archive} --once")
    assert vault.type(f"raftkv backup verify {archive} --replay --strict").count(": intact") == 1
