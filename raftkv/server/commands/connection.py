"""Commands about the connection itself: HELLO, AUTH, PING, ECHO, SELECT, RESET, QUIT.

A handler takes the connection and the words of the request, changes the connection's own state at
most, and returns the reply, or what will have it: passwords are checked by `logins`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import cast

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH, Refusal
from raftkv.kv.acl.users import DEFAULT
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import parse_database
from raftkv.kv.scripts.shebang import REDIS_VERSION as REDIS_VERSION
from raftkv.seams import Slot
from raftkv.server.auth.accounts import STRANGER
from raftkv.server.auth.logins import WRONG_PASSWORD, Login
from raftkv.server.clients.reply_queue import Replies
from raftkv.server.clients.runs import Later, Run
from raftkv.server.commands.client import check_client_name
from raftkv.server.commands.monitor_pause import choose_replies
from raftkv.server.net.connection import ClientConnection

_ONE_DATABASE = (
    "ERR there is only database 0 before all members of the cluster have been upgraded: see "
    "raft_upgrade_waits_for in RAFT STATUS"
)
_NOT_LOGGED_IN = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH "
    "<user> <pass> option can be used to authenticate the client and select the RESP protocol "
    "version at the same time"
)
_NO_PASSWORD = (
    "ERR AUTH <password> called without any password configured for the default user. "
    "Are you sure your configuration is correct?"
)


def parse_integer(word: bytes) -> int:
    """Return a whole number, or raise Redis' error for what is none."""
    try:
        if not word or word[:1] not in b"-0123456789" or b"_" in word:
            raise ValueError
        return int(word)
    except ValueError:
        raise CommandError("ERR value is not an integer or out of range") from None


def handle_ping(connection: ClientConnection, arguments: list[bytes]) -> object:
    """PING [message]"""
    if len(arguments) > 2:
        raise CommandError("ERR wrong number of arguments for 'ping' command")
    if connection.session.is_restricted:
        return [b"pong", *(arguments[1:] or [b""])]
    return arguments[1] if len(arguments) == 2 else "PONG"


def handle_echo(connection: ClientConnection, arguments: list[bytes]) -> object:
    """ECHO message"""
    return arguments[1]


def handle_quit(connection: ClientConnection, arguments: list[bytes]) -> object:
    """QUIT"""
    connection.stream.quit()
    return "OK"


def handle_reset(connection: ClientConnection, arguments: list[bytes]) -> object:
    """RESET"""
    connection.mailbox.clear()
    connection.service.monitors.remove(connection, [*connection.service.clients.all()])
    connection.service.tracking.end(connection)
    choose_replies(connection, Replies)
    connection.transaction.discard()
    connection.session.reset()
    connection.service.let_in(connection)
    return "RESET"


def handle_select(connection: ClientConnection, arguments: list[bytes]) -> object:
    """SELECT index; a client that is refused must not go on in another database"""
    try:
        database = parse_database(arguments[1])
        if database and connection.service.replica.status().level < cluster_version.SAID:
            raise CommandError(_ONE_DATABASE)
    except CommandError:
        connection.stream.quit()
        raise
    connection.select(database)
    return "OK"


def _log_in(
    connection: ClientConnection,
    name: bytes,
    password: bytes,
    finish: Callable[[Run], object],
    slot: Slot,
    *,
    names_nobody: bool = False,
) -> None:
    """Check a password, make the connection one of its user, and answer.

    Args:
        connection: Of the client.
        name: Of the user.
        password: As the client has sent it.
        finish: Returns the answer.
        slot: Takes it.
        names_nobody: The client has sent a password alone, which is wrong where none is needed.
    """
    service = connection.service
    run = cast(Run, slot)

    def answer(outcome: int | CommandError) -> None:
        if names_nobody and service.accounts.users.by_name[DEFAULT].needs_no_password:
            run.resolve([CommandError(_NO_PASSWORD)])
            return
        if isinstance(outcome, int):
            service.accounts.log_in(connection.session, name, outcome)
            if refusal := service.quotas.place(connection):
                run.resolve([CommandError(refusal)])
                service.end(connection)
            else:
                run.resolve([finish(run)])
            return
        if outcome.message == WRONG_PASSWORD:
            service.denials.add(
                Refusal(AUTH, name), user=name, context="toplevel", describe=connection.describe
            )
        run.resolve([outcome])

    address = connection.client_address.rpartition(":")[0]
    service.logins.begin(Login(address, name, password, answer))


def handle_auth(connection: ClientConnection, arguments: list[bytes]) -> object:
    """AUTH [username] password"""
    if len(arguments) > 3:
        raise CommandError("ERR syntax error")
    service = connection.service
    names_nobody = len(arguments) == 2
    if names_nobody and service.situation.leads:
        # Another node may not have heard yet that there is a password.
        if service.accounts.users.by_name[DEFAULT].needs_no_password:
            raise CommandError(_NO_PASSWORD)
    name = DEFAULT if names_nobody else arguments[1]
    log_in = partial(_log_in, connection, name, arguments[-1], lambda _: "OK")
    return Later(partial(log_in, names_nobody=names_nobody))


def handle_hello(connection: ClientConnection, arguments: list[bytes]) -> object:
    """HELLO [protover [AUTH username password] [SETNAME clientname]]"""
    protocol = connection.session.protocol
    name: bytes | None = None
    login: list[bytes] = []
    if len(arguments) > 1:
        try:
            protocol = parse_integer(arguments[1])
        except CommandError:
            raise CommandError("ERR Protocol version is not an integer or out of range") from None
        if protocol not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    position = 2
    while position < len(arguments):
        option = arguments[position].upper()
        rest = len(arguments) - position - 1
        if option == b"AUTH" and rest >= 2:
            login = arguments[position + 1 : position + 3]
            position += 3
        elif option == b"SETNAME" and rest >= 1:
            name = arguments[position + 1]
            check_client_name(name)
            position += 2
        else:
            shown = arguments[position].decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Syntax error in HELLO option '{shown}'")

    def begin(run: Run | None = None) -> object:
        if name is not None:
            connection.rename(name)
        connection.session.protocol = protocol
        if run is not None:
            run.protocol = protocol
        return _greeting(connection)

    if login:
        return Later(partial(_log_in, connection, login[0], login[1], begin))
    if connection.session.judge is STRANGER:
        raise CommandError(_NOT_LOGGED_IN)
    return begin()


def _greeting(connection: ClientConnection) -> dict[bytes, object]:
    leads = connection.service.replica.is_leader
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": connection.session.protocol,
        b"id": connection.number,
        b"mode": b"cluster",
        b"role": b"master" if leads else b"replica",
        b"modules": [],
    }


HANDLERS = {
    "ping": handle_ping,
    "echo": handle_echo,
    "quit": handle_quit,
    "reset": handle_reset,
    "select": handle_select,
    "auth": handle_auth,
    "hello": handle_hello,
}
