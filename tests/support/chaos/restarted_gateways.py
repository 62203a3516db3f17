"""A resuming gateway without TLS for its clients, and the ways to restart it."""

from __future__ import annotations

import contextlib
import shutil
import signal
from collections.abc import Iterator
from typing import Protocol

from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import ProductionCluster
from tests.support.deploy.hosts import Host, Hosts

UNIT = "raftkv-gateway"
_UNIT_FILE = f"/etc/systemd/system/{UNIT}.service"
_FILES = "/var/gateway"


class Restartable(Protocol):
    """A gateway at `address`, which can be restarted in several `ways`."""

    address: str
    ways: tuple[str, ...]

    def begin_restart(self, way: str) -> None: ...

    def kill(self) -> None:
        """Kill its present process, if any, and have another started."""

    def log(self) -> str: ...


class ByHand:
    """A gateway without a service manager."""

    ways: tuple[str, ...] = ("SIGUSR2",)

    def __init__(self, process: ClusterGateway) -> None:
        self._process = process
        self.address = process.address

    def begin_restart(self, _way: str) -> None:
        self._process.signal(signal.SIGUSR2)

    def kill(self) -> None:
        self._process.kill()
        self._process.spawn()

    def log(self) -> str:
        return self._process.log.read_text()


class UnderSystemd:
    """A gateway from `raftkv install`, on a machine that shares this process's network."""

    address = "127.0.0.1:6379"
    ways: tuple[str, ...] = ("systemctl restart", "raftkv install", "SIGUSR2")

    def __init__(self, host: Host, cluster: ProductionCluster) -> None:
        self.host = host
        files = shutil.copytree(cluster.files / "gateway", host.file(_FILES))
        (files / "gateway-password").write_text("GATEWAY_PASSWORD\n")
        (files / "app.env").unlink()
        host.type(f"raftkv install {_FILES}")

    def begin_restart(self, way: str) -> None:
        commands = {
            "systemctl restart": f"systemctl restart --no-block {UNIT}",
            "raftkv install": f"echo >> {_UNIT_FILE}; raftkv install {_FILES} --force",
            "SIGUSR2": f"systemctl kill --kill-who main --signal USR2 {UNIT}",
        }
        self.host.type(commands[way])

    def kill(self) -> None:
        self.host.run(f"systemctl kill --kill-who main --signal KILL {UNIT}")

    def log(self) -> str:
        return str(self.host.log(UNIT))


@contextlib.contextmanager
def restartable(cluster: ProductionCluster, *, under_systemd: bool) -> Iterator[Restartable]:
    """Run a gateway; under systemd, that needs root and the private network."""
    if under_systemd:
        with Hosts(nodes=0, shares_network=True) as hosts:
            yield UnderSystemd(hosts.admin, cluster)
    else:
        with ClusterGateway(cluster) as process:
            process.wait_until_ready()
            yield ByHand(process)
