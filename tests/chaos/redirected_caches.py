#!/usr/bin/env python3
"""Checks that tracking with REDIRECT keeps caches fresh behind `raftkv gateway`.

    python tests/chaos/redirected_caches.py --faults 10 --restarts 2 --seed 5900000

redis-py logs in as `app`, and keeps a cache as Frappe does. The nodes use TLS. One gateway takes
its clients with TLS; the other takes them without, so that it can be restarted. Four caches cover
each way to put the target and its readers on these two. The leader is killed and frozen.

Keys change all the time, and new readers connect. Each change must reach the cache, and no client
may see an error or a closed connection.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import itertools
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.application import DefaultClients
from tests.support.chaos.leader_faults import schedule, strike
from tests.support.chaos.script import Script
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import UNSHAPED, ProductionCluster
from tests.support.cluster.wire import url_of

# Each key of a cache changes twice in so many steps.
STEPS = 9


def start_caches(clients: DefaultClients, urls: dict[str, str]) -> list[str]:
    """Start a cache for each pair of gateways; return their names."""
    names = []
    for target, reader in itertools.product(urls, repeat=2):
        names.append(f"{reader}-to-{target}")
        clients.launch(
            "redirected_caches.py", names[-1], urls[target], urls[reader], python=sys.executable
        )
    return names


def run(script: Script) -> str:
    options, faults = script.arguments, 0
    profile = script.profile or UNSHAPED
    with ProductionCluster(script.directory, profile, size=options.nodes) as cluster:
        cluster.start_upgraded()
        with (
            ClusterGateway(cluster) as gateway,
            DefaultClients(cluster, options.patience, url=gateway.app_url) as clients,
        ):
            gateway.wait_until_ready()
            urls = {"plain": gateway.app_url, "tls": url_of(cluster.entry("resume"))}
            caches = start_caches(clients, urls)
            names = caches + [f"{name}-newcomers" for name in caches]

            def wait_for_clients() -> None:
                # The next fault would empty a stale cache, and so hide it.
                clients.wait_for_progress(names, STEPS)
                assert not clients.lines("errors"), clients.lines("errors")[:5]

            wait_for_clients()
            assert not clients.lines("emptied"), "caches are emptied without a fault"
            for fault in schedule(script, ("kill", "freeze")):
                script.say(strike(script, cluster, fault, wait_for_clients))
                faults += 1
                if faults <= options.restarts:
                    gateway.restart()
                    wait_for_clients()
                    script.say("restart of the gateway")
            clients.finish(names)
            errors, emptied = clients.lines("errors"), len(clients.lines("emptied"))
            changes = sum(len(clients.lines(name)) for name in caches)
            readers = sum(len(clients.lines(name)) for name in names) - changes
    assert not errors, errors[:5]
    return (
        f"{faults} faults and {min(faults, options.restarts)} restarts of the gateway; "
        f"{changes} changes reached caches that were emptied {emptied} times, "
        f"{readers} new readers, no error or closed connection"
    )


def main() -> int:
    script = Script(__doc__, default_duration_s=0.0, no_via="it starts two gateways")
    script.add_number("--faults", 10, "minimum number; half are kills and half are freezes")
    script.add_number("--restarts", 2, "of the gateway, one after each of the first faults")
    script.add_number("--patience", 60.0, "give up after this time without progress", "SECONDS")
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
