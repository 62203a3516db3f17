"""Reads that the gateway confirms, in simulated time; see docs/internals/gateway-reads.md."""

from collections import Counter
from contextlib import contextmanager

import pytest

from raftkv.gateway.resume.read_confirmer import LOST_S
from raftkv.types import ChangeKind, MembershipChange, NodeId
from tests.support.sim.cluster import SimCompletion
from tests.support.sim.disasters.life import Mixture, Run
from tests.support.sim.disasters.run import SEEDS_PER_GOAL, outcome_of
from tests.support.sim.faults.scenarios import around
from tests.support.sim.gateway_reads import READ_GOALS, confirmed_reads
from tests.support.sim.jobs.clients import Connection
from tests.support.sim.jobs.story import scene_of
from tests.support.sim.planted.gateway_reads import FIRST_SEED, GATEWAY_READ_BUGS
from tests.tools.sim.mutants import seed_that_finds

pytestmark = [pytest.mark.pure, pytest.mark.slow]

ROUND_TRIP_MS = 20
GET = ("GET", "k")


class Site:
    """A cluster whose machines are one round trip apart, and a client beside a gateway."""

    def __init__(self, scene):
        self.scene, self.cluster = scene, scene.cluster
        self.gateway = gateway = scene.gateways[1]
        self.cluster.network.delay_ms = (ROUND_TRIP_MS / 2, ROUND_TRIP_MS / 2)
        gateway._delay_ms = lambda: ROUND_TRIP_MS / 2
        scene.delay_ms = lambda: 0.01
        self.cluster.run(2500)
        self.client = Connection(scene, gateway)
        assert self.ask(("SET", "k", "v")) == [b"OK"]
        self.leader = self.cluster.leader()
        self.followers = [one for one in self.cluster.insiders() if one is not self.leader]

    def ask(self, *requests):
        self.round_trips(*requests)
        return self.client.replies

    def round_trips(self, *requests):
        self.client.send(0, *requests)
        return self.await_replies()

    def await_replies(self):
        began_ms = self.scene.world.now_ms
        while self.client.is_waiting and self.scene.world.now_ms < began_ms + 20_000:
            self.cluster.run(1)
        return round((self.scene.world.now_ms - began_ms) / ROUND_TRIP_MS)

    def cut_off(self, nodes, duration_ms):
        for node in nodes:
            self.gateway.cut_until_ms[node.name] = self.scene.world.now_ms + duration_ms

    def hold_answer(self, *requests):
        """Have the leader answer requests that no node can confirm for a while."""
        self.cut_off(self.followers, 4000)
        self.cluster.network.stall(around(self.cluster, {self.leader.name}))
        self.client.send(0, *requests)
        self.cluster.run(2 * ROUND_TRIP_MS)
        assert self.gateway.confirmer._waits
        assert not self.client.replies


@contextmanager
def site_of(mixture):
    with scene_of(Run(FIRST_SEED), mixture) as scene:
        yield Site(scene)
        scene.cluster.network.heal()


@pytest.fixture
def site():
    with site_of(Mixture(3)) as site:
        yield site


@pytest.mark.parametrize("mixture", [Mixture(2), Mixture(5), Mixture(3, 0, 1)], ids=str)
def test_a_read_takes_one_round_trip_with_any_voters(mixture):
    with site_of(mixture) as site:
        assert (site.round_trips(GET), site.client.replies) == (1, [b"v"])


def test_a_witness_confirms_while_the_other_voter_is_down():
    with site_of(Mixture(2, 1)) as site:
        (voter,) = [one for one in site.followers if not one.is_witness]
        voter.crash(power_cut=False)
        site.cluster.run(100)
        assert site.round_trips(GET) == 1
        voter.start()


def test_every_kind_of_read_takes_one_round_trip(site):
    site.ask(("XADD", "s", "1-1", "f", "v"), ("FT.CREATE", "i", "SCHEMA", "t", "TEXT"))
    site.ask(("FT.SEARCH", "i", "*"))
    for requests in (
        [("get", "k"), ("PING",), ("Exists", "k")],
        [("LPOS", "k", "wrong type")],
        [("KEYS", "*"), ("SCAN", 0), ("DBSIZE",), GET],
        [("XREAD", "STREAMS", "s", 0)],
        [("XINFO", "STREAM", "s")],
        [("EVAL_RO", "return redis.call('GET', 'k')", 0)],
        [("FT.SEARCH", "i", "*")],
        [("KV", "GET", "k")],
        [("WATCH", "k")],
        [("MULTI",), GET, ("TTL", "k"), ("EXEC",)],
        [("SELECT", 2), GET, ("SELECT", 0), GET],
    ):
        assert site.round_trips(*requests) == 1, requests
    assert site.client.replies == [b"OK", None, b"OK", b"v"]


def test_an_answer_too_large_to_hold_waits_at_the_leader(site):
    value = b"x" * 20_000
    site.ask(("SET", "k", value))
    site.hold_answer(("MGET", *["k"] * 100))
    assert 0 < max(one.held_bytes() for one in site.gateway.resumer.clients) < 1_000_000
    site.cluster.network.heal()
    site.await_replies()
    assert site.client.replies == [[value] * 100]
    assert site.gateway.resumer.counters.resumed == 0


def test_a_confirmed_read_reaches_the_slow_log(site):
    site.ask(("CONFIG", "SET", "slowlog-log-slower-than", 0))
    assert site.round_trips(GET) == 1
    (entries,) = site.ask(("SLOWLOG", "GET", 1000))
    assert [entry[3] for entry in entries].count([b"GET", b"k"]) == 1


def test_a_connection_with_tracking_gets_a_round(site):
    site.ask(("HELLO", 3), ("CLIENT", "TRACKING", "ON"))
    assert site.round_trips(GET) == 2


def test_the_leader_takes_a_round_while_its_members_change(site):
    change = MembershipChange(kind=ChangeKind.DEMOTE, node=NodeId(site.followers[0].name))
    site.cluster.network.stall(around(site.cluster, {site.leader.name}))
    assert site.leader.replica.reads.unconfirmed_report() is not None
    site.leader.replica.cluster.change_membership(change, SimCompletion(lambda *_: None))
    site.cluster.run(5)
    assert site.leader.replica.reads.unconfirmed_report() is None


@pytest.mark.parametrize("which", [0, 1])
def test_a_frozen_follower_delays_one_read_at_most(site, which):
    site.followers[which].paused_until_ms = site.scene.world.now_ms + 3000
    *others, longest = sorted(site.round_trips(GET) for _ in range(100))
    assert (set(others), longest <= 8) == ({1}, True)


def test_a_gateway_that_reaches_only_the_leader_uses_its_rounds_for_that_long(site):
    site.cut_off(site.followers, 5000)
    assert site.round_trips(GET) <= 9
    assert {site.round_trips(GET) for _ in range(100)} == {2}
    assert site.gateway.resumer.counters.resumed == 0
    site.cluster.run(4000)
    assert site.round_trips(GET) == 1


def test_distant_followers_are_not_asked(site):
    site.gateway._delay_to = lambda name: ROUND_TRIP_MS * (0.5 if name == site.leader.name else 2)
    site.cluster.run(1500)
    assert {site.round_trips(GET) for _ in range(50)} == {2}


def overwrite_behind_the_leader(site):
    site.cluster.run_until(lambda: site.cluster.leader() not in (None, site.leader))
    assert site.scene.ask(lambda direct: direct.send(0, ("SET", "k", "new"))) == [b"OK"]


def test_a_transaction_that_nobody_confirms_is_executed_anew(site):
    site.ask(("MULTI",), GET)
    site.hold_answer(("EXEC",), GET)
    overwrite_behind_the_leader(site)
    site.cluster.run(1000 * LOST_S + 200)
    assert not site.gateway.confirmer._waits
    site.await_replies()
    assert site.client.replies == [[b"new"], b"new"]


def test_a_restart_hands_over_no_unconfirmed_answer(site):
    site.hold_answer(GET)
    site.scene.restart(30)
    overwrite_behind_the_leader(site)
    site.await_replies()
    assert site.client.replies == [b"new"]


def test_no_read_is_stale_under_faults():
    run = Run(FIRST_SEED)
    confirmed_reads(run)
    assert run.counts["reads_confirmed_by_a_gateway"] > 100


@pytest.mark.long
def test_the_seeds_meet_every_situation_and_gateways_confirm_a_third_of_the_reads():
    counts = Counter()
    for seed in range(FIRST_SEED, FIRST_SEED + SEEDS_PER_GOAL):
        outcome = outcome_of(seed, family="reads")
        assert not outcome.failure
        counts += outcome.counts
        if not (missing := set(READ_GOALS) - set(counts)):
            break
    assert not missing
    assert 3 * counts["reads_confirmed_by_a_gateway"] > counts["reads_are_linearizable"]


@pytest.mark.long
@pytest.mark.parametrize("name", GATEWAY_READ_BUGS)
def test_a_planted_bug_is_found(name):
    first = GATEWAY_READ_BUGS[name].seed
    assert seed_that_finds(name, range(first, first + 30)) is not None
