"""Who may see at the admin port what the cluster says of itself: users who may use RAFT STATUS.

Passwords go the same way as at the client port (`logins`), and what is refused is counted and in
ACL LOG as there. Whoever polls does not have to wait for the leader each time: a login counts for a
minute after it was last used, as long as this node knows of no change that ends it.

Called only on the thread that owns the state.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections import OrderedDict
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH, Refusal
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.logins import WRONG_PASSWORD, Login
from raftkv.server.clients.session import Session
from raftkv.server.service import Service

# What shows the same at the client port.
_SHOWS: Final = [b"RAFT", b"STATUS"]
_REMEMBERED_MS: Final = 60_000
# Limit: logins that are remembered.
_REMEMBERED_MAX: Final = 1000


class Visit:
    """Somebody who looks, by the rights that he has at the moment.

    Attributes:
        used_ms: Clock time at which he last came.
    """

    __slots__ = ("_accounts", "_record", "_session", "used_ms")

    def __init__(self, accounts: Accounts, session: Session, record: bytes | None = None) -> None:
        """Begin.

        Args:
            accounts: Knows the users.
            session: Logged in, or for whoever needs no login.
            record: Of the password; None where none was needed.
        """
        self._accounts = accounts
        self._session = session
        self._record = record
        self.used_ms = 0

    @property
    def refusal(self) -> Refusal | None:
        """Why he may not look, or not any more."""
        session = self._session
        if not self._accounts.admit(session) or not self._is_proved():
            return Refusal(AUTH, session.user)
        return None if session.judge is None else session.judge.refusal(_SHOWS)

    @property
    def may_see(self) -> bool:
        """Whether he may look."""
        return self.refusal is None

    def _is_proved(self) -> bool:
        """Whether his password still is one."""
        if not self._session.is_logged_in:
            return True
        user = self._accounts.find(self._session.user)
        return (
            user is not None
            and user.is_on
            and (user.needs_no_password or self._record in user.passwords)
        )


class Visitors:
    """Lets people look; implements `observe.login.Visitors`."""

    def __init__(self, service: Service[Any]) -> None:
        """Take what knows the users."""
        self._service = service
        self._key = secrets.token_bytes(32)
        self._remembered: OrderedDict[bytes, Visit] = OrderedDict()

    def without_login(self) -> Visit:
        """Return the visit of somebody who has said nothing."""
        return Visit(self._service.accounts, Session(self._service.config))

    async def log_in(self, name: str, password: str, *, client: str, path: str) -> Visit:
        """Let somebody look who proves who he is.

        Args:
            name: Of the user.
            password: His.
            client: `host:port` from which he comes.
            path: What he wants to see, for ACL LOG.

        Raises:
            CommandError: Redis' error for a wrong password or a missing right, or there is no
                leader who knows the users.
        """
        user, secret = (text.encode("utf-8", "surrogateescape") for text in (name, password))
        now_ms = self._service.clock.now_ms()
        digest = self._digest(user, secret)
        visit = self._remembered.pop(digest, None)
        if visit is None or now_ms - visit.used_ms > _REMEMBERED_MS or not visit.may_see:
            visit = await self._begin(user, secret, client, path)
        visit.used_ms = now_ms
        self._remembered[digest] = visit
        if len(self._remembered) > _REMEMBERED_MAX:
            self._remembered.popitem(last=False)
        return visit

    def _digest(self, user: bytes, password: bytes) -> bytes:
        text = b"%d/%b/%b" % (len(user), user, password)
        return hashlib.blake2b(text, key=self._key, digest_size=32).digest()

    async def _begin(self, user: bytes, password: bytes, client: str, path: str) -> Visit:
        service = self._service
        answered: asyncio.Future[int | CommandError] = asyncio.get_running_loop().create_future()

        def answer(outcome: int | CommandError) -> None:
            # Whoever asked may have left.
            if not answered.done():
                answered.set_result(outcome)
            if isinstance(outcome, CommandError) and outcome.message == WRONG_PASSWORD:
                self._note(Refusal(AUTH, user), user, client, path)

        service.logins.begin(Login(client.rpartition(":")[0], user, password, answer))
        outcome = await answered
        if isinstance(outcome, CommandError):
            raise outcome
        session = Session(service.config)
        service.accounts.log_in(session, user, outcome)
        visit = Visit(service.accounts, session, service.logins.record_of(user, password))
        refusal = visit.refusal
        if refusal is not None:
            self._note(refusal, user, client, path)
            raise CommandError(refusal.message)
        return visit

    def _note(self, refusal: Refusal, user: bytes, client: str, path: str) -> None:
        line = b"addr=%b name= cmd=%b user=%b" % (client.encode(), path.encode(), user)
        self._service.denials.add(refusal, user=user, context="toplevel", describe=lambda: line)
