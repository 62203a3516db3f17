"""A cluster with a password needs a peer secret, and can get one node by node."""

import signal

import pytest

from raftkv import Client
from tests.support.cluster.gateways import PlainAccess
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import Endpoint
from tests.support.releases import RELEASES, check_out

pytestmark = pytest.mark.slow

NO_SECRET = "security.peer_secret_file="


def test_a_cluster_without_a_secret_refuses_to_get_a_password(tmp_path):
    with RealCluster(tmp_path, size=1, overrides=[NO_SECRET]) as cluster:
        cluster.start_upgraded()
        (node,) = cluster.nodes
        for rules in ("default >pw", "default off", "default resetpass", f"app on #{'0' * 64}"):
            assert "security.peer_secret_file" in str(node.call("ACL", "SETUSER", *rules.split()))
        assert node.call("ACL", "SETUSER", "app", "on", "nopass", "+get") == b"OK"
        node.stop()
        node.start()
        assert node.call("ACL", "USERS") == [b"app", b"default"]


def test_a_node_without_a_secret_does_not_start_with_a_password_in_its_log(tmp_path):
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start_upgraded()
        (node,) = cluster.nodes
        assert node.call("ACL", "SETUSER", "default", ">pw") == b"OK"
        node.kill()
        code, log = node.run_to_exit(NO_SECRET)
        assert (code, "security.peer_secret_file: is missing" in log) == (2, True)


@pytest.mark.long
def test_a_released_cluster_with_a_password_in_its_log_gets_a_secret_while_it_serves(tmp_path):
    released = check_out(RELEASES["0.7.0"].commit, tmp_path / "released")
    step = "accept-no-secret"
    with RealCluster(tmp_path) as cluster:
        secret = cluster.peer_secret.read_text()
        for node in cluster.nodes:
            node.environment, node.overrides = {"PYTHONPATH": str(released)}, (NO_SECRET,)
        cluster.start_upgraded()
        assert cluster.wait_for_leader().call("ACL", "SETUSER", "default", ">pw") == b"OK"
        for node in cluster.nodes:
            node.client = Endpoint(node.client, PlainAccess(tmp_path, "default", "pw"))
        cluster.wait_until_converged()

        first = cluster.nodes[0]
        first.stop()
        first.environment = {}
        code, log = first.run_to_exit()
        assert (code, "security.peer_secret_file: is missing" in log) == (2, True)

        cluster.peer_secret.write_text(f"{secret}{step}\n")
        with Client(cluster.addresses, password="pw") as client:
            for count, node in enumerate(cluster.nodes, 1):
                if node.is_running:
                    node.stop()
                # The other two are linked, whichever release they run.
                assert client.incr("count") == count
                node.environment, node.overrides = {}, ()
                node.start()
                cluster.wait_until_converged()
            assert step in str(first.status())

            cluster.peer_secret.write_text(secret)
            for node in cluster.nodes:
                node.signal(signal.SIGHUP)
            cluster.wait_until(
                lambda: not any(step in str(node.status()) for node in cluster.nodes),
                "the changed file is in use",
            )
            first.stop()
            assert client.incr("count") == 4

        # A stranger in place of the stopped member.
        first.client = Endpoint(first.client, None)
        first.spawn(NO_SECRET, "node.data_dir=stranger")
        cluster.wait_until(lambda: "wrong secret" in first.log_since_start(), "it is refused")
        assert cluster.wait_until(first.status, "it answers")["last_index"] == 0
