"""`raftkv gateway` as a process."""

import json
import socket
import subprocess
import sys

import pytest
import redis
from click.testing import CliRunner

from raftkv.cli.main import command
from tests.support.cluster.processes import WAIT_S, Cluster, node_environment, run_raftkv
from tests.support.free_ports import free_port


@pytest.mark.slow
def test_it_starts_before_the_nodes_warns_of_redirects_and_stops_cleanly(tmp_path):
    path = tmp_path / "s"
    with Cluster(tmp_path, size=1, overrides=["writes.on_follower=redirect"]) as cluster:
        arguments = ["--json", "gateway", "--nodes", cluster.addresses[0], "--listen", str(path)]
        with subprocess.Popen(
            [sys.executable, "-m", "raftkv", *arguments], env=node_environment(),
            stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        ) as gateway:  # fmt: skip
            try:
                url = json.loads(gateway.stdout.readline())["url"]
                cluster.start()
                with redis.Redis.from_url(f"{url}?db=3") as store:
                    assert store.incr("visits") == 1
                    gateway.terminate()
                    _, log = gateway.communicate(timeout=WAIT_S)
            finally:
                gateway.kill()
    assert gateway.returncode == 0
    assert not path.exists()
    messages = [json.loads(line)["message"] for line in log.splitlines()]
    assert sum("redirects instead of proxying" in one for one in messages) == 1


@pytest.mark.slow
def test_a_port_in_use_gives_exit_code_4(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        nodes = f"127.0.0.1:{free_port()}"
        result = run_raftkv("gateway", "-n", nodes, "--listen", address, directory=tmp_path)
    assert result.returncode == 4
    assert result.stderr == f"error: cannot listen on {address}: Address already in use\n"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--listen", "gateway.sock"], "host:port or a path with a slash, got 'gateway.sock'"),
        (["--listen", "127.0.0.1:0", "--cacert", "missing.pem"], "missing.pem: No such file"),
    ],
)
def test_wrong_options_give_exit_code_2(options, message):
    result = CliRunner().invoke(command, ["gateway", "-n", f"127.0.0.1:{free_port()}", *options])
    assert result.exit_code == 2
    assert message in result.output
