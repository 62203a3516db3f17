#!/usr/bin/env python3
"""Checks that the clients of `raftkv gateway` notice no restart of the gateway.

    python tests/chaos/gateway_restarts.py --restarts 20 --failovers 5 --kills 10 [--systemd]

The gateway is restarted by SIGUSR2. With --systemd, it runs under a real systemd in private
namespaces, which needs root and hatchling, and `systemctl restart` and `raftkv install` take turns
with the signal. Some restarts happen after the leader is killed or frozen, before another is
elected. All the while, these clients work, without TLS:

* blocked workers and open transactions that never resend
* `celery`: Celery, counters and caches, as in default_clients.py
* `subscribers`: those of resumed_subscribers.py
* `sidekiq`, `rq`, `bullmq`: as in job_queues.py

None may see an error or a closed connection, and nothing may be lost or repeated. Afterwards the
gateway is killed in the middle of restarts. That may close connections, but must repeat nothing,
and leave no client waiting.

Needs what those three scripts need.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.chaos import default_clients, job_queues, resumed_subscribers
from tests.support.chaos import network
from tests.support.chaos.application import Application, DefaultClients
from tests.support.chaos.restarted_gateways import Restartable, restartable
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import Script
from tests.support.chaos.strict_clients import StrictClients
from tests.support.cluster.processes import PATIENT, WAIT_S
from tests.support.cluster.production import ProductionCluster
from tests.support.waiting import wait_until

KINDS = [*job_queues.LIBRARIES, "subscribers", "celery"]
# So that all of them fit on two cores, and the workers always have a backlog.
PACE = {"PAUSE_MS": "400", "JOB_MS": "2000"}


class Work(NamedTuple):
    """What to do with one kind of clients before each restart, after it, and in the end."""

    before: Callable[[], object]
    after: Callable[[], object]
    judge: Callable[[], str]


def begin(
    kind: str, script: Script, cluster: ProductionCluster, url: str, stack: contextlib.ExitStack
) -> Work:
    (directory := script.directory / kind).mkdir()
    patience_s = script.arguments.patience
    if library := job_queues.LIBRARIES.get(kind):
        application = Application(cluster, patience_s, directory, url)
        application.environment |= PACE
        jobs = job_queues.Jobs(stack.enter_context(application), library)

        def keep_busy() -> None:
            if jobs.waiting < 10 * library.at_once:
                jobs.add(15 * library.at_once, 0.0)

        jobs.add(15 * library.at_once, 0.01)
        return Work(keep_busy, str, lambda: jobs.judge(cluster, patience_s))
    clients = stack.enter_context(DefaultClients(cluster, patience_s, directory, url))
    clients.environment |= PACE
    if kind == "celery":
        load = default_clients.Load(cluster, clients)
        load.start()
        return Work(
            lambda: load.add_tasks(20), load.change_the_cached_key, lambda: load.judge(script)
        )
    messages = resumed_subscribers.Messages(cluster, clients)
    messages.start(patience_s)
    return Work(str, messages.wait_for_progress, lambda: messages.judge(script))


def await_line(gateway: Restartable, seen: int, words: str, pause_s: float = 0.3) -> None:
    wait_until(lambda: words in gateway.log()[seen:], words, WAIT_S, pause_s=pause_s)


def kept(gateway: Restartable, seen: int) -> str:
    """Wait for the end of the restart that began after `seen` characters of the log."""
    await_line(gateway, seen, "listening on")
    log = gateway.log()[seen:]
    counts = re.search(r"handing over (\d+) of (\d+) clients.*taking over (\d+) ", log, re.DOTALL)
    assert counts, f"no handover: {log}"
    assert len(set(counts.groups())) == 1, f"clients were closed: {counts.groups()}"
    return f"{counts[1]} clients kept"


def restart_in_a_failover(
    script: Script, cluster: ProductionCluster, gateway: Restartable, way: str
) -> str:
    """Disable the leader, and keep a successor from being elected until the handover has begun."""
    leader = cluster.wait_for_leader()
    fault = script.random.choice(("kill", "pause"))
    voters = cluster.others(leader)[1:]
    seen = len(gateway.log())
    for node in voters:
        node.pause()
    getattr(leader, fault)()
    gateway.begin_restart(way)
    await_line(gateway, seen, "handing over")
    time.sleep(script.random.uniform(0.0, 1.0))
    for node in voters:
        node.resume()
    done = kept(gateway, seen)
    cluster.wait_for_leader(other_than=leader)
    (leader.start if fault == "kill" else leader.resume)()
    cluster.wait_until_caught_up(leader)
    return f"{way} after a {fault} of the leader: {done}"


def kill_in_a_restart(gateway: Restartable, number: int) -> str:
    """Kill the old process or the new one, just after one of the steps that they log."""
    ways = [one for one in gateway.ways if one != "raftkv install"]
    way = ways[number % len(ways)]
    step = ("restarting" if way == "SIGUSR2" else "Stopping", "handing over", "taking over")[
        number % 3
    ]
    seen = len(gateway.log())
    gateway.begin_restart(way)
    await_line(gateway, seen, step, pause_s=0.002)
    gateway.kill()
    return f"{way}, killed after {step!r}"


def run(script: Script) -> str:
    options, lines = script.arguments, []
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with contextlib.ExitStack() as stack:
        cluster = ProductionCluster(
            script.directory, size=options.nodes,
            overrides=(*resumed_subscribers.SETTINGS, *PATIENT),
        )  # fmt: skip
        stack.enter_context(cluster).start()
        cluster.wait_until_upgraded()
        gateway = stack.enter_context(restartable(cluster, under_systemd=options.systemd))
        stack.callback(lambda: (script.directory / "gateway.log").write_text(gateway.log()))
        url = f"redis://app:APP_PASSWORD@{gateway.address}"
        in_failovers = script.random.sample(range(options.restarts), options.failovers)
        with contextlib.ExitStack() as programs:
            works = {kind: begin(kind, script, cluster, url, programs) for kind in options.only}
            with StrictClients(cluster, gateway.address) as strict:
                strict.wait_for_progress()
                for number in range(options.restarts):
                    for work in works.values():
                        work.before()
                    way = gateway.ways[number % len(gateway.ways)]
                    if number in in_failovers:
                        # `install` first logs in to the cluster.
                        way = gateway.ways[0] if way == "raftkv install" else way
                        done = restart_in_a_failover(script, cluster, gateway, way)
                    else:
                        seen = len(gateway.log())
                        gateway.begin_restart(way)
                        done = f"{way}: {kept(gateway, seen)}"
                    strict.wait_for_progress()
                    for work in works.values():
                        work.after()
                    script.say(f"restart {number + 1}, {done}")
            for kind, judge in [
                ("strict", strict.judge),
                *((k, w.judge) for k, w in works.items()),
            ]:
                lines.append(f"{kind}: {judge()}")
                script.say(lines[-1])
        assert not strict.closed, lines[0]
        complaints = re.findall(r".*(?:closing |Traceback).*", gateway.log())
        assert not complaints, complaints[:5]
        if options.kills:
            ask_leader(cluster, [("FLUSHALL",)])
            with StrictClients(cluster, gateway.address) as strict:
                for number in range(options.kills):
                    strict.wait_for_progress()
                    script.say(kill_in_a_restart(gateway, number))
                strict.wait_for_progress()
            lines.append(f"{options.kills} kills: {strict.judge()}")
            script.say(lines[-1])
    return f"{options.restarts} restarts, {options.failovers} in a failover; {'; '.join(lines)}"


def main() -> int:
    network.enter()
    script = Script(__doc__, default_duration_s=0.0, no_via="the gateway is what it tests")
    add = script.parser.add_argument
    add("--systemd", action="store_true", help="run the gateway as `raftkv install` does")
    add("--only", nargs="*", choices=KINDS, default=KINDS, help="the libraries")
    script.add_number("--restarts", 20, "with all clients")
    script.add_number("--failovers", 5, "how many of them are in a failover")
    script.add_number("--kills", 10, "further restarts in which the gateway is killed")
    script.add_number("--patience", 130.0, "give up after this time without progress", "SECONDS")
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
