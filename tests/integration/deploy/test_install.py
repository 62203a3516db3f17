"""`raftkv install` under systemd: repeated, refused, and on machines that are used again."""

import pytest

from tests.support.deploy.deployment import Operator, voters
from tests.support.deploy.hosts import Hosts
from tests.support.guides import blocks, printed

pytestmark = pytest.mark.slow

STATE = """
find /etc/raftkv /etc/systemd/system /etc/passwd -type f -exec sha256sum {} + 2>&1 | sort
systemctl show --property MainPID raftkv raftkv-gateway
systemctl show --property ActiveState raftkv-archive
"""


def refused(host, command):
    """Return the error of a command that must fail, and change nothing."""
    before = host.type(STATE)
    done = host.run(command)
    assert done.returncode in (1, 2), done.stdout
    assert "Traceback" not in done.stderr
    assert host.type(STATE) == before
    return done.stderr


def test_one_machine_runs_all_services_and_a_second_run_changes_nothing():
    with Hosts(nodes=1) as hosts:
        (host,) = hosts.nodes
        host.type("raftkv init --hosts r1.example.net --dir new")
        host.type("sed -i s,/var/lib/raftkv,/var/disk/kv, new/n1/node.toml")
        host.type("mkdir -p /var/disk/kv; touch /var/disk/kv/{lock,foreign}")
        assert "chown" not in host.type("raftkv install new/n1 --dry-run")
        host.type("rm /var/disk/kv/foreign")
        empty = host.type(STATE)
        planned = host.type("raftkv install new/n1 --dry-run").splitlines()
        assert host.type(STATE) == empty
        assert "the whole cluster" in refused(host, "raftkv install new")
        assert host.type("umask 077; raftkv install new/n1").splitlines()[:-1] == planned[:-1]
        others = "raftkv install new/gateway; raftkv install new/backup"
        host.type(f"{others} --to /var/disk/backups; systemctl start raftkv-verify")
        host.type("raftkv exec ACL DELUSER app")
        assert host.run("runuser -u raftkv -- cat /etc/raftkv/app.env").returncode
        assert host.run("runuser -u nobody -- cat /etc/raftkv/password").returncode

        installed = host.type(STATE)
        assert "app.env does not work" in host.type(f"exec 2>&1; raftkv install new/n1; {others}")
        assert host.type(STATE) == installed
        assert len([*host.file("/var/disk/backups").glob("*.backup")]) == 1
        assert host.run(
            "mkdir /var/disk/backups/unverified; systemctl start raftkv-backup"
        ).returncode
        host.type("systemctl reset-failed")
        assert "is not finished" in refused(host, "raftkv install new/backup")

        host.type("sed -i 's/heartbeat_ms = 50/heartbeat_ms = 60/' /etc/raftkv/node.toml")
        assert "/etc/raftkv/node.toml" in refused(host, "raftkv install new/n1")
        assert "was not restarted" in host.type("raftkv install new/n1 --force")
        assert "= 60" in host.file("/etc/raftkv/node.toml.~1~").read_text()

        host.type("systemctl stop raftkv; raftkv init --hosts r1.example.net,localhost --dir two")
        assert "has its data in /var/disk/kv" in refused(host, "raftkv install two/n2 --force")
        host.type("sed -i s,/var/lib/raftkv,/var/disk/kv, two/n2/node.toml")
        assert "belongs to the node n1" in refused(host, "raftkv install two/n2 --force")
        host.type("touch /var/disk/kv/restore.partial")
        assert "has not finished" in refused(host, "raftkv install new/n1")
        host.type("rm /var/disk/kv/restore.partial; raftkv install new/n1")
        assert host.type("raftkv exec ACL USERS").split() == ["backup", "default", "gateway"]
        host.type("echo wrong > new/gateway/gateway-password")
        assert "WRONGPASS" in refused(host, "raftkv install new/gateway --force")


def test_machines_rejoin_only_beside_a_healthy_majority_or_after_a_recovery():
    write, _, rejoin = blocks("Replace a node")
    look, recover, start, pin = blocks("Recover from a lost majority")
    with Hosts(nodes=3) as hosts:
        admin, (r1, r2, r3), operator = hosts.admin, hosts.nodes, Operator(hosts)
        operator.deploy()
        r1.type("raftkv set greeting hello; raftkv transfer n3")
        assert "n2 still runs" in refused(admin, write)
        r2.type("systemctl stop raftkv; echo damaged > /var/lib/raftkv/identity")
        admin.type(write)
        assert "n2 is ready" in r2.type(rejoin)
        assert r2.type("cat /var/lib/raftkv.old.*/identity") == "damaged\n"
        assert "still runs" in refused(r2, rejoin)

        hosts.renew(r1)
        r2.type("systemctl stop raftkv")
        assert "cannot be replaced now" in refused(r2, rejoin)
        token = printed("--token", r3.type(look))
        new = {"CLUSTER_ID": printed("--cluster-id", r3.type(recover, {"TOKEN": token}))}
        r3.type(start, new)
        admin.type(pin, new)
        admin.type(blocks("Add a node")[0], {"n4": "n1", "r4": "r1"})
        # The new machine is lost before its installation.
        hosts.renew(r1)
        admin.type(write, {"n2": "n1", "r2": "r1"})
        assert "as voter" in r1.type("raftkv install n1")
        operator.add_node(2, "--rejoin --force")
        assert voters(r2) == ["n1", "n2", "n3"]
        r3.type("systemctl stop raftkv")
        assert r2.type("raftkv append greeting !") == "6\n"
