"""Eviction in a simulated cluster: the frames between nodes, and writes that wait for room."""

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import ProtocolError
from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.kv.state.system import caches
from raftkv.replica.caches import frames
from raftkv.replica.caches.evictor import Evictor
from raftkv.replica.writes import headroom
from raftkv.seams import NOT_LEADER, READ_TIMEOUT, SHUTTING_DOWN
from tests.support.repo import GOLDEN
from tests.support.sim.healthy_cluster import call, follower_of, healthy, leader_of, submit

SET, GET = int(Opcode.SET), int(Opcode.GET)
VALUE = bytes(20_000)


@pytest.fixture
def cluster(monkeypatch):
    """Has room for nine values, and headroom for as many."""
    monkeypatch.setattr(caches, "HEADROOM_BYTES", 200_000)
    monkeypatch.setattr(headroom, "_SHARED_BYTES", 100_000)
    monkeypatch.setattr(headroom, "_RESERVED_BYTES", 50_000)
    cluster = healthy(2, limits=Limits(maxmemory=200_000, wal_segment_bytes=1 << 21))
    cluster.run(500)
    rule = (int(Opcode.CACHE_ADD), 0, b"c", 1 << 30)
    assert call(cluster, leader_of(cluster).replica.writes.propose, [rule]) == ["OK"]
    return cluster


def flood(cluster, count=60, prefix=b"c"):
    propose = leader_of(cluster).replica.writes.propose
    return [submit(propose, [(SET, b"%s%d" % (prefix, n), VALUE)]) for n in range(count)]


@pytest.mark.parametrize(("job", "keys"), [(b"", 9), (VALUE, 8)], ids=["small", "large"])
def test_a_flood_waits_for_eviction_and_jobs_pass_it(cluster, job, keys):
    answers = flood(cluster)
    assert call(cluster, leader_of(cluster).replica.writes.propose, [(SET, b"job", job)]) == ["OK"]
    assert not answers[-1]
    cluster.run(2000)
    assert answers == [[["OK"]]] * 60
    for status in (node.replica.status() for node in cluster.nodes.values()):
        assert (status.caches[0].keys, status.evicted_keys, status.warnings) == (
            keys,
            60 - keys,
            (),
        )


def test_a_value_larger_than_the_headroom_gets_no_other_write_refused(cluster):
    replica = leader_of(cluster).replica
    refusing = []
    cluster.turn_listeners.append(lambda node: refusing.append(node.replica.dataset_is_full))
    submit(replica.writes.propose, [(SET, b"c", bytes(500_000))])
    assert call(cluster, replica.writes.propose, [(SET, b"job", b"")]) == ["OK"]
    assert {*refusing} == {False}


@pytest.mark.parametrize("maxmemory", [b"0", b"200000"])
def test_a_key_that_always_has_a_write_in_flight_is_evicted(cluster, maxmemory):
    replica = leader_of(cluster).replica
    propose = replica.writes.propose
    limit = (int(Opcode.CONFIGURE), 1, b"maxmemory", maxmemory)
    call(cluster, propose, [limit, (int(Opcode.CACHE_ADD), 0, b"c", 1024)])

    class Writer:
        count = 0

        def resolve(self, _results):
            self.count += 1
            propose([(SET, b"c", bytes(2000))], self)

    writer = Writer()
    writer.resolve(None)
    cluster.run_until(lambda: writer.count > 30)
    assert replica.store.caches.evicted_total


def test_a_flood_of_other_data_is_refused(cluster):
    answers = flood(cluster, prefix=b"job")
    cluster.run(1000)
    assert answers[-1] == [[ErrorReply(OUT_OF_MEMORY)]]
    assert "maxmemory reached" in follower_of(cluster).replica.status().maxmemory_warning


def test_a_clients_small_request_stays_behind_its_waiting_one(cluster):
    class Client(list):
        resolve = list.extend

    flood(cluster)
    client = Client()
    for command in ((SET, b"c", VALUE), (GET, b"c")):
        leader_of(cluster).replica.writes.propose([command], client)
    cluster.run(2000)
    assert client == ["OK", VALUE]


@pytest.mark.parametrize("failure", [READ_TIMEOUT, SHUTTING_DOWN, NOT_LEADER])
def test_a_write_that_finds_no_room_fails_definitely(cluster, monkeypatch, failure):
    monkeypatch.setattr(Evictor, "turn", lambda *_: False)
    answers, leader = flood(cluster), leader_of(cluster)
    if failure is SHUTTING_DOWN:
        leader.replica.drain()
    if failure is NOT_LEADER:
        for node in cluster.nodes.values():
            if node is not leader:
                node.crash(power_cut=False)
    cluster.run_until(lambda: all(answers))
    assert answers[-1] == [failure]


def test_a_timeout_spares_the_clients_that_came_later(cluster, monkeypatch):
    monkeypatch.setattr(Evictor, "turn", lambda *_: False)
    answers = flood(cluster)
    cluster.run(500)
    later = flood(cluster, 1)
    cluster.run_until(lambda: all(answers))
    assert later == [[]]


def test_a_job_that_arrives_during_a_pause_does_not_wait_for_the_flood(cluster, monkeypatch):
    monkeypatch.setattr(Evictor, "turn", lambda *_: False)
    flood(cluster)
    writes = leader_of(cluster).replica.writes
    writes.headroom.is_paused = True
    assert call(cluster, writes.propose, [(SET, b"job", b"")]) == ["OK"]


def test_a_read_on_a_follower_protects_its_key(cluster):
    flood(cluster, 9)
    cluster.run(300)
    store = follower_of(cluster).replica.store
    assert store.execute((GET, b"c0")) == VALUE
    cluster.run(300)
    flood(cluster, 1, b"cc")
    cluster.run(300)
    assert store.execute_all([(GET, b"c0"), (GET, b"c1")]) == [VALUE, None]


def test_the_frames_keep_their_format():
    bodies = [*map(bytes.fromhex, (GOLDEN / "peer-caches-v5.txt").read_text().splitlines()[1:])]
    expected = [frames.ReadKeys([b"c:1", b"c:2"]), frames.Usage(70_000, {b"c:": (900, 3)})]
    assert [*map(frames.decode, bodies)] == expected
    assert [*map(frames.encode, expected)] == bodies
    with pytest.raises(ProtocolError):
        frames.decode(bodies[1][:-1])
