"""How people log in who want to see the cluster: by HTTP's own way, or by the first frames.

Owns both forms of a login, and what a refusal looks like in each. Whether somebody may look the
server decides, by the users of the cluster; while it has no passwords, everybody may.

    Authorization: Basic ...                  for `/api/status`
    {"login": "needed"}                       from the node, before anything else of `/api/live`
    {"user": "...", "password": "..."}        the answer of the page
    {"login": "refused", "reason": "..."}     from the node; the page may try again. With
                                              `"passing": true` the login was not even checked

Who calls: `observe.admin_http`, `observe.pages`. Tests: tests/unit/observe/test_login.py.
"""

from __future__ import annotations

import base64
import binascii
import json
from typing import Final, NamedTuple, Protocol

import msgspec
from aiohttp import WSCloseCode, WSMsgType, web

from raftkv.errors import CommandError

# Limit: wrong passwords of one page, before it has to connect again.
ATTEMPTS_MAX: Final = 5
DEFAULT_USER: Final = "default"
_CHALLENGE: Final = 'Basic realm="raftkv", charset="UTF-8"'
_NEEDED: Final = json.dumps({"login": "needed"})
NO_LOGIN: Final = "A user and a password are needed."
TOO_OFTEN: Final = "Too many wrong passwords. Connect again."
NOT_UNDERSTOOD: Final = 'Say who you are: {"user": "...", "password": "..."}'


class _Answer(NamedTuple):
    """How one kind of refusal is told.

    Attributes:
        failure: For HTTP.
        reason: For people.
    """

    failure: type[web.HTTPError]
    reason: str


_WRONG: Final = _Answer(web.HTTPUnauthorized, "Wrong user or password.")
# By the first word of the server's error.
_ANSWERS: Final = {
    "WRONGPASS": _WRONG,
    # The password was taken away while it was checked.
    "NOAUTH": _WRONG,
    "NOPERM": _Answer(
        web.HTTPForbidden, "This user may not see the cluster. It takes the right to RAFT STATUS."
    ),
    "CLUSTERDOWN": _Answer(
        web.HTTPServiceUnavailable, "This node hears of no leader, and takes no new logins."
    ),
}


class Visit(Protocol):
    """Somebody who looks."""

    @property
    def may_see(self) -> bool:
        """Whether he may still do so."""
        ...


class Visitors(Protocol):
    """Knows who may look; the server has the real one."""

    def without_login(self) -> Visit:
        """Return the visit of somebody who has said nothing."""
        ...

    async def log_in(self, name: str, password: str, *, client: str, path: str) -> Visit:
        """Let somebody look who proves who he is.

        Args:
            name: Of the user.
            password: His.
            client: `host:port` from which he comes.
            path: What he wants to see.

        Raises:
            CommandError: He may not.
        """
        ...


class _Login(msgspec.Struct):
    """What a page says."""

    password: str
    user: str = DEFAULT_USER


_DECODER: Final = msgspec.json.Decoder(_Login)


async def check_request(request: web.Request, visitors: Visitors) -> None:
    """Let a request pass whose sender may see the cluster.

    Raises:
        web.HTTPUnauthorized: He has to log in.
        web.HTTPForbidden: His user may not.
        web.HTTPServiceUnavailable: No login can be checked at present.
    """
    if visitors.without_login().may_see:
        return
    login = _basic_login(request.headers.get("Authorization", ""))
    if login is None:
        raise web.HTTPUnauthorized(reason=NO_LOGIN, headers={"WWW-Authenticate": _CHALLENGE})
    try:
        await visitors.log_in(*login, client=_client(request), path=request.path)
    except CommandError as error:
        failure, reason = _answer_to(error)
        headers = {"WWW-Authenticate": _CHALLENGE} if failure is web.HTTPUnauthorized else None
        raise failure(reason=reason, headers=headers) from None


async def let_in(
    request: web.Request, socket: web.WebSocketResponse, visitors: Visitors
) -> Visit | None:
    """Let a page log in if it has to; return None if it did not."""
    visit = visitors.without_login()
    if visit.may_see:
        return visit
    await socket.send_str(_NEEDED)
    for _ in range(ATTEMPTS_MAX):
        message = await socket.receive()
        if message.type is not WSMsgType.TEXT:
            return None
        try:
            login = _DECODER.decode(message.data)
        except (msgspec.DecodeError, UnicodeError):
            await _end(socket, NOT_UNDERSTOOD)
            return None
        try:
            return await visitors.log_in(
                login.user or DEFAULT_USER, login.password,
                client=_client(request), path=request.path,
            )  # fmt: skip
        except CommandError as error:
            answer = _answer_to(error)
            told: dict[str, object] = {"login": "refused", "reason": answer.reason}
            if answer.failure is web.HTTPServiceUnavailable:
                # People need not type it again.
                told["passing"] = True
            await socket.send_str(json.dumps(told))
    await _end(socket, TOO_OFTEN)
    return None


async def _end(socket: web.WebSocketResponse, reason: str) -> None:
    await socket.close(code=WSCloseCode.POLICY_VIOLATION, message=reason.encode())


def _answer_to(error: CommandError) -> _Answer:
    code = error.message.partition(" ")[0]
    return _ANSWERS.get(code) or _Answer(web.HTTPServiceUnavailable, error.message)


def _basic_login(header: str) -> tuple[str, str] | None:
    """Return the name and the password in an `Authorization` header; None without any."""
    scheme, _, packed = header.partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        text = base64.b64decode(packed.strip(), validate=True).decode("utf-8", "surrogateescape")
    except (binascii.Error, ValueError):
        return None
    name, colon, password = text.partition(":")
    return (name or DEFAULT_USER, password) if colon else None


def _client(request: web.Request) -> str:
    """Return `host:port` of whoever asks, IPv6 in brackets, as the client port names it."""
    name = None if request.transport is None else request.transport.get_extra_info("peername")
    if not isinstance(name, tuple) or len(name) < 2:
        return "?:0"
    return f"[{name[0]}]:{name[1]}" if ":" in name[0] else f"{name[0]}:{name[1]}"
