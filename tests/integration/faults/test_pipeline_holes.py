"""A leader change leaves no hole in a pipeline, on real nodes with TLS."""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import ReplyError, Wire, encode

pytestmark = pytest.mark.slow


def answers(wire: Wire, requests: list[tuple[str | int, ...]]) -> list[object]:
    """Return the replies to a pipeline; a leader change may end them with the connection."""
    replies = []
    with contextlib.suppress(ConnectionError):
        wire.send(b"".join(encode(*request) for request in requests))
        while len(replies) < len(requests):
            replies.append(wire.read())
    return replies


def refusals(replies: list[object]) -> list[bool]:
    return [isinstance(reply, ReplyError) for reply in replies]


@pytest.mark.parametrize("via", ["leader", "follower", "gateway", "resume"])
def test_writes_between_local_commands_keep_their_order_in_a_transfer(
    production: ProductionCluster, via: str
) -> None:
    leader = production.wait_for_leader()
    between = [("ECHO", "x"), ("WAIT", 0, 0), ("SELECT", 0), ("LLEN", via)]
    requests = [one for n in range(40) for one in (("RPUSH", via, n), between[n % 4])]

    with Wire(production.entry(via)) as wire, ThreadPoolExecutor(1) as pool:
        assert wire.call("PING") == b"PONG"
        transfer = pool.submit(leader.call, "RAFT", "TRANSFER")
        is_last = False
        while not is_last:
            is_last, replies = transfer.done(), answers(wire, requests)
            refused = refusals(replies[::2])
            assert refused == sorted(refused), replies
            is_last |= any(refused) or len(replies) < len(requests)
        assert not isinstance(transfer.result(), ReplyError)


def test_a_pipeline_that_outlasts_the_wait_for_a_leader_is_refused_to_its_end(
    production: ProductionCluster,
) -> None:
    leader = production.wait_for_leader()
    with Wire(production.entry("follower")) as wire:
        assert wire.call("SET", "before", 1) == b"OK"
        leader.kill()
        replies = answers(wire, [("SET", "long", "x" * 2000)] * 2000)
        assert refusals(replies) == sorted(refusals(replies))
        production.wait_for_leader()
        if len(replies) == 2000 and not str(replies[0]).startswith("UNKNOWN"):
            assert wire.call("SET", "after", 1) == b"OK"
    leader.start()
