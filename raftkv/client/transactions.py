"""Client side of optimistic transactions.

`transact` is the I/O-free generator behind `Client.transaction` and `AsyncClient.transaction`. It
yields calls, pauses, and a `QueueCommands` to run the caller's function. It leaves no state on any
connection: one request reads the revisions of the watched keys, and a second (`KV EXEC`) sends them
with the commands.

Invariant: the function runs again only after a watched key changed, when nothing was executed. A
lost request is resent like any write (client.exactly_once), and an outcome that stays unknown is
raised.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple

from raftkv.client.calls import Call
from raftkv.client.commands import Text, make_call
from raftkv.client.pipeline import Commands, results_of
from raftkv.client.protocol import Argument
from raftkv.client.replies import to_integer
from raftkv.client.retry_policy import Pause, back_off_s
from raftkv.errors import NotAppliedError, ProtocolError

WATCHED_KEYS_CHANGED = "watched keys changed until the deadline"


class Transaction(Commands):
    """Commands to execute atomically, unless a watched key changes first.

    `transaction` passes one to its callback. Each command method queues a command.
    """


class QueueCommands(NamedTuple):
    """Yielded to have the client run the caller's function, which queues the commands."""

    transaction: Transaction


def transact(
    watched: Sequence[Text],
    *,
    end_s: float,
    clock: Callable[[], float],
    rand: Callable[[], float],
    decode: bool,
    raise_first: bool,
) -> Generator[Call[Any] | QueueCommands | Pause, Any, list[Any]]:
    """Run an optimistic transaction, retrying whenever a watched key has changed.

    Args:
        watched: Keys that the commands depend on.
        end_s: Deadline on `clock`.
        clock: Returns seconds.
        rand: Returns a random number from 0 to 1.
        decode: See `Client`.
        raise_first: See `Pipeline.execute`.

    Returns:
        One result per command.

    Raises:
        NotAppliedError: The watched keys kept changing until the deadline.
        RequestError: A request failed, or the first error among the results.
    """
    pauses = 0
    while True:
        revisions: list[int] = []
        if watched:
            revisions = yield make_call(_to_integers, "KV", "REVISIONS", *watched)
        transaction = Transaction()
        yield QueueCommands(transaction)
        calls = transaction.take_calls()
        replies = yield execution(watched, revisions, calls)
        if replies is not None:
            return results_of(calls, replies, decode=decode, raise_first=raise_first)
        pauses += 1
        pause_s = back_off_s(pauses, rand())
        if clock() + pause_s >= end_s:
            raise NotAppliedError(WATCHED_KEYS_CHANGED)
        yield Pause(pause_s)


def execution(
    watched: Sequence[Text], revisions: list[int], calls: list[Call[Any]]
) -> Call[list[Any] | None]:
    """Build the KV EXEC that runs `calls` if the watched keys still have `revisions`."""
    args: list[Argument] = ["KV", "EXEC", len(watched)]
    for key, revision in zip(watched, revisions, strict=True):
        args += (key, revision)
    args.append(len(calls))
    for call in calls:
        args.append(len(call.request.arguments))
        args += call.request.arguments
    return make_call(_to_replies, *args)


def _to_integers(reply: Any) -> list[int]:
    if not isinstance(reply, list):
        raise ProtocolError(f"unexpected reply type: {reply!r:.200}")
    return [to_integer(item) for item in reply]


def _to_replies(reply: Any) -> list[Any] | None:
    if reply is None or isinstance(reply, list):
        return reply
    raise ProtocolError(f"unexpected reply type: {reply!r:.200}")
