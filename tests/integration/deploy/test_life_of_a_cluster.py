"""The guides, typed as written and in order: from empty machines to the loss of them all."""

import json
import re
import shutil

import pytest

from tests.support.deploy.application import Application
from tests.support.deploy.deployment import CHANGE_BUILD, Operator, voters
from tests.support.deploy.hosts import Hosts, shared_files
from tests.support.guides import blocks, printed
from tests.support.object_store import object_store

pytestmark = pytest.mark.slow

# redis-py with its defaults. Any error, or a write that is lost or repeated, ends it.
APPLICATION = """
import os, time, redis
client = redis.from_url(os.environ["REDIS_URL"])
assert client.acl_whoami() == "app"
count = int(client.get("orders") or 0)
while True:
    count += 1
    assert client.incr("orders") == count
    print(count, flush=True)
    time.sleep(0.02)
"""


def assert_pinned(hosts):
    cluster_id = json.loads(hosts.nodes[0].type("raftkv health --json"))["cluster_id"]
    for host in (*hosts.nodes, *hosts.others):
        files = [path.read_text() for path in host.file("/etc/raftkv").glob("*.toml")]
        assert {f'cluster_id = "{cluster_id}"' in text for text in files} == {True}, host.name


def secrets_on(hosts, host):
    names = (
        "password",
        "app-password",
        "gateway-password",
        "backup-password",
        "peer.secret",
        "backup.keys",
        "ca-key.pem",
    )
    files = [*host.file("/etc/raftkv").iterdir(), *host.file("/root").rglob("*")]
    held = b"".join(path.read_bytes() for path in files if path.is_file())
    return {
        one for one in names if hosts.admin.type(f"cat new-cluster/{one}").strip().encode() in held
    }


def build_in_use(host, unit):
    """Tell from its memory which build a service runs."""
    maps = host.type(f"cat /proc/$(systemctl show --property MainPID --value {unit})/maps")
    return "compiled" if re.search(r"site-packages/raftkv/\S+\.so$", maps, re.M) else "pure"


@pytest.mark.long
def test_the_guide_ends_with_compiled_nodes_and_a_compiled_gateway():
    with Hosts(nodes=3, others=["web"], is_compiled=True) as hosts:
        operator, (web,) = Operator(hosts), hosts.others
        operator.deploy()
        operator.add_gateway(web)
        application = Application(hosts, web, APPLICATION)
        assert [build_in_use(node, "raftkv") for node in hosts.nodes] == ["compiled"] * 3
        assert build_in_use(web, "raftkv-gateway") == "compiled"
        assert "pure" not in web.type("raftkv install gateway --dry-run")

        node = hosts.nodes[0]
        shutil.copy(*shared_files(is_compiled=False).glob("*.whl"), node.file("/root"))
        node.type(f"systemctl stop raftkv\n{CHANGE_BUILD}systemctl start raftkv")
        assert build_in_use(node, "raftkv") == "pure"
        application.wait_for_writes()


def test_the_guides_work_in_order(tmp_path):
    send_backup, install_backup = blocks("Back up")
    write_n2, install_n2, _keep_the_machine = blocks("Replace a node")
    find, take_back = blocks("Restore to a moment")
    clear_old_node, try_archive, send, restore = blocks("Restore after losing all machines")
    with (
        Hosts(nodes=3, others=("web", "vault")) as hosts,
        object_store(tmp_path, host=hosts.admin_address, inside=hosts.admin.network) as store,
    ):
        admin, (r1, r2, r3), (web, vault) = hosts.admin, hosts.nodes, hosts.others
        operator, variables = Operator(hosts), store.environment
        login = {
            "=KEY": f"={variables['AWS_ACCESS_KEY_ID']}",
            "=PASSWORD": f"={variables['AWS_SECRET_ACCESS_KEY']}",
            "https://s3.example.net": variables["AWS_ENDPOINT_URL"],
        }
        export, install_backup = install_backup.splitlines()
        for host in (admin, vault):
            host.type(export, login)

        operator.deploy()
        operator.add_gateway(web)
        assert "backup" not in r1.type("raftkv health")
        admin.type(send_backup)
        vault.type(install_backup)
        assert vault.run("AWS_SECRET_ACCESS_KEY=wrong raftkv install backup --force").returncode
        vault.type("install -m 0600 /dev/null /etc/wrong.pem")
        unreadable = vault.run("AWS_CA_BUNDLE=/etc/wrong.pem raftkv install backup --force")
        assert "'/etc/wrong.pem' for reading: Permission denied" in unreadable.stderr
        assert "wrong" not in vault.file("/etc/raftkv/backup.env").read_text()
        assert "last backup:" in r1.type("raftkv status")
        assert_pinned(hosts)
        assert secrets_on(hosts, r1) == {"password", "peer.secret"}
        assert secrets_on(hosts, web) == {"app-password", "gateway-password"}
        assert secrets_on(hosts, vault) == {"backup-password", "backup.keys"}
        application = Application(hosts, web, APPLICATION)

        r1.type("raftkv transfer n2")
        application.wait_for_writes()
        hosts.renew(r2)
        application.wait_for_writes()
        admin.type(write_n2)
        r2.type(install_n2)
        # Writes now need the new machine.
        r3.type("systemctl stop raftkv")
        application.wait_for_writes()
        assert "n3: connection refused" in r1.run("raftkv health --wait --timeout 1").stdout
        r3.type(blocks("Restart")[0])

        def archived(options, words):
            found = admin.type(f"{find.strip()} {options}")
            return found if words in found else None

        web.type("systemctl stop shop")
        orders = int(r1.type("raftkv get orders"))
        assert orders - application.counts()[-1] in (0, 1)
        r1.type("raftkv exec FLUSHALL; raftkv set mistake 1")
        hosts.wait_until(lambda: archived("", "FLUSHALL"), "the flush in the archive")
        moment = {"48211": printed("--at", admin.type(find))}
        admin.type(take_back, moment, answer="y")
        assert r2.type("raftkv keys '*'; raftkv get orders").split() == ["orders", str(orders)]
        r1.type("raftkv set last 1")
        hosts.wait_until(lambda: archived("--changes last", "created"), "the end of the archive")
        vault.type("systemctl start raftkv-verify")

        for host in (r1, r2, r3, web, vault):
            host.power_off()
        for host in (r1, r2, r3, web, vault):
            hosts.renew(host)
            host.type(export, login)
        tried = admin.type(try_archive)
        admin.type(send, {"CLUSTER_ID": printed("new cluster", tried)})
        operator.on_founders(restore, {"TOKEN": printed("--token", tried)})
        assert "no backup of this cluster is recorded" in r1.run("raftkv health --strict").stdout
        operator.add_gateway(web, "--force")
        admin.type(send_backup)
        vault.type(install_backup, {"/raftkv": "/second --force"})
        assert_pinned(hosts)
        assert voters(r3) == ["n1", "n2", "n3"]
        assert Application(hosts, web, APPLICATION).counts()[0] == orders + 1

        admin.type(send.splitlines()[-1])
        again = r1.run(clear_old_node + restore.replace("TOKEN", printed("--token", tried)))
        assert "n1 was already restored with this token" in again.stderr
