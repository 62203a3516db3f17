"""The alerts and panels about gateways: in promtool, and in a Prometheus before real gateways."""

import contextlib
import re

import pytest

from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.free_ports import free_port
from tests.support.observe.prometheus import (
    MONITORING,
    check_rules,
    critical_alerts,
    dashboard_panels,
    is_about_gateways,
    running_prometheus,
    shortened,
)
from tests.support.releases import RELEASES, check_out
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

RULES = (MONITORING / "alerts.yml").read_text()
QUERIES = [
    (panel["title"], target["expr"])
    for panel in dashboard_panels()
    for target in panel.get("targets", ())
]
# A gateway's life has one letter for each scrape, 15 s apart. It is ready (R), not ready (n), dead
# (d) or no target (a space). With S, a new process is ready; with s, it is not.
MINUTE = 4
LONG_READY = "R" * 6 * MINUTE


def series_of(life):
    def samples(value_of):
        values = [value_of(at, letter) for at, letter in enumerate(life)]
        return " ".join(
            str(value) if value is not None else "_" if before is None else "stale"
            for before, value in zip([None, *values], [*values, None], strict=True)
        )

    def exported(value_of):
        return samples(lambda at, letter: None if letter in " d" else value_of(at, letter))

    gateway = {
        "up": samples(lambda _, letter: None if letter == " " else int(letter != "d")),
        "raftkv_gateway_ready": exported(lambda _, letter: int(letter.isupper())),
        "process_start_time_seconds": exported(lambda at, _: life[: at + 1].lower().count("s")),
    }
    for name, values in gateway.items():
        yield {"series": f'{name}{{job="raftkv-gateway",raftkv_cluster="shop"}}', "values": values}
    for name in ("up", "raftkv_has_leader"):
        yield {"series": f'{name}{{job="raftkv",raftkv_cluster="shop"}}', "values": "1x99"}


LIVES = {
    "killed for 80 s": (LONG_READY + "ddddd" + "SRRR", "GatewayDown"),
    "killed soon after its start": ("RR" + "ddddd" + "SRRR", "GatewayDown"),
    "never started": ("d" * 7 * MINUTE, "GatewayDown"),
    "not ready for 80 s": (LONG_READY + "nnnnn" + "RRRR", "GatewayNotReady"),
    "never ready": ("n" * 5, "GatewayNotReady"),
    "ready only for moments": (LONG_READY + "nnnR" * 6, "GatewayNotReady"),
    "not ready, and some scrapes fail": (LONG_READY + "nnnd" * 6, "GatewayNotReady"),
    "crash loop between scrapes": (LONG_READY + "SSSS", "GatewayRestarts"),
    "crash loop that is never ready": (LONG_READY + "ds" * 4, "GatewayRestarts"),
    "SIGUSR2": (LONG_READY + "dnRR" * 6, None),
    "three restarts by systemd": (LONG_READY + "dsRR" * 3, None),
    "election or switch of a move": (LONG_READY + "nnRR" * 3, None),
    "new pod that pulls its image": ("    " + "d" * 4 * MINUTE + "nRRR", None),
    "new pod that starts slowly": ("    " + "nnnRRRRR", None),
    "new pod that pulls and starts slowly": ("    " + "d" * 18 + "nnnRRRRR", None),
    # Prometheus keeps the last sample of a removed target for up to two more evaluations.
    "scaled away": (LONG_READY + "ddd" + " " * 6 * MINUTE, None),
}


@pytest.mark.parametrize("name", LIVES)
def test_only_an_outage_of_a_gateway_raises_an_alert(tmp_path, name):
    life, alert = LIVES[name]
    check = critical_alerts(15 * len(life), [(alert, "shop")] if alert else [])
    check_rules(tmp_path, RULES, series_of(life), check)


@pytest.mark.parametrize(
    ("state", "end", "after"),
    [("d", "SRRR", 0), ("n", LONG_READY, 3), ("n", " " * 6 * MINUTE, 0)],
    ids=["restarted", "ready again", "scaled away"],
)
def test_an_alert_lasts_until_the_outage_ends(tmp_path, state, end, after):
    life = LONG_READY + state * 12 * MINUTE + end
    firing = 'sum(count_over_time(ALERTS{alertstate="firing"}[1h]))'
    expected = [{"labels": "{}", "value": life.count(state) - 3 + after}]
    check = {"expr": firing, "eval_time": f"{15 * len(life)}s", "exp_samples": expected}
    check_rules(tmp_path, RULES, series_of(life), check)


class Site(contextlib.ExitStack):
    """One node, and the gateways that a test adds."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.gateways = []

    def start(self):
        cluster = RealCluster(self.directory / "shop", size=1, overrides=PATIENT)
        self.cluster = self.enter_context(cluster)
        cluster.start_upgraded()
        cluster["n1"].call("ACL", "SETUSER", "gateway", "on", ">GATEWAY_PASSWORD", "+@all")

    def add(self, name, *options, source=None):
        gateway = ClusterGateway(self.cluster, *options, name=name, source=source)
        self.gateways.append(self.enter_context(gateway))
        return gateway

    def add_previous_release(self):
        return self.add("old", source=check_out(RELEASES["0.7.0"].commit, self.directory / "old"))

    def monitor(self, clock):
        targets = {
            "shop": [self.cluster["n1"].admin],
            "web": [one.metrics_address for one in self.gateways],
        }
        running = running_prometheus(self.directory / "server", targets, clock)
        self.prometheus = self.enter_context(running)
        wait(self.prometheus.is_ready, "Prometheus answers")
        wait(lambda: len(self.prometheus.query("up == 1")) == 1 + len(self.gateways), "all are up")

    def values(self, query):
        query = query.replace("$cluster", "shop").replace("$__rate_interval", "1m")
        return self.prometheus.query(shortened(query))

    def shows(self, title, *values):
        query = dict(QUERIES)[title]
        wait(lambda: sorted(value for _, value in self.values(query)) == [*values], title)

    def alerts(self, state):
        """Return the summary of each critical alert in that state, by name and instance."""
        return {
            (one["labels"]["alertname"], one["labels"].get("instance")): one["annotations"][
                "summary"
            ]
            for one in self.prometheus.get("alerts")["alerts"]
            if one["state"] == state and one["labels"]["severity"] == "critical"
        }


def wait(condition, what):
    return wait_until(condition, what, limit_s=120, pause_s=0.2)


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as site:
        site.start()
        yield site


def test_the_panels_show_real_gateways_and_count_none_as_a_node(site):
    gateways = site.add("new"), site.add_previous_release()
    named = set(re.findall(r"\b(?:raftkv_gateway|process)_\w+", f"{RULES} {QUERIES}"))
    assert "raftkv_gateway_ready" in named
    for gateway in gateways:
        gateway.wait_until_ready()
        assert named <= set(re.findall(r"(?m)^\w+", gateway.get("/metrics")))
    site.monitor(shortened)
    for title, query in QUERIES:
        if is_about_gateways(query):
            wait(lambda: site.values(query), title)  # noqa: B023
    instances = {
        labels.get("instance")
        for _, query in QUERIES
        if not is_about_gateways(query)
        for labels, _ in site.values(query)
    }
    assert instances == {None, site.cluster["n1"].admin}
    site.shows("Gateways ready", 2)
    site.shows("Gateways failing", 0)
    gateways[0].kill()
    site.shows("Gateways failing", 1)
    site.shows("Gateway states", 0, 2)
    site.shows("Nodes down", 0)
    site.shows("Roles", 3)
    site.cluster["n1"].kill()
    site.shows("Gateway states", 0, 1)
    site.shows("Gateways failing", 2)
    site.shows("Gateways ready", 0)


@pytest.mark.long
def test_the_shipped_files_page_for_a_killed_gateway_and_not_for_a_restart(site):
    killed, old, restarted = site.add("killed"), site.add_previous_release(), site.add("restarted")
    for gateway in site.gateways:
        gateway.wait_until_ready()
    early = site.add("early", "--redis", f"redis://127.0.0.1:{free_port()}")
    early.wait_until(lambda: early.has_logged("no move has begun"))
    site.monitor(str)
    expected = {("RaftkvGatewayDown", one.metrics_address) for one in (killed, old)}
    killed.kill()
    old.kill()
    ((_, killed_s),) = site.prometheus.query("vector(time())")
    wait(lambda: expected <= site.alerts("pending").keys(), "the alerts are pending")
    for _ in range(4):
        restarted.restart()
        restarted.wait_until_ready()
    expected.add(("RaftkvGatewayNotReady", early.metrics_address))
    wait(lambda: expected <= site.alerts("firing").keys(), "the alerts fire")
    first = 'min_over_time(timestamp(ALERTS{alertstate="firing"})[10m:1s])'
    wait(lambda: len(site.prometheus.query(first)) >= len(expected), "the alerts are recorded")
    assert max(fired_s for _, fired_s in site.prometheus.query(first)) < killed_s + 80
    for (_, instance), summary in site.alerts("firing").items():
        assert summary.startswith(f"Gateway {instance} of shop ")
    fired = site.prometheus.query('count_over_time(ALERTS{alertstate="firing"}[1h])')
    assert {(one["alertname"], one.get("instance")) for one, _ in fired} <= expected
    killed.spawn()
    old.spawn()
    wait(lambda: len(site.alerts("firing")) == 1, "the alerts end")
