"""The recipes of docs/runbooks/restore.md for staging and for a standby, typed as they stand."""

import json

import pytest

from tests.support.deploy.deployment import Operator, voters
from tests.support.deploy.hosts import Hosts
from tests.support.guides import blocks, printed
from tests.support.object_store import object_store

pytestmark = pytest.mark.long

# Sends a command as an application does, through this machine's gateway.
AS_APP = ". /etc/raftkv/app.env; raftkv --profile none --nodes $REDIS_URL"


def test_staging_gets_the_keys_of_production_and_none_of_its_secrets(tmp_path):
    send_backup, install_backup = blocks("Back up")
    find, copy_keys = blocks("Restore some keys")
    write, install, fill = blocks("Make a copy for staging")
    with (
        Hosts(nodes=3, others=("s1", "vault")) as hosts,
        object_store(tmp_path, host=hosts.admin_address, inside=hosts.admin.network) as store,
    ):
        admin, r1, (s1, vault) = hosts.admin, hosts.nodes[0], hosts.others
        variables = store.environment
        login = {
            "=KEY": f"={variables['AWS_ACCESS_KEY_ID']}",
            "=PASSWORD": f"={variables['AWS_SECRET_ACCESS_KEY']}",
            "https://s3.example.net": variables["AWS_ENDPOINT_URL"],
        }
        Operator(hosts).deploy()
        r1.type("raftkv set user:7 ada; raftkv exec FT.CREATE names PREFIX 1 doc: SCHEMA name TAG")
        admin.type(send_backup + install_backup.splitlines()[0], login)
        vault.type(install_backup, login)

        admin.type(write)
        s1.type(install)
        admin.type(fill, answer="y")
        admin.type("scp -r staging/gateway s1.example.net:")
        s1.type("raftkv install gateway")
        assert s1.type(f"{AS_APP} get user:7") == "ada\n"
        assert "names" in s1.type("raftkv exec FT._LIST")
        for user, file in (("default", "password"), ("app", "app-password")):
            for cluster, other in (("staging", "new-cluster"), ("new-cluster", "staging")):
                options = f"--profile {cluster}/profile.toml --user {user}"
                admin.type(f"raftkv {options} --password-file {cluster}/{file} get user:7")
                wrong = admin.run(f"raftkv {options} --password-file {other}/{file} get user:7")
                assert "password" in wrong.stderr

        s1.type("raftkv set user:7 test; raftkv set scratch 1")
        assert r1.type("raftkv keys '*'; raftkv get user:7").split() == ["user:7", "ada"]
        admin.type(fill, answer="y")
        assert s1.type("raftkv keys '*'; raftkv get user:7").split() == ["user:7", "ada"]

        # Production's archive still follows production.
        r1.type("raftkv del user:7; raftkv set user:8 later")
        hosts.wait_until(lambda: "deleted" in admin.type(find), "the deletion in the archive")
        admin.type(copy_keys, {"48211": printed("--at", admin.type(find))})
        assert r1.type("raftkv get user:7; raftkv get user:8").split() == ["ada", "later"]


def test_an_observer_takes_over_with_the_writes_that_reached_it():
    add, install, look, recover, start, repoint = blocks("Keep a standby at a second site")
    with Hosts(nodes=4, others=("web",)) as hosts:
        admin, (r1, r2, r3, r4), (web,) = hosts.admin, hosts.nodes, hosts.others
        operator = Operator(hosts)
        operator.deploy()
        operator.add_gateway(web)
        admin.type(add)
        assert "as observer" in r4.type(install)
        web.type(f"{AS_APP} set reached 1")
        own_copy = "raftkv --nodes r4.example.net:7001 exec INFO keyspace"
        hosts.wait_until(lambda: "keys=1" in r4.type(own_copy), "the write on the observer")
        r4.type("systemctl stop raftkv")
        web.type(f"{AS_APP} set lost 1")
        for host in (r1, r2, r3):
            host.power_off()
        r4.type("systemctl start raftkv")

        token = printed("--token", r4.type(look))
        new = {"CLUSTER_ID": printed("--cluster-id", r4.type(recover, {"TOKEN": token}))}
        r4.type(start, new)
        admin.type(repoint, new)
        assert json.loads(r4.type("raftkv health --wait --json"))["cluster_id"] == new["CLUSTER_ID"]
        for number, host in enumerate((r1, r2), start=1):
            hosts.renew(host)
            operator.add_node(number)
        addresses = ", ".join(f'"r{number}.example.net:7001"' for number in (1, 2, 4))
        admin.type(repoint.splitlines()[0], {'"r4.example.net:7001"': addresses})
        operator.add_gateway(web, "--force")
        admin.type(blocks("Back up")[0], {"vault": "web"})
        web.type("raftkv install backup --force")
        assert "last backup:" in r4.type("raftkv status")
        assert voters(r4) == ["n1", "n2", "n4"]
        assert web.type(f"{AS_APP} keys '*'") == "reached\n"
        web.type(f"{AS_APP} set after 1")
