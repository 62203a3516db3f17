"""With default settings, a user who exhausts a shared budget causes no error for another."""

import contextlib

import pytest

from raftkv.transport.fd_limit import clients_possible
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.sharing import budgets
from tests.support.sharing.budgets import DATABASES, WAYS, Application, Shop

pytestmark = pytest.mark.slow

CASES = [(way, "direct") for way in WAYS]
# A gateway restores these on the next leader, where they compete with those of the other user.
CASES += [
    (way, "gateway")
    for way in (budgets.subscriptions, budgets.transactions, budgets.blocked_keys, budgets.sessions)
]


def warned_by(cluster, warning):
    """Return a node that has this warning, if any."""
    texts = {node: (node.status(10) or {}).get("budget_warning", "") for node in cluster.nodes}
    return next((node for node, text in texts.items() if warning in text), None)


@pytest.mark.long_except("sessions-direct", "transactions-gateway")
@pytest.mark.parametrize(("way", "route"), CASES, ids=lambda one: getattr(one, "__name__", one))
def test_the_other_user_works_on_and_survives_a_killed_leader(tmp_path, way, route):
    budget, error = WAYS[way]
    clients_possible()  # Raises this process' limit on open files.
    with RealCluster(tmp_path) as cluster, contextlib.ExitStack() as stack:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        for name in DATABASES:
            Application.create(leader, name)
        leader.call("ACL", "SETUSER", "gateway", "on", ">GATEWAY_PASSWORD", "+@all")
        gateway = stack.enter_context(ClusterGateway(cluster))
        gateway.wait_until_ready()
        address = gateway.address if route == "gateway" else leader.client

        assert error in str(way(Application("hog", address, stack)))
        shop = Shop(Application("shop", gateway.address, stack))
        direct = Application("shop", leader.client, stack).connect()
        # On a busy machine, the leader may have changed by now.
        assert direct.call("RAFT", "ROUTING", "proxy") == b"OK"
        session = direct.call("KV", "SESSION", "OPEN")
        assert direct.call("KV", "ONCE", session, 1, 1, "INCR", "shop:once") == 1

        warning = f"largest share of the {budget} went to the user hog"
        warned = cluster.wait_until(lambda: warned_by(cluster, warning), "a warning")
        health = run_raftkv("health", "--nodes", ",".join(cluster.addresses), directory=tmp_path)
        assert warning in " ".join(health.stdout.split())
        assert b"user hog" not in Application("shop", warned.client, stack).connect().call(
            "INFO", "all"
        )
        assert "user hog" not in warned.http("/readyz")[1]

        cluster.wait_for_leader().kill()
        shop.work()
        shop.finish()
