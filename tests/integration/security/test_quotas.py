"""Real clients of which one takes too much: it is refused, and the others notice nothing."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.stalls import STEADY
from tests.support.cluster.wire import Wire, split_address
from tests.support.programs import require_loopback_address
from tests.support.threads import Threads

RATE = 200
CLIENTS_MAX = 4
CALLS = 500


def log_in(node: ClusterNode) -> tuple[Wire, Any]:
    wire = Wire(node.client)
    return wire, wire.call("AUTH", "greedy", "pw")


def take_all(wire: Wire, done: threading.Event, seen: Counter[str]) -> None:
    """Send at once what is allowed in a second, again and again, and count the answers."""
    while not done.is_set():
        for reply in wire.pipeline([("INCR", "greedy")] * RATE):
            seen["executed" if isinstance(reply, int) else str(reply).split(" (")[0]] += 1


@pytest.mark.slow
def test_one_greedy_user_is_refused_and_the_others_go_on(tmp_path: Path) -> None:
    with RealCluster(tmp_path, overrides=(*STEADY, "writes.on_follower=proxy")) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        follower = cluster.others(leader)[0]
        settings = ("user-commands-per-second-max", RATE, "user-clients-max", CLIENTS_MAX)
        # Only one node has limits: that of the greedy clients, who are proxied.
        assert follower.call("ACL", "SETUSER", "greedy", "on", ">pw", "~*", "+@all") == b"OK"
        assert follower.call("CONFIG", "SET", *settings) == b"OK"
        greedy = [log_in(follower) for _ in range(CLIENTS_MAX + 1)]
        assert [answer for _, answer in greedy[:-1]] == [b"OK"] * CLIENTS_MAX
        assert "limits.user_clients_max (4)" in str(greedy[-1][1])
        with greedy.pop()[0] as refused:
            assert refused.read_to_end() == b""

        threads = Threads()
        seen = [Counter[str]() for _ in greedy]
        for (wire, _), counter in zip(greedy, seen, strict=True):
            threads.works.append(partial(take_all, wire, threads.ended, counter))
        with threads:
            with Wire(leader.client) as other:
                for number in range(CALLS):
                    assert other.call("INCR", "other") == number + 1
                cluster.wait_until(
                    lambda: int(follower.info("stats")["requests_limited"]) > 0, "a refusal"
                )
        answers = sum(seen, Counter[str]())
        # What was refused had no effect, and there was no other error.
        assert int(leader.call("GET", "greedy")) == answers.pop("executed")
        assert set(answers) == {"NOTAPPLIED limits.user_commands_per_second_max"}
        stats = follower.info("stats")
        assert int(stats["requests_limited"]) == answers.total()
        assert (stats["connections_limited"], int(stats["reads_delayed"]) > 0) == ("1", True)
        cluster.wait_until(lambda: follower.log_text().count("limit_reached") >= 2, "both are told")
        assert follower.log_text().count("limit_reached") == 2
        for wire, _ in greedy:
            wire.close()
        check_places_of_an_address(leader)


def check_places_of_an_address(node: ClusterNode) -> None:
    """Connect from another address of this machine more often than is allowed."""
    source = (require_loopback_address(1), 0)
    assert node.call("CONFIG", "SET", "address-clients-max", 2) == b"OK"
    with contextlib.ExitStack() as stack:
        first, second, third = (
            stack.enter_context(
                socket.create_connection(
                    split_address(node.client), timeout=20, source_address=source
                )
            )
            for _ in range(3)
        )
        refused = b"-ERR max number of clients reached: limits.address_clients_max (2)\r\n"
        assert third.makefile("rb").read() == refused
        assert node.call("PING") == b"PONG"
        for one in (first, second):
            one.sendall(b"PING\r\n")
            assert one.recv(100) == b"+PONG\r\n"
