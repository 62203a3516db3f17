"""Real clients that know only a password, through the resuming gateway with TLS."""

import subprocess

import pytest
import redis

from tests.support.cluster.processes import WAIT_S
from tests.support.cluster.production import ProductionCluster

pytestmark = pytest.mark.slow

PASSWORD = "app:APP_PASSWORD"


def test_clients_with_only_a_password_stay_their_user_through_a_killed_leader(tmp_path, redis_cli):
    with ProductionCluster(tmp_path) as cluster:
        cluster.start_upgraded()
        host, _, port = cluster.entry("resume").rpartition(":")
        cacert = str(cluster.app.cacert)

        def connect(protocol):
            return redis.Redis(
                host, int(port), password=PASSWORD, protocol=protocol, ssl=True,
                ssl_ca_certs=cacert, socket_timeout=WAIT_S, single_connection_client=True,
            )  # fmt: skip

        def user_of_cli(password):
            command = [redis_cli, "-h", host, "-p", port, "--tls", "--cacert", cacert]
            command += ["-a", password, "ACL", "WHOAMI"]
            done = subprocess.run(command, capture_output=True, timeout=WAIT_S, check=False)
            return done.stdout.split()[0]

        with connect(2) as with_auth, connect(3) as with_hello:
            stores = with_auth, with_hello
            before = [(store.client_id(), "app") for store in stores]
            assert [store.incr("n") for store in stores] == [1, 2]
            assert user_of_cli(PASSWORD) == b"app"
            cluster.wait_until_settled().kill()
            assert user_of_cli(PASSWORD) == b"app"
            assert [store.incr("n") for store in stores] == [3, 4]
            assert [(store.client_id(), store.client_info()["user"]) for store in stores] == before
            assert user_of_cli("app:typo") == b"NOAUTH"
