"""A private network for the nodes, whose links can be cut, delayed, throttled and made lossy.

`enter` moves the process into private network and mount namespaces, as root or in a user namespace.
The host sees none of it, and it disappears with the process. Each node gets a namespace with one
link to a routing hub. Clients run in the hub, so cuts do not affect them.

* A cut silently drops the packets of one direction, by a policy rule of the hub (`from A to B
  blackhole`). Connections stay open and resume afterwards.
* For delay, bandwidth and loss, a rule routes one direction to a tunnel device that `shaper`
  serves, so netem is not needed.

Proxies would not do: they acknowledge bytes instead of dropping packets, and they hide the peers'
real addresses, which the first leader writes into the log.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from functools import cache, wraps
from itertools import permutations
from pathlib import Path

from raftkv.lab.links import ClusterLinks, Direction
from tests.support.cluster.fork_server import die_with_parent
from tests.support.repo import ROOT

_INSIDE = "CHAOS_WORLD"
_CUT_PRIORITY = 80
_SHAPE_PRIORITY = 90
_SHAPED_TABLE = 101
_JUMBO_BYTES = 9000
_TEST_LIMIT_S = 300


def _unshare() -> list[str]:
    private = ["unshare", "--net", "--mount"]
    return private if os.geteuid() == 0 else [*private, "--user", "--map-root-user"]


@cache
def why_impossible() -> str:
    """Return why the private network is unavailable here, or an empty string."""
    for tool in ("unshare", "nsenter", "ip"):
        if shutil.which(tool) is None:
            return f"{tool} is missing (packages util-linux and iproute2)"
    probe = (
        "mount -t tmpfs none /run && ip netns add a && ip link add v0 type veth peer name v1 "
        "netns a && ip tuntap add t0 mode tun && ip rule add from 10.1.1.1 to 10.1.1.2 blackhole"
    )
    done = subprocess.run(
        [*_unshare(), "sh", "-c", probe], capture_output=True, text=True, check=False
    )
    return "" if done.returncode == 0 else f"no private network here: {done.stderr.strip()}"


def is_inside() -> bool:
    return bool(os.environ.get(_INSIDE))


def enter() -> None:
    """Re-execute this script in private namespaces; returns only inside them.

    Does nothing if only the help text is requested.
    """
    if os.environ.get(_INSIDE) or {"-h", "--help"} & set(sys.argv[1:]):
        return
    problem = why_impossible()
    if problem:
        print(f"FAILED {Path(sys.argv[0]).stem}: {problem}", file=sys.stderr)
        raise SystemExit(2)
    os.environ[_INSIDE] = "1"
    sys.stdout.flush()
    command = [*_unshare(), sys.executable, *sys.orig_argv[1:]]
    os.execvp(command[0], command)


def private(test: Callable[..., None]) -> Callable[..., None]:
    """Decorate a test, so that a pytest of its own runs it in private namespaces.

    Its fixtures are set up outside too, so the test itself must create the cluster.
    """
    if os.environ.get(_INSIDE):
        return test

    @wraps(test)
    def outside(**_fixtures: object) -> None:
        import pytest

        if problem := why_impossible():
            pytest.skip(problem)
        name = os.environ["PYTEST_CURRENT_TEST"].removesuffix(" (call)")
        kept = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
        with tempfile.TemporaryDirectory() as directory:
            # With the process namespace, a timeout ends the nodes too.
            done = subprocess.run(
                [*_unshare(), "--pid", "--kill-child", "--mount-proc", sys.executable,
                 "-m", "pytest", "-qrs", "-n0", "-m", "", "--basetemp", directory, name],
                cwd=ROOT, env=kept | {_INSIDE: "1"}, capture_output=True, text=True,
                timeout=_TEST_LIMIT_S, check=False,
            )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        if "\nSKIPPED" in done.stdout:
            pytest.skip(done.stdout.partition("\nSKIPPED")[2])

    return outside


def node_address(number: int) -> str:
    """Address of a node, by its number from 1."""
    return f"10.77.{number}.2"


def _address(node_id: str) -> str:
    return node_address(int(node_id.removeprefix("n")))


class PacketLinks(ClusterLinks):
    """Links between nodes that can drop and delay packets.

    Args:
        count: Number of nodes, which are numbered from 1.
        directory: Where the shaper's log goes.
    """

    def __init__(self, count: int, directory: Path) -> None:
        assert os.environ.get(_INSIDE), "links need `network.enter` or `network.private`"
        self._numbers = range(1, count + 1)
        super().__init__(f"n{number}" for number in self._numbers)
        self._cut: set[Direction] = set()
        self._shaped: set[Direction] = set()
        self._delay_ms = self._mbit = 0.0
        self._log = directory / "shaper.log"
        self._shaper: subprocess.Popen[str] | None = None
        self._build()

    def _build(self) -> None:
        subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self._ip("link set lo up", *(f"netns add n{number}" for number in self._numbers))
        for number in self._numbers:
            hub = f"10.77.{number}.1"
            self._ip(
                f"link add v{number} type veth peer name cable netns n{number}",
                f"addr add {hub}/30 dev v{number}",
                f"link set v{number} up",
            )
            subprocess.run(
                ["ip", "-n", f"n{number}", "-batch", "-"], check=True, text=True,
                input=f"addr add {node_address(number)}/30 dev cable\nlink set cable up\n"
                f"link set lo up\nroute add default via {hub}\n",
            )  # fmt: skip

    def close(self) -> None:
        """Remove the network, so that another can be built."""
        if not self._numbers:
            return
        self.restore()
        self.set_baseline()
        self._ip(*(f"link del v{number}\nnetns del n{number}" for number in self._numbers))
        self._numbers = range(0)
        if self._shaper is not None:
            self._shaper.kill()
            self._shaper.communicate()

    @staticmethod
    def inside(number: int) -> list[str]:
        """Return the command prefix that runs a program in a node's network namespace."""
        return ["nsenter", f"--net=/run/netns/n{number}"]

    # --------------------------------------------------------------------- cuts

    def cut(self, directions: Iterable[Direction]) -> None:
        """Drop every packet in these directions from now on."""
        fresh = sorted(set(directions) - self._cut)
        self._ip(*(f"rule add {self._cut_rule(one)}" for one in fresh))
        self._cut.update(fresh)

    def restore(self, directions: Iterable[Direction] | None = None) -> None:
        """Undo cuts; all of them by default."""
        gone = sorted(self._cut if directions is None else set(directions) & self._cut)
        self._ip(*(f"rule del {self._cut_rule(one)}" for one in gone))
        self._cut.difference_update(gone)

    @contextlib.contextmanager
    def silenced(self, node_id: str) -> Iterator[None]:
        """Drop every packet that a node sends, to clients too."""
        rule = ["ip", "-netns", node_id, "rule"]
        subprocess.run([*rule, "add", "blackhole"], check=True)
        try:
            yield
        finally:
            subprocess.run([*rule, "del", "blackhole"], check=True)

    def is_cut(self, direction: Direction) -> bool:
        """Whether every packet in a direction is dropped."""
        return direction in self._cut

    @staticmethod
    def _cut_rule(direction: Direction) -> str:
        source, target = direction
        return f"priority {_CUT_PRIORITY} from {_address(source)} to {_address(target)} blackhole"

    # ----------------------------------------------------------- delay and loss

    def use_jumbo_frames(self) -> None:
        """Give new connections packets of 9,000 bytes, so that the shaper carries more bytes."""
        for number in self._numbers:
            self._ip(f"link set v{number} mtu {_JUMBO_BYTES}")
            command = f"ip -n n{number} link set cable mtu {_JUMBO_BYTES}"
            subprocess.run(command.split(), check=True)

    def set_baseline(self, *, round_trip_ms: float = 0.0, mbit: float = 0.0) -> None:
        """Set the delay and the bandwidth (0: no limit) that all links have without a fault."""
        self._delay_ms, self._mbit = round_trip_ms / 2, mbit
        self.unshape(permutations((f"n{number}" for number in self._numbers), 2))

    def shape(
        self,
        directions: Iterable[Direction],
        *,
        delay_ms: float,
        jitter_ms: float = 0.0,
        loss: float = 0.0,
        duplicates: float = 0.0,
    ) -> None:
        """Delay, drop and duplicate packets; delays are per packet, so jitter reorders them.

        Args:
            directions: The directions to change.
            delay_ms: Minimum delay, beyond the baseline.
            jitter_ms: Maximum additional delay.
            loss: Share of packets to drop.
            duplicates: Share of packets to duplicate.
        """
        directions = list(directions)
        self._tell({
            f"{_address(source)}>{_address(target)}": [
                self._delay_ms + delay_ms, jitter_ms, loss, duplicates, self._mbit
            ]
            for source, target in directions
        })  # fmt: skip
        fresh = sorted(set(directions) - self._shaped)
        self._ip(*(f"rule add {self._shape_rule(one)}" for one in fresh))
        self._shaped.update(fresh)

    def unshape(self, directions: Iterable[Direction] | None = None) -> None:
        """Return to the baseline; in all directions by default.

        Packets that are already delayed still arrive.
        """
        chosen = set(self._shaped if directions is None else directions)
        if self._delay_ms or self._mbit:
            self.shape(chosen, delay_ms=0.0)
            return
        gone = self._shaped & chosen
        self._ip(*(f"rule del {self._shape_rule(one)}" for one in sorted(gone)))
        self._shaped -= gone

    def slow(self, directions: Iterable[Direction], delay_s: float) -> None:
        """Add a fixed delay in these directions; 0 removes it."""
        if delay_s:
            self.shape(directions, delay_ms=delay_s * 1000)
        else:
            self.unshape(directions)

    @staticmethod
    def _shape_rule(direction: Direction) -> str:
        source, target = direction
        return (
            f"priority {_SHAPE_PRIORITY} iif v{source.removeprefix('n')} "
            f"from {_address(source)} to {_address(target)} lookup {_SHAPED_TABLE}"
        )

    def _tell(self, links: dict[str, list[float]]) -> None:
        if self._shaper is None or self._shaper.poll() is not None:
            with self._log.open("a") as log:
                self._shaper = subprocess.Popen(
                    [sys.executable, "-m", "tests.support.chaos.shaper"], cwd=ROOT, text=True,
                    stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log,
                    preexec_fn=die_with_parent,
                )  # fmt: skip
            assert self._shaper.stdout is not None
            device = self._shaper.stdout.readline().strip()
            assert device, f"the shaper does not start: {self._log.read_text()}"
            # The device must not drop a burst while the shaper waits for a processor.
            self._ip(f"link set {device} txqueuelen 20000 mtu {_JUMBO_BYTES} up")
            for interface in ("all", device):
                Path(f"/proc/sys/net/ipv4/conf/{interface}/rp_filter").write_text("0")
            self._ip(f"route replace default dev {device} table {_SHAPED_TABLE}")
        assert self._shaper.stdin is not None
        self._shaper.stdin.write(json.dumps(links) + "\n")
        self._shaper.stdin.flush()

    @staticmethod
    def _ip(*commands: str) -> None:
        """Run commands of ip(8) in one process."""
        if commands:
            text = "\n".join(commands) + "\n"
            subprocess.run(["ip", "-batch", "-"], input=text, text=True, check=True)
