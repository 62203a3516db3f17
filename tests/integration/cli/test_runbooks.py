"""The runbooks of docs/howto/operate.md, typed as they stand.

Each test unpacks all code blocks of its section, so a new block cannot go untested.
"""

import contextlib
import re
import shutil

import pytest

from raftkv import Client
from tests.support.cli.runner import run_command
from tests.support.cluster.machines import Machines
from tests.support.cluster.processes import WAIT_S
from tests.support.guides import blocks

pytestmark = pytest.mark.slow

FOUNDERS = ("r1", "r2", "r3")
DATA = {f"user:{number}": f"name {number}" for number in range(20)}


@pytest.fixture
def machines(tmp_path):
    """A deployed cluster that holds `DATA`, and spare machines."""
    (init_and_copy,) = blocks("Without TLS", page="deploy.md")
    (start,) = blocks("3. Start", page="deploy.md")
    with contextlib.closing(Machines(tmp_path)) as machines:
        init = init_and_copy.splitlines()[0]
        machines["r1"].type(init, {"init": f"init --base-port {machines.port}"})
        written = machines["r1"].root / "new-cluster"
        for name in FOUNDERS:
            shutil.copy(written / f"node{name[1]}.toml", machines[name].etc / "node.toml")
            for shared in ("peer.secret", "password", "profile.toml"):
                shutil.copy(written / shared, machines[name].etc)
            machines[name].type(start)
        wait_until_ready(machines, *FOUNDERS)
        with connect(machines, *FOUNDERS) as client:
            client.mset(DATA)
        yield machines


def connect(machines, *names):
    password = (machines["r1"].root / "new-cluster" / "password").read_text().strip()
    nodes = ",".join(machines[name].client for name in names)
    return Client(nodes, password=password, decode=True, deadline_s=WAIT_S)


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


def printed(option, output):
    return re.findall(rf"{option} ([\w.-]+)$", output, re.MULTILINE)[-1]


def back_up(machines):
    prepare, by_hand, _timer, archive = blocks("Back up")
    machines["vault"].type(prepare + by_hand + archive)
    wait_for_archive(machines)


def wait_for_archive(machines):
    etc = machines["vault"].etc
    archive = machines["vault"].root / "var/backups/raftkv/archive"
    verify = ["backup", "verify", str(archive), "--key-file", str(etc / "backup.keys")]
    machines.wait_until(lambda: run_command(verify).exit_code == 0, "a backup in the archive")


def add_node(machines, name):
    secrets, join = blocks("Add a node")
    machines[name].type(secrets + join, {"n4": f"n{name[1]}", "r4.": f"{name}."})
    wait_until_ready(machines, name)


def test_back_up_and_restore_to_the_moment_before_a_flushall(machines):
    find, copy_keys, stop, first, others, start, new_archive = blocks("Restore to a moment")
    vault = machines["vault"]
    back_up(machines)
    before = DATA | {"last": "only in the archived log"}
    with connect(machines, *FOUNDERS) as client:
        client.set("last", before["last"])
        client.execute("FLUSHALL")
        client.set("user:1", "written afterwards")

    moment = {"48211": printed("--at", vault.type(find))}
    vault.type(copy_keys, moment)
    wait_until_held(machines, before | {"user:1": "written afterwards"}, *FOUNDERS)

    # The page takes either the keys or the whole store, so the archive would not be running.
    vault.type("systemctl stop raftkv-archive\n")
    for name in FOUNDERS:
        machines[name].type(stop)
    token = printed("--token", machines["r1"].type(first, moment))
    for name in FOUNDERS[1:]:
        machines[name].type(others, moment | {"TOKEN": token})
    for name in FOUNDERS:
        machines[name].type(start)
    wait_until_held(machines, before, *FOUNDERS)
    vault.type(new_archive)
    wait_for_archive(machines)


def test_recover_from_a_lost_majority(machines):
    look, recover = blocks("Recover from a lost majority")
    wait_until_held(machines, DATA, "r3")
    for name in ("r1", "r2"):
        machines[name].power_off()
        shutil.rmtree(machines[name].data)
        (machines[name].etc / "node.toml").unlink()

    token = printed("--token", machines["r3"].type(look))
    machines["r3"].type(recover, {"TOKEN": token})
    wait_until_held(machines, DATA, "r3")
    for name in ("r1", "r2"):
        add_node(machines, name)
    assert voters(machines, *FOUNDERS) == ["n1", "n2", "n3"]
    wait_until_held(machines, DATA, *FOUNDERS)


def test_replace_a_node(machines):
    clear, rejoin = blocks("Replace a node")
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
