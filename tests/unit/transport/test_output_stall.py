"""What the kernel's queues tell about a peer that does not read."""

import asyncio
import contextlib
import socket
import sys

import pytest

from raftkv.transport.output_stall import STALLED_MS, STUCK_MS, OutputStall, close_or_reset
from tests.support.waiting import wait_until


class FullTransport(asyncio.Transport):
    """A socket whose buffers are full, with more to write."""

    def __init__(self, opened):
        super().__init__({"socket": opened})
        self.closed = self.aborted = False
        opened.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while True:
                opened.send(bytes(4096))

    def get_write_buffer_size(self):
        return 1

    def is_closing(self):
        return self.closed

    def close(self):
        self.closed = True

    def abort(self):
        self.aborted = True


@pytest.fixture
def ends():
    own, peer = socket.socketpair()
    with own, peer:
        yield FullTransport(own), peer


def test_a_read_counts_as_progress_before_the_transport_notices(ends):
    transport, peer = ends
    stall = OutputStall(transport)
    stall.look()
    stall.look(STUCK_MS)
    assert (stall.is_stuck, stall.count_idle(7), stall.count_idle(7)) == (True, 7, 14)
    peer.recv(8192)
    # Only Linux reports the kernel's queue.
    assert stall.count_idle(7) == (7 if sys.platform == "linux" else 21)


@pytest.mark.parametrize(("size", "is_reset"), [(0, False), (30, False), (4096, True)])
def test_closing_resets_only_a_peer_that_waits_to_send(ends, size, is_reset):
    transport, peer = ends
    peer.sendall(bytes(size))
    wait_until(lambda: OutputStall(transport).may_wait_to_send == is_reset)
    timers = []
    close_or_reset(transport, lambda _, callback: timers.append(callback))
    for _ in range(STALLED_MS // 1000 + 1):
        assert (transport.closed, transport.aborted) == (True, False)
        timers.pop()()
    assert (transport.aborted, len(timers)) == (is_reset, not is_reset)
