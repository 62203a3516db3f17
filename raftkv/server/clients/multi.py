"""MULTI and WATCH: one client's queued commands and watched keys.

As in Redis, commands between MULTI and EXEC are looked up on arrival and queued unparsed. EXEC
combines them with the watched keys and their revisions into one `KV EXEC` request. That is routed
like any write, or like a linearizable read if it only reads: it is executed as one command, waits
for a leader, or is redirected or forwarded. Other nodes know nothing of it before then.

WATCH reads a token for each key linearizably: its modify revision, or the revision at which it was
missing (`kv.apply.transactions`). Revisions are replicated, so they are valid on every node and
under every leader; they are compared when EXEC executes. While keys are watched, the connection's
reads are linearizable regardless of its read level, because a stale read could be older than the
WATCH.

If WATCH is refused for lack of a leader, a client that has already sent more may never look at the
error. Its EXEC is then aborted, as if a key had changed.

PUBLISH may be queued too, because libraries put it after the writes that it announces, and so may
INFO, CONFIG GET and PUBSUB, whose results differ between nodes. These local commands are not
logged: once the transaction is known to have executed, this node executes them and inserts each
result at its position in the reply. With `durable-pubsub`, PUBLISH is a write like any other.

Invariant: the queued commands and watched keys of a client always fit in one request, and those of
a user's clients fit in its share of the memory budget.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.catalog.table import ROWS
from raftkv.resp.elements import join_array, split_array, split_values
from raftkv.resp.encoder import OK_BYTES, encode, encode_error
from raftkv.seams import NOT_LEADER, Failure
from raftkv.server.clients.leader_refusals import refusal_among, refusal_for
from raftkv.server.clients.memory_budget import check_room
from raftkv.server.clients.runs import Run, RunOwner
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.command_table import CommandSpec, check_allowed_in_transaction
from raftkv.system.fair_share import Holding
from raftkv.types import NullArray

ABORTED: Final = "EXECABORT Transaction discarded because of previous errors."
QUEUED: Final = b"+QUEUED\r\n"
# Queued, but executed by this node after the transaction.
_PUBLISHING: Final = frozenset(("publish", "spublish"))
_REPORTING: Final = frozenset(
    ("info", "config|get", *(row.name.lower() for row in ROWS if row.name.startswith("PUBSUB|")))
)
_LOCAL: Final = frozenset(name.upper().encode() for name in _PUBLISHING | _REPORTING)
# Limit: INFO, CONFIG GET and PUBSUB per transaction. Their large results are all in memory at once.
REPORTS_MAX: Final = 100
# The position and the arguments of each local command in a transaction.
_Insertions = list[tuple[int, list[bytes]]]
# Returns the result of a local command.
Executor = Callable[[list[bytes]], object]
# Memory overhead per queued argument.
_ARGUMENT_OVERHEAD_BYTES: Final = 64
# Number and maximum total size of the fixed arguments of KV EXEC.
_FIXED_ARGUMENTS: Final = 4
_FIXED_BYTES: Final = 32
# The usual argument counts of a command, which are faster to look up than to format.
_SIZES_END: Final = 256
_SIZES: Final = [b"%d" % size for size in range(_SIZES_END)]


class Queued(NamedTuple):
    """A transaction's contents at the time of EXEC.

    Attributes:
        queue: The arguments of each command.
        counted: The same as arguments of `KV EXEC`.
        allowed_by: The checker that has allowed every command, if there is one.
        watched: Each watched key's token.
        has_failed: A command was rejected while queuing.
        is_plain: No command is local to this node, or audited.
        has_lost_watch: Keys that the client relies on are not watched.
        has_search: A command reads an index.
    """

    queue: list[list[bytes]]
    counted: list[bytes]
    allowed_by: AclChecker | None
    watched: dict[bytes, int]
    has_failed: bool
    is_plain: bool
    has_lost_watch: bool
    has_search: bool


class MultiState:
    """One client's MULTI queue and watched keys.

    Attributes:
        queue: The arguments of each command since MULTI; None outside a transaction.
        watched: Each watched key's token.
        memory: What `queue` and `watched` hold of the memory budget.
        is_restoring: A gateway sends the contents, and has not named their user yet.
        has_failed: A command was rejected while queuing, so EXEC will abort.
        is_plain: Every queued command is in `CommandTable.plain`.
        has_refused_watch: A WATCH is among the requests being refused for lack of a leader.
        has_lost_watch: Another request was pipelined behind that WATCH, so EXEC will abort.
        has_search: A command that reads an index has been checked for the queue.
    """

    __slots__ = (
        "_allowed_by",
        "_counted",
        "_limits",
        "_reports",
        "_request_arguments",
        "_request_bytes",
        "_settings",
        "has_failed",
        "has_lost_watch",
        "has_refused_watch",
        "has_search",
        "is_plain",
        "is_restoring",
        "memory",
        "queue",
        "watched",
    )

    def __init__(self, limits: Limits, settings: ConnectionSettings, memory: Holding) -> None:
        self._limits = limits
        self._settings = settings
        self.memory = memory
        self.is_restoring = False
        self.queue: list[list[bytes]] | None = None
        self._counted: list[bytes] = []
        self._allowed_by: AclChecker | None = None
        self.watched: dict[bytes, int] = {}
        self.has_failed = self.has_refused_watch = self.has_lost_watch = False
        self.is_plain, self.has_search = True, False
        self._request_arguments = self._request_bytes = self._reports = 0

    @property
    def queued_bytes(self) -> int:
        return self.memory.amount

    def begin(self) -> None:
        """Start queuing commands until EXEC or DISCARD.

        Raises:
            CommandError: A transaction is already open.
        """
        if self.queue is not None:
            raise CommandError("ERR MULTI calls can not be nested")
        self.queue = []

    def discard(self) -> None:
        """Clear the queue and the watched keys."""
        self.queue = self._allowed_by = None
        self._counted = []
        self.watched = {}
        self.has_failed = self.has_refused_watch = self.has_lost_watch = False
        self.is_plain, self.has_search = True, False
        self._request_arguments = self._request_bytes = self._reports = 0
        self.memory.add(-self.memory.amount)

    def take(self) -> Queued:
        """Return the transaction for EXEC, and reset the state."""
        queued = Queued(
            self.queue or [],
            self._counted,
            self._allowed_by,
            self.watched,
            self.has_failed,
            self.is_plain,
            self.has_lost_watch,
            self.has_search,
        )
        self.discard()
        return queued

    def put_back(self, queued: Queued) -> None:
        """Undo `take`, because EXEC will be sent again.

        Raises:
            CommandError: The shared memory budget has no room any more.
        """
        try:
            self.watch([*queued.watched], [*queued.watched.values()])
            self.begin()
            self.enqueue(queued.queue, queued.allowed_by, are_plain=queued.is_plain)
        except CommandError:
            self.discard()
            raise
        self.has_search = queued.has_search

    def requests_of(self, replies: list[bytes]) -> list[list[bytes]]:
        """Return the requests that rebuild this open transaction, if `replies` end with theirs."""
        queue = self.queue
        if queue is None or self.watched or self.has_lost_watch:
            return []
        if replies[-1 - len(queue) :] != [OK_BYTES, *[QUEUED] * len(queue)]:
            return []
        return [[b"MULTI"], *queue]

    def check(self, spec: CommandSpec) -> None:
        """Check that a command can be queued.

        Raises:
            CommandError: It is not allowed in a transaction, or the queue is full.
        """
        if spec.name in _REPORTING:
            self._reports += 1
            if self._reports > REPORTS_MAX:
                raise CommandError(
                    f"ERR a transaction may hold at most {REPORTS_MAX} INFO, CONFIG GET and "
                    "PUBSUB commands"
                )
        elif spec.is_search:
            self.has_search = True
        elif spec.name not in _PUBLISHING:
            check_allowed_in_transaction(spec)
        if self.room <= 0:
            limit = self._limits.transaction_commands_max
            raise CommandError(f"ERR transaction exceeds limits.transaction_commands_max ({limit})")

    @property
    def room(self) -> int:
        """Number of further commands that may be queued."""
        return self._limits.transaction_commands_max - len(self.queue or ())

    def enqueue(
        self, commands: list[list[bytes]], allowed_by: AclChecker | None, *, are_plain: bool
    ) -> None:
        """Queue all of the commands, or none.

        Args:
            commands: The arguments of each.
            allowed_by: The checker that has allowed them, if any.
            are_plain: They are all in `CommandTable.plain`.

        Raises:
            CommandError: A size limit would be exceeded.
        """
        queue, counted = self.queue, _counted(commands)
        assert queue is not None
        self._charge(counted)
        is_same = not queue or allowed_by is self._allowed_by
        self._allowed_by = allowed_by if is_same else None
        queue += commands
        self._counted += counted
        self.is_plain &= are_plain

    def watch(self, keys: list[bytes], revisions: list[int]) -> None:
        """Watch keys for the next EXEC; a key that is already watched keeps its revision.

        Raises:
            CommandError: A size limit would be exceeded.
        """
        for key, revision in zip(keys, revisions, strict=True):
            if key not in self.watched:
                self._charge([key, b"%d" % revision])
                self.watched[key] = revision

    def _charge(self, args: list[bytes]) -> None:
        """Count arguments of the future `KV EXEC` request against the limits.

        Raises:
            CommandError: The request or the shared memory budget would overflow.
        """
        limits = self._limits
        count = self._request_arguments + len(args)
        size = self._request_bytes + sum(map(len, args))
        if count > limits.request_arguments_max - _FIXED_ARGUMENTS:
            limit = limits.request_arguments_max
            raise CommandError(f"ERR transaction exceeds limits.request_arguments_max ({limit})")
        if size > limits.request_bytes_max - _FIXED_BYTES:
            limit = limits.request_bytes_max
            raise CommandError(f"ERR transaction exceeds limits.request_bytes_max ({limit} bytes)")
        held = size - self._request_bytes + _ARGUMENT_OVERHEAD_BYTES * len(args)
        if self.memory.amount + held > limits.uncommitted_bytes_max:
            # Unlike an overload, a retry would not help.
            limit = limits.uncommitted_bytes_max
            raise CommandError(
                f"ERR transaction exceeds limits.uncommitted_bytes_max ({limit} bytes)"
            )
        check_room(self.memory, b"" if self.is_restoring else self._settings.user, held)
        self._request_arguments, self._request_bytes = count, size
        self.memory.add(held)


class TransactionRequest(list[bytes]):
    """The `KV EXEC` request that EXEC builds from a transaction.

    Attributes:
        commands: The arguments of each command in it, which is known and has a valid arity.
        allowed_by: A checker that is known to allow it. A user who changes gets a new checker.
        is_plain: Every command is in `CommandTable.plain`.
    """

    __slots__ = ("allowed_by", "commands", "is_plain")

    commands: list[list[bytes]]
    allowed_by: AclChecker | None
    is_plain: bool


class AuditedRequest(TransactionRequest):
    """A transaction request whose commands in `noted` need audit log entries."""

    __slots__ = ("noted",)

    noted: list[list[bytes]]


class SearchingRequest(TransactionRequest):
    """A transaction request that reads an index; `searching` is all that the client has queued."""

    __slots__ = ("searching",)

    searching: Queued


class AnsweredRequest(list[bytes]):
    """Keeps an immediate reply in its place while the requests around it are rerouted."""

    __slots__ = ("reply",)

    def __init__(self, reply: bytes) -> None:
        super().__init__([b""])
        self.reply = reply


def request_of(queued: Queued, noted: list[list[bytes]]) -> TransactionRequest:
    """Build the `KV EXEC` request for a transaction."""
    request = TransactionRequest()
    if queued.has_search:
        request = SearchingRequest()
        request.searching = queued
    elif noted:
        request = AuditedRequest()
        request.noted = noted
    request.commands, request.is_plain = queued.queue, queued.is_plain
    # Another checker may have allowed the watched keys.
    request.allowed_by = None if queued.watched else queued.allowed_by
    request.extend((b"KV", b"EXEC", b"%d" % len(queued.watched)))
    for key, revision in queued.watched.items():
        request.extend((key, b"%d" % revision))
    request.append(b"%d" % len(queued.queue))
    request.extend(queued.counted)
    return request


def is_allowed_by(acl_checker: AclChecker, request: list[bytes]) -> bool:
    """Whether a request is a transaction that this checker has allowed while it was queued."""
    return type(request) is TransactionRequest and request.allowed_by is acl_checker


def _counted(commands: list[list[bytes]]) -> list[bytes]:
    """Flatten commands into arguments of `KV EXEC`: each one's length, then its arguments."""
    flat: list[bytes] = []
    for args in commands:
        size = len(args)
        flat.append(_SIZES[size] if size < _SIZES_END else b"%d" % size)
        flat += args
    return flat


class WatchRun(Run):
    """A pending WATCH command, which records the revisions of its keys and then replies OK."""

    def __init__(
        self, asker: RunOwner, requests: list[list[bytes]], first: int, transaction: MultiState
    ) -> None:
        """Wait for the revisions of the keys in `requests[first]`."""
        super().__init__(asker, requests, first, first + 1)
        self._transaction = transaction

    def resolve(self, results: Sequence[object]) -> None:
        """Record the revisions that this node read."""
        revisions = results[0]
        if isinstance(revisions, list):
            super().resolve([self._answer(revisions)])
        else:
            super().resolve(results)

    def resolve_encoded(self, replies: list[bytes]) -> None:
        """Record the revisions in the leader's reply, or pass on its error."""
        reply = b"".join(replies)
        if reply.startswith(b"*"):
            revisions = [int(line[1:]) for line in reply.split(b"\r\n")[1:-1]]
            answer = self._answer(revisions)
            super().resolve_encoded([OK_BYTES if answer == "OK" else encode_error(str(answer))])
        else:
            if refusal_among(replies):
                self._transaction.has_refused_watch = True
            super().resolve_encoded(replies)

    def fail(self, failure: Failure) -> None:
        """Record a refusal for lack of a leader; after `NOT_LEADER`, WATCH is rerouted instead."""
        if refusal_for(failure) and failure.reason != NOT_LEADER.reason:
            self._transaction.has_refused_watch = True
        super().fail(failure)

    def _answer(self, revisions: list[int]) -> object:
        if self.asker.quitting:
            # The client is gone, so memory charged now would never be released.
            return "OK"
        try:
            self._transaction.watch(self.requests[self.first][1:], revisions)
        except CommandError as error:
            return error
        return "OK"


def with_report_limit(execute: Executor, bytes_max: int) -> Executor:
    """Wrap `execute` so that INFO, CONFIG GET and PUBSUB fail after `bytes_max` of results."""
    room = bytes_max

    def limited(args: list[bytes]) -> object:
        nonlocal room
        if publishes(args):
            return execute(args)
        if room >= 0:
            result = execute(args)
            room -= len(encode(result, 2))
            if room >= 0:
                return result
        return ErrorReply(
            "ERR the replies of INFO, CONFIG GET and PUBSUB in transactions exceed "
            f"limits.output_buffer_bytes_max ({bytes_max} bytes)"
        )

    return limited


class LocalCommands:
    """The unreplicated commands (PUBLISH, INFO, ...) in one client's in-flight transactions."""

    def __init__(self, bytes_max: int) -> None:
        """Limit INFO, CONFIG GET and PUBSUB results to `bytes_max` per group of requests."""
        self._bytes_max = bytes_max
        # By id(request); the request is kept so that its id is not reused.
        self._pending: dict[int, tuple[list[bytes], _Insertions, Executor]] = {}

    def __bool__(self) -> bool:
        return bool(self._pending)

    def separate(
        self,
        queued: Queued,
        noted: list[list[bytes]],
        execute: Executor,
        logs_messages: bool,
    ) -> list[bytes]:
        """Build a `KV EXEC` request without the node-local commands, and save those for later."""
        queue = queued.queue
        logged = [args for args in queue if not is_local(args, logs_messages)]
        request = request_of(queued._replace(queue=logged, counted=_counted(logged)), noted)
        if isinstance(request, SearchingRequest):
            request.searching = queued
        self._pending[id(request)] = (
            request,
            [(at, args) for at, args in enumerate(queue) if is_local(args, logs_messages)],
            execute,
        )
        return request

    def run_finished(self, run: Run) -> None:
        """Execute the node-local commands of each transaction in `run` that was applied."""
        failure = run.failure
        if not self._pending or (
            # The run will be rerouted to another leader, so it is not finished.
            failure is not None and failure.reason == NOT_LEADER.reason
        ):
            return
        execute: Executor | None = None
        for number, request in enumerate(run.requests[run.first : run.end]):
            pending = self._pending.pop(id(request), None)
            if pending is None or failure is not None:
                continue
            _, insertions, unlimited = pending
            execute = execute or with_report_limit(unlimited, self._bytes_max)
            if run.results is not None:
                results = list(run.results)
                results[number] = _completed(results[number], insertions, execute)
                run.results = results
            elif run.replies is not None:
                replies = split_values(b"".join(run.replies))
                replies[number] = _completed_encoded(
                    replies[number], insertions, execute, run.protocol
                )
                run.replies = replies


def _completed(result: object, insertions: _Insertions, execute: Executor) -> object:
    """If the transaction was applied, run its node-local commands and insert their results."""
    if not isinstance(result, list) or isinstance(result, NullArray):
        return result
    # Copy the list: the original may be cached for a retry.
    replies = list(result)
    for position, args in insertions:
        replies.insert(position, execute(args))
    return replies


def _completed_encoded(
    reply: bytes, insertions: _Insertions, execute: Executor, protocol: int
) -> bytes:
    """Like `_completed`, but for a reply that another node has already encoded."""
    if not reply.startswith(b"*") or reply.startswith(b"*-"):
        return reply
    replies = split_array(reply)
    for position, args in insertions:
        replies.insert(position, encode(execute(args), protocol))
    return join_array(replies)


def is_local(args: list[bytes], logs_messages: bool) -> bool:
    """Whether a queued command is executed by this node instead of in the log entry."""
    return name_of(args) in _LOCAL and not (logs_messages and publishes(args))


def publishes(args: list[bytes]) -> bool:
    """Whether a queued command is PUBLISH or SPUBLISH."""
    return args[0].lower() in (b"publish", b"spublish")
