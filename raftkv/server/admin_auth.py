"""Authentication for the admin port: a user needs permission to run RAFT STATUS.

Passwords are checked as on the client port (`auth.logins`), and denials are counted and appear in
ACL LOG in the same way. So that pollers need not wait for the leader each time, a login is cached
for a minute after its last use, unless this node applies a change that invalidates it. The port
shows only the status, so a provisional login is enough; it ends as soon as the node applies the
revocation of its password.

Called only on the event loop thread.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH, AclRefusal
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.logins import UNKNOWN_PASSWORD, WRONG_PASSWORD, LoginAttempt
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.service import Service
from raftkv.types.own_databases import Databases

# The command that reveals the same information on the client port.
_EQUIVALENT_COMMAND: Final = [b"RAFT", b"STATUS"]
_WRONG: Final = (WRONG_PASSWORD, UNKNOWN_PASSWORD)
_CACHE_MS: Final = 60_000
# Limit: cached logins.
_CACHE_MAX: Final = 1000


class AdminLogin:
    """An admin port user, whose permissions are checked again on every access.

    Attributes:
        used_ms: Clock time of the last use.
    """

    __slots__ = ("_accounts", "_record", "_settings", "used_ms")

    def __init__(
        self, accounts: Accounts, settings: ConnectionSettings, record: bytes | None = None
    ) -> None:
        """Create a login; `record` is the hash of the password used, or None if none was needed."""
        self._accounts = accounts
        self._settings = settings
        self._record = record
        self.used_ms = 0

    @property
    def refusal(self) -> AclRefusal | None:
        """The reason why this user is currently denied access, or None."""
        settings = self._settings
        if not self._accounts.admit(settings) or not self._has_valid_password():
            return AclRefusal(AUTH, settings.user)
        return (
            None
            if settings.acl_checker is None
            else settings.acl_checker.refusal(_EQUIVALENT_COMMAND)
        )

    @property
    def may_see(self) -> bool:
        return self.refusal is None

    @property
    def databases(self) -> Databases:
        checker = self._settings.acl_checker
        return None if checker is None else checker.databases

    def _has_valid_password(self) -> bool:
        """Whether the user is still enabled and the password still valid."""
        if not self._settings.is_logged_in:
            return True
        user = self._accounts.find(self._settings.user)
        return (
            user is not None
            and user.is_on
            and (user.needs_no_password or self._record in user.passwords)
        )


class AdminLogins:
    """Authenticates admin port users; implements `admin.login.AdminAuthenticator`."""

    def __init__(self, service: Service[Any]) -> None:
        self._service = service
        self._key = secrets.token_bytes(32)
        self._cache: OrderedDict[bytes, AdminLogin] = OrderedDict()

    @property
    def is_protected(self) -> bool:
        return self._service.accounts.is_protected

    @property
    def cluster_id(self) -> str:
        return self._service.replica.configuration.cluster_id

    def without_login(self) -> AdminLogin:
        """Return the `AdminLogin` for a request without credentials."""
        return AdminLogin(self._service.accounts, ConnectionSettings(self._service.config))

    async def log_in(
        self, name: str, password: str, *, client: str, path: str, is_abandoned: Callable[[], bool]
    ) -> AdminLogin:
        """Check a user's password and permission.

        Args:
            name: The username.
            password: Password for that user.
            client: The client's `host:port`.
            path: The requested URL path, for ACL LOG.
            is_abandoned: Returns whether the client has left.

        Raises:
            CommandError: The password is wrong, or the permission is missing.
        """
        user, secret = (text.encode("utf-8", "surrogateescape") for text in (name, password))
        now_ms = self._service.context.clock.now_ms()
        digest = self._digest(user, secret)
        access = self._cache.pop(digest, None)
        if access is None or now_ms - access.used_ms > _CACHE_MS or not access.may_see:
            access = await self._authenticate(user, secret, client, path, is_abandoned)
        access.used_ms = now_ms
        self._cache[digest] = access
        if len(self._cache) > _CACHE_MAX:
            self._cache.popitem(last=False)
        return access

    def _digest(self, user: bytes, password: bytes) -> bytes:
        text = b"%d/%b/%b" % (len(user), user, password)
        return hashlib.blake2b(text, key=self._key, digest_size=32).digest()

    async def _authenticate(
        self, user: bytes, password: bytes, client: str, path: str, is_abandoned: Callable[[], bool]
    ) -> AdminLogin:
        service = self._service
        checked: asyncio.Future[int | CommandError] = asyncio.get_running_loop().create_future()

        def on_checked(outcome: int | CommandError) -> None:
            # The request may have been cancelled.
            if not checked.done():
                checked.set_result(outcome)
            if isinstance(outcome, CommandError) and outcome.message in _WRONG:
                self._log_denial(AclRefusal(AUTH, user), user, client, path)

        address = client.rpartition(":")[0]
        service.client_services.logins.begin(
            LoginAttempt(address, user, password, on_checked, is_abandoned)
        )
        outcome = await checked
        if isinstance(outcome, CommandError):
            # A copy: the traceback of `outcome` would refer to this frame, a cycle (ADR 22).
            raise CommandError(outcome.message)
        settings = ConnectionSettings(service.config)
        service.accounts.log_in(settings, user, outcome)
        access = AdminLogin(
            service.accounts, settings, service.client_services.logins.record_of(user, password)
        )
        refusal = access.refusal
        if refusal is not None:
            self._log_denial(refusal, user, client, path)
            raise CommandError(refusal.message)
        return access

    def _log_denial(self, refusal: AclRefusal, user: bytes, client: str, path: str) -> None:
        line = b"addr=%b name= cmd=%b user=%b" % (client.encode(), path.encode(), user)
        self._service.context.denials.add(
            refusal, user=user, context="toplevel", describe=lambda: line
        )
