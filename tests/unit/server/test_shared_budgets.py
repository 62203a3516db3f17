"""A node's own budgets: the user who holds the most is refused or evicted first, and named."""

import pytest

from raftkv.config.schema import Limits
from raftkv.server.auth.quotas import SHARE_REACHED
from raftkv.server.diagnostics.budget_warning import QUIET_MS
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster
from tests.support.sharing.budgets import WAYS

OVERLOADED = "NOTAPPLIED overloaded"


def shared_node(**limits):
    node = Node(limits=Limits(**limits))
    rules = "on nopass ~* &* +@all -@admin"
    node.client_after(f"ACL SETUSER hog {rules}", f"ACL SETUSER shop {rules}").lose()
    return node


def client_of(node, user, *lines):
    return node.client_after(f"AUTH {user} any", *lines)


def warning_of(node):
    node.wait(1000)
    return node.replica.status().budget_warning


def test_real_nodes_are_tested_with_every_budget():
    cluster = ServedCluster()
    names = {budget.name for budget in cluster.server("leader").service.budgets()}
    # Whether this one is the first to run out depends on the machine.
    assert names - {name for name, _ in WAYS.values()} == {"file descriptors for connections"}


def test_a_leak_of_subscriptions_stops_only_its_user_and_is_named_until_it_ends():
    node = shared_node(uncommitted_bytes_max=64 * 1024)
    hog = client_of(node, "hog", "HELLO 3")
    replies = hog.ask_all(*(f"SUBSCRIBE c{number}" for number in range(300)))
    assert replies[-1] == OVERLOADED
    assert hog.ask_all("MULTI", "SET k " + "x" * 300)[-1] == OVERLOADED
    shop = client_of(node, "shop")
    assert shop.ask_all("WATCH k", "MULTI", "SET k " + "x" * 30_000, "EXEC")[-1] == [b"OK"]
    assert "subscriptions went to the user hog" in warning_of(node)
    assert "hog" not in node.replica.status().without_user_names().budget_warning
    hog.lose()
    assert warning_of(node)
    node.wait(QUIET_MS)
    assert (warning_of(node), node.service.memory_budget.held) == ("", {})


def test_a_restored_transaction_counts_for_its_own_user():
    cluster = ServedCluster()
    cluster.set_user("shop", "~* +@all -@admin")
    client = ResumedClient(cluster)
    client.ask("AUTH shop any", "MULTI", "SET k v")
    client.lose(node_notices=False)
    cluster.kill_leader()
    client.listen()
    assert [*cluster.server("leader").service.memory_budget.held] == [b"shop"]
    assert client.ask("EXEC") == [[b"OK"]]


def test_subscribing_does_not_read_the_earlier_subscriptions():
    class Unlisted(dict):
        def __iter__(self):
            raise AssertionError("all subscriptions were read")

    client = Node().client_after("SUBSCRIBE a")
    client.connection.mailbox.channels = Unlisted(client.connection.mailbox.channels)
    assert [reply[2] for reply in client.ask_all("SUBSCRIBE b a b c")] == [2, 2, 2, 3]


@pytest.mark.parametrize("limit", ["clients_max", "clients_possible"])
def test_a_user_with_its_share_of_the_connections_is_refused_at_its_login(limit):
    node = shared_node()
    setattr(node.service.clients, limit, 40)
    hogs = [client_of(node, "hog") for _ in range(36)]
    refused = node.client()
    assert (refused.ask("AUTH hog any"), refused.transport.closed) == (SHARE_REACHED, True)
    refused.lose()
    assert client_of(node, "shop").ask("PING") == b"PONG"
    assert "connections went to the user hog" in warning_of(node)
    assert hogs[0].ask("AUTH hog any") in (b"OK", SHARE_REACHED)
    for hog in hogs[:20]:
        hog.lose()
    assert client_of(node, "hog").ask("PING") == b"PONG"


def test_a_resumed_client_displaces_the_newest_connection_of_the_largest_user():
    cluster = ServedCluster()
    for name in ("hog", "shop"):
        cluster.set_user(name, "~* +@all -@admin")
    resumed = [ResumedClient(cluster) for _ in range(12)]
    for number, client in enumerate(resumed):
        client.ask(f"AUTH {'hog' if number % 2 else 'shop'} any")
        client.lose(node_notices=False)
    cluster.kill_leader()
    clients = cluster.server("leader").service.clients
    clients.clients_max = len(clients) + 40
    new = [cluster.client("leader") for _ in range(36)]
    assert all(cluster.ask(client, "AUTH hog any") == [b"OK"] for client in new)
    for client in resumed:
        assert client.ask("PING") == [b"PONG"]
        for closed in [one for one in new if one.transport.closed and one.connection._transport]:
            closed.lose()
    is_closed = [client.transport.closed for client in new]
    assert is_closed == sorted(is_closed)
    assert cluster.ask(cluster.client("leader"), "AUTH shop any") == [b"OK"]


def test_the_only_user_of_an_open_cluster_keeps_all_connections():
    node = Node(limits=Limits(clients_max=40))
    clients = [node.client() for _ in range(40)]
    node.wait(4000)
    node.wait(50)
    assert not any(client.transport.closed for client in clients)


@pytest.mark.parametrize("rule", ["resetpass", "nopass"])
def test_connections_that_never_log_in_leave_room(rule):
    node = shared_node(clients_max=40)
    node.client_after(f"ACL SETUSER default {rule}").lose()
    idle = [node.client() for _ in range(40)]
    node.wait(1000)
    assert not any(client.transport.closed for client in idle)
    node.wait(3000)
    node.wait(50)
    assert [client.transport.closed for client in idle] == [False] * 36 + [True] * 4
    for client in idle[36:]:
        client.lose()
    assert client_of(node, "shop").ask("PING") == b"PONG"
    assert "went to clients without a login" in warning_of(node)


def test_many_small_buffers_are_evicted_before_the_large_one_of_another_user():
    node = shared_node(maxmemory_clients=2_000_000)
    request = encode("SET", "k", "x" * 600_000)
    shop, hogs = client_of(node, "shop"), [client_of(node, "hog") for _ in range(20)]
    shop.send(request[:-10])
    for hog in hogs:
        hog.send(request[:100_000])
    assert "buffers of clients went to the user hog" in warning_of(node) + warning_of(node)
    assert 0 < sum(hog.transport.closed for hog in hogs) < 10
    assert shop.ask(request[-10:]) == b"OK"


def test_the_tracked_keys_of_the_user_who_has_the_most_are_invalidated():
    node = shared_node()
    node.service.push.tracking.memory.resize(20_000)
    shop = client_of(node, "shop", "HELLO 3", "CLIENT TRACKING ON", "GET a", "GET b")
    hog = client_of(node, "hog", "HELLO 3", "CLIENT TRACKING ON")
    replies = hog.ask_all(*(f"GET k{number}" for number in range(100)))
    assert any(reply and reply[0] == b"invalidate" for reply in replies)
    assert shop.replies() == []
    assert not node.service.push.tracking.memory.is_exceeded
