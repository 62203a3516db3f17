"""The streams of a trunk: their order, their windows, their turns, and malformed frames."""

import ast
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import ProtocolError
from raftkv.resp import trunk_frames as frames
from raftkv.resp.multiplexer import TURN_BYTES, WINDOW_BYTES_MAX, Multiplexer
from raftkv.resp.trunk_frames import CHUNK_BYTES, FIRST_WINDOW_BYTES
from tests.support.repo import GOLDEN

NOISE = random.Random(0).randbytes(1 << 20)


def frame(kind, number=0, value=0):
    return frames.HEADER.pack(kind, number, value)


def data(number, body):
    return frame(frames.DATA, number, len(body)) + body


class Pair:
    """Both ends of a trunk. The streams of `opened` and `accepted` have the same positions."""

    def __init__(self, count=1):
        self.gateway, self.node = Multiplexer(is_gateway=True), Multiplexer(is_gateway=False)
        self.opened = [self.gateway.open() for _ in range(count)]
        self.accepted = self.node.receive(self.gateway.take_output([]))

    def carry(self):
        """Pass on all that can be sent, in one direction and then in the other."""
        for sender, receiver in ((self.node, self.gateway), (self.gateway, self.node)):
            while sender.has_output:
                receiver.receive(sender.take_output([]))

    def download(self, flow):
        """Read until the node has nothing more; return the data and the number of round trips."""
        parts, round_trips = [], 0
        while self.node.has_output or self.gateway.has_output or flow.inbox:
            while flow.inbox:
                parts.append(self.gateway.read(flow))
            self.node.receive(self.gateway.take_output([]))
            while self.node.has_output:
                self.gateway.receive(self.node.take_output([]))
            round_trips += 1
        return b"".join(parts), round_trips


class End:
    """One end in the property test, with all that its streams have written and read."""

    def __init__(self, multiplexer, flows):
        self.multiplexer, self.flows = multiplexer, flows
        self.written = [bytearray() for _ in flows]
        self.read = [bytearray() for _ in flows]
        self.was_reset = [False] * len(flows)
        self.wire = bytearray()

    def act(self, action, index, size, peer):
        multiplexer, flow = self.multiplexer, self.flows[index]
        if action in ("write", "write_parts"):
            body = NOISE[size % 251 :][:size]
            self.written[index] += b"" if flow.last_frame else body
            parts = body if action == "write" else [body[:7], b"", memoryview(body)[7:]]
            getattr(multiplexer, action)(flow, parts)
        elif action == "read":
            self.read[index] += multiplexer.read(flow)
        elif action == "congest":
            multiplexer.set_congested(is_congested=bool(size % 2))
        elif action == "send":
            self.wire += multiplexer.take_output([])
            peer.multiplexer.receive(bytes(self.wire[:size]))
            del self.wire[:size]
        else:
            self.was_reset[index] |= action == "reset"
            getattr(multiplexer, action)(flow)

    def settle(self, peer):
        """Send and read all that is possible; return whether there was anything."""
        self.multiplexer.set_congested(is_congested=False)
        is_busy = any((self.multiplexer.has_output, self.wire, *(one.inbox for one in self.flows)))
        self.act("send", 0, 1 << 30, peer)
        for index in range(len(self.flows)):
            self.act("read", index, 0, peer)
        return is_busy


ACTIONS = [*["write", "write_parts", "send", "read"] * 4, "congest", "end", "close", "reset"]
SIZES = st.integers(0, 40) | st.sampled_from([CHUNK_BYTES, FIRST_WINDOW_BYTES, 70_001, 600_000])
STEPS = st.tuples(st.booleans(), st.sampled_from(ACTIONS), st.integers(0, 2), SIZES)


@given(st.lists(STEPS, max_size=60))
def test_each_stream_delivers_its_own_bytes_in_order_and_within_its_window(steps):
    pair = Pair(3)
    ends = [End(pair.gateway, pair.opened), End(pair.node, pair.accepted)]
    for side, action, index, size in steps:
        ends[side].act(action, index, size, ends[not side])
        assert all(len(one.inbox) <= one.window for one in pair.opened + pair.accepted)
    while ends[0].settle(ends[1]) | ends[1].settle(ends[0]):
        pass
    for sender, receiver in (ends, ends[::-1]):
        for index, (written, read) in enumerate(zip(sender.written, receiver.read, strict=True)):
            flow = receiver.flows[index]
            assert written.startswith(read)
            if not (sender.was_reset[index] or flow.last_frame == frames.CLOSE):
                assert len(read) == len(written)
                assert flow.has_end == bool(sender.flows[index].last_frame)
    assert pair.gateway.flows.keys() == pair.node.flows.keys()


def test_a_reader_that_has_stopped_gets_one_window_and_holds_up_nobody():
    pair = Pair(2)
    pair.node.write(pair.accepted[0], NOISE)
    pair.carry()
    pair.node.write(pair.accepted[1], NOISE)
    assert pair.download(pair.opened[1])[0] == NOISE
    assert len(pair.opened[0].inbox) == FIRST_WINDOW_BYTES


def test_a_window_grows_until_a_round_trip_carries_the_largest():
    pair, count = Pair(), 24
    pair.node.write_parts(pair.accepted[0], [NOISE] * count)
    received, round_trips = pair.download(pair.opened[0])
    assert (len(received), pair.opened[0].window) == (count << 20, WINDOW_BYTES_MAX)
    assert round_trips <= len(received) // WINDOW_BYTES_MAX + 6


def test_the_window_of_a_stream_with_short_replies_stays():
    pair = Pair()
    for _ in range(200):
        pair.node.write(pair.accepted[0], NOISE[:10_000])
        pair.download(pair.opened[0])
    assert pair.opened[0].window == FIRST_WINDOW_BYTES


def test_short_output_goes_first_and_long_output_is_cut_into_chunks():
    pair = Pair(3)
    pair.node.set_congested(is_congested=True)
    for flow, body in zip(pair.accepted, (NOISE, NOISE, b"+OK\r\n"), strict=True):
        pair.node.write(flow, body)
    assert not pair.node.has_output
    pair.node.set_congested(is_congested=False)
    output = pair.node.take_output([])
    assert [one.number for one in pair.gateway.receive(output)] == [3, 2, 1, 1, 1]
    assert len(output) < TURN_BYTES + CHUNK_BYTES


def test_long_output_moves_although_short_output_fills_every_turn():
    pair = Pair(40)
    pair.node.write(pair.accepted[0], NOISE)
    for flow in pair.accepted[1:]:
        pair.node.write(flow, NOISE[:10_000])
    assert pair.opened[0] in pair.gateway.receive(pair.node.take_output([]))


@pytest.mark.parametrize("ending", ["end", "close"])
def test_the_end_of_a_stream_follows_its_data_although_the_reader_has_paused(ending):
    pair = Pair()
    pair.node.write(pair.accepted[0], NOISE)
    getattr(pair.node, ending)(pair.accepted[0])
    pair.carry()
    assert not pair.opened[0].has_end
    assert pair.download(pair.opened[0])[0] == NOISE
    assert (pair.opened[0].has_end, pair.opened[0].is_peer_gone) == (True, ending == "close")


def test_frames_for_a_closed_stream_are_dropped():
    pair = Pair()
    pair.node.reset(pair.accepted[0])
    late = data(1, b"late") + frame(frames.CREDIT, 1, 5) + frame(frames.CLOSE, 1)
    assert (pair.node.receive(late), pair.node.flows) == ([], {})


def test_a_retired_trunk_closes_new_streams_and_keeps_the_others():
    pair = Pair()
    pair.node.retire()
    late = pair.gateway.open()
    pair.gateway.write(late, b"request")
    assert pair.node.receive(pair.gateway.take_output([])) == []
    pair.carry()
    assert (pair.gateway.is_retired, late.is_peer_gone, [*pair.gateway.flows]) == (True, True, [1])


@pytest.mark.parametrize(
    ("received", "problem"),
    [
        (data(1, bytes(CHUNK_BYTES)) * 4 + data(1, b"x"), "beyond its window"),
        (frame(frames.END, 1) + data(1, b"x"), "beyond its end"),
        (frame(frames.DATA, 1, CHUNK_BYTES + 1), "declares 65537 bytes"),
        (frame(frames.DATA, 1, 0), "declares 0 bytes"),
        (data(2, b"x"), "stream 2 is not open"),
        (data(0, b"x"), "names no stream"),
        (frame(frames.OPEN, 1), "stream 1 has got a frame of kind 2"),
        (frame(frames.CLOSE, 1) + frame(frames.OPEN, 1), "stream 1 is not open"),
        (frame(frames.RETIRE), "names no stream"),
        (frame(77, 1), "kind 77"),
        (b"*1\r\n$4\r\nPING\r\n", "kind 42"),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_a_node_refuses_a_malformed_frame(received, problem):
    with pytest.raises(ProtocolError, match=problem):
        Pair().node.receive(received)


def test_a_gateway_refuses_a_stream_that_the_node_opens():
    with pytest.raises(ProtocolError, match="stream 2 is not open"):
        Pair().gateway.receive(frame(frames.OPEN, 2))


def exchange():
    """Return what each end sends in a conversation that has every kind of frame."""
    gateway, node = Multiplexer(is_gateway=True), Multiplexer(is_gateway=False)
    first, second = gateway.open(), gateway.open()
    gateway.write(first, b"GET k\r\n")
    gateway.end(first)
    second.credit = 2
    gateway.write(second, b"PING\r\n")
    gateway.ping()
    request = gateway.take_output([])
    accepted = node.receive(request)
    assert [node.read(node.flows[number]) for number in (1, 2)] == [b"GET k\r\n", b"PI"]
    node.write(accepted[0], b"$-1\r\n")
    node.close(accepted[0])
    node.retire()
    reply = node.take_output([])
    gateway.receive(reply)
    assert (gateway.read(first), first.is_peer_gone, gateway.is_retired) == (b"$-1\r\n", True, True)
    return {"gateway": request, "node": reply}


def test_the_frames_of_protocol_8_keep_their_format():
    assert exchange() == ast.literal_eval((GOLDEN / "gateway-trunk-v8.txt").read_text())
    assert (CHUNK_BYTES, FIRST_WINDOW_BYTES) == (65_536, 262_144)


def test_a_burst_of_long_replies_is_finished_one_by_one():
    """A gateway keeps each answer until it is whole, so equal turns would fill its memory."""
    pair, size, peak = Pair(60), 250_000, 0
    for flow in pair.accepted:
        pair.node.write(flow, NOISE[:size])
    while pair.node.has_output:
        pair.gateway.receive(pair.node.take_output([]))
        peak = max(peak, sum(len(one.inbox) % size for one in pair.opened))
    assert peak < 60 * size / 5


def test_a_later_reply_moves_beside_an_earlier_long_one():
    pair = Pair(2)
    pair.accepted[0].credit = pair.opened[0].window = WINDOW_BYTES_MAX
    pair.node.write_parts(pair.accepted[0], [NOISE] * 4)
    pair.node.write(pair.accepted[1], NOISE[:100_000])
    for _ in range(4):
        pair.gateway.receive(pair.node.take_output([]))
    assert len(pair.opened[1].inbox) == 100_000


def test_the_long_output_of_another_lane_does_not_wait_for_a_burst():
    pair = Pair(101)
    pair.node._lane_of = lambda flow: flow is pair.accepted[-1]
    for flow in pair.accepted:
        pair.node.write(flow, NOISE[:FIRST_WINDOW_BYTES])
    for _ in range(2):
        pair.gateway.receive(pair.node.take_output([]))
    assert len(pair.opened[-1].inbox) == FIRST_WINDOW_BYTES
