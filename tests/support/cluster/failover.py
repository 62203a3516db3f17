"""Runs third-party clients through failovers, and records the errors that they raise.

Each client increments its own counter. The leader is killed and restarted, and the next leader
transfers leadership. If a client knows only one node, that node is killed too. After each step the
run waits until every client has recovered by itself.

No acknowledged call may be lost or counted twice, and all other calls must fail with an error that
the library's users know.

    python -m tests.support.cluster.failover      # prints gaps and errors for the docs
"""

from __future__ import annotations

import argparse
import importlib.util
import itertools
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.python_clients import PYTHON_CLIENTS, SENTINEL_NAME
from tests.support.cluster.tls import address_of, encrypt
from tests.support.cluster.writers import CounterHistory
from tests.support.programs import has_node_package, node_path
from tests.support.repo import ROOT

NODE_PROGRAM = Path(__file__).with_name("node_clients.js")
NODE_CLIENTS = {
    "ioredis": "ioredis",
    "ioredis cluster": "ioredis",
    "ioredis sentinel": "ioredis",
    "node-redis": "redis",
    "node-redis cluster": "redis",
    "node-redis sentinel": "redis",
}

# These clients follow redirects to the leader; the others rely on forwarding.
REDIRECTED = tuple(kind for kind in (*PYTHON_CLIENTS, *NODE_CLIENTS) if "cluster" in kind)
PROXIED = tuple(kind for kind in (*PYTHON_CLIENTS, *NODE_CLIENTS) if "cluster" not in kind)

# Expected errors: the libraries' own for a lost server, and raftkv's for a call that was in flight
# or could not be executed.
_LOST = (
    "(ConnectionError|TimeoutError|BusyLoadingError|MasterNotFoundError"
    "|Error: (Connection is closed|(read|write|connect) E[A-Z]+)|MaxRetriesPerRequestError"
    "|SocketClosedUnexpectedlyError|DisconnectsClientError|ClientOfflineError)"
)
_REFUSED = (
    "(ResponseError|SimpleError|ReplyError|ErrorReply|ClusterDownError): "
    "(UNKNOWN|NOTAPPLIED|CLUSTERDOWN|no leader elected|the leader is catching up)"
)
EXPECTED_ERROR = re.compile(f"{_LOST}|{_REFUSED}")

BRIDGE_LIMIT_S = 30.0
# A dozen interpreters start and import their libraries at once.
START_LIMIT_S = 120.0
# Calls that a client makes before the first fault and after each fault.
CALLS = 10
# The user that TLS clients log in as.
LOGIN = ("app", "a-long-password")
PAUSE_S = 0.01


def knows_one_node(kind: str) -> bool:
    """Whether a client only ever connects to its configured node."""
    return "cluster" not in kind and "sentinel" not in kind


class ClientRecord:
    """One client's results; written by its reader thread and read by the run.

    Attributes:
        kind: The kind of client.
        counter: The key that it increments.
        answers: Each call's result and time (monotonic seconds).
        failures: Each error's text and time.
        used_types: Whether all data types returned the expected results.
        read: The counter value that the client read at the end.
        defect: Why the client exited early.
    """

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.counter = "counter:" + kind.replace(" ", "_")
        self.answers: list[tuple[float, int]] = []
        self.failures: list[tuple[float, str]] = []
        self.used_types = False
        self.read: str | None = None
        self.defect: str | None = None

    def answers_since(self, start_s: float) -> int:
        return sum(at_s >= start_s for at_s, _ in self.answers)

    def longest_gap_s(self, start_s: float, end_s: float) -> float:
        """Return the longest gap between replies that ends within a time span."""
        times = [at_s for at_s, _ in self.answers if at_s < end_s]
        pairs = itertools.pairwise(times)
        return max((later - sooner for sooner, later in pairs if later >= start_s), default=0.0)

    def errors(self, start_s: float, end_s: float) -> Counter[str]:
        """Return the errors within a span, by their text."""
        return Counter(text for at_s, text in self.failures if start_s <= at_s < end_s)


# --------------------------------------------------------------------- clients


class Client:
    """A client's subprocess, and the thread that reads its output."""

    def __init__(
        self, record: ClientRecord, addresses: Sequence[str], certificates: Path | None = None
    ) -> None:
        self.record = record
        self._process = subprocess.Popen(
            [*program(record.kind), record.kind, record.counter, *addresses],
            cwd=ROOT, env=environment(certificates), text=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip
        self._thread = threading.Thread(target=self._hear, name=record.kind, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Make the client read its counter and exit."""
        assert self._process.stdin is not None
        self._process.stdin.close()

    def join(self) -> None:
        self._thread.join(BRIDGE_LIMIT_S)
        self._process.kill()
        self._process.wait()
        self._thread.join()
        for pipe in (self._process.stdout, self._process.stderr):
            assert pipe is not None
            pipe.close()

    def _hear(self) -> None:
        record = self.record
        assert self._process.stdout is not None
        assert self._process.stderr is not None
        for line in self._process.stdout:
            word, _, rest = line.strip().partition(" ")
            if word == "ok":
                record.answers.append((time.monotonic(), int(rest)))
            elif word == "error":
                record.failures.append((time.monotonic(), rest))
            elif word == "types":
                record.used_types = True
            elif word == "read":
                record.read = rest
        if record.read is None:
            record.defect = self._process.stderr.read() or "it did not end"


def program(kind: str) -> list[str]:
    """Return the command line of one client."""
    if kind in PYTHON_CLIENTS:
        return [sys.executable, "-m", "tests.support.cluster.python_clients"]
    return ["node", str(NODE_PROGRAM)]


def environment(certificates: Path | None) -> dict[str, str]:
    secured = {}
    if certificates is not None:
        secured = {"CLIENT_CACERT": str(certificates / "ca.pem"), "CLIENT_LOGIN": ":".join(LOGIN)}
    return {**os.environ, **node_path(), "SENTINEL_NAME": SENTINEL_NAME, **secured}


def is_installed(kind: str) -> bool:
    """Whether a client's library is installed."""
    if kind in PYTHON_CLIENTS:
        return importlib.util.find_spec(PYTHON_CLIENTS[kind][0]) is not None
    return has_node_package(NODE_CLIENTS[kind])


# --------------------------------------------------------------------- the run


class Run:
    """One cluster, its clients, and a sequence of faults.

    Attributes:
        records: Results, by kind of client.
        done_s: Fault -> when it was injected.
        spans: Fault -> when it began and when all clients had recovered.
        counters: Kind of client -> final counter value in the cluster.
    """

    def __init__(
        self, cluster: RealCluster, kinds: Sequence[str], certificates: Path | None = None
    ) -> None:
        self.cluster = cluster
        self._certificates = certificates
        self.records = {kind: ClientRecord(kind) for kind in kinds}
        self.done_s: dict[str, float] = {}
        self.spans: dict[str, tuple[float, float]] = {}
        self.counters: dict[str, int] = {}

    def live_through(self) -> None:
        """Start the clients, inject every fault, stop the clients and read their counters."""
        leader = self.cluster.wait_for_leader()
        if self._certificates is not None:
            name, password = LOGIN
            rules = ("on", f">{password}", "~*", "&*", "+@all")
            assert leader.call("ACL", "SETUSER", name, *rules) == b"OK"
        asked = self.cluster.others(leader)[0]
        nodes = [asked, *self.cluster.others(asked)]
        addresses = [
            node.client if self._certificates is None else address_of(node) for node in nodes
        ]
        clients = [Client(one, addresses, self._certificates) for one in self.records.values()]
        try:
            self._wait_for_answers(time.monotonic(), START_LIMIT_S)
            if self._certificates is not None:
                # By now a cluster client may be connected only to the leader.
                is_asked = any(map(knows_one_node, self.records))
                serving = asked if is_asked else self.cluster.wait_for_leader()
                assert b"user=app" in serving.call("CLIENT", "LIST")
            # Look the leader up late: on a busy machine it may have changed.
            leader = self._leader_other_than(asked)
            self._fault("leader killed", leader.kill)
            self._fault("killed node returns", leader.start)
            self._fault("leadership handed over", self._hand_over)
            if any(map(knows_one_node, self.records)):
                self._fault("asked node killed and started", lambda: self._replace(asked))
        finally:
            for client in clients:
                client.stop()
            for client in clients:
                client.join()
        leader = self.cluster.wait_for_leader()
        for kind, record in self.records.items():
            self.counters[kind] = int(leader.call("GET", record.counter) or 0)

    def _fault(self, name: str, do: Callable[[], None]) -> None:
        start_s = time.monotonic()
        do()
        self.done_s[name] = time.monotonic()
        self._wait_for_answers(self.done_s[name])
        self.spans[name] = (start_s, time.monotonic())

    def _hand_over(self) -> None:
        for node in self.cluster.nodes:
            self.cluster.wait_until_caught_up(node)
        self._leader_other_than(self.cluster.wait_for_leader())

    def _leader_other_than(self, node: ClusterNode) -> ClusterNode:
        """Return the leader, after transferring leadership away from the given node if needed."""

        def other() -> ClusterNode | None:
            leader = self.cluster.wait_for_leader()
            if leader is not node:
                return leader
            node.call("RAFT", "TRANSFER")
            return None

        return self.cluster.wait_until(other, f"{node} hands leadership over")

    def _replace(self, node: ClusterNode) -> None:
        node.kill()
        node.start()

    def _wait_for_answers(self, start_s: float, limit_s: float = BRIDGE_LIMIT_S) -> None:
        def all_answered() -> bool:
            return all(
                record.defect is not None or record.answers_since(start_s) >= CALLS
                for record in self.records.values()
            )

        end_s = start_s + limit_s
        # A client that gets no reply in time fails its own test later.
        while not all_answered() and time.monotonic() < end_s:
            time.sleep(PAUSE_S)

    def check(self, kind: str) -> None:
        """Check one client's results.

        Raises:
            AssertionError: An acknowledged call was lost, a call was counted twice, an error was
                unexpected, or the client did not recover from a fault.
        """
        record = self.records[kind]
        assert record.defect is None, record.defect
        assert record.used_types
        for fault, done_s in self.done_s.items():
            assert record.answers_since(done_s) >= CALLS, (
                f"not answered after: {fault}; {record.failures[-3:]}"
            )
        strange = [text for _, text in record.failures if not EXPECTED_ERROR.match(text)]
        assert not strange, strange[:3]
        counter = CounterHistory(record.counter, unknown=len(record.failures))
        for _, number in record.answers:
            counter.acknowledge(number)
        counter.check(self.counters[kind])
        assert record.read == str(self.counters[kind])


@contextmanager
def finished_run(
    directory: Path,
    kinds: Sequence[str],
    overrides: Sequence[str] = (),
    certificates: Path | None = None,
) -> Iterator[Run]:
    """Run clients through every fault; with certificates, they use TLS and log in."""
    with RealCluster(directory, overrides=overrides) as cluster:
        if certificates is not None:
            encrypt(cluster, certificates, "tls.peers=required")
        cluster.start()
        run = Run(cluster, [kind for kind in kinds if is_installed(kind)], certificates)
        run.live_through()
        yield run


PROXY = ("writes.on_follower=proxy",)
# Avoids unplanned elections on a busy machine.
PATIENT = ("timing.election_timeout_ms=[1000,2000]",)


def _report(run: Run) -> list[str]:
    lines = []
    for kind, record in run.records.items():
        lines.append(kind + ("" if record.defect is None else f"  DEFECT {record.defect}"))
        for fault, span in run.spans.items():
            errors = ", ".join(f"{count} x {text}" for text, count in record.errors(*span).items())
            lines.append(f"  {fault}: gap {record.longest_gap_s(*span):.2f} s; {errors or '-'}")
    return lines


def main() -> None:
    """Print each client's longest gaps and the errors that it raised."""
    argparse.ArgumentParser(description=__doc__.splitlines()[0]).parse_args()
    for kinds, overrides in ((REDIRECTED, ()), (PROXIED, PROXY)):
        with (
            tempfile.TemporaryDirectory() as directory,
            finished_run(Path(directory), kinds, overrides) as run,
        ):
            sys.stdout.write("\n".join(_report(run)) + "\n")
            for kind in run.records:
                try:
                    run.check(kind)
                except AssertionError as error:
                    sys.stdout.write(f"{kind}: {error}\n")


if __name__ == "__main__":
    main()
