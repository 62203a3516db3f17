"""The alert rules and the dashboard, in a real Prometheus that scrapes two live clusters.

`shop` has three voters, with TLS for clients. `jobs` has two voters and a witness. The faults
come several at a time, so that the waits for their alerts overlap. For gateways, see
test_gateway_alerts.py.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import re
import resource
import shutil
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from raftkv.deploy.ca import write_certificates
from raftkv.deploy.cluster_files import RoleCounts
from raftkv.lab.fault_flags import FAULT_FLAGS_VARIABLE, FaultFlags
from tests.support.chaos.retries import ask_leader
from tests.support.cluster.processes import PATIENT, SMALL_SEGMENTS, RealCluster
from tests.support.cluster.stalls import fill_cluster
from tests.support.cluster.tls import encrypt, make_certificates
from tests.support.cluster.wire import Wire
from tests.support.free_ports import free_port
from tests.support.observe.prometheus import (
    alert_names,
    dashboard_panels,
    is_about_gateways,
    running_prometheus,
    shortened,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="uses /proc and prlimit"),
]

MAXMEMORY = 1_000_000
CLIENTS_MAX = 30
JOBS = ("timing.script_timeout_ms=150", "writes.on_follower=proxy")
BACKUP_AGES = ("backup.age_seconds_max=1h", "backup.archive_lag_seconds_max=1h")
# A stall of the machine is a real fault of these kinds, so they may fire at any time.
CAUSED_BY_STALLS = {
    "NoLeader", "NodeDown", "PeerUnreachable", "FrequentElections", "FollowerBehind", "SlowSync",
    "Overloaded",
}  # fmt: skip


class Site:
    """The two clusters and their Prometheus."""

    def __init__(self, directory, stack):
        self.directory = directory
        limits = (f"limits.maxmemory={MAXMEMORY}", f"limits.clients_max={CLIENTS_MAX}")
        small_disk = (*SMALL_SEGMENTS, "limits.disk_reserve_bytes_max=0")
        self.shop = stack.enter_context(
            RealCluster(
                directory / "shop", overrides=(*PATIENT, *limits, *small_disk, *BACKUP_AGES)
            )
        )
        self.jobs = stack.enter_context(
            RealCluster(
                directory / "jobs",
                overrides=(*PATIENT, *JOBS),
                roles=RoleCounts(witnesses=1),
            )
        )
        self.clusters = {"shop": self.shop, "jobs": self.jobs}
        self.expected = set()
        self._prepare_faults()
        targets = {name: [n.admin for n in one.nodes] for name, one in self.clusters.items()}
        for node in (*self.shop.nodes, *self.jobs.nodes):
            node.spawn()
        for cluster in self.clusters.values():
            cluster.start()
            cluster.wait_until_converged()
        self.shop.wait_until_upgraded()
        ask_leader(self.shop, [("RAFT", "CACHE", "ADD", 0, "page", MAXMEMORY)])
        ask_leader(self.shop, [("RAFT", "DBLIMIT", 2, "1kb")])
        ago_ms = self.shop.wait_until_converged()["log_time_ms"] - 120_000
        for kind in ("BACKUP", "ARCHIVE"):
            ask_leader(self.shop, [("RAFT", "BACKUP", "DONE", kind, ago_ms)])
        self.prometheus = stack.enter_context(running_prometheus(directory / "server", targets))
        self.shop.wait_until(self.prometheus.is_ready, "Prometheus answers")

    def _prepare_faults(self):
        old, self.certificates = self.directory / "old", self.directory / "certificates"
        long_ago = datetime.now(UTC) - timedelta(days=360)
        write_certificates(old, ["127.0.0.1"] * 3, cluster="test", days=365, now=long_ago)
        shutil.copytree(old, self.certificates)
        encrypt(self.shop, make_certificates(self.certificates))
        self.flags = {}
        for node in (*self.shop.nodes, self.jobs["n1"], self.jobs["n3"]):
            path = node.directory / f"{node.id}.flags"
            self.flags[node] = FaultFlags(path)
            node.module, node.environment = "raftkv.lab.node", {FAULT_FLAGS_VARIABLE: str(path)}
        # On this node, APPEND stores something else than on the others.
        self.jobs["n2"].module = "tests.support.cluster.node_with_defect"
        self.jobs["n2"].environment = {"DEFECT": "local-clock"}

    def work(self):
        """Write and read a little in both clusters."""
        for cluster in self.clusters.values():
            ask_leader(cluster, [("SET", "visits", "1")])
            ask_leader(cluster, [("GET", "visits"), ("GET", "page")])

    def wait(self, condition, what, meanwhile=lambda: None):
        def holds():
            if condition():
                return True
            meanwhile()
            time.sleep(0.1)
            return False

        self.shop.wait_until(holds, what)

    def fires(self, alert, cluster, node=None, *, meanwhile=lambda: None, **labels):
        """Wait until an alert fires for a cluster, or for one of its nodes."""
        self.expected.add((alert, cluster, node and node.admin))
        labels |= {"alertname": f"Raftkv{alert}", "raftkv_cluster": cluster}
        labels |= {"instance": node.admin} if node else {}

        def firing():
            return [
                one["annotations"]["summary"]
                for one in self.prometheus.get("alerts")["alerts"]
                if one["state"] == "firing" and labels.items() <= one["labels"].items()
            ]

        summaries = []
        self.wait(lambda: summaries.extend(firing()) or summaries, f"{labels} fires", meanwhile)
        assert cluster in summaries[0]
        assert not re.search(r"<no value>|<error|  ", summaries[0])

    def values(self, query, cluster):
        """Return the numbers that a query of the dashboard yields."""
        query = query.replace("$cluster", cluster).replace("$__rate_interval", "1m")
        found = self.prometheus.query(shortened(query))
        return sorted(value for _, value in found if not math.isnan(value))

    def shows(self, title, cluster, values):
        (panel, *_) = (one for one in dashboard_panels() if one["title"] == title)
        query = panel["targets"][0]["expr"]
        self.wait(lambda: self.values(query, cluster) == values, f"{title} shows {values}")


@pytest.fixture
def site(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Site(tmp_path, stack)


def fill_to(cluster, share):
    for number in itertools.count():
        if int(cluster.wait_for_leader().info("memory")["used_memory_dataset"]) > share * MAXMEMORY:
            return
        ask_leader(cluster, [("SET", f"fill:{share}:{number}", "v" * 40_000)])


def flood(wires, count=16):
    """Send large writes on all connections at once, and wait for their replies."""
    for wire in wires:
        wire.socket.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$50000\r\n%50000d\r\n" % 1 * count)
    for wire in wires:
        missing = count
        while missing:
            replies = wire.socket.recv(1 << 16)
            assert replies
            missing -= replies.count(b"\n")


def check_health(site):
    """No alert is even pending for a while, although both clusters work and a cache is full."""
    fill_cluster(site.shop, prefix="page", count=120, value_bytes=10_000)
    full = "raftkv_dataset_evictable_bytes offset 4s > 0.9 * raftkv_dataset_bytes_max"
    site.wait(lambda: site.prometheus.query(full), "the cache has been full", site.work)
    quiet = "count(count_over_time(up[4s]) >= 4) == 6 unless on () count_over_time(ALERTS[4s])"
    try:
        site.wait(lambda: site.prometheus.query(quiet), "no alert is pending", site.work)
    except AssertionError as error:
        error.add_note(f"alerts: {site.prometheus.query('count by (alertname) (ALERTS)')}")
        raise
    ask_leader(site.shop, [("FLUSHALL",)])
    site.work()


def check_panels(site):
    for cluster, panel in itertools.product(site.clusters, dashboard_panels()):
        for query in (target["expr"] for target in panel.get("targets", ())):
            if is_about_gateways(query):
                continue
            # `jobs` has no TLS, limits, caches or backups.
            if cluster == "shop" or not re.search(
                "raftkv_tls_|bytes_max|cache|backup|archive", query
            ):
                site.wait(lambda: site.values(query, cluster), query, site.work)  # noqa: B023
    for cluster in site.clusters:
        site.shows("Cluster", cluster, [1])
        site.shows("Nodes down", cluster, [0])
        site.shows("Voters to spare", cluster, [1])
        site.shows("Keys", cluster, [1])
        site.shows("Roles", cluster, [2, 2, 3])


def check_backups(site):
    """With stricter ages, the backup of `shop` is too old, and `jobs` lacks an archive."""
    nodes = site.shop.followers()[0], site.jobs["n3"]
    for node, setting in zip(nodes, BACKUP_AGES, strict=True):
        node.kill()
        node.spawn(setting.replace("1h", "1min"))
    site.fires("BackupOverdue", "shop")
    site.fires("ArchiveBehind", "jobs")


def check_faults_of_single_nodes(site):
    shop, jobs = site.shop, site.jobs
    slow, odd = shop.followers()
    site.flags[slow].sync_delay_us = 150_000
    for name in (f"node{slow.id[1]}.pem", f"node{slow.id[1]}-key.pem"):
        shutil.copy(site.directory / "old" / name, site.certificates / name)
    site.flags[odd].wall_offset_ms = -60_000
    (site.certificates / f"node{odd.id[1]}.pem").write_text("not a certificate\n")
    mapped = int(Path(f"/proc/{odd.pid}/statm").read_text().split()[0]) * resource.getpagesize()
    resource.prlimit(odd.pid, resource.RLIMIT_AS, (int(mapped / 0.92), resource.RLIM_INFINITY))
    ask_leader(shop, [("SET", "moved", "v" * 700)])
    ask_leader(shop, [("MOVE", "moved", 2)])
    fill_to(shop, 0.91)
    with contextlib.ExitStack() as crowd:
        for _ in range(CLIENTS_MAX + 1):
            crowd.enter_context(Wire(slow.client))
        site.fires("ClientsRefused", "shop", slow)

    def elect():
        site.work()
        leader = jobs.wait_for_leader()
        leader.call("RAFT", "TRANSFER", "n1" if leader.id == "n2" else "n2")

    (odd.data_dir / "identity").write_text("damaged")
    site.fires("FileDamaged", "shop", odd)
    site.fires("FrequentElections", "jobs", meanwhile=elect)
    site.fires("SlowSync", "shop", slow, meanwhile=site.work)
    site.fires("CertificateExpires", "shop", slow)
    site.fires("ClockWrong", "shop", odd)
    site.fires("CredentialsRefused", "shop", odd)
    site.fires("MemoryNearLimit", "shop", odd)
    site.fires("MaxmemoryNear", "shop")
    site.fires("DatabaseNearLimit", "shop", db="2")
    resource.prlimit(odd.pid, resource.RLIMIT_AS, (resource.RLIM_INFINITY,) * 2)
    for flags in site.flags.values():
        flags.clear()


def check_exhaustion(site):
    shop, jobs = site.shop, site.jobs
    full = shop.followers()[0]
    site.flags[full].disk_full = 1

    def write_until(field):
        def reached():
            ask_leader(shop, [("SET", "visits", "v" * 20_000)])
            return (full.status() or {}).get(field)

        shop.wait_until(reached, f"{full.id} reports {field}")

    write_until("disk_missing_bytes")
    site.fires("DiskNearlyFull", "shop", full)
    write_until("disk_full")
    fill_to(shop, 1)
    # Slow disks make the capacity small, so that exceeding it takes little processor time.
    slow_disks = [site.flags[jobs[name]] for name in ("n1", "n3")]
    for flags in slow_disks:
        flags.sync_delay_us = 300_000
    leader = jobs.wait_for_leader()
    with contextlib.ExitStack() as crowd:
        wires = [crowd.enter_context(Wire(leader.client)) for _ in range(16)]
        site.fires("ClientsThrottled", "jobs", leader, meanwhile=lambda: flood(wires))
    for flags in slow_disks:
        flags.clear()
    ask_leader(jobs, [("APPEND", "key", "value")])
    busy = jobs["n1"]
    with Wire(busy.client) as wire:
        wire.call("READONLY")

        def hog():
            for _ in range(4):
                wire.call("EVAL_RO", "while true do end", 0)

        site.fires("Overloaded", "jobs", busy, meanwhile=hog)
    site.fires("DiskFull", "shop", full)
    site.fires("FollowerBehind", "shop", peer=full.id)
    site.fires("MaxmemoryReached", "shop")
    site.shows("Cluster", "shop", [2])
    for node in jobs.nodes[:2]:
        site.fires("StateDiffers", "jobs", node)


def check_outages(site):
    witness = site.jobs["n3"]
    witness.kill()
    site.fires("NodeDown", "jobs", witness)
    site.fires("PeerUnreachable", "jobs", peer="n3")
    site.shows("Voters to spare", "jobs", [0])
    site.jobs.wait_for_leader().kill()
    for node in site.shop.nodes:
        node.kill()
    for cluster in site.clusters:
        site.fires("NoLeader", cluster)
        site.shows("Cluster", cluster, [0])
    site.shows("Roles", "jobs", [0, 0, 1])


def check_second_cluster(site):
    """A node returns with an empty disk, as the only member, where its peers do not find it."""
    node, peer = site.jobs["n3"], f"127.0.0.1:{free_port()}"
    node.wipe()
    alone = f'members=[{{id="n3", client="{node.client}", peer="{peer}"}}]'
    node.spawn(alone, f"listen.peer={peer}")
    site.fires("TwoClusters", "jobs")


def test_panels_have_data_and_each_alert_fires_on_its_fault_only(site) -> None:
    check_health(site)
    # Prometheus' first discovery takes longer than the shortened wait of RaftkvNothingScraped.
    healthy_at = time.monotonic()
    check_panels(site)
    check_backups(site)
    check_faults_of_single_nodes(site)
    check_exhaustion(site)
    check_outages(site)
    check_second_cluster(site)
    # A fixed list of targets never shrinks; see tests/integration/deploy/test_chart_alerts.py.
    of_discovery = {"RaftkvNodeMissing", "RaftkvNothingScraped"}
    of_nodes = {name for name in alert_names() if "Gateway" not in name}
    assert {f"Raftkv{alert}" for alert, *_ in site.expected} == of_nodes - of_discovery
    since_health = f"{int(time.monotonic() - healthy_at) + 3}s"
    firing = f'count_over_time(ALERTS{{alertstate="firing"}}[{since_health}])'
    fired = {
        (one["alertname"].removeprefix("Raftkv"), one["raftkv_cluster"], one.get("instance"))
        for one, _ in site.prometheus.query(firing)
    }
    assert {one for one in fired - site.expected if one[0] not in CAUSED_BY_STALLS} == set()
