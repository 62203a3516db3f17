"""CLIENT: list, name, unblock and close this node's connections; list those of other nodes."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import cast

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import integer_argument
from raftkv.resp.encoder import Verbatim
from raftkv.seams import Completion
from raftkv.server.client_control import ClientHandle
from raftkv.server.clients.runs import DeferredResult, Run
from raftkv.server.commands.bounds import check_reply_size
from raftkv.server.commands.context import CommandContext, help_handler
from raftkv.server.diagnostics.listings import SLICE_CLIENTS
from raftkv.server.diagnostics.remote_clients import Row
from raftkv.types import NullArray

_NAME_ERROR = "ERR Client names cannot contain spaces, newlines or special characters."
_INFO_ERROR = "ERR {} cannot contain spaces, newlines or special characters."
_UNBLOCKED = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
_UNBLOCK_ARITY = (
    "ERR unknown subcommand or wrong number of arguments for 'UNBLOCK'. Try CLIENT HELP."
)
_PLAIN = re.compile(rb"[!-~]*")
_TYPES = (b"normal", b"master", b"replica", b"slave", b"pubsub")

HELP = """CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
CACHING (YES|NO)
    Include or exclude the next command's keys in tracking mode OPTIN or OPTOUT.
GETREDIR
    Return the ID of the connection that receives this connection's invalidations.
GETNAME
    Return the name of the current connection.
ID
    Return the ID of the current connection.
INFO
    Return information about the current client connection.
KILL <ip:port>
    Kill connection made from <ip:port>.
KILL <option> <value> [<option> <value> [...]]
    Kill connections. Options are: ADDR, LADDR, ID, TYPE, USER, SKIPME, MAXAGE.
LIST [TYPE <type> | ID <id> [<id> ...]]
    Return information about this node's connections, and the named ones of other nodes.
NO-EVICT (ON|OFF)
    Accepted for compatibility; has no effect.
NO-TOUCH (ON|OFF)
    Accepted for compatibility; key access times are not tracked.
PAUSE <milliseconds> [WRITE|ALL]
    Pause this node's clients: at once (ALL), or at each connection's first write (WRITE).
REPLY (ON|OFF|SKIP)
    Turn replies on or off for the current connection, or skip the next reply.
SETINFO (LIB-NAME|LIB-VER) <value>
    Record the name or version of the client library.
SETNAME <name>
    Assign the name <name> to the current connection.
TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]
         [OPTIN] [OPTOUT] [NOLOOP]
    Turn invalidation messages for client-side caching on or off.
TRACKINGINFO
    Return the tracking settings of the current connection.
UNPAUSE
    End a pause started by CLIENT PAUSE.
UNBLOCK <clientid> [TIMEOUT|ERROR]
    Unblock the specified blocked client.
HELP
    Print this help."""


def _is_plain(text: bytes) -> bool:
    return _PLAIN.fullmatch(text) is not None


def check_client_name(name: bytes) -> None:
    """Raise Redis' error unless the name is printable ASCII without spaces."""
    if not _is_plain(name):
        raise CommandError(_NAME_ERROR)


def _parse_number(arg: bytes, error: str) -> int:
    number = parse_integer(arg.lstrip(b"0"))
    if number is None or number < 0:
        raise CommandError(error)
    return number


def _parse_age(arg: bytes) -> int:
    seconds = parse_integer(arg)
    if seconds is None:
        raise CommandError("ERR maxage is not an integer or out of range")
    if seconds <= 0:
        raise CommandError("ERR maxage should be greater than 0")
    return seconds


def _check_type(arg: bytes) -> bytes:
    if arg.lower() not in _TYPES:
        raise CommandError(f"ERR Unknown client type '{arg.decode('utf-8', 'surrogateescape')}'")
    return arg.lower()


def handle_id(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT ID"""
    return context.client.id


def handle_getname(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT GETNAME"""
    return context.client.settings.name or None


def handle_setname(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT SETNAME name"""
    check_client_name(arguments[2])
    context.client.set_name(arguments[2])
    return "OK"


def handle_setinfo(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT SETINFO LIB-NAME name | LIB-VER version"""
    attribute = arguments[2].lower()
    shown = attribute.decode("utf-8", "surrogateescape")
    if attribute not in (b"lib-name", b"lib-ver"):
        raise CommandError(f"ERR Unrecognized option '{shown}'")
    if not _is_plain(arguments[3]):
        raise CommandError(_INFO_ERROR.format(shown))
    if attribute == b"lib-name":
        context.client.settings.library_name = arguments[3]
    else:
        context.client.settings.library_version = arguments[3]
    context.client.set_name(context.client.settings.name)
    return "OK"


def handle_info(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT INFO"""
    return Verbatim(context.shown_clients(context.client.describe(b"client|info")))


def handle_list(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT LIST [TYPE type | ID id [id ...]]"""
    clients, remote = context.node.clients, context.node.remote_clients
    kind, ids = None, []
    if len(arguments) > 2:
        option = arguments[2].lower()
        if option == b"type" and len(arguments) == 4:
            kind = _check_type(arguments[3])
        elif option == b"id" and len(arguments) > 3:
            ids = [_parse_number(arg, "ERR Invalid client ID") for arg in arguments[3:]]
        else:
            raise CommandError("ERR syntax error")

    def listing(run: Run, rows: list[Row]) -> Iterator[None]:
        lines, parts = _lines(context, ids, kind, rows), []
        size = 0
        try:
            while len(some := list(islice(lines, SLICE_CLIENTS))) == SLICE_CLIENTS:
                if run.asker.quitting:
                    raise CommandError("ERR the connection is closing")
                parts.append(context.shown_clients(b"".join(some)))
                size += len(parts[-1])
                check_reply_size(context, size)
                yield
            result: object = _joined(context, parts, some)
        except CommandError as error:
            result = CommandError(error.message)
        run.resolve([result])

    def start(completion: Completion, rows: list[Row]) -> None:
        clients.start_listing(listing(cast(Run, completion), rows))

    if not ids and not context.client.settings.is_remote and remote.is_available:
        return DeferredResult(lambda completion: remote.ask(partial(start, completion)))
    if len(ids or clients.ids()) > SLICE_CLIENTS:
        return DeferredResult(lambda completion: start(completion, []))
    return _joined(context, [], [*_lines(context, ids, kind, [])])


def _joined(context: CommandContext, parts: list[bytes], lines: list[bytes]) -> Verbatim:
    """Return the list of clients, from its finished parts and its last lines."""
    parts = [*parts, context.shown_clients(b"".join(lines))]
    check_reply_size(context, sum(map(len, parts)))
    return Verbatim(b"".join(parts))


def _lines(
    context: CommandContext, ids: list[int], kind: bytes | None, rows: list[Row]
) -> Iterator[bytes]:
    """Yield a line for each client, or each of `ids`, and each row; empty if it is left out."""
    clients = context.node.clients
    is_wanted = {False: kind in (None, b"normal"), True: kind in (None, b"pubsub")}
    for one in map(clients.find, ids or clients.ids()):
        if one is not None and is_wanted[one.settings.is_subscribed]:
            yield one.describe(b"client|list" * (one.id == context.client.id))
        else:
            yield b""
    for _, is_subscribed, line in rows:
        yield line if is_wanted[is_subscribed] else b""


def handle_ignored_switch(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT NO-EVICT | NO-TOUCH ON | OFF; accepted for compatibility, without effect."""
    if arguments[2].lower() not in (b"on", b"off"):
        raise CommandError("ERR syntax error")
    return "OK"


def handle_unblock(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT UNBLOCK client-id [TIMEOUT | ERROR]"""
    if len(arguments) > 4:
        raise CommandError(_UNBLOCK_ARITY)
    reason = arguments[3].lower() if len(arguments) == 4 else b"timeout"
    if reason not in (b"timeout", b"error"):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    other = context.node.clients.find(integer_argument(arguments[2]))
    result = NullArray() if reason == b"timeout" else CommandError(_UNBLOCKED)
    return int(other is not None and other.unblock(result))


def handle_kill(context: CommandContext, arguments: list[bytes]) -> object:
    """CLIENT KILL address | option value [option value ...]"""
    # A trunk carries many clients, and one of them may have its address. So only its id kills it.
    names_id = b"id" in map(bytes.lower, arguments[2::2])
    clients = [other for other in context.node.clients.all() if names_id or not other.is_trunk]
    if len(arguments) == 3:
        address = arguments[2].decode("utf-8", "surrogateescape")
        for other in clients:
            if other.address == address:
                _kill(other, context.client)
                return "OK"
        raise CommandError("ERR No such client")
    if len(arguments) % 2:
        raise CommandError("ERR syntax error")
    skips_caller, age = True, 0
    # A client must have every value of an option, so it is compared once however many there are.
    wanted: dict[bytes, set[object]] = {}
    for position in range(2, len(arguments), 2):
        option, value = arguments[position].lower(), arguments[position + 1]
        if option == b"maxage":
            age = max(age, _parse_age(value))
        elif option == b"skipme" and value.lower() in (b"yes", b"no"):
            skips_caller = value.lower() == b"yes"
        else:
            wanted.setdefault(option, set()).add(_filter_value(context, option, value))
    for option, values in wanted.items():
        clients = [other for other in clients if values == {_FILTERS[option](other)}]
    killed = [
        other
        for other in clients
        if (not age or other.age_seconds >= age)
        and (other.id != context.client.id or not skips_caller)
    ]
    for other in killed:
        _kill(other, context.client)
    return len(killed)


_FILTERS: dict[bytes, Callable[[ClientHandle], object]] = {
    b"id": lambda other: other.id,
    b"addr": lambda other: other.address,
    b"laddr": lambda other: other.settings.gateway or other.local_address,
    b"type": lambda other: b"pubsub" if other.settings.is_subscribed else b"normal",
    b"user": lambda other: other.settings.user,
}


def _filter_value(context: CommandContext, option: bytes, value: bytes) -> object:
    """Parse the value of an option in `_FILTERS`."""
    text = value.decode("utf-8", "surrogateescape")
    if option == b"id":
        return _parse_number(value, "ERR client-id should be greater than 0")
    if option == b"type":
        return _check_type(value)
    if option == b"user":
        if not context.node.clients.user_exists(value):
            raise CommandError(f"ERR No such user '{text}'")
        return value
    if option not in _FILTERS:
        raise CommandError("ERR syntax error")
    return text


def _kill(other: ClientHandle, caller: ClientHandle) -> None:
    if other.id == caller.id:
        caller.quit()  # It still gets its reply.
    else:
        other.kill()


HANDLERS = {
    "client|id": handle_id,
    "client|getname": handle_getname,
    "client|setname": handle_setname,
    "client|setinfo": handle_setinfo,
    "client|info": handle_info,
    "client|list": handle_list,
    "client|kill": handle_kill,
    "client|unblock": handle_unblock,
    "client|no-evict": handle_ignored_switch,
    "client|no-touch": handle_ignored_switch,
    "client|help": help_handler(HELP),
}
