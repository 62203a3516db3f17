"""MULTI and WATCH: what one client has queued and watches.

The commands between MULTI and EXEC are looked up when they come, as in Redis, and kept as
words. EXEC makes one request of them, `KV EXEC` with the watched keys and their revisions,
which then goes the way of any write: proposed as one command, held, redirected,
or forwarded once. Nothing of a transaction is known to other nodes before that.

WATCH reads modify revisions linearizably. They are replicated, so that they are
worth the same on every node and under every leader; what became of them is
decided when EXEC is applied. While keys are watched, reads of the connection are
linearizable whatever its level: a stale one could be older than its watch.

PUBLISH may be queued, too, because libraries put it after the writes that it tells of. It
is in no log: once it is certain that the transaction was executed, this node publishes it,
in its place among the replies.

Invariant: queued words and watched keys always fit one request, and those of all
connections one limit together.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.resp.elements import join_array, split_array, split_values
from raftkv.resp.encoder import OK_BYTES, encode, encode_error
from raftkv.seams import NOT_LEADER
from raftkv.server.clients.memory_budget import Allowance
from raftkv.server.clients.runs import Asker, Run
from raftkv.server.command_table import CommandSpec, check_inside
from raftkv.types import NoList

ABORTED: Final = "EXECABORT Transaction discarded because of previous errors."
# Queued, and carried out by this node after the others.
_PUBLISHING: Final = frozenset(("publish", "spublish"))
_Messages = list[tuple[int, list[bytes]]]
# What a word takes besides its bytes, in the memory of this node.
_WORD_BYTES: Final = 64
# Words of KV EXEC besides those of commands and watched keys, and most bytes of them.
_FRAME_WORDS: Final = 4
_FRAME_BYTES: Final = 32


class Queued(NamedTuple):
    """What EXEC finds.

    Attributes:
        queue: The words of each command.
        watched: Keys and the modify revisions they had at their WATCH, 0 for none.
        has_failed: One of the commands was refused.
    """

    queue: list[list[bytes]]
    watched: dict[bytes, int]
    has_failed: bool


class Transaction:
    """What one client has queued since MULTI, and watches.

    Attributes:
        queue: The words of each command since MULTI; None outside of it.
        watched: Keys and the modify revisions they had at their WATCH, 0 for none.
        queued_bytes: What both take in memory.
        has_failed: One of the commands was refused: EXEC will be, too.
    """

    __slots__ = (
        "_allowance",
        "_limits",
        "_request_bytes",
        "_request_words",
        "has_failed",
        "queue",
        "queued_bytes",
        "watched",
    )

    def __init__(self, limits: Limits, allowance: Allowance) -> None:
        """Start outside of MULTI, with nothing watched."""
        self._limits = limits
        self._allowance = allowance
        self.queue: list[list[bytes]] | None = None
        self.watched: dict[bytes, int] = {}
        self.queued_bytes = 0
        self.has_failed = False
        self._request_words = self._request_bytes = 0

    def begin(self) -> None:
        """Queue what comes, until EXEC or DISCARD.

        Raises:
            CommandError: That is so already.
        """
        if self.queue is not None:
            raise CommandError("ERR MULTI calls can not be nested")
        self.queue = []

    def discard(self) -> None:
        """Forget what is queued and watched."""
        self.queue = None
        self.watched = {}
        self.has_failed = False
        self._request_words = self._request_bytes = 0
        self._allowance.used_bytes -= self.queued_bytes
        self.queued_bytes = 0

    def take(self) -> Queued:
        """Return what EXEC is to carry out, and forget it."""
        queued = Queued(self.queue or [], self.watched, self.has_failed)
        self.discard()
        return queued

    def check(self, spec: CommandSpec) -> None:
        """Refuse a command that may not be queued, or not be one more.

        Raises:
            CommandError: Redis' text for it.
        """
        if spec.name not in _PUBLISHING:
            check_inside(spec)
        most = self._limits.transaction_commands_max
        if self.queue is not None and len(self.queue) >= most:
            raise CommandError(f"ERR transaction exceeds limits.transaction_commands_max ({most})")

    def enqueue(self, words: list[bytes]) -> None:
        """Queue one command, after MULTI.

        Raises:
            CommandError: It does not fit.
        """
        assert self.queue is not None
        self._charge([b"%d" % len(words), *words])
        self.queue.append(words)

    def watch(self, keys: list[bytes], revisions: list[int]) -> None:
        """Let the next EXEC depend on keys; one that is watched already keeps its revision.

        Raises:
            CommandError: They are too many.
        """
        for key, revision in zip(keys, revisions, strict=True):
            if key not in self.watched:
                self._charge([key, b"%d" % revision])
                self.watched[key] = revision

    def _charge(self, words: list[bytes]) -> None:
        """Count words of the request that EXEC will become.

        Raises:
            CommandError: They do not fit it, or all connections hold too much together.
        """
        limits = self._limits
        count = self._request_words + len(words)
        size = self._request_bytes + sum(map(len, words))
        if count > limits.request_arguments_max - _FRAME_WORDS:
            most = limits.request_arguments_max
            raise CommandError(f"ERR transaction exceeds limits.request_arguments_max ({most})")
        if size > limits.request_bytes_max - _FRAME_BYTES:
            most = limits.request_bytes_max
            raise CommandError(f"ERR transaction exceeds limits.request_bytes_max ({most} bytes)")
        held = size - self._request_bytes + _WORD_BYTES * len(words)
        if self.queued_bytes + held > limits.uncommitted_bytes_max:
            # Unlike an overload, a retry would not help.
            most = limits.uncommitted_bytes_max
            raise CommandError(
                f"ERR transaction exceeds limits.uncommitted_bytes_max ({most} bytes)"
            )
        self._allowance.check(held)
        self._request_words, self._request_bytes = count, size
        self.queued_bytes += held
        self._allowance.used_bytes += held


class TransactionRequest(list[bytes]):
    """A transaction that EXEC has made one request of."""

    __slots__ = ()


class AuditedRequest(TransactionRequest):
    """The same, with those of its commands that have to be noted."""

    __slots__ = ("noted",)

    noted: list[list[bytes]]


def request_of(
    queue: list[list[bytes]], watched: dict[bytes, int], noted: list[list[bytes]]
) -> list[bytes]:
    """Return the transaction as one request."""
    request: list[bytes] = TransactionRequest()
    if noted:
        request = AuditedRequest()
        request.noted = noted
    request += (b"KV", b"EXEC", b"%d" % len(watched))
    for key, revision in watched.items():
        request += (key, b"%d" % revision)
    request.append(b"%d" % len(queue))
    for words in queue:
        request.append(b"%d" % len(words))
        request += words
    return request


class WatchRun(Run):
    """A WATCH: takes modify revisions, from here or another node, and is answered OK."""

    def __init__(
        self, asker: Asker, requests: list[list[bytes]], first: int, transaction: Transaction
    ) -> None:
        """Wait for the revisions of the keys of `requests[first]`."""
        super().__init__(asker, requests, first, first + 1)
        self._transaction = transaction

    def resolve(self, results: Sequence[object]) -> None:
        """Take the revisions that this node read."""
        revisions = results[0]
        if isinstance(revisions, list):
            super().resolve([self._answer(revisions)])
        else:
            super().resolve(results)

    def relay(self, replies: list[bytes]) -> None:
        """Take the array of revisions that the leader sent, or its error."""
        reply = b"".join(replies)
        if reply.startswith(b"*"):
            revisions = [int(line[1:]) for line in reply.split(b"\r\n")[1:-1]]
            answer = self._answer(revisions)
            super().relay([OK_BYTES if answer == "OK" else encode_error(str(answer))])
        else:
            super().relay(replies)

    def _answer(self, revisions: list[int]) -> object:
        if self.asker.quitting:
            # The client is gone, and nobody would give back what its keys count for.
            return "OK"
        try:
            self._transaction.watch(self.requests[self.first][1:], revisions)
        except CommandError as error:
            return error
        return "OK"


class Announcements:
    """What the transactions of one stream publish that are on their way."""

    def __init__(self, publish: Callable[[list[bytes]], int]) -> None:
        """Start without any; `publish` carries out the words of a PUBLISH."""
        self._publish = publish
        # By identity of their request: the request, and for each PUBLISH its place among
        # the commands and its words.
        self._messages: dict[int, tuple[list[bytes], _Messages]] = {}

    def separate(
        self, queue: list[list[bytes]], watched: dict[bytes, int], noted: list[list[bytes]]
    ) -> list[bytes]:
        """Return a transaction as one request, and remember what it publishes."""
        messages = [(place, words) for place, words in enumerate(queue) if publishes(words)]
        request = request_of([words for words in queue if not publishes(words)], watched, noted)
        if messages:
            self._messages[id(request)] = (request, messages)
        return request

    def run_finished(self, run: Run) -> None:
        """Publish what was in the transactions of a run that were executed."""
        failure = run.failure
        if not self._messages or (
            # One that goes to another leader is not finished.
            failure is not None and failure.reason == NOT_LEADER.reason
        ):
            return
        for number, request in enumerate(run.requests[run.first : run.end]):
            _, messages = self._messages.pop(id(request), (None, None))
            if messages is None or failure is not None:
                continue
            if run.results is not None:
                results = list(run.results)
                results[number] = self._completed(results[number], messages)
                run.results = results
            elif run.replies is not None:
                replies = split_values(b"".join(run.replies))
                replies[number] = self._completed_encoded(replies[number], messages, run.protocol)
                run.replies = replies

    def _completed(self, result: object, messages: _Messages) -> object:
        """Put the replies to PUBLISH between the others, unless nothing was executed."""
        if not isinstance(result, list) or isinstance(result, NoList):
            return result
        # A copy: the result may be kept for a repetition.
        replies = list(result)
        for place, words in messages:
            replies.insert(place, self._publish(words))
        return replies

    def _completed_encoded(self, reply: bytes, messages: _Messages, protocol: int) -> bytes:
        """Do the same to the reply of another node: an array, or an error or a null."""
        if not reply.startswith(b"*") or reply.startswith(b"*-"):
            return reply
        replies = split_array(reply)
        for place, words in messages:
            replies.insert(place, encode(self._publish(words), protocol))
        return join_array(replies)


def publishes(words: list[bytes]) -> bool:
    """Whether a queued command is PUBLISH or SPUBLISH."""
    return words[0].lower() in (b"publish", b"spublish")
