"""Finds the request and the client behind the command that runs under the guard.

The timer signal calls this in the middle of that command, so it changes nothing. A description has
the names of commands and one key, but never a value or a password.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from raftkv.kv.acl.requests import requests_in
from raftkv.kv.catalog.databases import client_name
from raftkv.kv.catalog.key_specs import key_positions, name_of
from raftkv.kv.guard import GUARD
from raftkv.server.clients.redaction import cut, inside
from raftkv.server.clients.runs import Run
from raftkv.server.forwarding.receiver import ForwardedClient
from raftkv.server.pipeline.request_pipeline import RequestPipeline

# Limits: the commands of a transaction that are looked at, and the names that are shown.
_COMMANDS_MAX: Final = 1000
_NAMES_MAX: Final = 4
_NAMED_SCRIPTS: Final = (b"EVALSHA", b"EVALSHA_RO", b"FCALL", b"FCALL_RO")


class Sender(msgspec.Struct, frozen=True):
    """The client of a request.

    Attributes:
        via: The node that forwarded the request; only that node knows `client` and `name`.
        forward: The number of that forward.
    """

    user: bytes = b""
    client: str = ""
    name: bytes = b""
    via: str = ""
    forward: int = 0


class Description(msgspec.Struct, frozen=True):
    """A request; empty for a log entry that this node has not tried.

    Attributes:
        key: Its first key, truncated as in SLOWLOG unless `is_whole`.
    """

    command: bytes = b""
    key: bytes = b""
    is_whole: bool = True
    db: int = 0
    sender: Sender = Sender()


class RunningRequest(NamedTuple):
    """A request that has not been described yet, which takes time for a large one."""

    arguments: list[bytes]
    db: int
    sender: Sender

    def describe(self) -> Description:
        args = inside(self.arguments)
        key = next((client_name(args[at]) for at in key_positions(args) if at < len(args)), b"")
        command, shown = cut([_command_of(args), key])
        return Description(command, shown, shown == key, self.db, self.sender)


def running_request() -> RunningRequest | None:
    """Return the request of the guarded command; None if the node itself has issued it."""
    origin: Any = GUARD.origin
    if isinstance(origin, tuple):
        asker, arguments = origin
        return RunningRequest(arguments, asker.settings.database, sender_of(asker))
    while origin is not None and not isinstance(origin, Run):
        origin = getattr(origin, "completion", None)
    if origin is None:
        return None
    arguments = origin.requests[max(origin.first, origin.end - GUARD.remaining)]
    return RunningRequest(arguments, origin.database, sender_of(origin.asker))


def sender_of(asker: Any) -> Sender:
    """Return the client of a pipeline or of a `ClientHandle`."""
    user, name = cut([asker.settings.user, asker.settings.name])
    if not isinstance(asker, RequestPipeline):
        return Sender(user, asker.address, name)
    client = asker.client
    if isinstance(client, ForwardedClient):
        return Sender(user, via=client.origin, forward=client.forward_number)
    return Sender(user, client.origin, name)


def _command_of(args: list[bytes]) -> bytes:
    """Return a name such as `SORT`, `FCALL report` or `EXEC (SET, SINTERCARD)`."""
    first, *others = dict.fromkeys(
        b"%b %b" % (name, inner[1]) if name in _NAMED_SCRIPTS else name.replace(b"|", b" ")
        for name, inner in islice(requests_in(name_of(args), args), _COMMANDS_MAX)
    )
    if len(others) > _NAMES_MAX:
        others[_NAMES_MAX:] = [b"..."]
    return b"%b (%b)" % (first, b", ".join(others)) if others else first
