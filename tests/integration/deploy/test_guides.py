"""docs/howto/tls.md, typed as it stands on machines of their own.

Every block of the page is unpacked here, so a new one cannot go untested. The stand-ins are
listed in `tests.support.deploy.hosts`. The only change to a block is one that its page asks for: a
node's own host name and TLS port.
"""

import json
import pwd
import shlex

import pytest

from tests.support.cases import rest_long
from tests.support.deploy.deployment import Operator, voters
from tests.support.deploy.hosts import Hosts
from tests.support.guides import blocks
from tests.support.programs import require_tool

pytestmark = pytest.mark.slow

(
    CONNECT,
    CERTIFY, OFFER, REQUIRE, MOVE_CLIENTS, CLOSE_PLAIN_PORT,
    RENEW, SHOW_DATES, TRUST_BOTH, USE_NEW, TRUST_NEW, ADD_SECRET, DROP_SECRET,
) = blocks("", page="tls.md")  # fmt: skip

# Prints the metrics, if they come over HTTPS with a certificate from the node's CA.
FETCH = """
import ssl, urllib.request
context = ssl.create_default_context(cafile="/etc/raftkv/ca.pem")
print(urllib.request.urlopen("https://127.0.0.1:7201/metrics", context=context).read().decode())
"""


@pytest.fixture
def hosts():
    """The administrator's machine, three for the cluster, and a spare one."""
    require_tool("redis-cli")
    require_tool("openssl")
    users = pwd.getpwall()
    with Hosts(nodes=4) as hosts:
        yield hosts
    assert pwd.getpwall() == users


def deploy_without_tls(hosts):
    Operator(hosts).deploy({"--dir": "--no-tls --dir"})
    hosts.admin.type("export RAFTKV_PROFILE=$PWD/new-cluster/profile.toml")
    wait_until_healthy(hosts, hosts.nodes[0])


def assert_that_a_gateway_serves(hosts):
    hosts.admin.type("raftkv install new-cluster/gateway --force")
    ask = "REDISCLI_AUTH=$(cat new-cluster/password) redis-cli CONFIG GET durable-pubsub"
    assert hosts.admin.type(ask).split() == ["durable-pubsub", "yes"]


def wait_until_healthy(hosts, asking):
    """Wait until the cluster takes writes, and all nodes answer and know its leader."""

    def is_healthy():
        done = asking.run("raftkv health --json")
        if done.returncode:
            return False
        health = json.loads(done.stdout)
        # The machine that runs the tests may be short of memory or disk space.
        about_tls = [one for one in health["warnings"] if "/etc/raftkv" in str(one)]
        return health["answering"] == 3 and not about_tls

    hosts.wait_until(is_healthy, "a healthy cluster")


def in_turn(hosts, block):
    for node in hosts.nodes[:3]:
        node.type(block.replace("r1.example.net", node.name))
        hosts.admin.type("raftkv health --wait")


def round_of(hosts, block):
    """Type a block that copies files, and wait until every node has taken them."""
    before = {node: node.log().count("credentials_changed") for node in hosts.nodes[:3]}
    hosts.admin.type(block)
    for node, count in before.items():
        node.type("systemctl reload raftkv")
        hosts.wait_until(
            lambda node=node, count=count: node.log().count("credentials_changed") > count,
            f"the reload of {node.name}",
        )


def served_certificate(hosts, node, port):
    return hosts.admin.type(
        f"openssl s_client -connect {node.name}:{port} -CAfile new-cluster/ca.pem "
        "-verify_return_error | openssl x509"
    )


def add_a_fourth_node(hosts):
    Operator(hosts).add_node(4)
    assert voters(hosts.nodes[3]) == ["n1", "n2", "n3", "n4"]


def assert_only_tls(hosts):
    for node in hosts.nodes[:3]:
        assert "PONG" not in hosts.admin.run(f"redis-cli -h {node.name} -p 7001 PING").stdout
        metrics = node.type(f"/opt/raftkv/bin/python -c {shlex.quote(FETCH)}")
        assert "raftkv_tls_chain_ends_seconds " in metrics
        assert 'peers = "required"' in node.file("/etc/raftkv/node.toml").read_text()
        assert not node.file("/etc/raftkv/ca-key.pem").exists()
        assert node.type("stat -c %U /var/lib/raftkv/identity") == "raftkv\n"
        assert node.run("runuser -u nobody -- cat /etc/raftkv/node-key.pem").returncode


def enable_tls_later(hosts):
    admin = hosts.admin
    deploy_without_tls(hosts)
    admin.type("raftkv set greeting hello")
    admin.type(CERTIFY)
    in_turn(hosts, OFFER)
    in_turn(hosts, REQUIRE)
    admin.type(MOVE_CLIENTS)
    in_turn(hosts, CLOSE_PLAIN_PORT)
    assert hosts.nodes[1].type("raftkv get greeting") == "hello\n"
    return "7301"


def start_with_tls(hosts):
    Operator(hosts).deploy()
    return "7001"


@pytest.mark.parametrize("deploy", rest_long([enable_tls_later, start_with_tls]))
def test_the_guide_sets_up_tls_and_renews_all_credentials(hosts, deploy):
    admin, r1 = hosts.admin, hosts.nodes[0]
    port = deploy(hosts)
    assert admin.type(CONNECT, {"7001": port}) == "OK\n"
    assert_only_tls(hosts)
    assert_that_a_gateway_serves(hosts)

    files = [r1.file(f"/etc/raftkv/{name}") for name in ("ca.pem", "peer.secret")]
    old = [file.read_text() for file in files]
    first = served_certificate(hosts, r1, port)
    show_dates = SHOW_DATES.replace("7001", port)
    dates = admin.type(show_dates).splitlines()
    round_of(hosts, RENEW)
    assert [line in dates for line in admin.type(show_dates).splitlines()] == [False] * 3
    second = served_certificate(hosts, r1, port)
    assert first != second == r1.file("/etc/raftkv/node.pem").read_text()
    for block in (TRUST_BOTH, USE_NEW, TRUST_NEW, ADD_SECRET, DROP_SECRET):
        round_of(hosts, block)
        wait_until_healthy(hosts, r1)
    assert not [text for text, file in zip(old, files, strict=True) if text in file.read_text()]

    # Only new links show that the peers accept the new files.
    r1.type("systemctl restart raftkv")
    wait_until_healthy(hosts, r1)
    assert_that_a_gateway_serves(hosts)
    assert r1.type(f"raftkv get greeting --nodes {r1.name}:{port}") == "hello\n"
    add_a_fourth_node(hosts)
