"""CLIENT: look at, name and close the connections of this node."""

from __future__ import annotations

from collections.abc import Iterable

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import integer_argument
from raftkv.resp.encoder import Verbatim
from raftkv.server.diagnostics.client_info import describe
from raftkv.server.net.connection import ClientConnection
from raftkv.types import NoList

_NAME_ERROR = "ERR Client names cannot contain spaces, newlines or special characters."
_INFO_ERROR = "ERR {} cannot contain spaces, newlines or special characters."
_UNBLOCKED = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
_UNBLOCK_WORDS = (
    "ERR unknown subcommand or wrong number of arguments for 'UNBLOCK'. Try CLIENT HELP."
)
_TYPES = (b"normal", b"master", b"replica", b"slave", b"pubsub")

HELP = """CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
CACHING (YES|NO)
    Say whether the next command counts for tracking, in its modes OPTIN and OPTOUT.
GETREDIR
    Return the ID of the connection that is told instead of this one.
GETNAME
    Return the name of the current connection.
ID
    Return the ID of the current connection.
INFO
    Return information about the current client connection.
KILL <ip:port>
    Kill connection made from <ip:port>.
KILL <option> <value> [<option> <value> [...]]
    Kill connections. Options are: ADDR, LADDR, ID, TYPE, USER, SKIPME.
LIST [TYPE <type> | ID <id> [<id> ...]]
    Return information about client connections.
NO-EVICT (ON|OFF)
    Accepted for compatibility: connections are never evicted.
NO-TOUCH (ON|OFF)
    Accepted for compatibility: reads leave no trace at a key.
PAUSE <milliseconds> [WRITE|ALL]
    Let all requests to this node wait, or from the first write of each connection on.
REPLY (ON|OFF|SKIP)
    Answer the current connection, or not, or leave out the next reply.
SETINFO (LIB-NAME|LIB-VER) <value>
    Name the library that uses the current connection.
SETNAME <name>
    Assign the name <name> to the current connection.
TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]
         [OPTIN] [OPTOUT] [NOLOOP]
    Tell the current connection when to forget keys that it has read.
TRACKINGINFO
    Describe the tracking of the current connection.
UNPAUSE
    Let all requests go on.
UNBLOCK <clientid> [TIMEOUT|ERROR]
    Unblock the specified blocked client.
HELP
    Print this help."""


def _is_plain(text: bytes) -> bool:
    return all(0x21 <= byte <= 0x7E for byte in text)


def check_client_name(name: bytes) -> None:
    """Raise Redis' error unless the name is printable ASCII without spaces."""
    if not _is_plain(name):
        raise CommandError(_NAME_ERROR)


def _parse_number(word: bytes, error: str) -> int:
    number = parse_integer(word.lstrip(b"0"))
    if number is None or number < 0:
        raise CommandError(error)
    return number


def _check_type(word: bytes) -> bytes:
    if word.lower() not in _TYPES:
        raise CommandError(f"ERR Unknown client type '{word.decode('utf-8', 'surrogateescape')}'")
    return word.lower()


def _of_type(connections: Iterable[ClientConnection], word: bytes) -> list[ClientConnection]:
    """Return those of a type of CLIENT LIST: subscribers, or the others; none is of a third."""
    kind = _check_type(word)
    if kind not in (b"normal", b"pubsub"):
        return []
    subscribed = kind == b"pubsub"
    return [other for other in connections if other.session.is_subscribed == subscribed]


def handle_id(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT ID"""
    return connection.number


def handle_getname(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT GETNAME"""
    return connection.session.name or None


def handle_setname(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT SETNAME name"""
    check_client_name(arguments[2])
    connection.rename(arguments[2])
    return "OK"


def handle_setinfo(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT SETINFO LIB-NAME name | LIB-VER version"""
    attribute = arguments[2].lower()
    shown = attribute.decode("utf-8", "surrogateescape")
    if attribute not in (b"lib-name", b"lib-ver"):
        raise CommandError(f"ERR Unrecognized option '{shown}'")
    if not _is_plain(arguments[3]):
        raise CommandError(_INFO_ERROR.format(shown))
    if attribute == b"lib-name":
        connection.session.library_name = arguments[3]
    else:
        connection.session.library_version = arguments[3]
    connection.rename(connection.session.name)
    return "OK"


def handle_info(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT INFO"""
    return Verbatim(describe(connection, b"client|info"))


def handle_list(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT LIST [TYPE type | ID id [id ...]]"""
    connections: Iterable[ClientConnection] = connection.service.clients.all()
    if len(arguments) > 2:
        option = arguments[2].lower()
        if option == b"type" and len(arguments) == 4:
            connections = _of_type(connections, arguments[3])
        elif option == b"id" and len(arguments) > 3:
            numbers = [_parse_number(word, "ERR Invalid client ID") for word in arguments[3:]]
            known = connection.service.clients.by_number
            connections = [known[number] for number in numbers if number in known]
        else:
            raise CommandError("ERR syntax error")
    lines = (describe(one, b"client|list" * (one is connection)) for one in connections)
    return Verbatim(b"".join(lines))


def handle_idle_switch(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT NO-EVICT | NO-TOUCH ON | OFF; what either would keep from happening never does."""
    if arguments[2].lower() not in (b"on", b"off"):
        raise CommandError("ERR syntax error")
    return "OK"


def handle_unblock(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT UNBLOCK client-id [TIMEOUT | ERROR]"""
    if len(arguments) > 4:
        raise CommandError(_UNBLOCK_WORDS)
    reason = arguments[3].lower() if len(arguments) == 4 else b"timeout"
    if reason not in (b"timeout", b"error"):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    service = connection.service
    other = service.clients.by_number.get(integer_argument(arguments[2]))
    if other is None or other.stream.blocked is None:
        return 0
    result = NoList() if reason == b"timeout" else CommandError(_UNBLOCKED)
    service.blocked.end(other.stream.blocked, result)
    service.agenda.flush_soon()
    return 1


def handle_kill(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT KILL address | option value [option value ...]"""
    connections = connection.service.clients.all()
    if len(arguments) == 3:
        address = arguments[2].decode("utf-8", "surrogateescape")
        for other in connections:
            if other.client_address == address:
                _kill(other, connection)
                return "OK"
        raise CommandError("ERR No such client")
    if len(arguments) % 2:
        raise CommandError("ERR syntax error")
    skips_caller = True
    for position in range(2, len(arguments), 2):
        option, value = arguments[position].lower(), arguments[position + 1]
        text = value.decode("utf-8", "surrogateescape")
        if option == b"id":
            number = _parse_number(value, "ERR client-id should be greater than 0")
            connections = [other for other in connections if other.number == number]
        elif option == b"addr":
            connections = [other for other in connections if other.client_address == text]
        elif option == b"laddr":
            connections = [other for other in connections if other.local_address == text]
        elif option == b"type":
            connections = _of_type(connections, value)
        elif option == b"user":
            if connection.service.accounts.find(value) is None:
                raise CommandError(f"ERR No such user '{text}'")
            connections = [other for other in connections if other.session.user == value]
        elif option == b"skipme" and value.lower() in (b"yes", b"no"):
            skips_caller = value.lower() == b"yes"
        else:
            raise CommandError("ERR syntax error")
    killed = [other for other in connections if other is not connection or not skips_caller]
    for other in killed:
        _kill(other, connection)
    return len(killed)


def _kill(other: ClientConnection, caller: ClientConnection) -> None:
    if other is caller:
        caller.stream.quit()  # It still gets its reply.
    else:
        other.abort()


def handle_help(connection: ClientConnection, arguments: list[bytes]) -> object:
    """CLIENT HELP"""
    return HELP.split("\n")


HANDLERS = {
    "client|id": handle_id,
    "client|getname": handle_getname,
    "client|setname": handle_setname,
    "client|setinfo": handle_setinfo,
    "client|info": handle_info,
    "client|list": handle_list,
    "client|kill": handle_kill,
    "client|unblock": handle_unblock,
    "client|no-evict": handle_idle_switch,
    "client|no-touch": handle_idle_switch,
    "client|help": handle_help,
}
