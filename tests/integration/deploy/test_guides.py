"""docs/howto/deploy.md and docs/howto/tls.md, typed as they stand on machines of their own.

Every block of both pages is unpacked here, so a new one cannot go untested. The stand-ins are
listed in `tests.support.deploy.hosts`. The only change to a block is one that its page asks for: a
node's own host name.
"""

import json
import pwd
import shlex

import pytest

from tests.support.deploy.hosts import Hosts
from tests.support.guides import blocks
from tests.support.programs import require_tool

pytestmark = pytest.mark.slow

(
    INSTALL, INIT_WITH_TLS, START, CHECK, PIN_NODE, PIN_COPIES, ADD_GATEWAY_USER,
    COMPILE, INIT_WITHOUT_TLS,
) = blocks("", page="deploy.md")  # fmt: skip
(
    CONNECT, CERTIFY_N4,
    CERTIFY, OFFER, REQUIRE, MOVE_CLIENTS, CLOSE_PLAIN_PORT,
    RENEW, SHOW_DATES, TRUST_BOTH, USE_NEW, TRUST_NEW, ADD_SECRET, DROP_SECRET,
) = blocks("", page="tls.md")  # fmt: skip
COPY_SECRETS, JOIN = blocks("Add a node")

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
        for host in (hosts.admin, *hosts.nodes):
            host.type(INSTALL)
        yield hosts
    assert pwd.getpwall() == users


def deploy(hosts, init):
    hosts.admin.type(init)
    for node in hosts.nodes[:3]:
        node.type(START)
    wait_until_healthy(hosts, hosts.nodes[0])
    assert "n3" in hosts.admin.type(CHECK)
    for node in hosts.nodes[:3]:
        node.type(PIN_NODE)
    assert "gateway.toml is now pinned" in hosts.admin.type(PIN_COPIES)
    assert hosts.admin.type(ADD_GATEWAY_USER) == "OK\n"


def assert_that_a_gateway_serves(hosts):
    """Run one with the profile that `init` wrote."""
    said = hosts.admin.type("""(
        raftkv gateway --resume --profile new-cluster/gateway.toml > gateway.log 2>&1 &
        trap "kill $!" EXIT
        timeout 60 sh -c 'until grep -qs " ready$" gateway.log; do sleep 0.05; done' ||
            cat gateway.log
        REDISCLI_AUTH=$(cat new-cluster/password) redis-cli CONFIG GET durable-pubsub
    )""")
    assert said.split() == ["durable-pubsub", "yes"]


def wait_until_healthy(hosts, asking, *, nodes=3):
    """Wait until the cluster takes writes, and all nodes answer and know its leader."""

    def is_healthy():
        done = asking.run("raftkv health --json")
        if done.returncode:
            return False
        health = json.loads(done.stdout)
        # The machine that runs the tests may be short of memory or disk space.
        about_tls = [one for one in health["warnings"] if "/etc/raftkv" in str(one)]
        return health["answering"] == nodes and not about_tls

    hosts.wait_until(is_healthy, "a healthy cluster")


def in_turn(hosts, block):
    for node in hosts.nodes[:3]:
        node.type(block.replace("r1.example.net", node.name))
        wait_until_healthy(hosts, hosts.admin)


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


def served_certificate(hosts, node):
    return hosts.admin.type(
        f"openssl s_client -connect {node.name}:7001 -CAfile new-cluster/ca.pem "
        "-verify_return_error | openssl x509"
    )


def add_a_fourth_node(hosts):
    hosts.admin.type(CERTIFY_N4)
    hosts.nodes[3].type(COPY_SECRETS + JOIN)
    wait_until_healthy(hosts, hosts.admin, nodes=4)
    members = json.loads(hosts.admin.type("raftkv member list --json"))
    assert [one["id"] for one in members if one["voter"]] == ["n1", "n2", "n3", "n4"]


def assert_only_tls(hosts):
    for node in hosts.nodes[:3]:
        assert "PONG" not in hosts.admin.run(f"redis-cli -h {node.name} -p 7001 PING").stdout
        metrics = node.type(f"/opt/raftkv/bin/python -c {shlex.quote(FETCH)}")
        assert "raftkv_tls_chain_ends_seconds " in metrics
        assert 'peers = "required"' in node.file("/etc/raftkv/node.toml").read_text()
        assert not node.file("/etc/raftkv/ca-key.pem").exists()
        assert node.type("stat -c %U /var/lib/raftkv/identity") == "raftkv\n"
        assert node.run("runuser -u nobody -- cat /etc/raftkv/node-key.pem").returncode


def test_tls_from_the_start_and_every_renewal(hosts):
    admin, r1 = hosts.admin, hosts.nodes[0]
    deploy(hosts, INIT_WITH_TLS)
    assert admin.type(CONNECT) == "OK\n"
    assert_only_tls(hosts)
    assert_that_a_gateway_serves(hosts)

    files = [r1.file(f"/etc/raftkv/{name}") for name in ("ca.pem", "peer.secret")]
    old = [file.read_text() for file in files]
    first = served_certificate(hosts, r1)
    dates = admin.type(SHOW_DATES).splitlines()
    round_of(hosts, RENEW)
    assert [line in dates for line in admin.type(SHOW_DATES).splitlines()] == [False] * 3
    assert first != served_certificate(hosts, r1) == r1.file("/etc/raftkv/node.pem").read_text()
    for block in (TRUST_BOTH, USE_NEW, TRUST_NEW, ADD_SECRET, DROP_SECRET):
        round_of(hosts, block)
        wait_until_healthy(hosts, admin)
    assert not [text for text, file in zip(old, files, strict=True) if text in file.read_text()]

    # Only new links show that the peers accept the new files.
    r1.type("systemctl restart raftkv")
    wait_until_healthy(hosts, r1)
    assert r1.type(f"raftkv get greeting --nodes {r1.name}:7001") == "hello\n"
    add_a_fourth_node(hosts)


def test_tls_turned_on_later(hosts):
    admin = hosts.admin
    assert hosts.nodes[0].type(COMPILE).startswith("raftkv ")
    deploy(hosts, INIT_WITHOUT_TLS)
    admin.type("raftkv set greeting hello")
    admin.type(CERTIFY)
    in_turn(hosts, OFFER)
    in_turn(hosts, REQUIRE)
    admin.type(MOVE_CLIENTS)
    in_turn(hosts, CLOSE_PLAIN_PORT)
    assert_only_tls(hosts)
    assert_that_a_gateway_serves(hosts)
    assert hosts.nodes[1].type("raftkv get greeting") == "hello\n"
    add_a_fourth_node(hosts)
