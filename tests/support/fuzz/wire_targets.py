"""Fuzz targets for network input: client requests, links, Raft messages and forwards."""

from __future__ import annotations

import ast
import contextlib
import io
import struct
from typing import Any

import msgspec

from raftkv.admin.peer_reports import ORIGINS_MAX, ReportResponse
from raftkv.admin.sample_exchange import SampleRequest, SampleResponse
from raftkv.admin.samples import SERIES_MAX
from raftkv.client.topology import Route
from raftkv.client.watching import WatchState
from raftkv.encoding.framing import HEADER_SIZE, encode_frame
from raftkv.engine import messages
from raftkv.errors import ProtocolError, RequestError
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.saved_state import decode_state
from raftkv.gateway.resume.session_pool import SessionPool
from raftkv.replica.cluster import fitness
from raftkv.replica.memory.capacity import decode_capacity, encode_capacity
from raftkv.replica.snapshots import corruption_check, transfer
from raftkv.resp import trunk_frames
from raftkv.resp.multiplexer import WINDOW_BYTES_MAX, Multiplexer
from raftkv.resp.parser import LINE_BYTES_MAX, RequestParser
from raftkv.resp.scanner import scan_requests
from raftkv.server.forwarding.forward_frames import decode_replies, decode_reply
from raftkv.transport.frames import FrameDecoder
from raftkv.transport.handshake import (
    HANDSHAKE_BODY_BYTES_MAX,
    KIND_CHALLENGE,
    KIND_HELLO,
    PROOF_SIZE,
    Handshake,
    HandshakeState,
    LocalHello,
    LocalIdentity,
    Side,
)
from raftkv.types import NodeId
from raftkv.types.peer_frames import (
    PEER_FORWARD,
    PEER_FORWARD_REPLIES,
    PEER_FORWARD_REPLY,
    PEER_FORWARDS,
    PEER_PUBLISH,
)
from tests.support.cluster.wire import encode
from tests.support.fuzz.target import Script, Target, chunks, signed, some
from tests.support.observe.exchanges import Network
from tests.support.repo import GOLDEN
from tests.support.server.harness import FrontEnds

# ------------------------------------------------------------------------ RESP

REQUEST_BYTES_MAX = 1000
ARGUMENTS_MAX = 100
# hiredis also accepts these string and array types as arguments.
_LENIENT = set(b"+=(~>|")


def _parse(data: bytes, size: int) -> tuple[list[list[bytes]], str | None]:
    parser = RequestParser(request_bytes_max=REQUEST_BYTES_MAX, request_arguments_max=ARGUMENTS_MAX)
    requests: list[list[bytes]] = []
    for chunk in chunks(data, size):
        was_refused = parser.error is not None
        found = parser.parse(chunk)
        assert not (was_refused and found), "requests behind an error"
        requests += found
    return requests, parser.error


def check_scanner(text: bytes) -> None:
    """What the scanner accepts, the state machine must read alike and completely."""
    requests = scan_requests(text, ARGUMENTS_MAX)
    if requests is not None:
        parser = RequestParser(request_bytes_max=len(text), request_arguments_max=ARGUMENTS_MAX)
        # Single bytes never take a fast path.
        assert [one for byte in text for one in parser.parse(bytes([byte]))] == requests
        assert not parser.carried


def run_requests(data: bytes) -> None:
    """Arbitrary client bytes must parse alike whole and in chunks, and respect the limits."""
    size, text = (data[0], data[1:]) if data else (0, b"")
    check_scanner(text)
    requests, error = _parse(text, size)
    for request in requests:
        assert request
        assert len(request) <= max(ARGUMENTS_MAX, LINE_BYTES_MAX // 2)
        assert all(type(word) is bytes for word in request)
        assert sum(map(len, request)) <= max(REQUEST_BYTES_MAX, LINE_BYTES_MAX)
    assert error is None or error.startswith("Protocol error: ")
    if not _LENIENT & set(text):
        assert _parse(text, 1) == (requests, error)
        assert _parse(text, 0) == (requests, error)
    # Accepted requests must be accepted again when encoded as a client would.
    written = [one for one in requests if len(one) <= ARGUMENTS_MAX]
    written = [one for one in written if sum(map(len, one)) <= REQUEST_BYTES_MAX]
    assert _parse(b"".join(encode(*one) for one in written), size) == (written, None)


def request_seeds() -> list[bytes]:
    get = encode("GET", "k")
    texts = [
        get * 3,
        encode("SET", b"\r\n$3\r\n*2\r\n", bytes(range(256))),
        b"PING\r\n" + get + b"SET 'a b' \"c\\x41\\n\"\r\n",
        b"*0\r\n*-1\r\n" + get,
        b"*2\r\n$3\r\nGET\r\n$99999999999\r\n",
        b"*1\r\n" * 20,
        b"*3\r\n$3\r\nSET\r\n$600\r\n" + b"x" * 600 + b"\r\n$600\r\n",
    ]
    return [bytes((size,)) + text for text in texts for size in (0, 1, 7)]


# ---------------------------------------------------------------------- frames

BODY_BYTES_MAX = 4096


def run_frames(data: bytes) -> None:
    """An arbitrary peer stream must yield only whole, verified frames, with bounded buffering."""
    script = Script(data)
    size, flags = script.number(), script.number()
    stream = script.rest()
    if flags & 1:
        stream = signed(stream)
    decoder = FrameDecoder(BODY_BYTES_MAX)
    frames: list[tuple[int, bytes]] = []
    for chunk in chunks(stream, size):
        was_broken = bool(decoder.broken)
        found = decoder.feed(chunk)
        assert not (was_broken and found), "frames behind a broken one"
        frames += found
        assert decoder.held_bytes <= min(len(stream), HEADER_SIZE + BODY_BYTES_MAX)
    assert all(len(body) <= BODY_BYTES_MAX for _, body in frames)
    again = b"".join(encode_frame(kind, body) for kind, body in frames)
    assert stream.startswith(again)
    assert FrameDecoder(BODY_BYTES_MAX).feed(again) == frames


def frame_seeds() -> list[bytes]:
    stream = encode_frame(1, b"abc") + encode_frame(16, b"") + encode_frame(245, b"x" * 300)
    return [bytes((size, flags)) + stream for size in (0, 1, 100) for flags in (0, 1)]


# ------------------------------------------------------------------- consensus


def run_raft_message(data: bytes) -> None:
    """An arbitrary Raft message must be rejected, or survive a round trip."""
    with contextlib.suppress(ProtocolError):
        message = messages.decode(data)
        assert messages.decode(messages.encode(message)) == message


def raft_messages() -> list[messages.Message]:
    """Return one message of each type."""
    return [
        messages.Append(3, 9, 4, 5, 2, True, [(2, b"\x00abc"), (3, b"\x01")]),
        messages.Heartbeat(3, 9),
        messages.AppendReply(3, 9, False, 7, True),
        messages.RoundReply(3, 9),
        messages.VoteRequest(4, 7, 3, True, True),
        messages.VoteReply(4, True, False, 1 << 41),
        messages.TimeoutNow(4),
        messages.ReadIndexRequest(4, 12),
        messages.ReadIndexReply(4, 12, 7),
        messages.Freshness(4, 9, 7),
        messages.DataQuorum(4, 7),
    ]


def raft_message_seeds() -> list[bytes]:
    return [messages.encode(message) for message in raft_messages()]


def run_snapshot_message(data: bytes) -> None:
    """An arbitrary snapshot message must be rejected, or survive a round trip."""
    with contextlib.suppress(ProtocolError):
        message = transfer.decode(data)
        assert message.term >= 0
        assert message.offset >= 0
        assert transfer.decode(msgspec.msgpack.encode(message)) == message


def snapshot_message_seeds() -> list[bytes]:
    return [
        msgspec.msgpack.encode(transfer.SnapshotChunk(3, "c" * 32, 1000, 10, b"data")),
        msgspec.msgpack.encode(transfer.SnapshotAnswer(3, "c" * 32, 1000)),
    ]


def run_fitness_report(data: bytes) -> None:
    """An arbitrary fitness report must be rejected, or survive a round trip."""
    with contextlib.suppress(ProtocolError):
        report = fitness.decode(data)
        assert fitness.decode(fitness.encode(report)) == report


def fitness_report_seeds() -> list[bytes]:
    return [fitness.encode(fitness.Report(causes, 900, False)) for causes in ((), ("disk", "lua"))]


def run_memory_report(data: bytes) -> None:
    """An arbitrary report of a capacity must be rejected, or survive a round trip."""
    with contextlib.suppress(ProtocolError):
        capacity = decode_capacity(data)
        assert decode_capacity(encode_capacity(capacity)) == capacity


def memory_report_seeds() -> list[bytes]:
    return [*map(encode_capacity, (0, 1 << 27, 1 << 40))]


def run_state_report(data: bytes) -> None:
    """An arbitrary state report must be rejected, or survive a round trip."""
    with contextlib.suppress(ProtocolError):
        report = corruption_check.decode(data)
        assert len(report.state_hash) == (16 if report.index else 0)
        assert len(report.image_hash) == (16 if report.image_index else 0)
        assert corruption_check.decode(msgspec.msgpack.encode(report)) == report


def state_report_seeds() -> list[bytes]:
    return [
        msgspec.msgpack.encode(
            corruption_check.StateReport(9, 7, b"s" * 16, 5, b"i" * 16, 1, True, False)
        ),
        msgspec.msgpack.encode(corruption_check.StateReport(0, 0, b"", 0, b"", 1, False, True)),
    ]


# ------------------------------------------------------------------- handshake

_SECRET = b"0123456789abcdef0123456789abcdef"
_HELLO = LocalHello(
    cluster_id="c" * 32, disk_id="d" * 32, term=7, last_index=9, founding=False, admitted=True
)
_PROVEN = 255  # pseudo frame kind: a hello with a valid proof
_CHALLENGED = 254  # pseudo frame kind: a valid challenge from the other side
_NONCE = bytes(32)


def _local(name: str) -> LocalIdentity:
    return LocalIdentity(
        node_id=NodeId(name),
        secret=_SECRET,
        incarnation=name.encode() * 8,
        hello=lambda: _HELLO,
        is_member=lambda peer: peer in ("n1", "n2", "n3"),
    )


def _challenge() -> bytes:
    opening = Handshake(_local("n3"), b"\x01" * 32, target=NodeId("n2")).start()
    ((_, body),) = FrameDecoder(HANDSHAKE_BODY_BYTES_MAX).feed(opening)
    return body


def run_handshake(data: bytes) -> None:
    """Arbitrary handshake frames must never raise, or authenticate without a valid proof."""
    script = Script(data)
    target = NodeId("n1") if script.number() & 1 else None
    subject = Handshake(_local("n2"), _NONCE, target=target)
    other = Side.DIALER if target is None else Side.ACCEPTOR
    answers = subject.start()
    has_proven = False
    while script and subject.state is not HandshakeState.REFUSED:
        kind, body = script.number(), script.some()
        if kind == _PROVEN:
            has_proven = True
            kind, body = KIND_HELLO, body + subject._proof(other, body)
        elif kind == _CHALLENGED:
            kind, body = KIND_CHALLENGE, _challenge()
        answers += subject.receive(kind, body)
        if subject.state in (HandshakeState.PROVEN, HandshakeState.ESTABLISHED):
            break
    decoder = FrameDecoder(HANDSHAKE_BODY_BYTES_MAX)
    decoder.feed(answers)
    assert not decoder.broken
    assert decoder.held_bytes == 0
    if subject.state is HandshakeState.REFUSED:
        assert subject.refusal is not None
        assert has_proven or not subject.refusal.proven
        return
    if subject.peer is not None:
        assert has_proven
        assert subject.peer.node_id in ("n1", "n3")
        assert target in (None, subject.peer.node_id)


def handshake_seeds() -> list[bytes]:
    def names(*values: bytes) -> bytes:
        return b"".join(bytes((len(value),)) + value for value in values)

    fixed = struct.pack("<HBxQQ16s", 1, 2, 7, 9, bytes(16))
    said = fixed + names(b"n3", b"n2", b"c" * 32, b"d" * 32)
    answer = fixed + names(b"n1", b"n2", b"c" * 32, b"d" * 32)
    challenged = bytes((_CHALLENGED,)) + some(b"")
    return [
        b"\0" + challenged + bytes((_PROVEN,)) + some(said),
        b"\1" + challenged + bytes((_PROVEN,)) + some(answer),
        b"\0" + challenged + bytes((KIND_HELLO,)) + some(said + bytes(PROOF_SIZE)),
        b"\0" + bytes((KIND_CHALLENGE,)) + some(_challenge()),
    ]


# -------------------------------------------------------------------- forwards

_FORWARD = struct.Struct("<BBxxQ")
_REPLY = struct.Struct("<BBBxQ")
_FORWARD_KINDS = (PEER_FORWARD, PEER_FORWARD_REPLY, PEER_FORWARDS, PEER_FORWARD_REPLIES)
_N1, _N2 = NodeId("n1"), NodeId("n2")


def run_forwards(data: bytes) -> None:
    """An arbitrary forward or reply must be dropped with a reason, or get whole frames back."""
    script = Script(data)
    cluster = FrontEnds(on_follower="proxy")
    client = cluster["n2"].client()
    cluster["n2"].network.is_holding = True
    client.send("INCR n")
    cluster["n1"].network.is_holding = True
    while script:
        kind = _FORWARD_KINDS[script.number() & 3]
        if kind in (PEER_FORWARD_REPLY, PEER_FORWARD_REPLIES):
            cluster["n2"].listener.received(_N1, kind, script.some())
        else:
            cluster["n1"].listener.received(_N2, kind, script.some())
            cluster.turn()
    for node, kind, body in cluster["n1"].network.frames:
        assert node == _N2
        assert {PEER_FORWARD_REPLY: decode_reply, PEER_FORWARD_REPLIES: decode_replies}[kind](body)
    # For any input, the client's request has one reply or is still pending.
    forwarder: Any = cluster["n2"].listener.service.peers.forwarder
    assert all(size >= 0 for size in forwarder.pending_bytes.values())
    assert (sum(forwarder.pending_bytes.values()) > 0) == bool(forwarder._forwards)


def forward_seeds() -> list[bytes]:
    requests = encode("SET", "a", "1") + encode("GET", "a") + encode("KEYS", "*")
    first = b"\1" + some(_REPLY.pack(1, 0, 1, 1) + b":1")
    return [
        b"\0" + some(_FORWARD.pack(1, 2, 7) + requests),
        b"\0" + some(_FORWARD.pack(1, 3, 7) + encode("CLIENT", "ID") + b"PING\r\n"),
        first + b"\1" + some(_REPLY.pack(1, 0, 0, 1) + b"\r\n"),
        b"\1" + some(_REPLY.pack(1, 1, 0, 1)),
        b"\1" + some(_REPLY.pack(1, 2, 0, 1) + b"-UNKNOWN x\r\n"),
        b"\1" + some(_REPLY.pack(1, 3, 0, 1)),
        b"\2" + some(msgspec.msgpack.encode([(7, 2, 0, 0, 1, [[b"INCR", b"a"], [b"KEYS", b"*"]])])),
        b"\2" + some(msgspec.msgpack.encode([(7, 3, 1, 0, None, [[b"BLPOP", b"a", b"0"]])] * 2)),
        b"\3" + some(msgspec.msgpack.encode([(1, 0, b":1\r\n"), (2, 1, b"")])),
    ]


# --------------------------------------------------------------------- messages

_MESSAGE = struct.Struct("<BxxxII")


def run_published(data: bytes) -> None:
    """An arbitrary pub/sub frame must close the subscriber, or deliver whole messages."""
    node = FrontEnds()["n1"]
    client = node.client()
    client.send(encode("PSUBSCRIBE", "*") + encode("SSUBSCRIBE", "s"))
    client.replies()
    node.listener.received(_N2, PEER_PUBLISH, data)
    node.service.turn_ended()
    heard = client.replies()
    if node.observer.events:
        (error,) = heard
        assert "messages were lost" in str(error)
        return
    assert all(message[0] in (b"pmessage", b"smessage") for message in heard)
    assert sum(len(message[-1]) for message in heard) <= len(data)


def published_seeds() -> list[bytes]:
    head = b"\1\0\0\0"
    return [
        head + _MESSAGE.pack(0, 1, 2) + b"abc" + _MESSAGE.pack(1, 1, 0) + b"s",
        head,
        head + _MESSAGE.pack(0, 1, 2**32 - 1) + b"ab",
    ]


# ---------------------------------------------------------------------- watches


def run_watch_replies(data: bytes) -> None:
    """Arbitrary replies to a watch must yield changes in order, or make it leave the node."""
    script = Script(data)
    core: WatchState[bytes] = WatchState(
        Route(("a:1", "b:2")), key=None, prefix=b"", from_revision=None, prev=False,
        decode=False, reach_s_max=1e9, rand=lambda: 0.5,
    )  # fmt: skip
    core.begin(0.0)
    last = 0
    while script:
        core.choose()
        core.connected(0.0)
        core.received(script.some(), 0.0)
        with contextlib.suppress(RequestError):
            while (change := core.take()) is not None:
                assert change.revision > last
                last = change.revision
        core.due(10.0)
        core.failed(ConnectionError(), 0.0)


def watch_reply_seeds() -> list[bytes]:
    accepted = b"%1\r\n+a\r\n:3\r\n*0\r\n%2\r\n$5\r\nwatch\r\n:1\r\n$8\r\nrevision\r\n:4\r\n"
    head = b">5\r\n$8\r\nkv-watch\r\n:1\r\n$6\r\nevents\r\n:5\r\n*1\r\n"
    event = b"*8\r\n$3\r\nput\r\n$1\r\nk\r\n$6\r\nstring\r\n$1\r\nv\r\n:0\r\n:1\r\n:2\r\n_\r\n"
    progress = b">4\r\n$8\r\nkv-watch\r\n:1\r\n$8\r\nprogress\r\n:9\r\n"
    refused = b"-ERR revision 3 is compacted; the oldest available is 4\r\n"
    compacted = b">5\r\n$8\r\nkv-watch\r\n:1\r\n$9\r\ncompacted\r\n:9\r\n:4\r\n"
    return [
        some(accepted + head + event + progress),
        some(accepted + compacted),
        some(accepted + head + event) + some(accepted + head + event),
        some(b"%1\r\n+a\r\n:3\r\n*0\r\n" + refused),
    ]


# ---------------------------------------------------------------- observations


def run_observations(data: bytes) -> None:
    """Arbitrary live page frames must be reported or answered, with bounded memory."""
    network = Network("n1", "n2")
    exchange = network.nodes["n1"].exchange
    exchange.ask([NodeId("n2")], [])
    network.frames.clear()
    script = Script(data)
    while script:
        before = len(network.events) + len(network.frames)
        exchange.received(NodeId("n2"), script.some())
        assert len(network.events) + len(network.frames) <= before + 1
    assert len(exchange.origins) <= ORIGINS_MAX
    assert list(exchange.peers) == ["n2"]


def observation_seeds() -> list[bytes]:
    network = Network("n1", "n2")
    other = network.nodes["n2"]
    other.journal.note("leader_changed", {"term": 1, "leader": "n2", "role": "leader"})
    other.exchange.ask([NodeId("n1")], ["127.0.0.1:7202"])
    question = network.frames.pop()[2]
    report, events = other.exchange.own(0, 0)
    answer = msgspec.json.encode(ReportResponse(1, report, events))
    return [some(question) + some(answer), some(answer) + some(answer[:-9])]


def run_samples(data: bytes) -> None:
    """Arbitrary sample frames must not keep a node from sampling or from serving its page."""
    network = Network("n1", "n2")
    samples = network.nodes["n1"].samples
    script = Script(data)
    while script:
        samples.received(NodeId("n2"), script.some())
        network.sample()
    assert len(msgspec.json.decode(msgspec.json.encode(samples.everything()))) <= SERIES_MAX


def sample_seeds() -> list[bytes]:
    network = Network("n1", "n2")
    other = network.nodes["n2"].samples
    network.sample(2)
    other.sample([NodeId("n1")])
    new = network.sample_frames.pop()[2]
    question = msgspec.msgpack.encode(SampleRequest([(("n1", 1000), 1000)]))
    answer = msgspec.msgpack.encode(SampleResponse(other.everything()[0]))
    return [some(new) + some(question) + some(answer), some(answer[:-3])]


def run_handover(data: bytes) -> None:
    """A gateway refuses its predecessor's state, or can hand on the same requests."""
    with contextlib.suppress(ProtocolError):
        for client in decode_state(io.BytesIO(data))[1]:
            conversation = Conversation(SessionPool(lambda: None))
            conversation.take_over(client.conversation)
            assert conversation.hand_over().requests == client.conversation.requests


def handover_seeds() -> list[bytes]:
    return [ast.literal_eval((GOLDEN / "gateway-handover-v7.txt").read_text())]


def run_trunk(data: bytes) -> None:
    """Either end refuses malformed frames, keeps its windows, and writes frames that are valid."""
    script = Script(data)
    is_gateway = bool(script.number() % 2)
    end = Multiplexer(is_gateway=is_gateway)
    flows = [end.open() for _ in range(3 * is_gateway)]
    output = b""
    with contextlib.suppress(ProtocolError):
        while script:
            action, flow = script.number(), flows[script.number() % len(flows)] if flows else None
            if flow is None or action % 8 < 4:
                # Repeating the input reaches the limits of windows.
                received = script.some() * (1 + 40 * (action >> 7))
                flows += [one for one in end.receive(received) if one not in flows]
            elif action % 8 == 4:
                end.write(flow, bytes(script.number(2) * 8))
            else:
                (end.read, end.close, end.reset)[action % 8 - 5](flow)
            assert all(len(one.inbox) <= one.window <= WINDOW_BYTES_MAX for one in flows)
            assert all(one.credit >= 0 and one.unsent_bytes >= 0 for one in flows)
            output += end.take_output([])
    position = 0
    while position < len(output):
        kind, _, value = trunk_frames.HEADER.unpack_from(output, position)
        is_data = kind == trunk_frames.DATA
        assert trunk_frames.DATA <= kind <= trunk_frames.RETIRE
        assert not is_data or 0 < value <= trunk_frames.CHUNK_BYTES
        position += trunk_frames.HEADER_BYTES + value * is_data
    assert position == len(output)


def trunk_seeds() -> list[bytes]:
    sample = ast.literal_eval((GOLDEN / "gateway-trunk-v8.txt").read_text())
    to_node = b"\0\0" + some(sample["gateway"]) + b"\4\0\xff\xff\5\0\6\0"
    return [to_node, b"\1\4\0\xff\xff\0\0" + some(sample["node"]) + b"\5\0\7\1"]


TARGETS = {
    "gateway-trunk": Target(run_trunk, trunk_seeds),
    "gateway-handover": Target(run_handover, handover_seeds),
    "requests": Target(run_requests, request_seeds),
    "frames": Target(run_frames, frame_seeds),
    "raft-message": Target(run_raft_message, raft_message_seeds),
    "snapshot-message": Target(run_snapshot_message, snapshot_message_seeds),
    "state-report": Target(run_state_report, state_report_seeds),
    "fitness-report": Target(run_fitness_report, fitness_report_seeds),
    "memory-report": Target(run_memory_report, memory_report_seeds),
    "handshake": Target(run_handshake, handshake_seeds),
    "forwards": Target(run_forwards, forward_seeds),
    "published": Target(run_published, published_seeds),
    "observations": Target(run_observations, observation_seeds),
    "samples": Target(run_samples, sample_seeds),
    "watch-replies": Target(run_watch_replies, watch_reply_seeds),
}
