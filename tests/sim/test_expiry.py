"""No linearizable read returns what has expired, however long ago the last entry was."""

import pytest

from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.replica.clock.batch_clock import TICK_INTERVAL_MS
from raftkv.replica.reads.expiry import CANNOT_EXPIRE
from raftkv.seams import NOT_LEADER, READ_TIMEOUT
from raftkv.types import Index
from tests.support.kv.commands import grant, leased_set, parsed, set_to
from tests.support.sim.cluster import SimCompletion
from tests.support.sim.faults.stalls import stall
from tests.support.sim.healthy_cluster import call, follower_of, healthy, leader_of, submit

TTL_MS = 1000
GET, STAYS = parsed("GET token"), parsed("GET stays")
EXPIRING = [GET, parsed("HGET hash f")]
LEVELS = ["read", "read_leased", "read_covered", "read_by_index"]


@pytest.fixture
def cluster():
    cluster = healthy(seed=2)
    cluster.run(200)
    lines = ["SET token x PX 1000", "HSET hash f x g y", "HPEXPIRE hash 1000 FIELDS 1 f"]
    writes = [
        *map(parsed, lines),
        parsed("SET stays x"),
        grant(7, TTL_MS),
        leased_set(7, b"l", b"x"),
    ]
    call(cluster, leader_of(cluster).replica.writes.propose, writes)
    return cluster


def reader(cluster, level):
    node = follower_of(cluster) if level == "read_by_index" else leader_of(cluster)
    return getattr(node.replica.reads, level)


def fill_disks(cluster):
    """Let no entry be logged until the returned function is called."""
    for node in cluster.nodes.values():
        node.disk.capacity_bytes = 0
    # The first leader hands over if its disk fills before the others.
    while (leader := cluster.leader()) is None or leader.replica._core.takes_entries:
        if leader is not None:
            call(cluster, leader.replica.writes.propose, [set_to(b"x" * 60_000)])
        cluster.run(1)

    def free():
        for node in cluster.nodes.values():
            node.disk.capacity_bytes = 1 << 40

    return free


def pass_deadline_without_entry(cluster):
    """Let the deadline pass; the leader logs no time until the returned function is called."""
    clock = leader_of(cluster).replica.writes.clock
    clock.next_tick_ms = lambda _store: None
    cluster.run(TTL_MS + 100)
    return lambda: delattr(clock, "next_tick_ms")


@pytest.mark.parametrize("level", LEVELS)
def test_a_read_waits_for_the_entry_that_expires_its_key_and_others_do_not(cluster, level):
    resume = pass_deadline_without_entry(cluster)
    read = reader(cluster, level)
    late, other = submit(read, [STAYS, *EXPIRING, parsed("GET l")]), submit(read, [STAYS])
    cluster.run(100)
    assert (late, other) == ([], [[b"x"]])
    resume()
    cluster.run_until(lambda: late)
    assert late == [[b"x", None, None, None]]


def test_a_clients_later_reads_stay_behind_the_one_that_waits(cluster):
    resume = pass_deadline_without_entry(cluster)
    answers = []
    for request in (GET, STAYS):
        slot = SimCompletion(lambda results, _failure: answers.extend(results))
        slot.asker = answers
        leader_of(cluster).replica.reads.read([request], slot)
    cluster.run(100)
    resume()
    cluster.run_until(lambda: len(answers) == 2)
    assert answers == [None, b"x"]


@pytest.mark.parametrize("fault", ["restart of all", "loss of the majority"])
def test_the_first_read_after_an_outage_does_not_see_an_expired_key(cluster, fault):
    leader = leader_of(cluster)
    away = [one for one in cluster.nodes.values() if one is not leader or fault == "restart of all"]
    for node in away:
        node.crash(power_cut=False)
    cluster.run(3000)
    answers = []

    def read_as_new_leader(node):
        if node.replica.is_leader and not answers:
            answers.append(submit(node.replica.reads.read, [*EXPIRING, parsed("GET l")]))

    cluster.turn_listeners.append(read_as_new_leader)
    for node in away:
        node.start()
    cluster.run_until(lambda: answers and answers[0])
    # Lease time pauses without a leader.
    assert answers == [[[None, None, b"x"]]]


def test_the_first_read_after_a_long_command_does_not_see_an_expired_key(cluster):
    leader = leader_of(cluster)
    stall(leader, 3000)
    cluster.run(2999)
    answer = call(cluster, leader.replica.reads.read, [*EXPIRING, parsed("GET l")])
    assert answer == [None, None, b"x"]


@pytest.mark.parametrize("level", LEVELS)
def test_a_full_disk_refuses_only_the_reads_that_name_an_expired_key(cluster, level):
    free = fill_disks(cluster)
    cluster.run(TTL_MS + 100)
    read = reader(cluster, level)
    answer = call(cluster, read, [*EXPIRING, parsed("GET l"), STAYS, parsed("DBSIZE")])
    assert answer == [CANNOT_EXPIRE] * 3 + [b"x", 5]
    free()
    cluster.run(1000)
    assert call(cluster, read, EXPIRING) == [None, None]


def test_listings_and_stale_reads_go_on_with_a_full_disk_and_bounded_reads_keep_their_bound(
    cluster,
):
    fill_disks(cluster)
    cluster.run(TTL_MS + 500)
    reads = leader_of(cluster).replica.reads
    keys = call(cluster, lambda slot: reads.read_sliced(parsed("KEYS s*"), slot, linearizable=True))
    assert keys == [[b"stays"]]
    assert b"stays" in call(cluster, reads.read, [parsed("SCAN 0 COUNT 100")])[0][1]
    assert reads.read_stale(GET) == reads.read_local(GET, 5000, Index(0)) == b"x"
    refusal = reads.read_local(GET, 300, Index(0))
    assert isinstance(refusal, ErrorReply)
    assert refusal.message.startswith("NOTAPPLIED stale 1")
    assert call(cluster, lambda slot: reads.read_in_turn(GET, slot, 300, sliced=False)) == [refusal]
    assert reads.read_local(STAYS, 300, Index(0)) == b"x"


@pytest.mark.parametrize("level", LEVELS)
def test_pttl_counts_down_between_entries(cluster, level):
    call(cluster, leader_of(cluster).replica.writes.propose, [parsed("SET ten x PX 10000")])
    began_ms = cluster.world.now_ms
    cluster.run(1900)
    sent_ms = cluster.world.now_ms - began_ms
    (left_ms,) = call(cluster, reader(cluster, level), [parsed("PTTL ten")])
    assert -30 <= left_ms - (10_000 - sent_ms) <= 1


def test_a_waiting_read_is_sent_on_when_the_leader_is_deposed(cluster):
    cluster.run(TTL_MS - 50)
    leader = leader_of(cluster)
    for node in cluster.nodes.values():
        if node is not leader:
            node.crash(power_cut=False)
    cluster.run(60)
    assert call(cluster, leader.replica.reads.read_leased, [GET]) == NOT_LEADER


def test_a_waiting_read_times_out(cluster):
    pass_deadline_without_entry(cluster)
    assert call(cluster, leader_of(cluster).replica.reads.read, [GET]) == READ_TIMEOUT


def test_a_waiting_read_does_not_wait_for_the_interval_between_empty_batches(cluster):
    leader = leader_of(cluster)
    call(cluster, leader.replica.writes.propose, [parsed("SET brief x PX 100")])
    clock, store = leader.replica.writes.clock, leader.replica.store
    cluster.run(
        store.status.next_deadline_ms - clock.read(leader.clock.now_ms(), store).log_time_ms - 3
    )
    submit(leader.replica.writes.propose, [set_to(b"the last entry before the deadline")])
    cluster.run(4)
    answers = submit(leader.replica.reads.read_leased, [parsed("GET brief")])
    cluster.run(TICK_INTERVAL_MS - 4)
    assert answers == [[None]]
