"""`raftkv install` under systemd: repeated, refused, and on machines that are used again."""

import subprocess
import sys

import pytest

from tests.support.deploy.deployment import Operator, voters
from tests.support.deploy.hosts import Hosts
from tests.support.guides import blocks, printed
from tests.support.object_store import object_store
from tests.support.programs import require_tool
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

STATE = """
find /etc/raftkv /etc/systemd/system /etc/passwd -name raftkv-joined -prune -o \
    -type f -exec sha256sum {} + 2>&1 | sort
systemctl show --property MainPID raftkv raftkv-gateway
systemctl show --property ActiveState raftkv-archive
"""
# Prints its address, and serves until its input ends.
LIKE_B2 = """
import sys
from tests.support.object_store import FaultyProxy, ObjectStore, like_b2
with FaultyProxy(ObjectStore(sys.argv[1])) as proxy:
    proxy.fault = like_b2
    print(proxy.store.address, flush=True)
    sys.stdin.read()
"""


ENABLED = "find /etc/systemd/system -type l -name 'raftkv*' -printf '%f\\n'"


def refused(host, command):
    """Return the error of a command that must fail, and change nothing."""
    before = host.type(STATE)
    done = host.run(command)
    assert done.returncode in (1, 2), done.stdout
    assert "Traceback" not in done.stderr
    assert host.type(STATE) == before
    return done.stderr


def across(commands):
    """Return a script that tells whether a client of the gateway outlasts these commands."""
    return rf"""
        exec 9<>/dev/tcp/127.0.0.1/6379
        printf 'AUTH app %s\r\n' "$(cat new/app-password)" >&9; read -t 60 -u 9
        {{ {commands}; }} >&2 9>&-
        printf 'PING\r\n' >&9
        read -t 60 -u 9 reply || test $? = 1
        if test "$reply" = $'+PONG\r'; then echo kept; else echo "closed$reply"; fi
    """


def test_one_machine_runs_all_services_and_a_second_run_changes_nothing():
    with Hosts(nodes=1) as hosts:
        (host,) = hosts.nodes
        host.type("raftkv init --hosts r1.example.net --no-tls --dir new")
        host.type("sed -i s,/var/lib/raftkv,/var/disk/kv, new/n1/node.toml")
        host.type("mkdir -p /var/disk/kv; touch /var/disk/kv/{lock,foreign}")
        assert "chown" not in host.type("raftkv install new/n1 --dry-run")
        host.type("rm /var/disk/kv/foreign")
        empty = host.type(STATE)
        planned = host.type("raftkv install new/n1 --dry-run").splitlines()
        assert planned[0].startswith("This is the slower, pure build.")
        assert host.type(STATE) == empty
        assert "the whole cluster" in refused(host, "raftkv install new")
        assert host.type("umask 077; raftkv install new/n1").splitlines()[:-1] == planned[:-1]
        others = "raftkv install new/gateway; raftkv install new/backup"
        host.type(f"{others} --to /var/disk/backups; systemctl start raftkv-verify")
        for unit in ("raftkv-archive", "raftkv-backup", "raftkv-verify"):
            assert "/var/disk/backups" in host.type(f"systemctl show -p RequiresMountsFor {unit}")
        assert host.type(across("systemctl restart raftkv-gateway")) == "kept\n"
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

        host.type("rmdir /var/disk/backups/unverified; raftkv install new/backup")
        # A move fails after it has replaced the units, and is repeated.
        move = "raftkv install new/backup --to /var/disk/moved --force"
        host.type("install -d -o raftkv /var/disk/moved; touch /var/disk/moved/archive")
        assert host.run(move).returncode
        host.type(f"rm /var/disk/moved/archive; {move}")
        assert len([*host.file("/var/disk/moved").glob("*.backup")]) == 1
        archive = "/etc/systemd/system/raftkv-archive.service.d"
        host.type(f"sed s,disk/moved/,disk/backups/, {archive}/install.conf > {archive}/own.conf")
        assert "systemctl cat raftkv-archive" in host.run(move).stderr
        host.type(f"rm {archive}/own.conf")

        host.type("sed -i 's/heartbeat_ms = 50/heartbeat_ms = 60/' /etc/raftkv/node.toml")
        assert "/etc/raftkv/node.toml" in refused(host, "raftkv install new/n1")
        assert "was not restarted" in host.type("raftkv install new/n1 --force")
        assert "= 60" in host.file("/etc/raftkv/node.toml.~1~").read_text()

        host.type(
            "systemctl stop raftkv; raftkv init --hosts r1.example.net,localhost --no-tls --dir two"
        )
        assert "has its data in /var/disk/kv" in refused(host, "raftkv install two/n2 --force")
        host.type("sed -i s,/var/lib/raftkv,/var/disk/kv, two/n2/node.toml")
        assert "belongs to the node n1" in refused(host, "raftkv install two/n2 --force")
        host.type("touch /var/disk/kv/restore.partial")
        assert "has not finished" in refused(host, "raftkv install new/n1")
        host.type("rm /var/disk/kv/restore.partial; raftkv install new/n1")
        assert host.type("raftkv exec ACL USERS").split() == ["backup", "default", "gateway"]
        host.type("echo wrong > new/gateway/gateway-password")
        assert "WRONGPASS" in refused(host, "raftkv install new/gateway --force")


@pytest.mark.long
def test_clients_of_the_gateway_close_unless_its_next_process_starts():
    restart = "systemctl restart raftkv-gateway"
    with Hosts(nodes=1) as hosts:
        (host,) = hosts.nodes
        host.type("raftkv init --hosts r1.example.net --no-tls --dir new")
        host.type("raftkv install new/n1; raftkv install new/gateway")

        def outcome(commands):
            return host.type(across(commands)).strip()

        assert outcome("systemctl stop raftkv-gateway") == "closed"
        assert outcome("systemctl stop raftkv-gateway.socket raftkv-gateway") == "closed"
        host.type("systemctl start raftkv-gateway.socket raftkv-gateway")
        # It ends without a failure, and `Restart=always` starts another.
        assert outcome("systemctl kill raftkv-gateway; systemctl daemon-reload") == "kept"
        assert outcome(f"{restart} --no-block; {restart}; {restart}") == "kept"

        # systemd keeps trying to start it, and so keeps its store.
        package = "/opt/raftkv/lib/python3.*/site-packages/raftkv"
        assert outcome(f"mv {package}/gateway/relay.py .; ! {restart}") == "closed"
        host.type(f"mv relay.py {package}/gateway/; {restart}")

        assert outcome(restart) == "kept"
        assert "Traceback" not in host.log("raftkv-gateway").rpartition("ModuleNotFound")[2]


@pytest.mark.long  # varies the replacement and the recovery of test_life_of_a_cluster.py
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


@pytest.mark.long  # repeats tests/integration/faults/test_old_copy.py under systemd
def test_a_volume_from_before_the_growth_does_not_lead_alone():
    with Hosts(nodes=3) as hosts:
        admin, (r1, r2, r3), operator = hosts.admin, hosts.nodes, Operator(hosts)
        admin.type("raftkv init --hosts r1.example.net --dir new-cluster")
        admin.type("scp -r new-cluster/n1 r1.example.net:")
        r1.type("raftkv install n1; raftkv set greeting old")
        admin.type("raftkv pin new-cluster")
        r1.type("systemctl stop raftkv; cp -a /var/lib/raftkv volume; systemctl start raftkv")
        operator.add_node(2)
        operator.add_node(3)
        r1.type("raftkv set greeting new")
        for host in (r2, r3, r1):
            host.type("systemctl stop raftkv")

        # As several runbooks do before they start a node.
        r1.type("chown -R root:raftkv /etc/raftkv; chmod 0640 /etc/raftkv/*")
        r1.type("rm -r /var/lib/raftkv; mv volume /var/lib/raftkv; systemctl start raftkv")
        assert r1.run("raftkv --deadline 6 set greeting lost").returncode
        assert "old_copy_detected" in r1.log()
        for host in (r2, r3):
            host.type("systemctl start raftkv")
        assert r1.type("raftkv health --wait >&2; raftkv get greeting") == "new\n"
        # The node may write its records, and no other file beside them.
        assert r1.type("cd /etc/raftkv; find -maxdepth 1 -user raftkv") == "./raftkv-joined\n"


def test_mistakes_are_named_and_enable_nothing_and_a_late_mount_is_awaited():
    require_tool("redis-server")
    (move,), (uninstall, delete) = blocks("Correct a host name"), blocks("Uninstall")
    with Hosts(nodes=1) as hosts:
        admin, (host,) = hosts.admin, hosts.nodes
        # The administrator's machine is n2, under a name that nobody else resolves.
        admin.type("raftkv init --hosts r1.example.net,r2.exmaple.net --no-tls --dir new")
        admin.type("scp -r new/n1 new/gateway r1.example.net:")
        host.type("sed -i s,/var/lib/raftkv,/var/disks/kv, n1/node.toml")
        host.type("umask 077; mkdir -p /var/disks/kv /var/device; chmod 700 /opt/raftkv")
        mount = "mount --bind /var/device /var/disks/kv"
        assert "chmod -R a+rX /opt/raftkv" in host.run(f"{mount}; raftkv install n1").stderr
        host.type("chmod -R a+rX /opt/raftkv")
        assert "chmod a+x /var/disks" in host.run("raftkv install n1").stderr
        assert host.type(ENABLED) == ""
        assert "cannot reach n2" in host.type("chmod a+x /var/disks; raftkv install n1")
        early = refused(host, "raftkv install gateway")
        assert ("install all nodes first" in early, "password is wrong" in early) == (True, False)

        admin.type("raftkv install new/n2")
        # Or `sed` could read a file before the pin, and save it afterwards.
        hosts.wait_until(lambda: "is pinned" in host.log("raftkv-pin"), "the pin")
        for one in (admin, host):
            one.type(f"echo {hosts.admin_address} r2.example.net >> /etc/hosts")
        admin.type("sed -i s/exmaple/example/ new/n2/*.toml")
        host.type("sed -i s/exmaple/example/ /etc/raftkv/*.toml gateway/gateway.toml")
        assert "raftkv member move n2" in host.type("raftkv member list 2>&1")
        move = move.replace("n3", "n2").replace("r3", "r2")
        assert move.strip() in admin.type("raftkv install new/n2 --force 2>&1")
        # The harder case: n1 redirects to the wrong name.
        lead = "raftkv transfer n2; raftkv status"
        hosts.wait_until(lambda: "n2 leads" in admin.run(lead).stdout, "n2 leads")
        admin.type(move)
        hosts.wait_until(lambda: "exmaple" not in host.type("raftkv member list 2>&1"), "the name")

        host.type("systemd-run --unit redis redis-server --bind 127.0.0.1 --save ''")
        hosts.wait_until(lambda: not host.run("redis-cli PING").returncode, "Redis")
        assert "127.0.0.1:6379 is in use" in host.run("raftkv install gateway").stderr
        # Now the socket starts, but the gateway cannot open the port of its metrics.
        host.type("redis-cli CONFIG SET port 7279")
        assert "is not finished" in refused(host, "raftkv install gateway")
        assert host.type("redis-cli -p 7279 CONFIG SET port 6379") == "OK\n"
        assert sorted(host.type(ENABLED).split()) == ["raftkv-pin.service", "raftkv.service"]
        host.type("systemctl stop redis; raftkv install gateway; raftkv set greeting hello")
        assert "raftkv-gateway.socket" in host.type(ENABLED)

        host.type("systemctl stop raftkv; umount /var/disks/kv")
        assert "is not mounted" in refused(host, "raftkv install /etc/raftkv --force")
        host.type("systemctl start --no-block raftkv")
        hosts.wait_until(lambda: "waiting for the mount" in host.log(), "the wait")
        assert host.type("ls -A /var/disks/kv") == ""
        assert host.type(f"{mount}; systemctl start raftkv; raftkv get greeting") == "hello\n"
        # The sandbox allows the handler without which the marker is not mapped.
        host.type("grep /applying /proc/$(systemctl show --value -p MainPID raftkv)/maps")

        host.type(uninstall)
        assert host.type(f"{ENABLED}; systemctl list-units --state=active -q 'raftkv*'") == ""
        host.type(f"{delete}test -e /var/disks/kv/identity")


@pytest.mark.long
def test_a_store_without_conditional_writes_gets_the_nightly_backups(tmp_path):
    with Hosts(nodes=1) as hosts:
        (host,) = hosts.nodes
        host.type("raftkv init --hosts r1.example.net --dir new; raftkv install new/n1")
        host.type("raftkv install new/backup")
        with (
            object_store(tmp_path, inside=host.network) as store,
            subprocess.Popen(
                [*host.network, sys.executable, "-c", LIKE_B2, store.address],
                cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
            ) as proxy,
        ):  # fmt: skip
            variables = store._replace(address=proxy.stdout.readline().strip()).environment
            given = (f"{name}={one}" for name, one in variables.items() if "_FILE" not in name)
            host.type(f"export {' '.join(given)}")
            output = host.type("AWS_PROFILE= raftkv install new/backup --to s3://backups/a --force")
            assert "The log is not archived" in output
            assert "Kept 1 backup" in host.type("raftkv backup prune s3://backups/a --keep 1 "
                                                "--key-file new/backup/backup.keys")  # fmt: skip
            units = "raftkv-archive raftkv-verify.timer raftkv-backup.timer"
            for question, no, yes in (
                ("is-active", "inactive", "active"), ("is-enabled", "disabled", "enabled"),
            ):  # fmt: skip
                assert host.run(f"systemctl {question} {units}").stdout.split() == [no, no, yes]
