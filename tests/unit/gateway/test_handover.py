"""The state of a gateway's clients, and the parcel in which it travels with their sockets."""

import ast
import asyncio
import contextlib
import io
import os
import socket
import struct
import time

import pytest
import uvloop

from raftkv.errors import ProtocolError
from raftkv.gateway import handover
from raftkv.gateway.handover import Handover, pack, unpack
from raftkv.gateway.resume import saved_state
from raftkv.gateway.resume.conversation import Conversation
from raftkv.gateway.resume.notices import Notices
from raftkv.gateway.resume.saved_state import SavedClient, decode_state, encode_state
from raftkv.gateway.resume.session_pool import Session, SessionPool
from raftkv.gateway.resume.unsent_output import UnsentOutput
from raftkv.gateway.server import Gateway
from raftkv.resp import gateway_frames as frames
from tests.support.cluster.wire import encode
from tests.support.free_ports import free_port
from tests.support.repo import GOLDEN

on_linux = pytest.mark.skipif(not handover.IS_SUPPORTED, reason="systemd is for Linux")


@on_linux
def test_a_python_without_memfd_create_also_hands_over(monkeypatch):
    """conda-forge builds Python against a C library that is older than that function."""
    monkeypatch.delattr(os, "memfd_create", raising=False)
    assert unpack(pack(Handover(["127.0.0.1:6379"]))).addresses == ["127.0.0.1:6379"]


def golden(name):
    return ast.literal_eval((GOLDEN / name).read_text())


def conversation_of(saved=None, pool=None):
    conversation = Conversation(SessionPool(lambda: None) if pool is None else pool)
    if saved is not None:
        conversation.take_over(saved)
    conversation.queue.set_limits(1 << 26, 1 << 20)
    return conversation


def requests_after_handover(data, cut):
    before = conversation_of()
    before.queue.ahead.add(data[:cut])
    before.queue.fill()
    after, requests = conversation_of(before.hand_over()), []
    after.queue.ahead.add(data[cut:])
    while after.queue.fill():
        requests += after.queue.requests
        after.queue.remove(len(after.queue.requests), 0)
    return requests


def test_input_may_be_handed_over_at_any_byte():
    data = encode("SET", "", "*1\r\n") + b'ECHO "a b"\r\n*0\r\n' + encode("PING")
    for cut in range(len(data) + 1):
        expected = [[b"SET", b"", b"*1\r\n"], [b"ECHO", b"a b"], [b"PING"]]
        assert requests_after_handover(data, cut) == expected


@pytest.mark.parametrize("cut", [1000, 600_000, 1_000_010, 1_900_000])
def test_large_values_and_input_that_was_read_ahead_are_handed_over(cut):
    value = os.urandom(1_000_000)
    assert requests_after_handover(encode("ECHO", value) * 2, cut) == [[b"ECHO", value]] * 2


def test_unsent_output_is_the_end_of_what_was_written():
    output = UnsentOutput()
    output.add(b"sent", 1)
    output.add(b"abc", 2)
    output.add(b"de", 4)
    assert output.last(4) == [b"bc", b"de"]
    assert output.last(2) == [b"de"]
    assert output.last(0) == []


@pytest.mark.parametrize("make_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_client_that_reads_during_a_handover_gets_each_byte_once(make_loop):
    output, received = os.urandom(8 << 20), bytearray()
    near, far = socket.socketpair()

    async def hand_over():
        gateway = Gateway(f"127.0.0.1:{free_port()}", resume=True)
        saved = SavedClient(None, conversation_of().hand_over(), [output], 0)
        await gateway.start(lambda: Handover([], [(near, saved)]))
        handing_over = asyncio.create_task(
            gateway.hand_over(keeps_clients=True, keeps_listening=False)
        )
        while not handing_over.done():
            await asyncio.sleep(0)
            # It makes room in each iteration of the loop, and is slow enough to leave a rest.
            with contextlib.suppress(BlockingIOError):
                received.extend(far.recv(1 << 20, socket.MSG_DONTWAIT))
            time.sleep(0.001)  # noqa: ASYNC251
        return handing_over.result().clients

    with far, asyncio.Runner(loop_factory=make_loop) as runner:
        ((connection, saved),) = runner.run(hand_over())
        connection.close()
        received.extend(b"".join(iter(lambda: far.recv(1 << 20), b"")))
    assert saved.unsent
    assert len(received) + sum(map(len, saved.unsent)) == len(output)
    assert received + b"".join(saved.unsent) == output


def test_clients_that_no_process_takes_get_their_output_and_then_their_errors():
    conversation, (near, far) = conversation_of(), socket.socketpair()
    conversation.queue.ahead.add(encode("INCR", "n") * 2)
    conversation.queue.fill()
    conversation.begin(Session(1, 0.0))
    conversation.queue.ahead.add(b"PING\r\nPI")
    with far, far.makefile("rb") as output:
        far.sendall(b"NG\r\n")
        Handover([], [(near, SavedClient("c", conversation.hand_over(), [b"1\r\n"], 0))]).close()
        codes = [line.split()[0] for line in output]
    assert codes == [b"1", *[b"-UNKNOWN"] * 2, *[b"-NOTAPPLIED"] * 2]


def test_an_open_notice_is_ended_by_the_next_process():
    notices = Notices()
    notices.failing_over(0)
    assert Notices(notices.count).failed_over() == notices.failed_over() != b""
    assert Notices(notices.count).failed_over() == b""


def test_the_state_of_version_7_keeps_its_format():
    data, pool = golden("gateway-handover-v7.txt"), SessionPool(lambda: None)
    addresses, (busy, new), _ = decode_state(io.BytesIO(data))
    assert (addresses, new.cluster_id, busy.cluster_id) == (["127.0.0.1:6379"], None, "c1")
    assert (busy.unsent, busy.notices) == ([b"K\r\n"], 3)
    conversation = conversation_of(busy.conversation, pool)
    assert conversation.saved_state() == golden("gateway-state-v6.txt")
    assert conversation.flags == frames.WANTS_NOTICES | frames.HAS_CACHE
    batch = frames.BATCH_HEAD.pack(17, 1000, 2500) + encode("XREAD", "BLOCK", 9000)
    resent = [(frames.BLOCKED, 0, b"ids"), (frames.RESENT, 1, batch)]
    assert frames.FrameReader().read(conversation.frames_of(conversation.batch, 12.5)) == resent
    assert [session.id for session in pool.due(100)] == [17]

    busy.conversation = conversation.hand_over()
    assert b"".join(encode_state(addresses, [busy, new])) == data
    conversation.abandon()
    assert (len(pool), pool.to_close) == (0, [])


def test_a_free_session_in_the_state_keeps_its_format():
    (client,) = decode_state(io.BytesIO(golden("gateway-counts-v7.txt")["handover"]))[1]
    assert client.session == saved_state.SavedSession(17, 5.0, 1000)


def test_the_served_cluster_and_the_place_in_a_pipeline_keep_their_format():
    (client,) = decode_state(io.BytesIO(golden("gateway-handover-v9.txt")))[1]
    assert (client.served, client.conversation.follows_others) == ("c1:1799000000000000", True)


def test_pending_returns_keep_their_format_and_need_no_client():
    data, returns = golden("gateway-returns-v9.txt"), [saved_state.SavedReturn(17, 5.0, 1000, "c1")]
    assert decode_state(io.BytesIO(data)) == ([], [], returns)
    assert b"".join(encode_state([], [], returns)) == data


def test_a_pop_that_is_handed_over_is_returned_only_if_its_client_is_given_up():
    pool, (near, far) = SessionPool(lambda: None), socket.socketpair()
    pool.take_over(session := Session(17, 5.0, 1000))
    conversation = conversation_of(pool=pool)
    conversation.queue.ahead.add(encode("BRPOP", "q", 0))
    conversation.queue.fill()
    conversation.begin(session)
    between = Handover([], [(near, SavedClient("c1", conversation.hand_over(), [], 0))])
    conversation.abandon()
    assert (pool.to_return, between.returns) == ({}, [])
    with far:
        between.close()
    assert between.returns == [saved_state.SavedReturn(17, 5.0, 1000, "c1")]


def test_an_incomplete_state_is_refused_or_lacks_whole_clients():
    data, counts = golden("gateway-handover-v7.txt"), []
    for end in range(len(data)):
        with contextlib.suppress(ProtocolError):
            counts.append(len(decode_state(io.BytesIO(data[:end]))[1]))
    assert counts == [0, 1]


@pytest.fixture
def parcel_of():
    """Return a function that packs some clients, and returns the parcel and their other ends."""
    with contextlib.ExitStack() as stack:

        def make(count):
            pairs = [socket.socketpair() for _ in range(count)]
            clients = [
                (near, SavedClient("c1", conversation_of().hand_over(), [], number))
                for number, (near, _) in enumerate(pairs)
            ]
            ends = [stack.enter_context(far) for _, far in pairs]
            for end in ends:
                end.settimeout(20)
            return stack.enter_context(pack(Handover(["a:1"], clients))), ends

        yield make


@on_linux
def test_each_socket_arrives_with_its_state_and_only_once(parcel_of):
    parcel, ends = parcel_of(300)
    in_the_store = parcel.dup()
    with contextlib.closing(unpack(parcel)) as taken:
        for connection, saved in taken.clients:
            connection.sendall(b"%d" % saved.notices)
        assert [int(end.recv(9)) for end in ends] == list(range(300))
        assert unpack(in_the_store).clients == []


@on_linux
def test_clients_close_with_a_parcel_that_nobody_opens(parcel_of):
    parcel, (end,) = parcel_of(1)
    parcel.close()
    assert end.recv(1) == b""


@on_linux
def test_clients_close_if_a_process_has_died_while_it_opened_their_parcel(parcel_of, caplog):
    parcel, (end,) = parcel_of(1)
    parcel.recv(1)
    assert (unpack(parcel).clients, end.recv(1)) == ([], b"")
    assert "another process has taken their state" in caplog.text


@on_linux
def test_the_clients_of_a_later_release_close(parcel_of, monkeypatch, caplog):
    with monkeypatch.context() as later:
        later.setattr(saved_state, "VERSION", 8)
        parcel, (end,) = parcel_of(1)
    assert (unpack(parcel).clients, end.recv(1)) == ([], b"")
    assert "has version 8" in caplog.text


def test_an_announced_length_allocates_nothing():
    head = next(encode_state([], []))
    with pytest.raises(ProtocolError, match="incomplete"):
        decode_state(io.BytesIO(head + struct.pack("<Q", 1 << 60)))


def test_a_conversation_has_no_field_that_a_handover_forgets():
    """A new attribute must be saved, or be listed here as one that ends with its link."""
    before = conversation_of()
    before.queue.ahead.add(encode("BLPOP", "q", 0))
    before.queue.fill()
    for frame in frames.FrameReader().read(golden("gateway-state-v6.txt")):
        before.receive(frame[0], 3 if frame[0] == frames.OPTIONS else frame[1], frame[2])
    before.receive(frames.PUSHES, 0, b"")
    before.frames_of(before.begin(Session(17, 5.0)), 10.0)
    before.receive(frames.BLOCKED, 0, b"ids")
    before.has_logged_in = before.follows_others = True
    assert before.link_lost(1) == ""
    apart = {"queue", "batch", "_pool", "losses", "_terms"}
    after = conversation_of(before.hand_over())
    fields = [{k: v for k, v in vars(one).items() if k not in apart} for one in (before, after)]
    assert fields[0] == fields[1]
