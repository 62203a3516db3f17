"""The promises of `server.ports.Replica`, kept by the real replica and by `FakeReplica`.

The server's unit tests run on the fake. The real replicas here run in the simulator.
"""

from __future__ import annotations

import inspect

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.settings import SettingOrigin
from raftkv.seams import NOT_LEADER
from raftkv.server import ports
from raftkv.types import Configuration, Role
from tests.support.kv.commands import parsed
from tests.support.replica.fakes import FakeCompletion
from tests.support.server.fake_replica import FakeReplica, SharedStore, members
from tests.support.sim.cluster import SimCluster

GET, SET, KEYS = parsed("GET k"), parsed("SET k v"), parsed("KEYS *")


class Replicas:
    """A leader and a follower of three members."""

    def ask(self, method, *arguments, **options):
        """Call a method that takes a completion, and return its results or its failure."""
        completion = FakeCompletion()
        method(*arguments, completion, **options)
        self.settle()
        return completion.answer

    def write(self, *lines):
        return self.ask(self.leader.writes.propose, [parsed(line) for line in lines])


class Fake(Replicas):
    def __init__(self):
        shared, configuration = SharedStore(), Configuration("c" * 32, members([1, 2, 3]))
        self.leader, self.follower = (FakeReplica(shared, configuration, n) for n in ("n1", "n2"))
        for replica in shared.replicas:
            replica.lead("n1")

    def settle(self):
        for replica in (self.leader, self.follower):
            replica.turn()
            replica.answer_indexed()

    def restart_follower_alone(self):
        self.follower.lead(None)
        self.follower.stale_ms = None


class Real(Replicas):
    def __init__(self):
        self._cluster = cluster = SimCluster(2)
        cluster.start()
        cluster.run_until(cluster.converged)
        self.leader = cluster.leader().replica
        self._node = next(one for one in cluster.nodes.values() if one is not cluster.leader())
        cluster.run_until(lambda: self.follower.store.cluster_version == cluster_version.NEWEST)

    @property
    def follower(self):
        return self._node.replica

    def settle(self):
        self._cluster.run(300)

    def restart_follower_alone(self):
        for node in self._cluster.nodes.values():
            node.crash(power_cut=False)
        self._node.start()


class Listener:
    """Records the callbacks of a replica."""

    def __init__(self):
        self.calls = []

    def __getattr__(self, name):
        return lambda *arguments: self.calls.append((name, *arguments))


@pytest.fixture(params=[Fake, Real])
def replicas(request):
    return request.param()


def test_every_member_of_the_ports_exists_and_takes_their_arguments(replicas):
    leader = replicas.leader
    parts = {
        ports.Replica: leader,
        ports.Reads: leader.reads,
        ports.Writes: leader.writes,
        ports.Snapshots: leader.snapshots,
        ports.ClusterControl: leader.cluster,
        ports.Store: leader.store,
    }
    # The fake has no files; backups are tested on real replicas only.
    lacking = {"backups"} if isinstance(replicas, Fake) else set()
    for port, part in parts.items():
        names = {*dir(port), *port.__annotations__} - lacking
        for name in (one for one in names if one[0] != "_"):
            assert hasattr(part, name), name
            if inspect.isfunction(method := getattr(port, name, None)):
                wanted = inspect.getfullargspec(method)
                signature = inspect.signature(getattr(part, name))
                signature.bind(*wanted.args[1:], **dict.fromkeys(wanted.kwonlyargs))


def test_proposals_complete_later_in_order_with_a_result_for_each_command(replicas):
    first, second = FakeCompletion(), FakeCompletion()
    replicas.leader.writes.propose([GET, SET, parsed("INCR k")], first)
    replicas.leader.writes.propose([parsed("APPEND k w"), GET], second)
    assert not first.answers
    assert replicas.leader.reads.read_stale(GET) is None
    replicas.settle()
    assert first.answer == [None, "OK", ErrorReply("ERR value is not an integer or out of range")]
    assert second.answer == [2, b"vw"]


def test_every_kind_of_read_sees_a_completed_write(replicas):
    replicas.write("SET k v")
    leader, follower = replicas.leader.reads, replicas.follower.reads
    for read in (leader.read, leader.read_leased, leader.read_covered, follower.read_by_index):
        assert replicas.ask(read, [GET, GET]) == [b"v", b"v"]
    assert replicas.ask(leader.read_sliced, KEYS, linearizable=True) == [[b"k"]]
    assert replicas.ask(follower.read_sliced, KEYS, linearizable=False) == [[b"k"]]
    assert replicas.ask(follower.read_in_turn, GET, bound_ms=None, sliced=False) == [b"v"]
    assert follower.read_stale(GET) == follower.read_local(GET, 60_000, 0) == b"v"


@pytest.mark.parametrize("name", ["propose", "read", "read_leased", "read_covered", "read_sliced"])
def test_a_follower_refuses_the_work_of_a_leader_at_once(replicas, name):
    follower, completion = replicas.follower, FakeCompletion()
    if name == "propose":
        follower.writes.propose([SET], completion)
    elif name == "read_sliced":
        follower.reads.read_sliced(KEYS, completion, linearizable=True)
    else:
        getattr(follower.reads, name)([GET], completion)
    assert completion.answers == [NOT_LEADER]
    replicas.settle()
    assert replicas.leader.held(b"k") is None


def test_a_token_names_the_applied_entry_and_is_awaited(replicas):
    replicas.write("SET k v")
    term, index = replicas.leader.applied_term, replicas.leader.store.applied_index
    reads, later = replicas.follower.reads, FakeCompletion()
    assert replicas.ask(reads.take_token, ask=True) == [b"%d/%d" % (term, index)]
    assert replicas.ask(reads.await_token, term, index) == ["OK"]
    assert reads.read_local(GET, None, index + 1) == ErrorReply("NOTAPPLIED behind the token")
    reads.await_token(term, index + 1, later)
    assert not later.answers
    replicas.write("DEL k")
    assert later.answers == [["OK"]]


def test_a_node_that_never_saw_a_leader_refuses_bounded_reads(replicas):
    replicas.restart_follower_alone()
    reads = replicas.follower.reads
    assert not replicas.follower.has_leader
    assert not reads.can_read_by_index
    assert reads.read_local(GET, 60_000, 0) == ErrorReply("NOTAPPLIED stale unknown")
    assert reads.local_refusal(None, 0) is None


def test_an_awaited_key_is_ready_once(replicas):
    reads = replicas.leader.reads
    reads.await_keys({b"jobs"})
    replicas.write("RPUSH jobs a", "RPUSH other a")
    assert [list(reads.take_ready()) for _ in range(2)] == [[b"jobs"], []]


def test_the_messages_of_a_script_reach_the_listener_before_the_turn_ends(replicas):
    turn_off = (int(Opcode.CONFIGURE), int(SettingOrigin.RUN_TIME), b"durable-pubsub", b"no")
    replicas.ask(replicas.leader.writes.propose, [turn_off])
    replicas.leader.listener = listener = Listener()
    replicas.write("EVAL 'redis.call(unpack(ARGV))' 0 PUBLISH c m")
    position = listener.calls.index(("publish", [[b"PUBLISH", b"c", b"m"]]))
    assert listener.calls[position + 1] == ("turn_ended",)


def test_an_entry_without_forwards_is_not_reported_as_one(replicas):
    replicas.follower.listener = listener = Listener()
    replicas.write("SET k v")
    assert {name for name, *_ in listener.calls} == {"turn_ended"}


def test_a_snapshot_completes_with_the_index_that_the_status_shows(replicas):
    replicas.write("SET k v")
    written = replicas.leader.store.applied_index
    (index,) = replicas.ask(replicas.leader.snapshots.take)
    assert written <= index == replicas.leader.status().snapshot_index


def test_the_status_agrees_with_the_properties(replicas):
    replicas.write("SET k v")
    for replica, role in ((replicas.leader, Role.LEADER), (replicas.follower, Role.FOLLOWER)):
        status = replica.status()
        assert (status.role, replica.is_leader) == (role, role is Role.LEADER)
        assert status.leader_id == replica.leader.id == replicas.leader.node_id
        assert (status.term, status.applied_index) == (replica.term, replica.store.applied_index)
        assert status.keys == 1
        assert replica.accepting
        assert not replica.dataset_is_full
