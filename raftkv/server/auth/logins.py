"""Logins: passwords are checked one at a time, in a thread, by the newest users there are.

A node asks the leader first how far the log is, so that no password passes that was taken away
before the login began. Where there is none, the login waits for one as requests do. Then the node
goes by what it knows, unless it has been cut off for ten seconds.

A check takes tens of milliseconds on purpose. So a password that has passed on this node passes
again without one, as long as the user has it: whoever comes back after a failure of the leader does
not wait. Wrong ones cost their sender more and more time, by address, and never anybody else: the
addresses take turns, nobody is refused unheard, and after a wrong one the thread rests.

Called only on the thread that owns the state; only the thread knows a password meanwhile.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from raftkv.errors import CommandError
from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
from raftkv.kv.acl.setuser import find_password
from raftkv.kv.acl.users import User
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.event_loop import ThreadWorker
from raftkv.seams import Clock, Failure, Worker
from raftkv.server.auth.accounts import Accounts
from raftkv.server.clients.flush_queue import Agenda
from raftkv.server.ports import Replica

WRONG_PASSWORD: Final = "WRONGPASS invalid username-password pair or user is disabled."
_CUT_OFF: Final = "CLUSTERDOWN this node has heard of no leader for 10 s and takes no new logins"
# How old the users may be that a node without a leader goes by.
_CUT_OFF_MS: Final = 10_000
# Limits: passwords that are known to be right, and addresses with wrong ones.
_KNOWN_MAX: Final = 10_000
_ADDRESSES_MAX: Final = 10_000
# Wrong passwords of an address within a minute that are answered at once; each one more doubles
# the time that the next answer takes.
_FREE_FAILURES: Final = 4
_FAILURES_MS: Final = 60_000
_PAUSE_S: Final = 0.05
_PAUSE_S_MAX: Final = 2.0
# What the thread rests after a wrong password: about as long as a check takes.
_REST_S: Final = 0.05
_WHO: Final = (int(Opcode.ACL_USERS),)

T = TypeVar("T")


@dataclass(slots=True)
class Login:
    """Somebody who wants to be a user.

    Attributes:
        address: Of the client, without the port.
        name: Of the user.
        password: As the client has sent it.
        answer: Takes the number of the user, or why he is not let in.
        since_ms: Clock time of its beginning.
    """

    address: str
    name: bytes
    password: bytes
    answer: Callable[[int | CommandError], None]
    since_ms: int = 0


class _Beginning:
    """The slot of the question how far the log is."""

    __slots__ = ("_login", "_logins")

    def __init__(self, logins: Logins, login: Login) -> None:
        self._logins = logins
        self._login = login

    def resolve(self, _results: Sequence[object]) -> None:
        self._logins.look_up(self._login)

    def fail(self, _failure: Failure) -> None:
        self._logins.hold(self._login)


class _AtOnce:
    """Stands for a thread where there is no event loop."""

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        done(job())


class Logins:
    """All logins of one node."""

    def __init__(
        self,
        *,
        accounts: Accounts,
        replica: Replica,
        clock: Clock,
        agenda: Agenda,
        leader_wait_ms: int,
    ) -> None:
        """Start without any; they wait so long for a leader."""
        self._accounts = accounts
        self._replica = replica
        self._clock = clock
        self._agenda = agenda
        self._leader_wait_ms = leader_wait_ms
        self._held: list[Login] = []
        self._worker: Worker | None = None
        self._key = secrets.token_bytes(32)
        # What has passed: user and password, as a hash that only this process can make.
        self._known: OrderedDict[bytes, bytes] = OrderedDict()
        self._waiting: OrderedDict[str, deque[Login]] = OrderedDict()
        self._is_checking = False
        # By address: how many wrong passwords, and the time of the last.
        self._failures: OrderedDict[str, tuple[int, int]] = OrderedDict()

    @property
    def worker(self) -> Worker:
        """What runs slow things beside the event loop; a thread from the first use on."""
        if self._worker is None:
            try:
                self._worker = ThreadWorker(asyncio.get_running_loop(), "raftkv-logins")
            except RuntimeError:
                self._worker = _AtOnce()
        return self._worker

    def begin(self, login: Login) -> None:
        """Find out whether somebody is who he says."""
        login.since_ms = login.since_ms or self._clock.now_ms()
        slot = _Beginning(self, login)
        if self._replica.is_leader:
            self._replica.read((_WHO,), slot)
        elif self._replica.can_read_by_index:
            self._replica.read_by_index((_WHO,), slot)
        elif self._replica.status().level < cluster_version.SAID:
            # An older leader cannot be asked, and there are no users yet.
            self.look_up(login)
        else:
            self.hold(login)

    def hold(self, login: Login) -> None:
        """Let somebody wait for a leader."""
        self._held.append(login)

    def tick(self, now_ms: int) -> None:
        """Let those who wait for a leader try again, or go on without; called every 50 ms."""
        held, self._held = self._held, []
        for login in held:
            if now_ms < login.since_ms + self._leader_wait_ms:
                self.begin(login)
            else:
                self._look_up_old(login)

    def _look_up_old(self, login: Login) -> None:
        """Go by the users that this node knows, unless they are too old."""
        staleness_ms = self._replica.staleness_ms()
        if staleness_ms is None or staleness_ms > _CUT_OFF_MS:
            self._answer(login, CommandError(_CUT_OFF))
        else:
            self.look_up(login)

    def look_up(self, login: Login) -> None:
        """Let those in who need no check; the others wait for theirs."""
        self._accounts.follow()
        user = self._accounts.find(login.name)
        if user is not None and user.is_on:
            known = self._known.get(self._digest(user, login.password))
            if user.needs_no_password or known in user.passwords:
                self._answer(login, user.number)
                return
        self._waiting.setdefault(login.address, deque()).append(login)
        self._check_next()

    def record_of(self, name: bytes, password: bytes) -> bytes | None:
        """Return the record of a password that has passed here, and still does."""
        user = self._accounts.find(name)
        record = None if user is None else self._known.get(self._digest(user, password))
        return record if user is not None and record in user.passwords else None

    def _digest(self, user: User, password: bytes) -> bytes:
        text = b"%d/%b" % (user.number, password)
        return hashlib.blake2b(text, key=self._key, digest_size=32).digest()

    def _check_next(self) -> None:
        """Check the next password, of the address whose turn it is."""
        if self._is_checking or not self._waiting:
            return
        address, logins = self._waiting.popitem(last=False)
        login = logins.popleft()
        if logins:
            self._waiting[address] = logins
        self._is_checking = True
        user = self._accounts.find(login.name)
        job = partial(_find, user, login.password)
        self.worker.submit(job, partial(self._checked, login))

    def _checked(self, login: Login, record: bytes | BaseException | None) -> None:
        self._accounts.follow()
        user = self._accounts.find(login.name)
        if user is not None and user.is_on and record in user.passwords:
            assert isinstance(record, bytes)
            self._known[self._digest(user, login.password)] = record
            if len(self._known) > _KNOWN_MAX:
                self._known.popitem(last=False)
            self._end_check()
            self._answer(login, user.number)
            return
        # The next one is checked when the machine had some rest.
        self._later(_REST_S, self._end_check)
        wrong = CommandError(WRONG_PASSWORD)
        self._later(self._pause_s(login.address), partial(self._answer, login, wrong))

    def _end_check(self) -> None:
        self._is_checking = False
        self._check_next()

    def _pause_s(self, address: str) -> float:
        """Count a wrong password; return how long its answer has to wait."""
        now_ms = self._clock.now_ms()
        count, last_ms = self._failures.pop(address, (0, now_ms))
        count = 1 if now_ms - last_ms > _FAILURES_MS else count + 1
        self._failures[address] = (count, now_ms)
        if len(self._failures) > _ADDRESSES_MAX:
            self._failures.popitem(last=False)
        doublings = min(count - _FREE_FAILURES - 1, 10)
        return min(_PAUSE_S * 2**doublings, _PAUSE_S_MAX) if doublings >= 0 else 0.0

    def _later(self, seconds: float, action: Callable[[], None]) -> None:
        if not seconds or self._agenda.call_later(seconds, action) is None:
            action()

    def _answer(self, login: Login, outcome: int | CommandError) -> None:
        login.answer(outcome)
        self._agenda.flush_soon()


def _find(user: User | None, password: bytes) -> bytes | None:
    """Return the record of a password; takes as long where there is no such user."""
    hashed = redis_hash(password)
    if user is None or not user.passwords:
        derive(hashed, bytes(SALT_BYTES))
        return None
    return find_password(user, hashed)
