"""One client's request pipeline: the hot path of the server.

Complete requests go in, and replies come out in the same order, whether they are produced
immediately, later by the replica, or by another node. The only per-command object is the command
tuple. Consecutive reads, or consecutive writes with the reads among them, form one `Run`, which
needs one replica call and one completion. All other requests go to `dispatch`. Requests that must
wait (for an earlier read, a leader or buffer space) stay in the backlog, in order.

Invariants:
* Commands take effect in the order sent. A write is proposed only when no read of this pipeline is
  pending; a read after an unapplied write goes through the log with it.
* A slow read's round also covers the requests that had arrived when it began: the store then has
  every write that was acknowledged before they were sent.
* Every request gets exactly one reply, or the pipeline ends.
* After an UNKNOWN reply nothing more is executed, and the pipeline ends.

The pipeline does no I/O: its `ReplySink` is a connection, or a node that forwarded the requests.
Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from raftkv.errors import CommandError, format_traceback
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, ErrorReply
from raftkv.resp.encoder import encode_error
from raftkv.seams import NOT_LEADER, Completion, Observer
from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.deferred_publishes import DeferredPublishes, may_publish
from raftkv.server.clients.multi import (
    AuditedRequest,
    LocalCommands,
    MultiState,
    TransactionRequest,
    commands_of,
)
from raftkv.server.clients.reply_queue import ReplyQueue
from raftkv.server.clients.reply_sink import ClosedSink, ReplySink
from raftkv.server.clients.runs import Run
from raftkv.server.clients.session import ClientSession
from raftkv.server.command_table import INVALID_SPEC, ArgumentError, CommandSpec, Kind
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.pipeline.ownership import on_behalf_of, restrict_scripts
from raftkv.server.pipeline.reply_keys import remove_prefixes
from raftkv.server.pipeline.router import Route

# A web page can send an HTTP request to this port, and each line would be executed as a command.
# Like Redis, close the connection on these names.
_HTTP_NAMES = (b"post", b"host:")
_READ = int(Kind.READ)
_WRITE = int(Kind.WRITE)
_ALONE = int(Kind.ALONE)
_BLOCKING = int(Kind.BLOCKING)
# The lookup table of a pipeline whose requests may not join runs.
_NO_SPECS: Final[dict[bytes, CommandSpec]] = {}

# Command groups in which some commands need their user recorded in the log.
_KV_GROUPS: Final = frozenset(("kv", "sessions"))

# Up to this many reads before a write in the same input go through the log with it, instead of
# delaying it by a read round. For more reads, the round is cheaper.
_READS_LOGGED_MAX = 64

EARLIER_UNKNOWN_REPLY = encode_error("NOTAPPLIED earlier command unknown")


class Dispatcher(Protocol):
    """Executes the requests that cannot be batched with their neighbors; see `dispatch`."""

    def execute(self, pipeline: RequestPipeline, requests: list[list[bytes]], position: int) -> int:
        """Execute the request at `position`; return how many requests it consumed, 0 to stop."""
        ...

    def execute_all(self, pipeline: RequestPipeline, requests: list[list[bytes]]) -> None:
        """Execute several requests on a node that is not the leader."""
        ...


class RequestPipeline:
    """Executes one client's requests and writes their replies in order.

    Attributes:
        client: Receives the replies.
        session: The client's connection settings.
        transaction: The client's MULTI state; None for another node's client.
        replies: Replies that have not been written yet.
        context: Dependencies shared by all pipelines.
        clock: The node's clock.
        ending: No more input is read; the pipeline ends when every request has its reply.
        quitting: Like `ending`, but requests that have not started are dropped.
        farewell: A final reply, sent after all others just before the pipeline ends.
        is_stopped: The backlog waits for an earlier request or for a leader.
        is_held: The backlog waits for a leader; `PipelineContext.holding` retries it.
        is_patient: Requests may wait for a leader; otherwise those without a route are rejected.
        waiting_since_ms: Start of the timeout for held or rerouted requests in the backlog; 0 if
            there are none.
        blocked: The blocking command that all later requests wait for.
        was_forwarded: Some request of this pipeline was forwarded to another node.
        shared_route: The route of the pending requests, while more can share their round trip.
        local_commands: What this node executes of in-flight transactions; None until needed.
        publishes: Its PUBLISH requests that wait for earlier requests, if any.
        covering_read: The pending read whose round began after the whole backlog had arrived.
        is_covered: That read has succeeded, so the reads of the backlog need no round.
        has_stale_user: The client has changed its own user through another node.
        dirty: The pipeline is in the flush queue.
        propose: Proposes commands to the log.
        rechecked_request: A denied request that is being rechecked; a second denial is final.
    """

    __slots__ = (
        "_backlog",
        "_dispatcher",
        "_exclusive",
        "_leader_tracker",
        "_limits",
        "_pipeline_max",
        "_replica",
        "_rerouting",
        "_specs",
        "blocked",
        "client",
        "clock",
        "context",
        "covering_read",
        "dirty",
        "ending",
        "farewell",
        "has_stale_user",
        "is_covered",
        "is_held",
        "is_patient",
        "is_stopped",
        "local_commands",
        "propose",
        "publishes",
        "quitting",
        "rechecked_request",
        "replies",
        "session",
        "shared_route",
        "transaction",
        "waiting_since_ms",
        "was_forwarded",
    )

    def __init__(
        self,
        context: PipelineContext,
        dispatcher: Dispatcher,
        client: ReplySink,
        session: ClientSession,
        transaction: MultiState | None = None,
    ) -> None:
        self.context = context
        self.client = client
        self.session = session
        self.transaction = transaction
        self.clock = context.clock
        self.ending = self.quitting = False
        self.farewell = b""
        self.is_stopped = self.is_held = False
        self.is_patient = True
        self.waiting_since_ms = 0
        self.blocked: BlockedRun | None = None
        self.was_forwarded = False
        self.shared_route: Route | None = None
        self.local_commands: LocalCommands | None = None
        self.publishes: DeferredPublishes | None = None
        self.covering_read: Run | None = None
        self.is_covered = self.has_stale_user = False
        self.dirty = False
        self.rechecked_request: list[bytes] | None = None
        self._dispatcher = dispatcher
        self._replica = context.replica
        self.propose: Callable[[Sequence[Command], Completion], None] = (
            context.replica.writes.propose
        )
        self._leader_tracker = context.leader_tracker
        # Commands that may join a run, by name.
        self._specs = context.table.in_runs
        self._limits = context.config.limits
        self._pipeline_max = self._limits.pipeline_commands_max
        report = partial(_report_reply, context.observer)
        self.replies = ReplyQueue(self._pipeline_max, self._limits.output_buffer_bytes_max, report)
        self.replies.transaction = transaction
        self._backlog: list[list[bytes]] = []
        self._exclusive = False  # a pending run blocks all later requests
        self._rerouting = False  # that run is rerouted once the earlier ones finish

    def update_run_commands(self) -> None:
        """Enable batching of requests, unless the client is in MULTI or is a RESP2 subscriber."""
        transaction = self.transaction
        is_plain = not self.session.is_restricted and (
            transaction is None or transaction.queue is None
        )
        self._specs = self.context.table.in_runs if is_plain else _NO_SPECS

    # ------------------------------------------------------ incoming requests

    def take(self, requests: list[list[bytes]]) -> None:
        """Execute requests, or append them to the backlog."""
        if self.quitting:
            return
        if self._backlog or self.is_stopped:
            self._backlog += requests
            self.covering_read, self.is_covered = None, False
        elif self.replies.has_unknown:
            for _ in requests:
                self.replies.add(EARLIER_UNKNOWN_REPLY)
        elif self._leader_tracker.leads:
            position = self._gather(requests, 0)
            if position < len(requests):
                self._take_rest(requests, position)
        elif len(requests) == 1:
            self._dispatcher.execute(self, requests, 0)
        else:
            self._dispatcher.execute_all(self, requests)

    def _take_rest(self, requests: list[list[bytes]], position: int) -> None:
        """Process the remaining requests, starting with one that cannot be batched."""
        count = len(requests)
        while position < count:
            done = self._dispatcher.execute(self, requests, position)
            if not done:
                return
            position += done
            if position < count and self._specs:
                position = self._gather(requests, position)

    def _gather(self, requests: list[list[bytes]], first: int) -> int:
        """Submit as many consecutive requests as possible as one batch, starting at `first`.

        Returns:
            The position after the run; `first` if that request needs the dispatcher.
        """
        specs = self._specs
        limits = self._limits
        replies = self.replies
        session = self.session
        end = min(len(requests), first + self._pipeline_max - replies.unanswered)
        if session.acl_checker is not None or self.publishes is not None:
            end = self._end_of_allowed(session.acl_checker, requests, first, end)
        position = first
        logged = replies.writes_pending > 0
        needs_user = False
        commands: list[Command] = []
        append = commands.append
        while position < end:
            arguments = requests[position]
            spec = specs.get(arguments[0])
            if spec is None or not spec.low <= len(arguments) <= spec.high:
                spec = self._find_unusual(arguments)
                # KV ONCE, the most common of these commands, needs no user in the log for user 0.
                needs_user |= spec.group in _KV_GROUPS and (
                    spec.name != "kv|once"
                    or session.user_number != 0
                    or session.acl_checker is not None
                )
            kind = spec.kind
            if kind == _WRITE or (kind > _WRITE and self._joins_log(spec, arguments, logged)):
                if not logged:
                    if replies.reads_pending or len(commands) > _READS_LOGGED_MAX:
                        break
                    if spec.grows and not commands and self._replica.dataset_is_full:
                        # Certain to be rejected: no earlier write can free memory.
                        break
                    logged = True
            elif kind != _READ or (session.stale_reads and not commands and not replies.queue):
                break
            position += 1
            if position < end and spec.parse_run is not None:
                run_commands = spec.parse_run(requests, position - 1, end, limits)
                if run_commands:
                    count = len(run_commands)
                    commands += run_commands
                    spec.calls += count
                    position += count - 1
                    continue
            try:
                append(spec.parse(arguments, limits))
            except CommandError:
                break
            spec.calls += 1
        if not commands:
            return first
        run = Run(self, requests, first, first + len(commands))
        slot = self.timed(run) if self.waiting_since_ms else run
        if logged:
            run.logged = True
            replies.expect(run)
            if session.acl_checker is not None:
                restrict_scripts(commands, session.user_number)
            self.propose(self.for_log(commands) if needs_user else commands, slot)
        else:
            replies.expect(run)
            may_skip_round = session.lease_reads or self.is_covered
            (self._read_without_round if may_skip_round else self._replica.reads.read)(
                commands, slot
            )
        return run.end

    def _read_without_round(self, commands: Sequence[Command], slot: Completion) -> None:
        """Read under an earlier round or the leader's lease, if possible."""
        if self.is_covered:
            self._replica.reads.read_in_turn(commands, slot)
        elif self.replies.reads_pending == 1:
            self._replica.reads.read_leased(commands, slot)
        else:
            # A lease read must not overtake a read that waits for quorum confirmation.
            self._replica.reads.read(commands, slot)

    def _joins_log(self, spec: CommandSpec, arguments: list[bytes], logged: bool) -> bool:
        """Whether a request that is no plain read or write can go through the log with a run."""
        if spec.kind == _ALONE:
            # The result of SCAN differs between nodes.
            version = self._replica.store.cluster_version
            return (
                logged and spec.name != "scan" and version >= cluster_version.LOGGED_KEYSPACE_READS
            )
        return spec.kind == _BLOCKING and not spec.may_block(arguments)

    def _end_of_allowed(
        self, acl_checker: AclChecker | None, requests: list[list[bytes]], first: int, end: int
    ) -> int:
        """Return the position of the first request that cannot be grouped, or `end`.

        The search also ends where a run would, so that a long pipeline is not checked repeatedly.
        """
        key_prefixes = {} if acl_checker is None else acl_checker.key_prefixes
        logged = self.replies.writes_pending > 0
        for position in range(first, end):
            arguments = requests[position]
            allowed = key_prefixes.get(arguments[0])
            if allowed and len(arguments) > 1 and arguments[1].startswith(allowed):
                continue
            spec = self._specs.get(arguments[0])
            if spec is None or not spec.low <= len(arguments) <= spec.high:
                spec = self._find_unusual(arguments)
            if spec.kind == _ALONE:
                logged = logged or self._has_write(requests[first:position])
            if (
                not (spec.kind in (_READ, _WRITE) or self._joins_log(spec, arguments, logged))
                or (acl_checker is not None and acl_checker.refusal(arguments) is not None)
                or self.overtakes_messages(arguments)
            ):
                return position
        return end

    def _has_write(self, requests: list[list[bytes]]) -> bool:
        return any(self._find_unusual(arguments).kind != _READ for arguments in requests)

    def _find_unusual(self, arguments: list[bytes]) -> CommandSpec:
        """Look up a command with a mixed-case name or a subcommand.

        Returns:
            `INVALID_SPEC` if the request is invalid or cannot be grouped.
        """
        if not self._specs:
            return INVALID_SPEC
        try:
            spec = self.context.table.resolve(arguments)
        except CommandError:
            return INVALID_SPEC
        return INVALID_SPEC if spec.is_audited or type(arguments) is AuditedRequest else spec

    # ------------------------------------------------------------ for the dispatcher

    def for_log(self, commands: list[Command]) -> list[Command]:
        """Add the client's user to the commands that need it when they are applied."""
        if self._replica.store.cluster_version < cluster_version.COMMAND_USERS:
            return commands
        return [on_behalf_of(self.session, command) for command in commands]

    def overtakes_messages(self, arguments: list[bytes]) -> bool:
        """Whether a request has a script whose messages could overtake a deferred PUBLISH."""
        return self.publishes is not None and may_publish(arguments, self._replica.store.scripts)

    def begin(self, run: Run) -> Completion:
        """Reserve reply positions for a group of requests; return the callback for its results."""
        self.replies.expect(run)
        return self.timed(run)

    def begin_alone(self, run: Run) -> None:
        """Reserve reply positions for a group of requests, which all later ones wait for."""
        self.block_later_requests(run)
        self.replies.expect(run)

    def block_later_requests(self, run: Run) -> None:
        """Make all later requests wait until the already started group `run` has finished."""
        run.exclusive = self._exclusive = True

    def timed(self, run: Run) -> Completion:
        """Wrap a group of requests so that they fail at their original deadline.

        From then on, only the wrapper may complete them.
        """
        return self.context.holding.timed(run) if self.waiting_since_ms else run

    def wait(self, requests: list[list[bytes]], position: int) -> None:
        """Defer the requests from `position` onward until an earlier request has finished."""
        if not self.quitting:
            self._backlog = backlog = requests[position:]
            self.replies.exec_waits = bool(backlog) and isinstance(backlog[0], TransactionRequest)
            self.is_stopped = True
            self.client.intake_changed()

    def wait_last(self, requests: list[list[bytes]]) -> None:
        """Append requests to the backlog."""
        self._backlog += requests

    def refuse(self, error: CommandError, arguments: list[bytes]) -> bool:
        """Reply with an error to an invalid request; return False if that ends the pipeline."""
        if arguments[0].lower() in _HTTP_NAMES:
            self.context.observer.event("http_on_client_port", client=self.client.origin)
            self.reply_error(CommandError("ERR this port expects the Redis protocol, not HTTP"))
            self.quit()
            return False
        spec = self.context.table.find(arguments)
        if spec is not None and isinstance(error, ArgumentError):
            spec.calls += 1
            spec.failed += 1
        elif spec is not None:
            spec.rejected += 1
        self.reply_error(error)
        if spec is not None and spec.name == "select" and self.session.selected is not None:
            # The requests after it may have been translated for that database already.
            self.quit()
            return False
        return True

    def reply_error(self, error: CommandError) -> None:
        """Queue a locally generated error as the next reply."""
        self.context.statistics.error_replies += 1
        self.replies.add(encode_error(error.message))

    @property
    def backlog(self) -> list[list[bytes]]:
        """Requests that were read but have not started."""
        return self._backlog

    # ------------------------------------------------------------ for the router

    @property
    def has_watched(self) -> bool:
        """Whether keys are watched for the next EXEC."""
        return self.transaction is not None and bool(self.transaction.watched)

    @property
    def awaits_answers(self) -> bool:
        """Whether any request is pending."""
        return bool(self.replies.queue)

    @property
    def awaits_writes(self) -> bool:
        """Whether any pending request goes through the log."""
        return self.replies.writes_pending > 0

    @property
    def is_late(self) -> bool:
        """Whether the requests timed out while being rerouted in search of the leader."""
        since_ms = self.waiting_since_ms
        timeout_ms = self.context.config.timing.request_timeout_ms
        return since_ms > 0 and self.clock.now_ms() >= since_ms + timeout_ms

    # ----------------------------------------------- waiting for a leader

    def hold(self, requests: list[list[bytes]], position: int) -> None:
        """Defer the requests from `position` onward until there is a leader."""
        self.wait(requests, position)
        if not self.waiting_since_ms:
            self.waiting_since_ms = self.clock.now_ms()
        self._begin_hold()

    def _begin_hold(self) -> None:
        self.is_held = True
        self.context.holding.streams.add(self)
        self.client.intake_changed()

    @property
    def held_until_ms(self) -> int:
        """Clock time at which requests still waiting for a leader are rejected."""
        return self.waiting_since_ms + self.context.config.timing.leader_wait_ms

    @property
    def gives_up(self) -> bool:
        """Whether the deferred requests have used up their time to wait for a leader."""
        return self.is_late or (not self.is_patient and self.context.leader_tracker.leader is None)

    def try_again(self, *, expired: bool = False) -> None:
        """Reroute requests that wait for a leader; if `expired`, reject those with no route."""
        self.release()
        self.is_patient = not expired
        self.flush()
        self.is_patient = True
        if not self.is_held:
            self.waiting_since_ms = 0

    def release(self) -> None:
        """Stop waiting for a leader."""
        self.is_held = False
        self.context.holding.streams.discard(self)

    # ------------------------------------------------------------ replies

    def run_finished(self, run: Run) -> None:
        """Record that a group of requests has completed or failed; `flush` writes the replies."""
        if run.database:
            remove_prefixes(run, self._replica.store.cluster_version)
        if self.local_commands:
            if self.publishes is not None:
                self.publishes.release(before=run)
            self.local_commands.run_finished(run)
        replies = self.replies
        if run.logged:
            replies.writes_pending -= 1
        else:
            replies.reads_pending -= 1
        if run.exclusive:
            self._exclusive = False
            self._rerouting = run.failure is NOT_LEADER
            self.blocked = None
            if run is self.covering_read:
                self.covering_read, self.is_covered = None, run.failure is None
        failure = run.failure
        if failure is not None and not failure.definite:
            replies.has_unknown = True
        if not self.dirty:
            self.dirty = True
            self.context.flush_queue.dirty.append(self)

    def first_finished(self, first: Run, rest: Run) -> None:
        """Record that the first requests of a group have finished as a group of their own."""
        self.replies.expect_before(first, rest)
        if self.publishes is not None:
            self.publishes.note_first(first, rest)
        self.run_finished(first)

    def is_next(self, run: Run) -> bool:
        """Whether all replies before those of a run have been sent."""
        return bool(self.replies.queue) and self.replies.queue[0] is run

    @property
    def unsent_bytes(self) -> int:
        """Size of the replies that wait only for the client to read."""
        return self.replies.finished_bytes()

    def count_errors(self, requests: list[list[bytes]], results: Sequence[object]) -> None:
        """Count the errors among the results of these requests, also inside a transaction."""
        for arguments, result in zip(requests, results, strict=False):
            if isinstance(result, (ErrorReply, CommandError)):
                self.context.table.count_failure(arguments)
            elif (
                isinstance(arguments, TransactionRequest)
                and isinstance(result, list)
                and ErrorReply in map(type, result)
            ):
                commands = commands_of(arguments)
                # Replies that this node inserted would shift the positions.
                if len(commands) == len(result):
                    self.count_errors(commands, result)

    def refresh_permissions(self) -> None:
        """Update the client's permissions to the ACL state that this node has applied."""
        self.context.accounts.follow()

    def poison(self) -> None:
        """Execute no further requests, because the outcome of an earlier one is unknown."""
        self.replies.has_unknown = True

    def push(self, parts: list[bytes]) -> None:
        """Send a push message between two replies."""
        self.replies.add_message(parts)
        self.flush_soon()

    def flush_soon(self) -> None:
        """Flush in the next event loop iteration."""
        flush_queue = self.context.flush_queue
        if not self.dirty:
            self.dirty = True
            flush_queue.dirty.append(self)
        flush_queue.flush_soon()

    def flush(self) -> None:
        """Write all replies that are ready, and resume the backlog if possible."""
        self.dirty = False
        replies = self.replies
        try:
            if self.publishes is not None:
                self.publishes.release()
                if not self.publishes.waiting:
                    self.publishes = None
            enough = self.is_stopped and replies.is_much
            if self._write_piece():
                self._write()
            elif replies.has_messages:
                self._write_messages()
            if self.is_stopped:
                if enough:
                    self.flush_soon()
                else:
                    self._resume_all()
            if self.ending or replies.has_unknown:
                self._end_if_done()
        except Exception as error:
            self.break_off(error)

    def _write(self) -> None:
        """Write the replies before the first pending request while the client accepts them."""
        while self._write_piece() and self.client.writable:
            pass
        if self.replies.has_messages:
            self._write_messages()

    def _write_piece(self) -> bool:
        """Write a bounded amount of reply data; return whether there may be more."""
        replies, client = self.replies, self.client
        if client.writable:
            ready = replies.take()
            if replies.queue:
                if replies.has_paused:
                    self.flush_soon()
            elif replies.returned is not None:
                self._route_again()
        else:
            ready = replies.take_ready()
        if ready:
            client.send(ready)
        return replies.goes_on

    def _write_messages(self) -> None:
        """Write the push messages that waited for earlier replies."""
        replies, client = self.replies, self.client
        messages = replies.take_messages()
        if messages:
            client.send(messages)
        if client.writable and not replies.holds_messages:
            client.messages_taken()
            replies.has_messages = False

    def _route_again(self) -> None:
        """Put requests that were not proposed back at the front of the backlog."""
        assert self.replies.returned is not None
        (run, requests), self.replies.returned = self.replies.returned, None
        if self.quitting:
            return
        self._backlog = requests + self._backlog
        self.is_stopped = True
        # The returned run is older than anything else in the backlog.
        self.waiting_since_ms = run.arrived_ms
        if run.forwarded:
            # The node we believed to be the leader is not. Wait for a leadership update instead of
            # asking it again immediately.
            self._begin_hold()

    def _resume_all(self) -> None:
        """Execute as much of the backlog as possible."""
        while self.is_stopped and self._may_resume():
            was_covered = self.is_covered
            self._resume()
            if was_covered and self.dirty:
                # A read has finished at once. Other clients and SLOWLOG come before the next.
                self.flush_soon()
                break
            enough = self.replies.is_much
            self._write()
            if enough:
                self.flush_soon()
            if enough or self.replies.queue:
                break

    def _may_resume(self) -> bool:
        """Whether the backlog may be retried."""
        if self._rerouting:
            if self.replies.queue:
                return False
            self._rerouting = False
        return self.client.writable and not self._exclusive and not self.is_held

    def _resume(self) -> None:
        """Retry the backlog once."""
        requests, self._backlog = self._backlog, []
        self.is_stopped = self.replies.exec_waits = False
        if requests:
            self.take(requests)
        if not self.is_stopped:
            self.is_covered = False
        self.client.intake_changed()
        if not self.is_held:
            self.waiting_since_ms = 0

    # ------------------------------------------------------------ closing

    @property
    def is_idle(self) -> bool:
        """Whether there are no pending requests and no unwritten replies."""
        return not self.replies.queue and not self._backlog and not self.replies.ready

    @property
    def user_name(self) -> bytes:
        """The user whose permissions the waiting reads were checked against."""
        return self.session.user

    @property
    def is_closed(self) -> bool:
        """Whether the connection is gone, so that its waiting reads need not be executed."""
        return isinstance(self.client, ClosedSink)

    @property
    def waits_long(self) -> bool:
        """Whether the backlog waits for a leader or a blocking command, which may take long."""
        return self.is_held or self.blocked is not None

    def finish(self) -> None:
        """Stop accepting requests; end once every request has its reply."""
        self.ending = True
        self.client.intake_changed()
        self.flush()

    def finish_soon(self) -> None:
        """Like `finish`, but flush in the next event loop iteration."""
        self.ending = True
        self.client.intake_changed()
        self.flush_soon()

    def quit(self) -> None:
        """Drop the backlog, and end once the started requests have their replies."""
        self.quitting = self.ending = True
        self._backlog = []
        self.is_stopped = False
        if self.blocked is not None:
            self.blocked.leave()

    def part(self) -> None:
        """Detach from a closed connection, to break the reference cycle with it.

        The garbage collector rarely examines older objects (ADR 22).
        """
        self.client = ClosedSink(self.client.origin)
        self._drop_leftovers()

    def _drop_leftovers(self) -> None:
        """Once a closed connection has nothing in flight, drop what refers back to its pipeline."""
        replies = self.replies
        if self.is_closed and not (replies.reads_pending or replies.writes_pending):
            replies.forget()
            self.local_commands = None

    def break_off(self, error: Exception) -> None:
        """Log an internal error and disconnect, without affecting other pipelines."""
        self.context.observer.event(
            "connection_failed",
            client=self.client.origin,
            error=repr(error),
            traceback=format_traceback(error),
        )
        self.disconnect()

    def disconnect(self) -> None:
        """Close the connection immediately, discarding pending replies."""
        client = self.client
        self.quit()
        self.replies.forget()
        client.fail()

    def _end_if_done(self) -> None:
        if self._backlog:
            return
        self._drop_leftovers()
        if self.farewell:
            self.replies.add(self.farewell)
            self.farewell = b""
            self._write()
        if not self.replies.queue:
            self.client.all_answered()


def _report_reply(observer: Observer, error: Exception) -> None:
    observer.event("reply_failed", traceback=format_traceback(error))
