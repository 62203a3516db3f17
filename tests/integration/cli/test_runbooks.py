"""Runbooks that need no `raftkv install`, typed as they stand: today's, and those of 0.4.0.

Each test unpacks all code blocks of its section, so a new block cannot go untested.
"""

import contextlib
import shutil

import pytest

from raftkv import Client
from raftkv.config.pins import write_pin
from raftkv.storage.disk import RealDisk
from raftkv.storage.identity import read_identity
from tests.support.cli.runner import run_command
from tests.support.cluster.machines import Machines
from tests.support.cluster.processes import WAIT_S
from tests.support.guides import blocks, printed, released_blocks

# In CI, tests/integration/deploy and tests/integration/faults perform these procedures.
pytestmark = pytest.mark.long

FOUNDERS = ("r1", "r2", "r3")
DATA = {f"user:{number}": f"name {number}" for number in range(20)}


@pytest.fixture
def machines(tmp_path):
    """A deployed and pinned cluster with TLS that holds `DATA`, and spare machines."""
    (init_and_copy,) = released_blocks("2. Write the files", page="deploy.md")
    (start,) = released_blocks("3. Start", page="deploy.md")
    with contextlib.closing(Machines(tmp_path)) as machines:
        machines["r1"].type(
            init_and_copy.splitlines()[0], {"init": f"init --base-port {machines.port}"}
        )
        for name in FOUNDERS:
            written = machines["r1"].root / "new-cluster" / f"n{name[1]}"
            shutil.copytree(written, machines[name].etc, dirs_exist_ok=True)
            machines[name].type(start)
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
    # Installing the services needs root; tests/integration/deploy/test_systemd_units.py types that.
    make_user, prepare, _install = released_blocks("Back up")
    machines["r1"].type(make_user)
    machines["vault"].type(prepare + "systemctl enable --now raftkv-archive\n")
    wait_for_archive(machines)


def wait_for_archive(machines):
    etc = machines["vault"].etc
    archive = machines["vault"].root / "var/backups/raftkv/archive"
    verify = ["backup", "verify", str(archive), "--key-file", str(etc / "backup.keys")]
    machines.wait_until(lambda: run_command(verify).exit_code == 0, "a backup in the archive")


def add_node(machines, name):
    secrets, join = released_blocks("Add a node")
    names = {"n4": f"n{name[1]}", "r4.": f"{name}."}
    if name not in FOUNDERS:
        machines["r1"].type(released_blocks("Make certificates", page="tls.md")[0], names)
    machines[name].type(secrets + join, names)
    wait_until_ready(machines, name)


def test_back_up_and_restore_to_the_moment_before_a_flush(machines):
    find, fetch, keys, first, others, stop, restore, new_archive = released_blocks(
        "Restore to a moment"
    )
    vault = machines["vault"]
    back_up(machines)
    with connect(machines, *FOUNDERS) as client, connect(machines, *FOUNDERS, database=3) as third:
        client.set("job", "waiting")
        third.mset({"lost": "old", "rewritten": "old"})
        third.execute("FLUSHDB")
        third.set("rewritten", "new")
        client.delete("job")

        found = vault.type(find)
        assert printed("--db", found) == "3"
        # The step that the changelog asks for, because these nodes do not encrypt their data.
        waiver = {"raftkv restore": "raftkv restore --allow-unencrypted"}
        moment = {"48211": printed("--at", found)} | waiver
        for name in FOUNDERS:
            machines[name].type(fetch)
        assert "Would copy 1 key" in machines["r2"].type(keys, moment)
        machines["r2"].type(keys, moment | {" --dry-run": ""})

        for name in FOUNDERS:
            machines[name].type(
                f"raftkv member config n{name[1]} --write-config /etc/raftkv/node.toml --force"
            )
        tried = machines["r1"].type(first, moment)
        moment["TOKEN"] = printed("--token", tried)
        pin = {"CLUSTER_ID": printed("new cluster", tried)}
        for name in FOUNDERS[1:]:
            machines[name].type(others, moment)
        assert (client.get("job"), third.mget("lost", "rewritten")) == (None, ["old", "new"])

    for name in FOUNDERS:
        machines[name].type(stop)
    for name in FOUNDERS:
        machines[name].type(restore, moment | pin)
    wait_until_held(machines, DATA | {"job": "waiting"}, *FOUNDERS)
    with connect(machines, *FOUNDERS, database=3) as third:
        assert third.mget("lost", "rewritten") == ["old", "old"]
    vault.type(new_archive, pin)
    wait_for_archive(machines)


def test_recover_from_a_lost_majority(machines):
    look, recover, start = released_blocks("Recover from a lost majority")
    wait_until_held(machines, DATA, "r3")
    for name in ("r1", "r2"):
        machines[name].power_off()
        shutil.rmtree(machines[name].data)
        (machines[name].etc / "node.toml").unlink()

    token = printed("--token", machines["r3"].type(look))
    cluster_id = printed("--cluster-id", machines["r3"].type(recover, {"TOKEN": token}))
    machines["r3"].type(start, {"CLUSTER_ID": cluster_id})
    wait_until_held(machines, DATA, "r3")
    for name in ("r1", "r2"):
        add_node(machines, name)
    assert voters(machines, *FOUNDERS) == ["n1", "n2", "n3"]
    wait_until_held(machines, DATA, *FOUNDERS)


def test_replace_a_node(machines):
    clear, rejoin = released_blocks("Replace a node")
    machines["r2"].type(clear)
    with connect(machines, "r1", "r3") as client:
        client.set("meanwhile", "1")
    machines["r2"].type(rejoin)
    wait_until_held(machines, DATA | {"meanwhile": "1"}, "r2")

    # A write now needs the new disk.
    machines["r1"].power_off()
    with connect(machines, "r2", "r3") as client:
        assert client.incr("meanwhile") == 2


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
