"""The client's blocking commands against a real server and store, in simulated time."""

import pytest

from raftkv.client import exactly_once
from raftkv.client.calls import request_of
from raftkv.client.protocol import NOT_READY, ReplyReader, encode_request
from raftkv.client.retry_policy import ExchangeResult, ExchangeStatus, Pause
from raftkv.client.sessions import WINDOW_NUMBERS_MAX, SharedSessions
from raftkv.client.topology import Route
from raftkv.errors import (
    CommandError,
    ConnectionLostError,
    DeadlineExceededError,
    IndefiniteError,
    NoLeaderError,
)
from raftkv.kv.catalog.cluster_version import OLDEST_SERVED
from tests.support.cluster.wire import encode
from tests.support.server.harness import Node
from tests.support.server.requests import ask, logged_in, settle, wait

JOB = [b"l", b"a"]
LOST = ExchangeResult(ExchangeStatus.LOST)


class Program:
    """The state of one client. The test decides when its calls and its keeper go on."""

    def __init__(self):
        self.node, self.sessions = Node(), SharedSessions(10)
        self.connect = self.node.client
        self._keeper = exactly_once.background_steps(self.sessions, self.clock)
        next(self._keeper)

    def clock(self):
        return self.node.clock.now_ms() / 1000

    def send(self, payload):
        client = self.connect()
        client.ask("HELLO 3")
        client.send(payload)
        settle(self.node)
        return client

    def keep(self):
        """Wake the keeper, and run it until it pauses."""
        step = self._keeper.send(None)
        while not isinstance(step, Pause):
            step = self._keeper.send(*replies_of(self.send(encode_request(step.arguments))))

    def pass_time(self, seconds):
        for _ in range(seconds // 10):
            self.node.wait(10_000)
            self.keep()


def replies_of(client):
    reader = ReplyReader()
    reader.feed(client.transport.written)
    return list(iter(reader.next_reply, NOT_READY))


class Call:
    """A call in progress; `results` is set once it has ended."""

    def __init__(self, program, *lines):
        self._program, self.results, self.sent = program, None, []
        requests = [request_of(tuple(line.encode().split())) for line in lines]
        self.steps = exactly_once.converse(
            program.sessions, None, Route(("n1:1",)), requests,
            end_s=program.clock() + 10 + sum(one.waits_s for one in requests),
            reach_s_max=10, clock=program.clock, rand=lambda: 0.5, caller=self,
        )  # fmt: skip
        self.give(None)
        self.go_on()

    def give(self, result):
        """End the current exchange, and send the next."""
        try:
            while isinstance(effect := self.steps.send(result), Pause):
                self._program.node.wait(round(1000 * effect.seconds) + 1)
            self.exchange, self.client = effect, self._program.send(effect.payload)
            self.sent.append(effect.payload)
        except StopIteration as stop:
            self.results = stop.value

    def go_on(self):
        """Take replies until the call waits or has ended."""
        settle(self._program.node)
        while self.results is None:
            if len(replies := replies_of(self.client)) < self.exchange.reply_count:
                break
            self.give(ExchangeResult(ExchangeStatus.COMPLETE, replies))
        return self.results


@pytest.fixture
def program():
    return Program()


@pytest.mark.parametrize(
    ("line", "add", "left"),
    [
        ("BLPOP l 9", "RPUSH l a b", "LLEN l"),
        ("BLMOVE l m LEFT LEFT 9", "RPUSH l a b", "LLEN l"),
        ("BZMPOP 9 1 z MIN", "ZADD z 1 a 2 b", "ZCARD z"),
        ("XREADGROUP GROUP g c BLOCK 9000 NOACK STREAMS s >", "XADD s * f a", "XLEN s"),
    ],
)
def test_a_lost_reply_is_fetched_again(program, line, add, left):
    ask(program.node, "XGROUP CREATE s g $ MKSTREAM")
    call = Call(program, line)
    program.node.wait(1000)
    ask(program.node, add)
    lost = replies_of(call.client)
    call.give(LOST)
    assert call.go_on() == lost != [None]
    assert ask(program.node, left) == [1]


def test_a_resent_wait_takes_only_the_rest_of_its_timeout(program):
    call = Call(program, "BLPOP l 60")
    program.pass_time(50)
    call.client.lose()
    call.give(LOST)
    assert 9.9 < float(call.sent[-1].split()[-1]) <= 10
    assert 14.9 < call.exchange.reply_s_max <= 15
    program.pass_time(10)
    assert call.go_on() == [None]


def test_null_counts_only_once_no_earlier_copy_can_pop(program):
    call = Call(program, "BLPOP l 10")
    first = call.client
    call.give(LOST)
    second = call.client
    # The first copy outlives its timeout, as in a node that was frozen.
    program.node.service.blocked.end(second.connection.pipeline.backlog.blocked, None)
    ask(program.node, "RPUSH l a")
    assert (replies_of(first), replies_of(second)) == ([JOB], [None])
    assert call.go_on() == [JOB]


def test_a_long_wait_keeps_its_session_and_its_place_and_holds_up_no_write(program):
    ahead, call = wait(program.node, "BLPOP l 0"), Call(program, "BLPOP l 1000")
    behind = wait(program.node, "BLPOP l 0")
    assert Call(program, "INCR n").results == [1]
    program.sessions.current.take(2 * WINDOW_NUMBERS_MAX, numbers := [])
    for number in numbers:
        program.sessions.current.finish(number)
    program.pass_time(300)
    assert Call(program, "INCR n").results == [2]
    ask(program.node, "RPUSH l first a")
    call.give(LOST)
    assert (ahead.replies(), call.go_on(), behind.replies()) == ([[b"l", b"first"]], [JOB], [])


def test_a_wait_whose_session_has_expired_opens_another(program):
    call = Call(program, "BLPOP l 1000")
    program.node.wait(100_000)
    ask(program.node, "RPUSH l a")
    assert call.go_on() == [JOB]


def test_sessions_are_reused_and_closed_when_they_are_no_longer_needed(program):
    ask(program.node, "RPUSH l a a a")
    assert [Call(program, "BLPOP l 1").results for _ in "123"] == [[JOB]] * 3
    assert ask(program.node, "KV SESSION LIST") == [[1]]
    program.pass_time(50)
    assert ask(program.node, "KV SESSION LIST") == [[]]


def test_a_session_is_replaced_before_waits_that_log_nothing_leave_its_window(program):
    ask(program.node, "RPUSH l a a")
    Call(program, "BLPOP l 1")
    (session,) = program.sessions.waits.idle
    session.number = WINDOW_NUMBERS_MAX // 2
    Call(program, "BLPOP l 1")
    program.keep()
    assert (program.sessions.waits.idle, ask(program.node, "KV SESSION LIST")) == ({}, [[]])


@pytest.mark.parametrize("is_popped", [True, False])
def test_a_cancelled_call_takes_nothing(program, is_popped):
    call = Call(program, "BLPOP l 9")
    if is_popped:
        ask(program.node, "RPUSH l a")
    call.steps.close()
    program.keep()
    if not is_popped:
        ask(program.node, "RPUSH l a")
    assert ask(program.node, "LRANGE l 0 -1", "KV SESSION LIST") == [[b"a"], []]


def test_a_call_that_gives_up_returns_its_element_and_names_no_number(program):
    call = Call(program, "BLPOP l 1")
    ask(program.node, "RPUSH l a")
    program.node.wait(11_000)
    call.give(ExchangeResult(ExchangeStatus.TIMED_OUT))
    (error,) = call.results
    assert (isinstance(error, IndefiniteError), error.number) == (True, None)
    program.keep()
    assert ask(program.node, "LRANGE l 0 -1") == [[b"a"]]


def test_a_reply_is_withheld_once_close_has_claimed_it(program):
    call = Call(program, "BLPOP l 9")
    ask(program.node, "RPUSH l a")
    program.sessions.waits.close()
    with pytest.raises(ConnectionLostError):
        call.go_on()
    program.keep()
    assert ask(program.node, "LLEN l") == [1]


def test_a_wait_that_outlasts_close_may_still_time_out(program):
    call = Call(program, "BLPOP l 10")
    program.sessions.waits.close()
    program.pass_time(10)
    assert call.go_on() == [None]


def test_a_wait_without_a_timeout_ends_at_the_deadline(program):
    call = Call(program, "BLPOP l 0")
    assert call.exchange.reply_s_max == 9
    program.node.wait(9000)
    call.give(ExchangeResult(ExchangeStatus.TIMED_OUT))
    assert isinstance(call.go_on()[0], DeadlineExceededError)


def test_a_pipeline_keeps_its_order_when_a_reply_is_lost(program):
    call = Call(program, "INCR n", "BLPOP l 10", "RPUSH l a", "BLPOP l 10", "GET n")
    call.client.lose()
    call.give(LOST)
    program.pass_time(10)
    assert call.go_on() == [1, None, 1, JOB, b"1"]


def test_no_pop_overtakes_a_write_that_has_found_no_leader(program):
    ask(program.node, "RPUSH l a")
    Call(program, "INCR n")
    program.node.replica.lead(None)
    call = Call(program, "INCR n", "BLPOP l 1")
    program.node.wait(10_500)
    program.node.replica.lead("n1")
    call.give(ExchangeResult(ExchangeStatus.COMPLETE, [NoLeaderError("no leader")]))
    assert [type(one) for one in call.go_on()] == [NoLeaderError] * 2


def test_an_element_that_no_session_can_keep_is_popped_without_a_number(program):
    large = b"x" * (1024 * 1024)
    program.node.client().ask(encode("RPUSH", "l", large))
    assert Call(program, "BLPOP l 1").results == [[b"l", large]]
    assert ask(program.node, "LLEN l") == [0]


@pytest.mark.parametrize("rules", ["-kv", "-kv|once", "old cluster"])
def test_a_pop_that_cannot_be_numbered_works_as_before(program, rules):
    node = program.node
    ask(node, "RPUSH l a a")
    if rules == "old cluster":
        node.shared.store._keyspace.cluster_version = OLDEST_SERVED
    else:
        assert ask(node, f"ACL SETUSER ann on >pw ~* +@all {rules}") == [b"OK"]
        program.connect = lambda: logged_in(node)
    first, second = Call(program, "BLPOP l 1"), Call(program, "BLPOP l 1")
    assert (first.results, second.results) == ([JOB], [JOB])
    assert second.sent == [encode("BLPOP", "l", "1")]


def test_an_error_of_the_command_reaches_the_caller(program):
    ask(program.node, "SET l text")
    (error,) = Call(program, "BLPOP l 1").results
    assert (type(error), error.code) == (CommandError, "WRONGTYPE")
