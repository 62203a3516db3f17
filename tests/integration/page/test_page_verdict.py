"""The page, `raftkv health` and real writes agree about every fault of the lab.

The lab cuts only the links between the nodes. To act from one node's side of a cut, this process
is kept from connecting to the nodes behind it.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import time
import urllib.request

import pytest

from raftkv import Client
from raftkv.client._sync import connection
from raftkv.config.loader import load_config
from raftkv.errors import RaftKvError
from raftkv.lab.manual_faults import NODE_FAULTS
from tests.support.cli.runner import run_command
from tests.support.cluster.browser import headline
from tests.support.lab.process import running_lab

pytestmark = pytest.mark.slow

SETTLE_S_MAX = 90
LEVELS = {"good": "healthy", "warning": "degraded", "bad": "unhealthy"}
BANNER = """() => {
    const banner = document.querySelector(".verdict");
    return [banner.dataset.level, ...["h1", ".detail"].map(s => banner.querySelector(s).innerText)];
}"""

# L is the leader, and A to D are the followers.
SINGLES = [f"{kind} {who}" for kind in NODE_FAULTS for who in "LAB"]
SINGLES += ["cut LA", "cut LB", "cut AB"]


def all_cases():
    """Return every fault and every pair, but only one of two that differ in the follower."""
    cases = {}
    for faults in [*zip(SINGLES), *itertools.combinations(SINGLES, 2)]:
        mirror = [one.translate(str.maketrans("AB", "BA")).replace("BA", "AB") for one in faults]
        kind, who = faults[0].split()
        # A further fault of a stopped node changes nothing.
        is_idle = kind in ("kill", "freeze") and any(who in one for one in faults[1:])
        if not is_idle and frozenset(mirror) not in cases:
            cases[frozenset(faults)] = ", ".join(faults)
    return list(cases.values())


class Bench:
    """A running lab, and the faults that the test has injected."""

    def __init__(self, lab, url, page, monkeypatch):
        self.url, self.page, self.monkeypatch = url, page, monkeypatch
        paths = sorted(lab.directories[0].glob("n*.toml"))
        self.listen = {path.stem: load_config(path, environment={}).config.listen for path in paths}
        self.cuts, self.stopped = set(), set()

    def wish(self, **action):
        reply = self.page.request.post(f"{self.url}api/lab", data=json.dumps(action))
        assert reply.ok, reply.text()

    def mend(self):
        """Revert all faults, wait until all is well, and return the names of L and A to D."""
        self.page.goto(self.url)
        self.page.get_by_text("Click a link to cut it").wait_for()
        self.wish(wish="mend")
        self.cuts, self.stopped = set(), set()
        self.until(lambda: all(self.shown(name)[0] == "healthy" for name in self.listen))
        leader = self.health("n1")["leader"]
        return dict(zip("LABCD", sorted(self.listen, key=leader.__ne__), strict=False))

    def inject(self, case):
        names = self.mend()
        # Disks come first, because a log fills only while the cluster takes writes.
        faults = sorted(map(str.split, case.split(", ")), key=lambda fault: fault[0] != "disk")
        for kind, who in faults:
            first, *other = (names[letter] for letter in who)
            if other:
                self.wish(wish="cable", between=[first, *other], broken=True)
                self.cuts.add(frozenset((first, *other)))
            else:
                self.set_fault(kind, first, broken=True)
        return names

    def set_fault(self, kind, name, *, broken):
        self.wish(wish="fault", kind=kind, node=name, broken=broken)
        if kind in ("kill", "freeze"):
            (self.stopped.add if broken else self.stopped.discard)(name)
        if kind == "disk":
            self.until(lambda: self.is_full(name) or not self.can_write(name, 60_000))

    def is_full(self, name):
        with Client([self.listen[name].client]) as client:
            return client.node_status(self.listen[name].client).fields.get("disk_full")

    @property
    def running(self):
        return [name for name in self.listen if name not in self.stopped]

    @contextlib.contextmanager
    def side_of(self, name):
        hidden = [one.client for other, one in self.listen.items() if {name, other} in self.cuts]
        resolve = connection._socket_addresses

        def resolve_on_this_side(address, end_s):
            if address in hidden:
                raise TimeoutError("timed out")
            return resolve(address, end_s)

        with self.monkeypatch.context() as patch:
            patch.setattr(connection, "_socket_addresses", resolve_on_this_side)
            yield self.listen[name].client

    def shown(self, name):
        """Return the level, the problem and the tolerated failures on a node's page."""
        url = f"http://{self.listen[name].admin}/"
        # Raises OSError while the node starts.
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url).close()
        self.page.goto(url)
        self.page.get_by_role("heading", level=1).filter(has_not_text="Waiting for").wait_for()
        level, title, detail = self.page.evaluate(BANNER)
        count = re.search(r"can tolerate (\d+)", detail)
        spare = int(count[1]) if count else 0 if "could stop all writes" in detail else None
        return LEVELS[level], title.partition("No writes: ")[2] or None, spare

    def health(self, name):
        with self.side_of(name) as address:
            arguments = ["health", "--json", "--nodes", address, "--deadline", "3"]
            return json.loads(run_command(arguments).stdout)

    def can_write(self, name, size=4000):
        with self.side_of(name) as address, Client([address], deadline_s=2.5) as client:
            try:
                client.set("verdict", "x" * size)
            except RaftKvError:
                return False
        return True

    def compare(self, name):
        """Return the verdict on a node's page, after checking it against the other witnesses."""
        shown, said = self.shown(name), self.health(name)
        level = "unhealthy" if said["problem"] else "degraded" if said["warnings"] else "healthy"
        problem = said["problem"]
        if problem and str(shown[1]).startswith("this node cannot reach"):
            # A client cannot tell whose link is at fault.
            problem = re.sub(
                "(the leader ..) does not answer.*", r"this node cannot reach \1", problem
            )
        assert shown == (level, problem, said["tolerated_failures"]), (name, said)
        assert self.can_write(name) == (level != "unhealthy"), (name, shown)
        return shown

    def until(self, check):
        """Repeat a check until it passes, since every observer needs time to notice a fault."""
        end_s = time.monotonic() + SETTLE_S_MAX
        while True:
            try:
                result = check()
                assert result
                return result
            except AssertionError, OSError:
                if time.monotonic() > end_s:
                    raise

    def verdicts(self, case):
        """Return the verdict of each running node, once the faults have had their effect."""
        rounds = [None]

        def settled():
            before, rounds[0] = rounds[0], None
            rounds[0] = {name: self.compare(name) for name in self.running}
            assert rounds[0] == before
            if not re.fullmatch("(slow .(, )?)+", case):
                assert "healthy" not in [level for level, *_ in before.values()]
            if "disk" in case and len(self.listen) == 3:
                assert 1 not in [spare for *_, spare in before.values()]
            return before

        return self.until(settled)

    def survives_without(self, name):
        self.set_fault("kill", name, broken=True)
        survives = any(self.can_write(other) for _ in range(3) for other in self.running)
        self.set_fault("kill", name, broken=False)
        return survives

    def check(self, case):
        verdicts = self.verdicts(case)
        spares = {spare for *_, spare in verdicts.values()} - {None}
        if any(spares):
            for name in self.running:
                assert self.survives_without(name), f"{verdicts}, but {name} was needed"
                self.until(lambda: any(self.shown(one)[2] for one in self.running))
        return verdicts


def serving(directory, *arguments):
    with running_lab(directory, "--web", *arguments, limit_s=3 * 3600) as lab:
        url = lab.wait_for("page")["text"].split()[1]
        with lab.draining():
            yield lab, url


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    yield from serving(tmp_path_factory.mktemp("three"))


@pytest.fixture
def bench(three, page, monkeypatch):
    return Bench(*three, page, monkeypatch)


@pytest.mark.long
def test_five_nodes(tmp_path, page, monkeypatch):
    """It comes first, so that the lab of three nodes does not run beside it."""
    with contextlib.contextmanager(serving)(tmp_path, "--nodes", "5") as (lab, url):
        bench = Bench(lab, url, page, monkeypatch)
        for case in ("disk A", "cut LA", "cut AB, kill C"):
            bench.inject(case)
            assert 1 in [spare for *_, spare in bench.check(case).values()]
        case = "cut LA, cut LB, cut LC"
        names = bench.inject(case)
        page.goto(url)
        why = f"{names['L']} is cut off from the majority. {names['D']} reaches a majority"
        page.get_by_role("log").get_by_text(why).wait_for()
        assert not page.get_by_text("5 of 5").count()
        bench.until(lambda: [bench.compare(name) for name in bench.running])


@pytest.mark.long  # a further fault; tests/unit/health has its verdict
def test_a_follower_that_is_cut_from_the_leader_says_so(bench, page):
    names = bench.inject("cut LA")
    assert bench.check("cut LA") == {
        names["L"]: ("degraded", None, 0),
        names["A"]: ("unhealthy", f"this node cannot reach the leader {names['L']}", None),
        names["B"]: ("degraded", None, 0),
    }
    bench.shown(names["A"])
    assert not re.search("start|Bring back", page.locator(".verdict").inner_text())
    assert not bench.survives_without(names["B"])


def test_the_lab_explains_a_full_disk_beside_a_dead_node_as_the_pages_do(bench, page):
    names = bench.inject("disk A, kill B")
    problem = f"the disk is full on {names['A']}"
    bench.until(lambda: set(map(bench.compare, bench.running)) == {("unhealthy", problem, None)})
    page.goto(bench.url)
    headline(page, f"No writes: {problem}")
    page.get_by_role("log").get_by_text(f"Writes stop: {problem}").wait_for()


def test_a_failure_that_the_page_tolerates_stops_no_write(bench):
    names = bench.inject("clock A")
    assert set(bench.verdicts("clock A").values()) == {("degraded", None, 1)}
    assert bench.survives_without(names["L"])


@pytest.mark.long
@pytest.mark.parametrize("case", all_cases())
def test_the_verdicts_agree_with_each_other_and_with_real_writes(bench, case):
    bench.inject(case)
    print(case, bench.check(case))
