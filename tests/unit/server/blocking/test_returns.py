"""A former leader has a pop undone by the next one, at most once."""

import copy

import msgspec
import pytest

from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.cluster_version import OLDEST_SERVED
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.seams import DISK_FULL, LEADERSHIP_LOST
from raftkv.server.blocking.returns import encode_return
from raftkv.server.forwarding.forward_frames import decode_origin, encode_origin
from raftkv.types.peer_frames import PEER_RETURN
from tests.support.repo import GOLDEN
from tests.support.server.harness import FrontEnds
from tests.support.server.requests import ask

_, *_LINES = (GOLDEN / "peer-return-v9.txt").read_text().splitlines()
FRAME, BATCH, ORIGIN_FRAME = map(bytes.fromhex, _LINES)
ORIGIN = (Opcode.LIST_POP_FIRST, 0, b"k", 0, 0, 0)


def deposed(add="RPUSH k a", pop="BLPOP k 0"):
    """Return nodes of which n1 has applied a pop too late, and has asked n2 to undo it."""
    nodes = FrontEnds()
    first = nodes["n1"]
    ask(first, add)
    first.client().send(pop)
    ((commands, run),) = first.replica.proposed
    heir = run.heir
    first.replica.fail_all(LEADERSHIP_LOST)
    nodes.lead("n2")
    heir.resolve(first.shared.apply(commands))
    first.replica.end_turn()
    return nodes


def wait(node, seconds=3):
    for _ in range(seconds):
        node.service.peers.returns.tick(node.clock.now_ms() + 1000)
        node.replica.end_turn()


def losses(node):
    return [name for name, _ in node.observer.events].count("pop_not_returned")


@pytest.mark.parametrize(
    ("add", "pop", "show"),
    [
        ("RPUSH k a b", "BRPOP k 0", "LRANGE k 0 -1"),
        ("RPUSH k a b", "BLMPOP 0 1 k LEFT COUNT 2", "LRANGE k 0 -1"),
        ("ZADD k 1 a inf b", "BZPOPMAX k 0", "ZRANGE k 0 -1"),
        ("ZADD k 1 a 2 b", "BZMPOP 0 1 k MIN COUNT 2", "ZRANGE k 0 -1"),
    ],
)
def test_the_leader_ignores_the_copies_of_a_return(add, pop, show):
    nodes = deposed(add, pop)
    wait(nodes["n1"])
    assert len(nodes["n2"].replica.proposed) == 1
    nodes.turn()
    assert ask(nodes["n2"], show) == [[b"a", b"b"]]


def test_a_sender_may_restart_with_its_clock_set_back():
    leader = FrontEnds()["n1"]
    before, after = ((wall_ms << 20) + 1 for wall_ms in (7_200_000, 3_600_000))
    numbers = (before, after, after, before, after + 1, after)
    for number in numbers:
        body = encode_return(leader.replica.term, number, (0, *ORIGIN, b"a"))
        leader.listener.received("n2", PEER_RETURN, body)
    markers = [commands[0][1] for commands, _ in leader.replica.proposed]
    assert markers == [b"n2 return %d" % number for number in (before, after, after + 1)]


def test_a_return_that_the_leader_refused_is_sent_again():
    nodes = deposed()
    nodes["n2"].replica.fail_all(DISK_FULL)
    wait(nodes["n1"])
    assert ask(nodes["n2"], "LLEN k") == [1]


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_an_uncertain_return_is_repeated_only_if_the_log_rules_it_out(has_snapshot):
    nodes = deposed()
    first = nodes["n1"]
    nodes["n2"].replica.fail_all(LEADERSHIP_LOST)
    wait(first)
    nodes.lead("n3")
    wait(first)
    assert nodes["n2"].replica.proposed == nodes["n3"].replica.proposed == []
    if has_snapshot:
        first.shared.store = copy.copy(first.shared.store)
    first.replica.applied_term = first.replica.term
    wait(first)
    assert (ask(nodes["n3"], "LLEN k"), losses(first)) == ([1 - has_snapshot], has_snapshot)


def test_the_frame_and_its_entry_keep_their_format():
    assert encode_return(1, 7, (Opcode.POP_RETURN, *ORIGIN, b"a")) == FRAME
    leader = FrontEnds()["n1"]
    leader.listener.received(
        "n2", PEER_RETURN, encode_return(leader.replica.term, 7, (0, *ORIGIN, b"a"))
    )
    ((commands, _),) = leader.replica.proposed
    assert encode_batch(0, 0, 0, commands) == BATCH


def test_the_origin_of_a_forwarded_pop_keeps_its_format():
    assert (encode_origin(7, ORIGIN), decode_origin(ORIGIN_FRAME)) == (ORIGIN_FRAME, (7, ORIGIN))
    with pytest.raises(ValueError, match="origin"):
        decode_origin(ORIGIN_FRAME[:-1])


@pytest.mark.parametrize("fault", ["truncated", "no element", "other term", "version"])
def test_the_leader_proposes_nothing_for_a_wrong_frame(fault):
    leader = FrontEnds()["n1"]
    term = leader.replica.term + (fault == "other term")
    body = msgspec.msgpack.encode((term, 7, ORIGIN, [] if fault == "no element" else [b"a"]))
    if fault == "version":
        leader.shared.store._keyspace.cluster_version = OLDEST_SERVED
    leader.listener.received("n2", PEER_RETURN, body[:-1] if fault == "truncated" else body)
    assert not leader.replica.proposed
