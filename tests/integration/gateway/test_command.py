"""`raftkv gateway` as a process."""

import contextlib
import http.client
import json
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys

import pytest
import redis
from click.testing import CliRunner

from raftkv.cli.gateway_port import GATEWAY_METRICS
from raftkv.cli.main import command
from tests.support.cluster.one_url import Manual
from tests.support.cluster.processes import WAIT_S, RealCluster, run_raftkv, running_raftkv
from tests.support.deploy.systemd import NotifySocket, commands, values
from tests.support.free_ports import free_port


@pytest.mark.slow
def test_the_gateway_starts_before_the_nodes_warns_of_redirects_and_stops_cleanly(tmp_path):
    path = tmp_path / "s"
    with RealCluster(tmp_path, size=1, overrides=["writes.on_follower=redirect"]) as cluster:
        arguments = ["--json", "gateway", "--no-resume"]
        arguments += ["--nodes", cluster.addresses[0], "--listen", str(path)]
        with running_raftkv(*arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as gateway:
            url = json.loads(gateway.stdout.readline())["url"]
            cluster.start()
            with redis.Redis.from_url(f"{url}?db=3") as store:
                assert store.incr("visits") == 1
                gateway.terminate()
                _, log = gateway.communicate(timeout=WAIT_S)
    assert gateway.returncode == 0
    assert not path.exists()
    messages = [json.loads(line)["message"] for line in log.splitlines()]
    assert sum("redirects instead of proxying" in one for one in messages) == 1


@pytest.mark.slow
@pytest.mark.parametrize("options", [["--listen"], ["--listen", "127.0.0.1:0", "--metrics"]])
def test_a_port_in_use_gives_exit_code_4(tmp_path, options):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        nodes = f"127.0.0.1:{free_port()}"
        result = run_raftkv("gateway", "-n", nodes, *options, address, directory=tmp_path)
    assert result.returncode == 4
    assert result.stderr == f"error: cannot listen on {address}: Address already in use\n"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--listen", "gateway.sock"], "host:port or a path with a slash, got 'gateway.sock'"),
        (["--listen", "127.0.0.1:0", "--cacert", "missing.pem"], "missing.pem: No such file"),
        (["--no-resume", "--listen-cert", "c"], "--no-resume takes no --listen-cert"),
        (["--listen-cert", "c"], "--listen-cert needs --listen-key"),
        (["--listen-ca", "c"], "--listen-ca needs --listen-cert and --listen-key"),
        (["--no-resume", "--read-ahead", "1mb"], "--no-resume takes no --read-ahead"),
        (["--read-ahead", "much"], "'--read-ahead': must be a size"),
        (["--listen-ca", ""], "--listen-ca must name a file"),
        (
            ["--listen-cert", "c", "--listen-key", "k"],
            "--listen-cert: c cannot be read",
        ),
        (["--tls", "--listen", "0.0.0.0:0"], "to 0.0.0.0:0 in plain text"),
        (["--tls-curve", "X25519"], "--tls-curve needs resuming, and TLS"),
        (["--tls", "--tls-curve", "round"], "OpenSSL has no curve 'round'"),
        (["--metrics", "localhost"], "--metrics must be PORT or HOST:PORT"),
        (["--metrics", "72790"], "--metrics must be PORT or HOST:PORT"),
    ],
)
def test_wrong_options_give_exit_code_2(options, message):
    result = CliRunner().invoke(command, ["gateway", "-n", f"127.0.0.1:{free_port()}", *options])
    assert result.exit_code == 2
    assert message in result.output


def get(port, path):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, WAIT_S)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.mark.slow
def test_the_service_of_the_guide_resumes_reports_and_renews_its_certificate(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # The path of a socket must be short.
    unit, port, files = "raftkv-gateway.service", free_port(), "gateway-certs/gateway"
    with Manual(tmp_path) as manual, NotifySocket("notify") as systemd:
        cluster = manual.cluster

        def make_certificate():
            shutil.rmtree("gateway-certs", ignore_errors=True)
            arguments = manual.block("raftkv certs").split()[1:]
            assert CliRunner().invoke(command, arguments).exit_code == 0

        def connect():
            url = f"rediss://app:APP_PASSWORD@127.0.0.1:{manual.port}"
            return redis.from_url(url, ssl_ca_certs=f"{files}/ca.pem", socket_timeout=WAIT_S)

        make_certificate()
        (tmp_path / "etc/gateway.toml").write_text(manual.block("# /etc/raftkv/gateway.toml"))
        for line in (*values(unit, "Environment"), f"NOTIFY_SOCKET={systemd.name}"):
            manual.environment.update([line.replace("/etc/raftkv", "etc").split("=")])
        ((_, *arguments),) = commands(unit)
        line = shlex.join([sys.executable, "-m", "raftkv", *arguments])
        line = line.replace(":6379", f":{manual.port}").replace(" 7279", f" {port}")
        gateway = manual.run(
            "gateway",
            f"exec {line} --listen-cert {files}/node.pem --listen-key {files}/node-key.pem",
        )
        systemd.wait_for("READY", "1")
        systemd.wait_for("STATUS", "ready")
        assert [get(port, path)[0] for path in ("/livez", "/readyz", "/")] == [200, 200, 404]
        if sys.platform == "linux":
            # Prometheus connects to another address of the machine.
            socket.create_connection(("127.0.0.2", port), WAIT_S).close()
        with connect() as store:
            assert store.incr("visits") == 1
            make_certificate()
            gateway.send_signal(signal.SIGHUP)
            cluster.wait_until(lambda: "reloaded" in manual.log("gateway"), "the reload")
            cluster.wait_for_leader().kill()
            assert store.incr("visits") == 2
        with connect() as store:
            assert store.incr("visits") == 3
        _, metrics = get(port, "/metrics")
        assert dict(re.findall(r"# HELP raftkv_gateway_(\w+) (.*)", metrics)) == GATEWAY_METRICS
        assert "\nraftkv_gateway_accepted_total 2.0\n" in metrics
        assert "\nraftkv_gateway_resumed_total 0.0\n" not in metrics
        cluster.wait_for_leader().kill()
        cluster.wait_until(lambda: get(port, "/readyz")[0] == 503, "the gateway is not ready")
        assert get(port, "/livez")[0] == 200
        systemd.take()
        gateway.terminate()
        systemd.wait_for("STOPPING", "1")
        assert gateway.wait(WAIT_S) == 0
