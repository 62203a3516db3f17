"""Logins on the admin port, by HTTP Basic authentication or in the first WebSocket frames.

This module implements both forms and their errors. The server decides by the cluster's ACL users
who may view the status; while there are no passwords, anyone may whom protected mode lets in.

    Authorization: Basic ...                  for `/api/status`
    {"login": "needed", "cluster_id": "..."}  from the node, as the first frame of `/api/live`
    {"user": "...", "password": "..."}        the page's response
    {"login": "refused", "reason": "..."}     from the node; the page may try again. With
                                              `"passing": true` the login could not be checked
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

import msgspec
from aiohttp import WSCloseCode, WSMsgType, web

from raftkv.admin.origin_check import is_by_proxy
from raftkv.errors import CommandError
from raftkv.types.own_databases import Databases
from raftkv.types.protected_mode import DENIED, is_from_other_machine

# Limit: failed attempts per WebSocket connection.
ATTEMPTS_MAX: Final = 5
DEFAULT_USER: Final = "default"
_CHALLENGE: Final = 'Basic realm="raftkv", charset="UTF-8"'
NO_LOGIN: Final = "A user name and password are required."
TOO_OFTEN: Final = "Too many failed logins. Reconnect to try again."
NOT_UNDERSTOOD: Final = 'The login message must be {"user": "...", "password": "..."}'


class _Rejection(NamedTuple):
    """How one kind of login failure is reported.

    Attributes:
        failure: The HTTP error class.
        reason: The message for the user.
    """

    failure: type[web.HTTPError]
    reason: str


_WRONG: Final = _Rejection(web.HTTPUnauthorized, "Wrong user or password.")
# Keyed by the code of the server's error.
_REJECTIONS: Final = {
    "WRONGPASS": _WRONG,
    "DENIED": _Rejection(web.HTTPForbidden, DENIED.removeprefix("DENIED ")),
    # The password was revoked during the check.
    "NOAUTH": _WRONG,
    "NOPERM": _Rejection(
        web.HTTPForbidden, "This user may not see the cluster. It needs permission for RAFT STATUS."
    ),
    "CLUSTERDOWN": _Rejection(
        web.HTTPUnauthorized, "Wrong user or password, as far as this node knows. It has no leader."
    ),
}


class AdminAccess(Protocol):
    """One user's permission to view the cluster through the admin port."""

    @property
    def may_see(self) -> bool:
        """Whether the user may still view the cluster."""
        ...

    @property
    def databases(self) -> Databases:
        """The databases that the user may see, as of the last `may_see`."""
        ...


class AdminAuthenticator(Protocol):
    """Authenticates admin port users; implemented by the server."""

    @property
    def is_protected(self) -> bool:
        """Whether other machines are refused, because the cluster has no password."""
        ...

    @property
    def cluster_id(self) -> str:
        """The id of this node's cluster; empty if it has joined none."""
        ...

    def without_login(self) -> AdminAccess:
        """Return the `AdminAccess` of a user who has not logged in."""
        ...

    async def log_in(
        self, name: str, password: str, *, client: str, path: str, is_abandoned: Callable[[], bool]
    ) -> AdminAccess:
        """Authenticate a user, and check that they may view the cluster.

        Args:
            name: The user name.
            password: Password for `name`.
            client: The client's `host:port`.
            path: The requested path.
            is_abandoned: Returns whether the client has left.

        Raises:
            CommandError: The login failed, or the user lacks permission.
        """
        ...


class _Visitor:
    """The sender of one request. Protected mode overrides whatever access it has."""

    def __init__(self, request: web.Request, authenticator: AdminAuthenticator) -> None:
        self._authenticator = authenticator
        self._access = authenticator.without_login()
        peer, own = request.get_extra_info("peername"), request.get_extra_info("sockname")
        self._is_outside = (
            own is None or is_from_other_machine(peer, own) or is_by_proxy(request.headers)
        )

    @property
    def is_kept_out(self) -> bool:
        return self._is_outside and self._authenticator.is_protected

    @property
    def may_see(self) -> bool:
        return not self.is_kept_out and self._access.may_see

    @property
    def databases(self) -> Databases:
        return self._access.databases

    async def log_in(self, request: web.Request, name: str, password: str) -> None:
        """Take a user's access; raises as `AdminAuthenticator.log_in` does."""
        self._access = await self._authenticator.log_in(
            name, password, client=_client(request), path=request.path,
            is_abandoned=lambda: request.transport is None,
        )  # fmt: skip
        if self.is_kept_out:
            raise CommandError(DENIED)


class _Login(msgspec.Struct):
    """The login message that the browser sends over the WebSocket."""

    password: str
    user: str = DEFAULT_USER


_DECODER: Final = msgspec.json.Decoder(_Login)


async def check_request(request: web.Request, authenticator: AdminAuthenticator) -> Databases:
    """Check that the sender of an HTTP request may view the cluster; return its databases.

    Raises:
        web.HTTPUnauthorized: Credentials are missing or wrong.
        web.HTTPForbidden: The user lacks permission, or protected mode refuses the sender.
        web.HTTPServiceUnavailable: Logins cannot be checked at the moment.
    """
    visitor = _Visitor(request, authenticator)
    if visitor.may_see:
        return visitor.databases
    if visitor.is_kept_out:
        raise web.HTTPForbidden(reason=_REJECTIONS["DENIED"].reason)
    login = _basic_login(request.headers.get("Authorization", ""))
    if login is None:
        raise web.HTTPUnauthorized(reason=NO_LOGIN, headers={"WWW-Authenticate": _CHALLENGE})
    try:
        await visitor.log_in(request, *login)
    except CommandError as error:
        failure, reason = _rejection_for(error)
        headers = {"WWW-Authenticate": _CHALLENGE} if failure is web.HTTPUnauthorized else None
        raise failure(reason=reason, headers=headers) from None
    return visitor.databases


async def let_in(
    request: web.Request, socket: web.WebSocketResponse, authenticator: AdminAuthenticator
) -> AdminAccess | None:
    """Authenticate a browser's WebSocket if a login is required; return None if that fails."""
    visitor = _Visitor(request, authenticator)
    if visitor.may_see:
        return visitor
    denial = json.dumps({"login": "refused", "reason": _REJECTIONS["DENIED"].reason})
    # A page that has reconnected must know whose node it would send its password to.
    needed = json.dumps({"login": "needed", "cluster_id": authenticator.cluster_id})
    await socket.send_str(denial if visitor.is_kept_out else needed)
    for _ in range(ATTEMPTS_MAX):
        message = await socket.receive()
        if message.type is not WSMsgType.TEXT:
            return None
        try:
            login = _DECODER.decode(message.data)
        except msgspec.DecodeError, UnicodeError:
            await _end(socket, NOT_UNDERSTOOD)
            return None
        try:
            await visitor.log_in(request, login.user or DEFAULT_USER, login.password)
            return visitor
        except CommandError as error:
            rejection = _rejection_for(error)
            response: dict[str, object] = {"login": "refused", "reason": rejection.reason}
            if rejection.failure is web.HTTPServiceUnavailable:
                # A temporary failure: the user need not retype the password.
                response["passing"] = True
            await socket.send_str(json.dumps(response))
    await _end(socket, TOO_OFTEN)
    return None


async def _end(socket: web.WebSocketResponse, reason: str) -> None:
    await socket.close(code=WSCloseCode.POLICY_VIOLATION, message=reason.encode())


def _rejection_for(error: CommandError) -> _Rejection:
    code = error.message.partition(" ")[0]
    return _REJECTIONS.get(code) or _Rejection(web.HTTPServiceUnavailable, error.message)


def _basic_login(header: str) -> tuple[str, str] | None:
    """Return the name and password in an `Authorization` header; None if it has none."""
    scheme, _, packed = header.partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        text = base64.b64decode(packed.strip(), validate=True).decode("utf-8", "surrogateescape")
    except binascii.Error, ValueError:
        return None
    name, colon, password = text.partition(":")
    return (name or DEFAULT_USER, password) if colon else None


def _client(request: web.Request) -> str:
    """Return the client's `host:port` as the client port formats it, with IPv6 in brackets."""
    name = None if request.transport is None else request.transport.get_extra_info("peername")
    if not isinstance(name, tuple) or len(name) < 2:
        return "?:0"
    return f"[{name[0]}]:{name[1]}" if ":" in name[0] else f"{name[0]}:{name[1]}"
