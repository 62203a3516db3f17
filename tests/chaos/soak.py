#!/usr/bin/env python3
"""Runs applications for hours on a cluster as deployed, with a fault about every minute.

    python tests/chaos/soak.py --duration 7200 --seed 1 --report soak-report

Six users, each bound to a database, work through two resuming gateways, which reach the nodes
over TLS. They run BullMQ's jobs, subscribers, transactions, JSON writes, searches and short
connections. One user's clients compare every byte of their replies, and are slow, large, idle or
departing. `backup follow` keeps an archive. Nodes are killed, stopped, frozen, silenced and wiped,
and one gateway is restarted. The node n1, the other gateway and `follow` are never restarted, so
that a leak in them adds up.

No client may see an error, a wrong answer or a closed connection. Each job must run once, and each
message must arrive once. The restored archive must equal the cluster. In a run of an hour or more,
no process may keep growing, in memory or in its processor time relative to the clients'.
`gauges.html` in the report plots these, descriptors and latency.

Needs redis-py in PYTHON_OF_APPS, and BullMQ in NODE_MODULES_OF_TESTS.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import re
import sys
import time
from collections import Counter
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import leader_faults, network, verdict
from tests.support.chaos.application import DefaultClients
from tests.support.chaos.archiver import Archiver
from tests.support.chaos.deliveries import by_publisher, flaws
from tests.support.chaos.gauges import MEMORY, PROCESSOR, Gauges
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import Script
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.wire import Wire
from tests.support.threads import Threads

FAULTS = (*leader_faults.FAULTS, "transfer", "wipe", "gateway", "gateway in a failover")
USERS = {
    "catalog": "db=0", "jobs": "db=1", "chat": "db=2 &chat:*", "bank": "db=3", "site": "db=4",
    "files": "db=5",
}  # fmt: skip
GATEWAYS = range(2)
KINDS = ("transfer", "audit", "visit", "publish", "shop", "probe", "brisk", "departing", "quitting")
BUSY = ["jobs", *(f"{kind}-{gateway}" for kind in KINDS for gateway in GATEWAYS)]
SENDERS = BUSY + [f"{kind}-{gateway}" for kind in ("slow", "large", "idle") for gateway in GATEWAYS]
SUBSCRIBERS = [f"subscriber-{gateway}-resp{number}" for gateway in GATEWAYS for number in (2, 3)]
SEARCH = ("FT.AGGREGATE", "products", "*", "LOAD", 1, "@__key", "SORTBY", 1, "@__key", "MAX", 999)
# In a shorter run, the bounded buffers of a node are still filling.
GROWTH_S_MIN = 3600


class Soak(contextlib.ExitStack):
    """The cluster, its gateways, its archive and its applications."""

    def start(self, script: Script) -> None:
        self._script = script
        self.cluster = cluster = leader_faults.ClusterWithLinks(
            script.directory, script.profile, size=script.arguments.nodes
        )
        self.enter_context(cluster).start_upgraded()
        for user, rules in USERS.items():
            line = f"ACL SETUSER {user} on >{user}-password {rules} ~* +@all -@admin"
            assert ask_leader(cluster, [line.split()]) == [b"OK"]
        self.archiver = self.enter_context(Archiver(cluster))
        self._gateways = [
            self.enter_context(ClusterGateway(cluster, name=f"gateway{n}")) for n in GATEWAYS
        ]
        for gateway in self._gateways:
            gateway.wait_until_ready()
        self.clients = DefaultClients(
            cluster, script.arguments.patience, url=self._gateways[0].app_url
        )
        addresses = " ".join(gateway.address for gateway in self._gateways)
        self.clients.environment |= {"GATEWAYS": addresses, "PAUSE_MS": "200"}
        self.enter_context(self.clients).launch("tenants.py")
        self.clients.launch("exact_bytes.py")
        self.clients.launch("steady_jobs.js")
        self.wait_for_clients()
        self.leader_id = cluster.wait_for_leader().id

    def pids(self) -> dict[str, int]:
        processes = (*self.cluster.running, *self._gateways)
        return {one.id: one.pid for one in processes} | {"follow": self.archiver.process.pid}

    def duty(self, name: str) -> str:
        return f"{name} as leader" if name == self.leader_id else name

    def wait_for_clients(self) -> None:
        self.clients.wait_for_progress([*BUSY, *SUBSCRIBERS, "runs"])

    def strike(self, fault: str) -> str:
        """Inject a fault, and wait until the cluster and the clients have recovered."""
        cluster, dice, spared = self.cluster, self._script.random, self.cluster["n1"]
        assert cluster.running == cluster.nodes, "a node has exited"
        if fault in ("kill", "stop", "wipe") and cluster.wait_for_leader() is spared:
            cluster.make_leader(dice.choice(cluster.others(spared)))
        if fault in leader_faults.FAULTS:
            return leader_faults.strike(self._script, cluster, fault, self.wait_for_clients, spared)
        leader = cluster.wait_for_leader()
        if fault == "transfer":
            cluster.make_leader(dice.choice(cluster.others(leader)) if leader is spared else spared)
        elif fault == "wipe":
            leader.kill()
            leader.wipe()
            leader.start()
        elif fault == "gateway":
            self._gateways[1].restart()
        else:
            leader.pause()
            self._gateways[1].restart()
            cluster.wait_for_leader(other_than=leader)
            leader.resume()
        cluster.wait_until_caught_up(leader)
        self.wait_for_clients()
        return f"{fault}, with the leader {leader.id}"

    def waits_ms(self) -> list[tuple[float, float]]:
        """Return the start and the duration of each write of the probes."""
        return [(float(s), float(ms)) for s, ms in map(str.split, self.clients.lines("waits"))]

    def judge_clients(self) -> str:
        """Stop the applications, and check what they have recorded."""
        clients = self.clients
        clients.finish(SENDERS)
        sent = {name: list(map(int, clients.lines(name))) for name in SENDERS}
        publishers = [name for name in SENDERS if name.startswith("publish")]
        messages = sum(len(sent[name]) for name in publishers)
        found = []
        for subscriber in SUBSCRIBERS:
            clients.wait_for(lambda name=subscriber: len(clients.lines(name)), messages)
            received = by_publisher(clients.lines(subscriber))
            for name in publishers:
                for kind, numbers in flaws(sent[name], received[name]).items():
                    found.append(f"{subscriber} from {name}: {kind} {numbers[:5]}")
        clients.wait_for(lambda: len(clients.lines("runs")), len(sent["jobs"]))
        runs = sorted(map(int, clients.lines("runs")))
        found += [f"jobs: {kind} {one[:5]}" for kind, one in flaws(sent["jobs"], runs).items()]
        self.cluster.wait_until(self._is_idle, "the jobs have ended and the sessions have expired")
        found += clients.lines("errors")
        assert not found, f"{len(found)} errors or wrong answers: {found[:10]}"
        clients.close()
        steps = Counter(name.partition("-")[0] for name in SENDERS for _ in sent[name])
        return ", ".join(f"{count} {name}" for name, count in steps.items())

    def _is_idle(self) -> bool:
        requests = [("SELECT", 1), ("LLEN", "bull:jobs:active"), ("SELECT", 4), ("KEYS", "sess*")]
        with Wire(self.cluster.wait_for_leader().client) as wire:
            return not any(wire.pipeline(requests)[1::2])

    def complaints(self) -> list[str]:
        """Return the nodes and gateways that have exited, and the lines that report a defect."""
        processes = (*self.cluster.nodes, *self._gateways)
        logs = "".join(one.log.read_text() for one in processes)
        exited = [f"{one.id} has exited" for one in processes if not one.is_running]
        # A node logs an exception as the field `traceback` of an event.
        return exited + re.findall(r".*(?:traceback|internal error).*", logs, re.IGNORECASE)


def run(script: Script) -> str:
    options, faults, threads = script.arguments, 0, Threads()
    page = verdict.report_directory(script) / "gauges.html"
    with Soak() as soak:
        soak.start(script)
        cluster = soak.cluster
        directories = {node.id: Path(node.data_dir) for node in cluster.nodes}
        gauges = Gauges(soak.pids, directories, soak.clients.processor_s, soak.duty)
        threads.works.append(partial(gauges.sample_until, threads.ended))
        with threads:
            for fault in leader_faults.schedule(script, FAULTS):
                due_s = time.monotonic() + script.random.uniform(0.5, 1.5) * options.pause
                done, faults = soak.strike(fault), faults + 1
                soak.leader_id = cluster.wait_for_leader().id
                script.say(f"{done}: {len(soak.clients.lines('errors'))} errors")
                gauges.write_page(page, script.title, soak.waits_ms())
                time.sleep(max(0.0, due_s - time.monotonic()))
        waits_ms = sorted(wait_ms for _, wait_ms in soak.waits_ms())
        gauges.write_page(page, script.title, soak.waits_ms())
        script.say(steps := f"{faults} faults; steps without an error: {soak.judge_clients()}")
        cluster.wait_until_converged()
        script.say(archive := soak.archiver.judge(SEARCH))
        assert not soak.complaints(), soak.complaints()[:5]
        builds = " and ".join({node.build() for node in cluster.nodes})
    is_long = options.duration >= GROWTH_S_MIN
    if is_long:
        for gauge in (MEMORY, PROCESSOR):
            script.say(f"{gauge}, in the second quarter and in the last:")
            for name, early, late in gauges.averages(gauge):
                script.say(f"  {name}: {early:.0f}, {late:.0f}")
        assert not gauges.growth(), "; ".join(gauges.growth())
    return (
        f"{builds} build, {steps}; a write waited {waits_ms[len(waits_ms) // 2]:.1f} ms at the "
        f"median and {waits_ms[-1] / 1000:.1f} s at most; {archive}; "
        f"{'nothing kept growing' if is_long else 'too short to judge growth'}"
    )


def main() -> int:
    network.enter()
    script = Script(__doc__, default_duration_s=7200.0, no_via="it runs its own gateways")
    script.parser.set_defaults(production=True)
    verdict.add_report_option(script.parser)
    script.add_number("--faults", len(FAULTS), "minimum number; the default includes each kind")
    script.add_number("--pause", 60.0, "mean time from one fault to the next", "SECONDS")
    script.add_number("--patience", 60.0, "give up after this time without progress", "SECONDS")
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
