"""One stream of requests and its replies, in order: the hot path of the server.

Whole requests go in; replies come out in the same order, although some are
answered at once, some by the replica later, and some by another node. Nothing
exists per command but its tuple: consecutive reads, and consecutive writes with
the reads among them, form one `Run`, which is one call of the replica and one
slot. A request that is in no run is for `dispatch`. What must wait (for an earlier
read, for a leader, for room) stays in the backlog, in order.

Invariants: commands take effect in the order sent. A write is proposed only
when no read of this stream is unanswered; a read after an unapplied write goes
through the log with it. Every request gets exactly one reply, or the stream
ends. After an UNKNOWN reply nothing more is executed, and the stream ends.

Knows no socket: its `Client` is a connection, or a node that sent the requests of a
client of its own. Called only on the thread that owns the state.
"""

from __future__ import annotations

from functools import partial
from typing import Final, Protocol

from raftkv.errors import CommandError, format_traceback
from raftkv.kv.acl.checker import Judge
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command
from raftkv.resp.encoder import encode_error
from raftkv.seams import NOT_LEADER, Observer, Slot
from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.multi import Announcements, AuditedRequest, Transaction
from raftkv.server.clients.reply_queue import Replies
from raftkv.server.clients.reply_sink import Client, GoneClient
from raftkv.server.clients.runs import Run
from raftkv.server.clients.session import Session
from raftkv.server.command_table import WRONG, CommandSpec, Kind
from raftkv.server.pipeline.context import Context
from raftkv.server.pipeline.ownership import on_behalf_of
from raftkv.server.pipeline.reply_keys import remove_prefixes

# A page in a browser can send requests to this port, each line of which would be carried out
# as a command. Redis ends such a connection here, too.
_OF_HTTP = (b"post", b"host:")
_READ = int(Kind.READ)
_WRITE = int(Kind.WRITE)
# The words of a stream of which no request may be in a run.
_NO_WORDS: Final[dict[bytes, CommandSpec]] = {}

# The groups of the KV commands, some of which need their user in the log.
_KV_GROUPS: Final = frozenset(("kv", "sessions"))
_HOLDERS: Final = frozenset(("kv|exec", "kv|once", "kv|eval", "kv|eval_ro"))

# Reads in front of a write that arrived in the same chunk go through the log
# with it instead of holding it up for a round; more of them are worth the round.
_READS_LOGGED_MAX = 64

EARLIER_UNKNOWN_REPLY = encode_error("NOTAPPLIED earlier command unknown")


def _holds_scripts(spec: CommandSpec) -> bool:
    """Whether a request may be or hold a script, which has to know its user."""
    return spec.group == "scripting" or spec.name in _HOLDERS


class Dispatcher(Protocol):
    """Carries out what is in no run; `dispatch` has the real one."""

    def carry_out(self, stream: RequestStream, requests: list[list[bytes]], position: int) -> int:
        """Carry out the request at `position`; return how many are done, 0 when it waits."""
        ...


class RequestStream:
    """Requests of one client in, their replies out, in order.

    Attributes:
        client: Gets the replies.
        session: What the client has set.
        transaction: What it has queued and watches; None where another node knows.
        replies: Those that are not written yet.
        context: What all streams of this node share.
        clock: The node's.
        ending: No more input is read; ends when all that was read is answered.
        quitting: Requests not yet carried out are dropped; ends when the others
            are answered.
        farewell: Reply that comes after those to all requests taken so far, before the end.
        is_stopped: The backlog waits for an answer of this stream, or for a leader.
        is_held: The backlog waits for a leader; `holding` tries again.
        is_patient: It may do so; else what has no way is refused.
        waiting_since_ms: Clock time from which the deadline of requests in the backlog
            counts that have been on their way before; 0 when there are none.
        blocked: The blocking pop that everything after it waits for.
        was_forwarded: Another node has answered something of this stream.
        announcements: What transactions on their way publish; None without any.
        dirty: It is on the list of those that will write.
        propose: Asks that commands take effect through the log.
        judged_again: A request whose refusal stands, because this node was not behind.
    """

    __slots__ = (
        "_backlog",
        "_dispatcher",
        "_exclusive",
        "_limits",
        "_pipeline_max",
        "_replica",
        "_rerouting",
        "_situation",
        "_words",
        "announcements",
        "blocked",
        "client",
        "clock",
        "context",
        "dirty",
        "ending",
        "farewell",
        "is_held",
        "is_patient",
        "is_stopped",
        "judged_again",
        "propose",
        "quitting",
        "replies",
        "session",
        "transaction",
        "waiting_since_ms",
        "was_forwarded",
    )

    def __init__(
        self,
        context: Context,
        dispatcher: Dispatcher,
        client: Client,
        session: Session,
        transaction: Transaction | None = None,
    ) -> None:
        """Start without requests."""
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
        self.announcements: Announcements | None = None
        self.dirty = False
        self.judged_again: list[bytes] | None = None
        self._dispatcher = dispatcher
        self._replica = context.replica
        self.propose = context.replica.propose
        self._situation = context.situation
        # What may be in a run, by first word.
        self._words = context.table.in_runs
        self._limits = context.config.limits
        self._pipeline_max = self._limits.pipeline_commands_max
        report = partial(_report_reply, context.observer)
        self.replies = Replies(self._pipeline_max, self._limits.output_buffer_bytes_max, report)
        self._backlog: list[list[bytes]] = []
        self._exclusive = False  # a run that holds up everything after it
        self._rerouting = False  # such a run is routed again once those before it are answered

    def choose_words(self) -> None:
        """Let commands be in runs exactly when every command is taken, and carried out."""
        transaction = self.transaction
        is_plain = not self.session.is_restricted and (
            transaction is None or transaction.queue is None
        )
        self._words = self.context.table.in_runs if is_plain else _NO_WORDS

    # ------------------------------------------------------------ requests in

    def take(self, requests: list[list[bytes]]) -> None:
        """Carry out requests, or keep them in order after those that wait."""
        if self.quitting:
            return
        if self._backlog or self.is_stopped:
            self._backlog += requests
        elif self.replies.has_unknown:
            for _ in requests:
                self.replies.add(EARLIER_UNKNOWN_REPLY)
        elif self._situation.leads:
            position = self._gather(requests, 0)
            if position < len(requests):
                self._take_rest(requests, position, leads=True)
        else:
            self._take_rest(requests, 0, leads=False)

    def _take_rest(self, requests: list[list[bytes]], position: int, *, leads: bool) -> None:
        """Go on with a request that is in no run."""
        count = len(requests)
        while position < count:
            done = self._dispatcher.carry_out(self, requests, position)
            if not done:
                return
            position += done
            if leads and position < count and self._words:
                position = self._gather(requests, position)

    def _gather(self, requests: list[list[bytes]], first: int) -> int:
        """Hand the longest possible run that begins at `first` to the replica.

        Returns:
            Position after it; `first` when that request is for the dispatcher.
        """
        words = self._words
        limits = self._limits
        replies = self.replies
        session = self.session
        end = min(len(requests), first + self._pipeline_max - replies.unanswered)
        if session.judge is not None:
            end = self._end_of_allowed(session.judge, requests, first, end)
        position = first
        logged = replies.writes_pending > 0
        needs_user = False
        commands: list[Command] = []
        append = commands.append
        while position < end:
            arguments = requests[position]
            spec = words.get(arguments[0])
            if spec is None or not spec.low <= len(arguments) <= spec.high:
                spec = self._find_unusual(arguments)
                # The log does not name user 0 in KV ONCE, the most common of these commands.
                needs_user |= spec.group in _KV_GROUPS and (
                    spec.name != "kv|once" or session.user_number != 0 or session.judge is not None
                )
            kind = spec.kind
            if kind == _WRITE:
                if not logged:
                    if replies.reads_pending or len(commands) > _READS_LOGGED_MAX:
                        break
                    if spec.grows and not commands and self._replica.dataset_is_full:
                        # Surely refused: no write before it can make room.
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
            self.propose(self.for_log(commands) if needs_user else commands, slot)
        elif session.lease_reads and not replies.reads_pending:
            # One that waits for its round must not be overtaken.
            replies.expect(run)
            self._replica.read_leased(commands, slot)
        else:
            replies.expect(run)
            self._replica.read(commands, slot)
        return run.end

    def _end_of_allowed(
        self, judge: Judge, requests: list[list[bytes]], first: int, end: int
    ) -> int:
        """Return the position of the first request that is not for a run, or `end`.

        That is one that its user may not send, or whose scripts need to know him.
        """
        beginnings = judge.beginnings
        for position in range(first, end):
            arguments = requests[position]
            allowed = beginnings.get(arguments[0])
            if allowed and len(arguments) > 1 and arguments[1].startswith(allowed):
                continue
            spec = self._words.get(arguments[0])
            if spec is None or not spec.low <= len(arguments) <= spec.high:
                spec = self._find_unusual(arguments)
            if spec is WRONG or _holds_scripts(spec) or judge.refusal(arguments) is not None:
                return position
        return end

    def _find_unusual(self, arguments: list[bytes]) -> CommandSpec:
        """Look up a name in mixed case or with a subcommand.

        Returns:
            `WRONG` for a bad request, and for one that is in no run.
        """
        if not self._words:
            return WRONG
        try:
            spec = self.context.table.resolve(arguments)
        except CommandError:
            return WRONG
        return WRONG if spec.is_audited or type(arguments) is AuditedRequest else spec

    # ------------------------------------------------------------ for the dispatcher

    def for_log(self, commands: list[Command]) -> list[Command]:
        """Return commands with their user, where the store has to know it."""
        if self._replica.store.level < cluster_version.VERSION_4:
            return commands
        return [on_behalf_of(self.session, command) for command in commands]

    def begin(self, run: Run) -> Slot:
        """Keep the place of a run among the replies; return the slot for the replica."""
        self.replies.expect(run)
        return self.timed(run)

    def begin_alone(self, run: Run) -> Slot:
        """Do the same for one that holds up everything after it."""
        self.let_nothing_pass(run)
        return self.begin(run)

    def let_nothing_pass(self, run: Run) -> None:
        """Hold up everything after a run that has begun."""
        run.exclusive = self._exclusive = True

    def timed(self, run: Run) -> Slot:
        """Return the slot in which the replica is to answer a run by its deadline."""
        return self.context.holding.timed(run) if self.waiting_since_ms else run

    def wait(self, requests: list[list[bytes]], position: int) -> None:
        """Keep what begins at `position` until an answer of this stream comes."""
        if not self.quitting:
            self._backlog = requests[position:]
            self.is_stopped = True
            self.client.intake_changed()

    def wait_last(self, requests: list[list[bytes]]) -> None:
        """Keep more requests after those that wait already."""
        self._backlog += requests

    def refuse(self, error: CommandError, arguments: list[bytes]) -> bool:
        """Answer a request whose words are wrong; False when nothing after it counts."""
        if arguments[0].lower() in _OF_HTTP:
            self.context.observer.event("http_on_client_port", client=self.client.origin)
            self.reply_error(CommandError("ERR this port speaks no HTTP, but Redis' protocol"))
            self.quit()
            return False
        spec = self.context.table.find(arguments)
        if spec is not None:
            spec.rejected += 1
        self.reply_error(error)
        if spec is not None and spec.name == "select" and self.session.selected is not None:
            # The requests after it may have been translated for that database already.
            self.quit()
            return False
        return True

    def reply_error(self, error: CommandError) -> None:
        """Answer the next request in order with an error of this node's own."""
        self.context.statistics.error_replies += 1
        self.replies.add(encode_error(error.message))

    @property
    def backlog(self) -> list[list[bytes]]:
        """Requests that were read and wait to be carried out."""
        return self._backlog

    # ------------------------------------------------------------ for the router

    @property
    def has_watched(self) -> bool:
        """Whether WATCH was sent since the last EXEC."""
        return self.transaction is not None and bool(self.transaction.watched)

    @property
    def awaits_answers(self) -> bool:
        """Whether anything is unanswered."""
        return bool(self.replies.queue)

    @property
    def awaits_writes(self) -> bool:
        """Whether anything of it goes through the log."""
        return self.replies.writes_pending > 0

    @property
    def is_late(self) -> bool:
        """Whether every node that was asked until the deadline of requests did not lead."""
        since_ms = self.waiting_since_ms
        timeout_ms = self.context.config.timing.request_timeout_ms
        return since_ms > 0 and self.clock.now_ms() >= since_ms + timeout_ms

    # ------------------------------------------------------------ holding

    def hold(self, requests: list[list[bytes]], position: int) -> None:
        """Keep what begins at `position` until there is a leader."""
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
        """Clock time at which held requests are refused."""
        return self.waiting_since_ms + self.context.config.timing.leader_wait_ms

    @property
    def gives_up(self) -> bool:
        """Whether what has waited for a leader may wait no longer."""
        return self.is_late or (not self.is_patient and self.context.situation.leader is None)

    def try_again(self, *, expired: bool = False) -> None:
        """Route held requests anew; those without a way are refused if `expired`."""
        self.release()
        self.is_patient = not expired
        self.flush()
        self.is_patient = True
        if not self.is_held:
            self.waiting_since_ms = 0

    def release(self) -> None:
        """Hold no longer."""
        self.is_held = False
        self.context.holding.streams.discard(self)

    # ------------------------------------------------------------ answers

    def run_finished(self, run: Run) -> None:
        """Take note that a run has its results or a failure; `flush` writes them."""
        if run.database:
            remove_prefixes(run, self._replica.store.level)
        if self.announcements is not None:
            self.announcements.run_finished(run)
        replies = self.replies
        if run.logged:
            replies.writes_pending -= 1
        else:
            replies.reads_pending -= 1
        if run.exclusive:
            self._exclusive = False
            self._rerouting = run.failure is NOT_LEADER
            self.blocked = None
        failure = run.failure
        if failure is not None and not failure.definite:
            replies.has_unknown = True
        if not self.dirty:
            self.dirty = True
            self.context.agenda.dirty.append(self)

    def refresh_rights(self) -> None:
        """Let the rights of its client be those that this node has applied."""
        self.context.accounts.follow()

    def poison(self) -> None:
        """The outcome of something in this stream is unknown: carry out nothing more."""
        self.replies.has_unknown = True

    def push(self, parts: list[bytes]) -> None:
        """Send a message that answers nothing between two replies."""
        self.replies.add_message(parts)
        self.flush_soon()

    def flush_soon(self) -> None:
        """Flush once others had their turn."""
        agenda = self.context.agenda
        if not self.dirty:
            self.dirty = True
            agenda.dirty.append(self)
        agenda.flush_soon()

    def flush(self) -> None:
        """Write every reply that is due, at once, and go on with what waited for it."""
        self.dirty = False
        replies = self.replies
        try:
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
        """Write the replies in front of the first unanswered run, as fast as they are taken."""
        while self._write_piece() and self.client.writable:
            pass
        if self.replies.has_messages:
            self._write_messages()

    def _write_piece(self) -> bool:
        """Write the next of them; whether there may be more."""
        replies, client = self.replies, self.client
        if client.writable:
            ready = replies.take()
            if replies.queue:
                if replies.is_amid_reply:
                    self.flush_soon()
            elif replies.returned is not None:
                self._route_again()
        else:
            ready = replies.take_ready()
        if ready:
            client.send(ready)
        return replies.goes_on

    def _write_messages(self) -> None:
        """Write the messages that waited for the replies before them."""
        replies, client = self.replies, self.client
        messages = replies.take_messages()
        if messages:
            client.send(messages)
        if client.writable and not replies.holds_messages:
            client.messages_taken()
            replies.has_messages = False

    def _route_again(self) -> None:
        """Let requests find their way anew, before the backlog: they were not proposed."""
        assert self.replies.returned is not None
        (run, requests), self.replies.returned = self.replies.returned, None
        if self.quitting:
            return
        self._backlog = requests + self._backlog
        self.is_stopped = True
        # Nothing in the backlog is older: what was on its way came before it.
        self.waiting_since_ms = run.arrived_ms
        if run.forwarded:
            # The node asked does not lead, whatever this one believes: wait for
            # news instead of asking it again at once.
            self._begin_hold()

    def _resume_all(self) -> None:
        """Carry out what can be of the backlog."""
        while self.is_stopped and self._may_resume():
            self._resume()
            enough = self.replies.is_much
            self._write()
            if enough:
                self.flush_soon()
            if enough or self.replies.queue:
                break

    def _may_resume(self) -> bool:
        """Whether the backlog may be tried again."""
        if self._rerouting:
            if self.replies.queue:
                return False
            self._rerouting = False
        return self.client.writable and not self._exclusive and not self.is_held

    def _resume(self) -> None:
        """Try again to carry out the backlog."""
        requests, self._backlog = self._backlog, []
        self.is_stopped = False
        if requests:
            self.take(requests)
        self.client.intake_changed()
        if not self.is_held:
            self.waiting_since_ms = 0

    # ------------------------------------------------------------ the end

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits for an answer or to be carried out."""
        return not self.replies.queue and not self._backlog and not self.replies.ready

    @property
    def waits_long(self) -> bool:
        """Whether it may take long until the backlog is carried out."""
        return self.is_held or self.blocked is not None

    def finish(self) -> None:
        """Take no more; end once everything that was read is answered."""
        self.ending = True
        self.client.intake_changed()
        self.flush()

    def finish_soon(self) -> None:
        """Do the same once others had their turn."""
        self.ending = True
        self.client.intake_changed()
        self.flush_soon()

    def quit(self) -> None:
        """Answer what was carried out, drop the rest, end."""
        self.quitting = self.ending = True
        self._backlog = []
        self.is_stopped = False
        if self.blocked is not None:
            self.blocked.leave()

    def part(self) -> None:
        """Forget a client that is gone; the two must not keep each other in memory.

        The garbage collector does not look at what is older than a moment (ADR 22).
        """
        self.client = GoneClient(self.client.origin)

    def break_off(self, error: Exception) -> None:
        """End at once because of a defect, which must not disturb other streams."""
        self.context.observer.event(
            "connection_failed",
            client=self.client.origin,
            error=repr(error),
            traceback=format_traceback(error),
        )
        self.disconnect()

    def disconnect(self) -> None:
        """Close the connection at once, without the replies that it is owed."""
        client = self.client
        self.quit()
        self.replies.forget()
        client.fail()

    def _end_if_done(self) -> None:
        if self._backlog:
            return
        if self.farewell:
            self.replies.add(self.farewell)
            self.farewell = b""
            self._write()
        if not self.replies.queue:
            self.client.all_answered()


def _report_reply(observer: Observer, error: Exception) -> None:
    observer.event("reply_failed", traceback=format_traceback(error))
