"""The steps by which a move begins, switches and is undone, into the cluster and out of it.

Invariant: after each step, at most one side takes writes, and the state in the cluster tells the
next mover whether to finish the switch or to undo it. See docs/internals/live-move.md.
"""

from __future__ import annotations

import contextlib
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from raftkv.encoding.text import count_of
from raftkv.errors import RaftKvError
from raftkv.migrate.live.cluster import ClusterSource, ClusterTarget
from raftkv.migrate.live.copier import Copier
from raftkv.migrate.live.errors import BeginAgainError, SwitchRefusedError
from raftkv.migrate.live.record import Answer, Notes, Record, Request, State
from raftkv.migrate.live.redis_control import RedisControl
from raftkv.migrate.live.server import LiveServer
from raftkv.migrate.live.targets import RedisTarget, Target
from raftkv.migrate.redis_records import Clients
from raftkv.migrate.redis_source import RedisAddress
from raftkv.migrate.users import copy_users
from raftkv.types.move_routes import DRAIN_S, HOLD, ROUTE_POLL_S, TO_CLUSTER, TO_REDIS

_OLDEST_RELEASE: Final = (7, 0)
_CLOCKS_APART_S: Final = 0.5
# Redis' pause lasts this much longer than the switch may, and ends by itself if the mover dies.
_SPARE_S: Final = 0.5
# How long a Redis without a fence must have taken no write.
_QUIET_S: Final = 1.0
# The time in which the gateways learn of a new route.
_NOTICE_S: Final = 2 * ROUTE_POLL_S
_FORGET: Final = "lift its fence with RAFT MOVESET, as the guide to migration shows"
# From the pause until the clients of Redis are closed, in which they get their last replies.
_LAST_REPLIES_S: Final = 0.1
_LIBRARIES: Final = (b"FUNCTION", b"LIST")


class Plan(NamedTuple):
    """What the operator has asked for.

    Attributes:
        is_inward: Redis is the source.
        databases: The cluster's number for each of Redis' databases that is moved.
        copies_users: The switch also copies Redis' users.
        login_at: Returns the address of a node with the operator's login.
    """

    address: RedisAddress
    is_inward: bool
    databases: dict[int, int]
    clients: Clients
    login_at: Callable[[str], RedisAddress]
    warn: Callable[[str], None]
    copies_users: bool = False


class Direction(ABC):
    """One connection to Redis, and one token of the mover.

    Attributes:
        databases: The target's number for each of the source's databases.
        overhead_s: What a pause takes besides the last pass.
        source_route: Sends the gateways' clients to the source.
    """

    databases: dict[int, int]
    overhead_s: float
    source_route: bytes

    def __init__(self, plan: Plan, token: int, stack: contextlib.ExitStack) -> None:
        self._plan, self._token, self._stack = plan, token, stack
        self._record = Record(plan.clients(0))
        self._mask = sum(1 << one for one in plan.databases.values())
        self._redis = self._open(plan.address)
        self._control = RedisControl(self._redis, plan.address, plan.warn)
        self._run_id = self._redis.info("server").get("run_id", "")

    def _open(self, address: RedisAddress) -> LiveServer:
        server = LiveServer(address, _only(self._plan.databases))
        self._stack.callback(server.close)
        return server

    def _update(self, **fields: Any) -> State:
        return self._record.update_as(self._token, **fields)

    def is_this(self, state: State) -> bool:
        """Whether the state is that of a move with the same plan."""
        plan, notes = self._plan, state.notes
        wanted = plan.address.place, plan.is_inward, plan.databases
        return (notes.place, notes.is_inward, state.databases) == wanted

    def is_complete(self, state: State) -> bool:
        """Whether this move has been switched, and Redis is still as the switch has left it."""
        is_switched = state.notes.phase == "switched" and not state.is_under_way
        is_inward, is_same = self._plan.is_inward, state.notes.run_id == self._run_id
        return is_switched and self.is_this(state) and (
            self._control.is_fenced() if is_inward else is_same
        )  # fmt: skip

    def keep_alive(self) -> None:
        """Keep Redis from closing the connection as idle."""
        self._redis.require("PING")

    def _check_earlier(self, state: State) -> None:
        """A gateway has one route for all databases, so those of one Redis cannot part."""
        place = self._plan.address.place
        earlier = state.notes.moved.get(place, {})
        if state.routes.get(place) == TO_CLUSTER and earlier != self._plan.databases:
            if ClusterTarget(self._plan.clients, earlier, self._token).key_counts():
                raise RaftKvError(
                    f"the cluster serves the applications of {place} since a move of other "
                    "databases, and their gateways would go back to old data. Copy further "
                    "databases without --follow"
                )

    def check_servers(self) -> None:
        """Raise unless a move between these two is possible."""
        place, info = self._plan.address.place, self._redis.info()
        if "raftkv_version" in info or self._redis.is_part:
            kind = "a node of a Redis Cluster" if self._redis.is_part else "a node of raftkv"
            raise RaftKvError(f"{place} is {kind}, which cannot be part of a live move")
        if info.get("role") != "master":
            raise RaftKvError(f"{place} is a replica; a live move needs the master")
        if (self._redis.release().release or ()) < _OLDEST_RELEASE:
            raise RaftKvError(f"a live move needs Redis 7.0 or later, and {place} is older")
        redis = _clock_ahead_s(lambda: self._redis.require("TIME"))
        cluster = _clock_ahead_s(lambda: self._plan.clients(0).execute("TIME"))
        if (apart_s := max(redis[0] - cluster[1], cluster[0] - redis[1])) > _CLOCKS_APART_S:
            raise RaftKvError(
                f"the clocks of Redis and the cluster are {apart_s:.1f} s apart, so keys would "
                "expire at the wrong time; correct the clocks first"
            )

    def _claim(self, state: State, **fields: Any) -> State:
        """Become the mover of this state, or fail if another process has changed the move since."""
        if not state.is_under_way:
            plan, notes = self._plan, state.notes
            place, is_fenced = plan.address.place, self._control.is_fenced()
            if place != notes.place:
                notes = Notes()
            fields = {
                "place": place, "moved": state.notes.moved | {place: plan.databases},
                "phase": "following", "is_inward": plan.is_inward, "route": self.source_route,
                "request": None, "users": "", "key_rules": notes.key_rules,
                "fence_before": notes.fence_before if is_fenced else self._control.fence_values(),
            } | fields  # fmt: skip
        elif state.notes.run_id == self._run_id:
            self._control.close_connection(state.notes.connection)
        connection = self._redis.require("CLIENT", "ID")

        def claimed(now: State) -> State:
            if (now.mover, now.notes.phase) != (state.mover, state.notes.phase):
                raise BeginAgainError("another process has just changed the move")
            return now.changed(
                mover=self._token, run_id=self._run_id, connection=connection, **fields
            )

        return self._record.update(claimed)

    def undo(self, state: State, refusal: str) -> None:
        """Let the source serve again, and refuse the request for a switch, if there is one."""
        if state.route != self.source_route:
            # From here on, no mover can complete the switch.
            self._reopen(self._update(phase="following"))
        if request := state.notes.request:
            self._update(request=None, answer=Answer(request.id, refusal=refusal))

    @staticmethod
    def _drain(copier: Copier, seconds: float) -> None:
        """Wait while the source still takes writes, and keep the last pass short."""
        end_s = time.monotonic() + seconds
        time.sleep(seconds / 2)
        copier.catch_up()
        time.sleep(max(end_s - time.monotonic(), 0))

    def _last_pass(self, copier: Copier, check_time: Callable[[], None]) -> None:
        copier.catch_up()
        check_time()
        if obstacles := copier.obstacles:
            raise SwitchRefusedError(f"the target lacks {'; '.join(obstacles)}")

    def carry_users(self) -> None:  # noqa: B027
        """Copy the users, if the plan asks for that."""

    @abstractmethod
    def take_over(self, state: State) -> State:
        """Begin the move, or become the mover of the one that is under way."""

    @abstractmethod
    def sides(self) -> tuple[LiveServer, Target]:
        """Keep others from writing to the target, and return the source and the target."""

    @abstractmethod
    def advice(self) -> list[str]:
        """Return what the operator must do, because Redis does not let the mover."""

    @abstractmethod
    def prepare(self, request: Request) -> None:
        """Raise `SwitchRefusedError` if the switch must not begin."""

    @abstractmethod
    def switch(self, copier: Copier, request: Request, check_time: Callable[[], None]) -> State:
        """Stop the source's writes, make the last pass, and commit the phase `switched`."""

    @abstractmethod
    def finish(self, state: State, began_s: float | None) -> State:
        """Do what follows the commit. It is safe to repeat this."""

    @abstractmethod
    def cancel(self, state: State) -> None:
        """End the move without a switch."""

    @abstractmethod
    def _reopen(self, state: State) -> None:
        """Undo the steps that have stopped the source."""


class Inward(Direction):
    """From Redis into the cluster."""

    overhead_s = _NOTICE_S + DRAIN_S + _LAST_REPLIES_S
    source_route = TO_REDIS

    def __init__(self, plan: Plan, token: int, stack: contextlib.ExitStack) -> None:
        super().__init__(plan, token, stack)
        self.databases = plan.databases
        self._target = ClusterTarget(plan.clients, plan.databases, token)

    def take_over(self, state: State) -> State:
        if state.is_under_way and state.notes.phase == "switched":
            return self._claim(state)
        if not state.is_under_way:
            self._check_earlier(state)
        # Only a move out of the cluster leaves a fence behind.
        has_old_copy = not state.is_under_way and state.fenced & self._mask == self._mask
        if has_old_copy or (state.is_under_way and state.notes.phase != "none"):
            self._check_restart(state)
            return self._claim(state)
        if self._control.is_fenced():
            raise RaftKvError(
                f"{self._plan.address.place} was fenced by an earlier move, so its data is old; if "
                "you want that data, send it CONFIG SET min-replicas-to-write 0"
            )
        self._check_empty(state)
        claimed = self._claim(state, phase="none", fenced=state.fenced | self._mask)
        try:
            self._check_empty(claimed)  # A client may have written before the fence.
        except RaftKvError:
            earlier = {"routes": state.routes, "moved": state.notes.moved}
            self._update(mover=0, fenced=claimed.unfenced, **earlier)
            raise
        return self._update(phase="following")

    def _check_empty(self, state: State) -> None:
        has_libraries = _only(self.databases) is None and self._target.run(0, [_LIBRARIES])[0]
        if counts := self._target.key_counts():
            if state.routes.get(self._plan.address.place) == TO_CLUSTER:
                raise RaftKvError("this Redis has been switched, and the cluster takes the writes")
            raise RaftKvError(
                f"the cluster has {count_of(sum(counts.values()), 'key')} that a move would "
                "delete; flush them, or move one database with --db and --into"
            )
        if has_libraries:
            raise RaftKvError("a move would delete the cluster's functions; send FUNCTION FLUSH")

    def _check_restart(self, state: State) -> None:
        """Keep the cluster's copy if it may be the only one."""
        theirs = sum(n for one, n in self._redis.key_counts().items() if one in self.databases)
        ours = sum(self._target.key_counts().values())
        if state.notes.run_id != self._run_id and 2 * theirs < ours:
            ending = "end the move with --cancel" if state.is_under_way else _FORGET
            raise RaftKvError(
                f"Redis has restarted with {count_of(theirs, 'key')}, and the cluster has "
                f"{ours:,}. Nothing was deleted. To keep the cluster's copy, which may lack recent "
                f"writes, {ending}. To follow Redis as it is now, also flush the "
                "cluster, and begin again."
            )

    def sides(self) -> tuple[LiveServer, Target]:
        return self._redis, self._target

    def advice(self) -> list[str]:
        shared = "The switch stops the writes to all databases of Redis, also to those that stay."
        advice = [*self._control.shortcomings(), *[shared] * (_only(self.databases) is not None)]
        if self._plan.copies_users:
            report = copy_users(self._redis, self._plan.clients(0), is_trial=True)
            advice += (f"the switch will leave out {line}" for line in report.left_out)
        return advice

    def carry_users(self) -> None:
        """Copy them as late as possible, so that no login that Redis has revoked comes along."""
        if not self._plan.copies_users:
            return
        lines = str(self._redis.execute_all([("ACL", "LIST")])[0])
        digest = blake2b(lines.encode(), digest_size=8).hexdigest()
        if self._record.read().notes.users not in ("", digest):
            raise SwitchRefusedError(
                "Redis' users have changed since an earlier attempt copied them. Make the same "
                "changes in the cluster, and follow without --users"
            )
        self._update(users=digest)
        for line in copy_users(self._redis, self._plan.clients(0)).left_out:
            self._plan.warn(f"left out {line}")

    def prepare(self, request: Request) -> None:
        if self._control.can_fence and self._control.can_kill:
            return
        if not request.is_unfenced:
            raise SwitchRefusedError(next(self._control.shortcomings()))
        count = self._control.change_count()
        time.sleep(_QUIET_S)
        if self._control.change_count() != count:
            raise SwitchRefusedError("Redis still takes writes; stop the applications first")

    def switch(self, copier: Copier, request: Request, check_time: Callable[[], None]) -> State:
        control = self._control
        state = self._update(phase="switching", route=HOLD)
        time.sleep(_NOTICE_S)
        control.end_waits_for_jobs()
        self._drain(copier, DRAIN_S)
        control.pause(request.pause_s_max + _SPARE_S)
        count, paused_s = control.change_count(), time.monotonic()
        self._last_pass(copier, check_time)
        time.sleep(max(paused_s + _LAST_REPLIES_S - time.monotonic(), 0))
        # Redis refuses fenced writes even during a pause, so the fence comes late.
        control.fence()
        # The pause may have been denied, or have ended too soon.
        if control.change_count() != count or copier.has_changes():
            if not control.can_fence and control.change_count() != count:
                raise SwitchRefusedError("Redis still takes writes; stop the applications first")
            self._last_pass(copier, check_time)
        return self._update(phase="switched", route=TO_CLUSTER, fenced=state.unfenced)

    def finish(self, state: State, began_s: float | None) -> State:
        answer = _answer_to(state, began_s)
        self._control.unpause()
        self._control.repeat_on_replicas()
        return self._update(mover=0, request=None, answer=answer)

    def cancel(self, state: State) -> None:
        self.undo(self._claim(state), "the move was cancelled")
        if state.notes.phase == "abandoned":
            self._reopen(state)
        self._update(mover=0, phase="cancelled", fenced=state.unfenced)

    def _reopen(self, state: State) -> None:
        if self._control.is_fenced():
            self._control.lift_fence(state.notes.fence_before)
        self._control.unpause()
        self._update(route=TO_REDIS)


class Outward(Direction):
    """From the cluster to Redis."""

    # The gateways must have sent their clients away, or the fence would give them errors.
    overhead_s = _NOTICE_S + DRAIN_S + _NOTICE_S
    source_route = TO_CLUSTER

    def __init__(self, plan: Plan, token: int, stack: contextlib.ExitStack) -> None:
        super().__init__(plan, token, stack)
        self.databases = {own: one for one, own in plan.databases.items()}
        self._controls_users = False

    def take_over(self, state: State) -> State:
        if state.is_under_way:
            # A Redis that has restarted behind its fence may have lost keys, and took no writes.
            is_unopened = state.route == HOLD and self._control.is_fenced()
            is_lost = is_unopened and state.notes.run_id != self._run_id
            return self._claim(state, **{"phase": "switching"} if is_lost else {})
        if state.fenced & self._mask:
            raise RaftKvError("these databases have moved out of the cluster, so their data is old")
        self._check_earlier(state)
        # Other databases count too: their users would lose their keys until the switch.
        keys = sum(self._redis.key_counts().values())
        has_moved = state.notes.moved.get(self._plan.address.place) == self._plan.databases
        if (keys or self._redis.libraries) and not (has_moved and self._control.is_fenced()):
            raise RaftKvError(
                f"Redis has {count_of(keys, 'key')} or functions, and was not fenced by a move of "
                "the same databases; flush it first, or take an empty one"
            )
        return self._claim(state)

    def sides(self) -> tuple[LiveServer, Target]:
        control, address = self._control, self._plan.address
        if (rules := control.key_rules()) is not None:
            self._controls_users = True
            state = self._update(key_rules=rules | self._record.read().notes.key_rules)
            # The config file keeps the fence, so Redis stays closed if it restarts.
            control.fence(keeps_clients=True)
            address = control.admit_only_mover(list(rules))
        else:
            state = self._record.read()
        control.lift_fence(state.notes.fence_before, lasts=False)
        target = RedisTarget(self._open(address), self.databases)
        clients = self._plan.clients
        try:
            leader = self._plan.login_at(clients(0).leader or "")
            source = ClusterSource(leader, clients, _only(self.databases), self._token)
        except RaftKvError as error:
            raise BeginAgainError(str(error)) from None
        self._stack.callback(source.close)
        return source, target

    def advice(self) -> list[str]:
        denied = "Redis denies ACL SETUSER, so keep the applications away from it until the switch."
        return [denied] * (not self._controls_users)

    def prepare(self, request: Request) -> None:
        if leases := self._plan.clients(0).execute("KV", "LEASE", "LIST"):
            raise SwitchRefusedError(
                f"the cluster has {count_of(len(leases), 'lease')}, and Redis would never expire "
                "their keys; stop the programs that use raftkv's own locks and leases"
            )

    def switch(self, copier: Copier, request: Request, check_time: Callable[[], None]) -> State:
        state = self._update(phase="switching", route=HOLD)
        self._drain(copier, self.overhead_s)
        self._update(fenced=state.fenced | self._mask)
        self._last_pass(copier, check_time)
        # The fence lets a gateway return an element whose client has left.
        if copier.has_changes():
            self._last_pass(copier, check_time)
        return self._update(phase="switched")

    def finish(self, state: State, began_s: float | None) -> State:
        self._control.lift_fence(state.notes.fence_before)
        self._control.admit_users(state.notes.key_rules)
        answer = _answer_to(state, began_s)
        self._update(route=TO_REDIS, key_rules={})
        self._control.repeat_on_replicas()
        return self._update(mover=0, request=None, answer=answer)

    def cancel(self, state: State) -> None:
        self.undo(self._claim(state), "the move was cancelled")
        self._control.fence(keeps_clients=True)
        self._control.admit_users(state.notes.key_rules)
        self._update(mover=0, phase="cancelled", key_rules={})

    def _reopen(self, state: State) -> None:
        self._update(route=TO_CLUSTER, fenced=state.unfenced)


def _answer_to(state: State, began_s: float | None) -> Answer | None:
    request = state.notes.request
    pause_s = None if began_s is None else time.monotonic() - began_s
    return Answer(request.id, pause_s) if request else state.notes.answer


def _only(databases: dict[int, int]) -> int | None:
    """Return the first side's database if only one is moved."""
    return min(databases) if len(databases) == 1 else None


def _clock_ahead_s(ask_time: Callable[[], list[bytes]]) -> tuple[float, float]:
    """Return the least and the most by which a server's clock is ahead of this machine's."""
    before_s = time.time_ns() / 1e9
    seconds, microseconds = map(int, ask_time())
    now_s = seconds + microseconds / 1e6
    return now_s - time.time_ns() / 1e9, now_s - before_s
