"""Whatever interrupts a move, at most one side takes writes, and repeating the command helps."""

import contextlib
import itertools
import signal
import threading

import pytest

from raftkv.client._sync.connection import Connection
from raftkv.migrate.live.mover import Mover
from raftkv.migrate.live.record import Record, Request
from tests.support.cluster.moves import Redis, differences, forget_move, plan_of
from tests.support.cluster.wire import Wire, call
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Killed(BaseException):
    """Ends a mover as SIGKILL would: nothing catches it, and only its sockets are closed."""


class Run:
    """Movers in this thread, which ask for the switch themselves, and a ledger of writes."""

    def __init__(self, cluster, redis, stack, monkeypatch):
        self.leader, self.redis = cluster.wait_for_leader().client, redis
        self._cluster, self._stack = cluster, stack
        self.acknowledged = 0
        self._steps_left, self._at_step = -1, None
        exchange, thread = Connection.exchange, threading.current_thread()

        def counted(connection, payload, *arguments, **options):
            # Reads change nothing, so an interruption before them is like one after them.
            is_step = any(word in payload for word in STEPS)
            if is_step and threading.current_thread() is thread:
                self._steps_left -= 1
                if self._steps_left == -1:
                    self._at_step()
            return exchange(connection, payload, *arguments, **options)

        monkeypatch.setattr(Connection, "exchange", counted)

    def write(self):
        """Offer a write to both sides, as if the pause had run out; return who took it."""
        self.redis.call("CLIENT", "UNPAUSE")
        sides = {"redis": self.redis.address, "raftkv": self.leader}
        if not call(self.leader, "RAFT", "MOVEROUTE"):
            del sides["raftkv"]  # The move has not begun, and no gateway serves the cluster.
        takers = [one for one in sides if isinstance(call(sides[one], "INCR", "count"), int)]
        self.acknowledged += len(takers)
        assert len(takers) <= 1
        return takers

    def move(self, *, is_inward, step=-1, at_step=None):
        """Run a mover to the switch; return False if it had fewer steps than `step`."""
        plan = plan_of(self._cluster, self.redis, self._stack, is_inward=is_inward)
        record, asked = Record(plan.clients(0)), itertools.count(1)

        def show(progress):
            if progress.state == "ready":
                left, self._steps_left = self._steps_left, -2
                assert self.write() == ["redis" if is_inward else "raftkv"]
                record.update(lambda state: state.changed(request=Request(next(asked), 20, False)))
                self._steps_left = left

        self._steps_left, self._at_step = step if step >= 0 else -2, at_step
        with contextlib.suppress(Killed):
            Mover(plan, show).run()
        was_reached, self._steps_left = self._steps_left < 0, -2
        return was_reached


STEPS = [b"\n" + one + b"\r" for one in b"""
    MOVESET MOVER PAUSE UNPAUSE KILL SET REWRITE SETUSER DELUSER DEL RESTORE
""".split()]  # fmt: skip


def kill():
    raise Killed


@pytest.mark.long_except("in-*")
@pytest.mark.parametrize("fault", ["killed", "pause_ends"])
@pytest.mark.parametrize("is_inward", [True, False], ids=["in", "out"])
def test_a_fault_before_each_step(cluster, tmp_path, monkeypatch, is_inward, fault):
    for step in itertools.count():
        with (
            Redis(tmp_path) as redis,
            contextlib.ExitStack() as stack,
            monkeypatch.context() as patch,
        ):
            forget_move(cluster.wait_for_leader().client)
            run = Run(cluster, redis, stack, patch)
            redis.call("XADD", "stream", "1-1", "a", "b")
            if not is_inward:
                run.move(is_inward=True)
            at_step = kill if fault == "killed" else run.write
            if not run.move(is_inward=is_inward, step=step, at_step=at_step):
                break
            run.write()
            run.move(is_inward=is_inward)

            assert run.write() == ["raftkv" if is_inward else "redis"], step
            serving = run.leader if is_inward else redis.address
            assert call(serving, "GET", "count") == b"%d" % run.acknowledged, step
            assert call(serving, "XLEN", "stream") == 1
            assert redis.call("ACL", "USERS") == [b"default"]
            if is_inward:
                redis.restart()
                assert "NOREPLICAS" in str(redis.call("SET", "late", 1)), step
    assert step > 10


def test_a_killed_process_and_a_second_mover(cluster, redis, commands):
    redis.call("SET", "a", 1)
    with commands.following("import", redis.url) as first:
        first.wait_for("ready")
    assert "does not answer" in commands.refusal("switch")
    redis.call("MSET", "b", 2, "c", 3)
    redis.call("DEL", "a")

    with commands.following("import", redis.url) as frozen:
        frozen.wait_for("ready")
        frozen.process.send_signal(signal.SIGSTOP)
        redis.call("SET", "c", "old")
        commands.move("import", redis.url)
        leader = cluster.wait_for_leader()
        leader.call("SET", "c", "new")
        frozen.process.send_signal(signal.SIGCONT)
        frozen.process.wait(60)

    assert leader.call("MGET", "a", "b", "c") == [None, b"2", b"new"]
    assert "takes the writes now" in commands.run("import", redis.url, "--follow").stdout


def test_a_request_that_no_mover_has_seen_causes_no_later_switch(cluster, redis, commands):
    with commands.following("import", redis.url) as first:
        first.wait_for("ready")
    with contextlib.ExitStack() as stack:
        record = Record(plan_of(cluster, redis, stack, is_inward=True).clients(0))
        record.update(lambda state: state.changed(request=Request(1, 20, False)))

        with commands.following("import", redis.url) as second:
            second.wait_for("ready")
            assert "interrupted" in record.read().notes.answer.refusal


def test_a_rehearsed_move_does_not_pass_for_the_real_one(cluster, redis, commands):
    leader = cluster.wait_for_leader()
    redis.call("SET", "k", "rehearsal")
    commands.move("import", redis.url)
    redis.call("CONFIG", "SET", "min-replicas-to-write", 0)
    redis.call("SET", "k", "real")
    assert "has been switched" in commands.refusal("import", redis.url, "--follow")

    leader.call("FLUSHALL")
    commands.move("import", redis.url)

    assert leader.call("GET", "k") == b"real"


def test_a_cancellation_that_cannot_reach_redis_can_be_repeated(cluster, commands, tmp_path):
    with Redis(tmp_path, "requirepass secret") as redis:
        url, app = f"redis://:secret@{redis.address}", ("AUTH", "secret")
        with commands.following("export", url) as follower:
            follower.wait_for("ready")
        assert "NOAUTH" in commands.refusal("export", redis.url, "--cancel")
        with Wire(redis.address) as wire:
            wire.pipeline([app, ("CONFIG", "REWRITE")])
    assert "repeat this command if Redis returns" in commands.refusal("export", url, "--cancel")

    with redis, Wire(redis.address) as wire:
        assert "NOPERM" in str(wire.pipeline([app, ("GET", "k")])[1])
        assert commands.run("export", url, "--cancel").returncode == 0
    with redis, Wire(redis.address) as wire:
        assert wire.pipeline([app, ("GET", "k"), ("ACL", "USERS")])[1:] == [None, [b"default"]]


def test_the_copy_is_kept_if_redis_restarts_empty(cluster, redis, commands):
    redis.call("MSET", *range(200))
    leader = cluster.wait_for_leader()
    with commands.following("import", redis.url) as follower:
        follower.wait_for("ready")
        redis.restart()
        redis.call("SET", "fresh", 1)
        assert "Redis has restarted with" in follower.failure()

    assert "Nothing was deleted" in commands.refusal("import", redis.url, "--follow")
    assert "READONLY" in str(leader.call("SET", "x", 1))
    assert commands.run("import", redis.url, "--cancel").returncode == 0
    assert (leader.call("SET", "x", 1), leader.call("DBSIZE")) == (b"OK", 101)


@pytest.mark.parametrize("verb", ["import", "export"])
def test_the_copy_begins_again_if_changes_may_have_been_missed(cluster, redis, commands, verb):
    def source(*words):
        return (redis if verb == "import" else cluster.wait_for_leader()).call(*words)

    def restart_with_data():
        redis.call("SAVE")
        redis.restart()

    faults = [
        lambda: redis.call("CLIENT", "KILL", "TYPE", "normal"),
        lambda: redis.call("FLUSHALL"),
        lambda: redis.call("SWAPDB", 0, 1),
        restart_with_data,
    ]
    source("MSET", *range(20))
    with commands.following(verb, redis.url) as follower:
        for number, fault in enumerate(faults, 1):
            follower.wait_for("ready", times=number)
            fault()
            source("MSET", f"after:{number}", 1, f"more:{number}", 1)
            source("DEL", number * 2)
        follower.wait_for("ready", times=len(faults) + 1)
        assert b'"phase":"following"' in cluster.wait_for_leader().call("RAFT", "MOVESTATE")[-1]
        commands.switch()

    with Wire(redis.address) as theirs, Wire(cluster.wait_for_leader().client) as ours:
        assert differences(theirs, ours) == []


@pytest.mark.parametrize("is_inward", [True, False], ids=["in", "out"])
@pytest.mark.parametrize("moment", ["ready", "switching", "switched"])
def test_the_leader_dies(cluster, redis, monkeypatch, is_inward, moment):
    update, deaths = Record.update_as, []

    def dying(record, token, **fields):
        if not deaths and fields.get("phase") == moment.replace("ready", "switching"):
            state = update(record, token, **fields) if moment == "switching" else None
            deaths.append(cluster.wait_for_leader())
            deaths[0].kill()
            run.leader = cluster.wait_for_leader(other_than=deaths[0]).client
            return state or update(record, token, **fields)
        return update(record, token, **fields)

    with contextlib.ExitStack() as stack:
        run = Run(cluster, redis, stack, monkeypatch)
        if not is_inward:
            run.move(is_inward=True)
        monkeypatch.setattr(Record, "update_as", dying)
        run.move(is_inward=is_inward)

    assert deaths
    assert run.write() == ["raftkv" if is_inward else "redis"]
    serving = run.leader if is_inward else redis.address
    assert call(serving, "GET", "count") == b"%d" % run.acknowledged


@pytest.mark.long_except("import")
@pytest.mark.parametrize("verb", ["import", "export"])
def test_the_leader_dies_during_the_first_copy(cluster, redis, commands, verb):
    leader = cluster.wait_for_leader()
    source, target = (redis, leader) if verb == "import" else (leader, redis)
    source.call("MSET", *range(40_000))
    with Wire(source.address if verb == "import" else leader.client) as wire:
        wire.pipeline([("XADD", "stream", "*", "n", one) for one in range(10_000)])
    with commands.following(verb, redis.url) as follower:
        wait_until(lambda: target.call("DBSIZE"), limit_s=60)
        leader.kill()
        follower.wait_for("ready")
        commands.switch()

    with Wire(redis.address) as theirs, Wire(cluster.wait_for_leader().client) as ours:
        assert differences(theirs, ours) == []


def test_the_switch_command_reopens_the_cluster_if_the_mover_hangs(cluster, redis, commands):
    leader = cluster.wait_for_leader()
    with contextlib.ExitStack() as stack, commands.following("export", redis.url) as follower:
        follower.wait_for("ready")
        follower.process.send_signal(signal.SIGSTOP)
        record = Record(plan_of(cluster, redis, stack, is_inward=False).clients(0))
        halfway = {"phase": "switching", "route": b"hold", "fenced": 0xFFFF}
        record.update(lambda state: state.changed(request=Request(1, 0.1, False, True), **halfway))

        assert "does not answer" in commands.refusal("switch")
        assert leader.call("SET", "k", 1) == b"OK"
        follower.process.send_signal(signal.SIGCONT)
        assert "taken over" in follower.failure()
    wait_until(lambda: "NOPERM" in str(redis.call("SET", "k", 1)))
