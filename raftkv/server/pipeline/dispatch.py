"""Carries out requests that are in no run, each the way that the router chose.

`router` decides and this does it: asks the replica, hands a request to those who forward or
wait, or answers. It keeps nothing: what a stream waits for is in the stream. Requests between
MULTI and EXEC end here, too, until EXEC makes one of them.

Every refusal here is definite: nothing was proposed or forwarded. What happens after a
forward has left is decided in `forwarding`.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from raftkv.config.schema import OVERHEAD_BYTES
from raftkv.errors import CommandError
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.catalog.databases import client_name
from raftkv.kv.catalog.key_specs import key_places
from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY, Command, InfoKind, Opcode
from raftkv.kv.catalog.result_keys import client_result
from raftkv.kv.commands.acl import UnpreparedError
from raftkv.kv.lua.dry_run import as_user, has_script
from raftkv.resp.encoder import encode, encode_error
from raftkv.server.auth.acl_log import DeniedError
from raftkv.server.blocking.blocked_clients import BlockedClients, BlockedRun
from raftkv.server.blocking.requests import blocking_pop, with_last_ids
from raftkv.server.clients.memory_budget import OVERLOADED
from raftkv.server.clients.multi import (
    ABORTED,
    Announcements,
    AuditedRequest,
    Transaction,
    WatchRun,
    publishes,
    request_of,
)
from raftkv.server.clients.redirect_close import Parting
from raftkv.server.clients.reply_queue import NO_LEADER_REPLY, NOT_LEADER_REPLY
from raftkv.server.clients.reply_sink import Client
from raftkv.server.clients.runs import JudgedRun, Later, Run, SlicedRun
from raftkv.server.cluster.topology import redis_address
from raftkv.server.command_table import CommandSpec, Kind
from raftkv.server.pipeline.acl_check import Judgement
from raftkv.server.pipeline.acl_setuser import ChangesOfUsers
from raftkv.server.pipeline.audit import AuditedRun, note_for
from raftkv.server.pipeline.context import Context
from raftkv.server.pipeline.forwarding import FORWARD_BYTES_MAX, FORWARD_COMMANDS_MAX, forward_bytes
from raftkv.server.pipeline.request_pipeline import RequestStream
from raftkv.server.pipeline.router import Way, looks, route
from raftkv.types import Member, NodeId

_LOCAL = int(Kind.LOCAL)
_READ = int(Kind.READ)
_SLICED = int(Kind.SLICED)
_ALONE = int(Kind.ALONE)
_WATCH = int(Kind.WATCH)
_BLOCKING = int(Kind.BLOCKING)
# What decides about everything after it is forwarded alone.
_FORWARDED_ALONE = (_WATCH, _BLOCKING)
_NEVER_BEHIND = (_LOCAL, *_FORWARDED_ALONE)

SHUTTING_DOWN_REPLY = encode_error("NOTAPPLIED shutting down")
OVERLOADED_REPLY = encode_error(OVERLOADED)
_QUEUED: Final = b"+QUEUED\r\n"
_NOTHING: Final = b"*0\r\n"
_SELECT_INSIDE: Final = "ERR SELECT inside MULTI takes only the database that is in use"
# Carried out inside MULTI instead of being queued.
_AT_ONCE: Final = frozenset(("multi", "discard", "watch", "quit", "reset"))
# What a connection in RESP2 may send while it has subscriptions.
_ALLOWED: Final = frozenset(
    (
        "subscribe",
        "unsubscribe",
        "psubscribe",
        "punsubscribe",
        "ssubscribe",
        "sunsubscribe",
        "ping",
        "quit",
        "reset",
        "kv|watch",
        "kv|unwatch",
        "kv|progress",
    )
)
# One request: those that came with it, its position there, its row in the table, and what its
# parser made of it, which is empty for a command of the server's own.
Single = tuple[list[list[bytes]], int, CommandSpec, Command]


class Forwards(Protocol):
    """Sends requests to the leader."""

    def forward(self, run: Run, node: NodeId) -> bool:
        """Send a run; False, with nothing sent, where the link takes no more."""
        ...


class RequestDispatcher:
    """One for all streams of a node; implements `stream.Dispatcher`."""

    def __init__(
        self,
        context: Context,
        *,
        forwards: Forwards,
        blocked: BlockedClients,
        parting: Parting,
        publish: Callable[[list[bytes]], int],
        changes_of_users: ChangesOfUsers,
        command_context: Callable[[Client], object],
    ) -> None:
        """Know who carries out what this does not.

        Args:
            context: What all streams share.
            forwards: Takes what the leader has to carry out.
            blocked: Takes what waits for a key.
            parting: Hears who was redirected.
            publish: Takes the words of a PUBLISH from a transaction.
            changes_of_users: Takes requests with passwords in them.
            command_context: Returns the context that a command handler receives for a client.
        """
        self._context = context
        self._table = context.table
        self._replica = context.replica
        self._situation = context.situation
        self._limits = context.config.limits
        self._forwards = forwards
        self._blocked = blocked
        self._parting = parting
        self._publish = publish
        self._changes_of_users = changes_of_users
        self._command_context = command_context
        self._judgement = Judgement(context)
        self._carriers: dict[int, Callable[[RequestStream, Single], int]] = {
            Way.HERE: self._answer_here,
            Way.PROPOSE: self._propose,
            Way.READ: self._read,
            Way.LOOK: self._look,
            Way.READ_BY_INDEX: self._read_by_index,
            Way.FORWARD: self._forward,
            Way.REDIRECT: self._redirect,
            Way.WAIT: self._wait,
            Way.HOLD: self._hold,
            Way.REFUSE_GROWTH: self._refuse_growth,
            Way.REFUSE_LEADERLESS: _refuse_with(NO_LEADER_REPLY),
            Way.REFUSE_DRAINING: _refuse_with(SHUTTING_DOWN_REPLY),
            Way.REFUSE_RELAYED: _refuse_with(NOT_LEADER_REPLY),
            Way.REFUSE_LOCAL: self._refuse_local,
        }

    def carry_out(self, stream: RequestStream, requests: list[list[bytes]], position: int) -> int:
        """Carry out the request at `position`; return how many are done, 0 when it waits."""
        if stream.replies.is_full:
            stream.wait(requests, position)
            return 0
        transaction = stream.transaction
        if transaction is not None and transaction.queue is not None:
            return self._take_inside(stream, transaction, requests, position)
        arguments = requests[position]
        try:
            spec, command = self._understand(stream, arguments)
        except UnpreparedError:
            self._changes_of_users.prepare(stream, arguments)
            stream.wait(requests, position + 1)
            return 0
        except CommandError as error:
            if self._judgement.begins_again(stream, error, arguments):
                stream.wait(requests, position + 1)
                return 0
            self._judgement.note(stream, error, "toplevel")
            return int(stream.refuse(error, arguments))
        carrier = self._carriers[route(spec, stream, self._situation)]
        return carrier(stream, (requests, position, spec, command))

    def _understand(
        self, stream: RequestStream, arguments: list[bytes]
    ) -> tuple[CommandSpec, Command]:
        """Look up and parse a request; an empty command for those of the server's own.

        Raises:
            CommandError: Redis' text for what is wrong with it.
        """
        spec = self._table.by_word.get(arguments[0])
        if spec is None or not spec.low <= len(arguments) <= spec.high:
            spec = self._table.resolve(arguments)
        session = stream.session
        self._judgement.check(session, arguments)
        if session.is_subscribed and session.is_restricted and spec.name not in _ALLOWED:
            raise CommandError(
                f"ERR Can't execute '{spec.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / "
                "PING / QUIT / RESET are allowed in this context"
            )
        if spec.kind == _LOCAL:
            return spec, ()
        command = spec.parse(arguments, self._limits)
        judge = session.judge
        if judge is None:
            return spec, command
        if (shown := judge.shown_keys(spec.name.upper().encode())) is not None:
            command = (*command, shown)
        elif has_script(command):
            command = as_user(command, session.user_number)
        return spec, command

    # ------------------------------------------------------------ here

    def _answer_here(self, stream: RequestStream, single: Single) -> int:
        """Let a command of the server's own answer, and maybe change the session."""
        requests, position, spec, _ = single
        arguments = requests[position]
        needs_databases = spec.name == "select" and arguments[1] != b"0"
        if needs_databases and stream.is_patient and self._replica.is_raising_level:
            self._situation.awaits_level = True
            return self._hold(stream, single)
        spec.calls += 1
        selected = stream.session.selected
        note = note_for(self._context.observer, stream, arguments) if spec.is_audited else None
        try:
            value = spec.handle(self._command_context(stream.client), arguments)
        except CommandError as error:
            if note is not None:
                note(error)
            stream.reply_error(error)
            return int(not stream.quitting)
        stream.choose_words()
        if selected is None and stream.session.selected is not None:
            # They were read before it was known that their keys have other names.
            requests[position + 1 :] = stream.session.selected.rename(requests[position + 1 :])
        if isinstance(value, Later):
            run = Run(stream, [arguments], 0, 1)
            if note is not None:
                run = AuditedRun(stream, [arguments], 0, note)
            run.forwarded = value.forwarded
            stream.begin_alone(run)
            value.start(run)
            stream.wait(requests, position + 1)
            return 0
        if note is not None:
            note(value)
        stream.replies.add(encode(value, stream.session.protocol))
        return int(not stream.quitting)

    def _propose(self, stream: RequestStream, single: Single) -> int:
        """Let a blocking pop try, and wait if it has to; other writes are in runs."""
        requests, position, spec, command = single
        spec.calls += 1
        if spec.kind == _BLOCKING:
            arguments = requests[position]
            words = with_last_ids(arguments, command, self._last_id)
            if words is not arguments:
                command = spec.parse(words, self._limits)
            blocked = self._blocked_run(stream, words, command)
            if blocked is not None:
                stream.begin_alone(blocked)
                self._blocked.begin(blocked, command)
                stream.wait(requests, position + 1)
                return 0
        run = _run_of(stream, single)
        run.logged = True
        stream.propose(stream.for_log([command]), stream.begin(run))
        return 1

    def _read(self, stream: RequestStream, single: Single) -> int:
        """Read linearizably on the leader; nothing after it begins before the answer."""
        requests, position, spec, command = single
        spec.calls += 1
        if spec.kind == _SLICED:
            self._read_sliced(stream, single, linearizable=True)
        else:
            self._replica.read([command], stream.begin_alone(_run_of(stream, single)))
            stream.wait(requests, position + 1)
        return 0

    def _look(self, stream: RequestStream, single: Single) -> int:
        """Read this node's store as it is, unless it is too old for the client."""
        requests, position, spec, command = single
        spec.calls += 1
        session, replica = stream.session, self._replica
        is_bound = session.bound_ms is not None or session.floor_index > 0
        if spec.kind == _SLICED:
            value = None
            if is_bound:
                value = replica.local_refusal(session.bound_ms, session.floor_index)
            if value is None:
                self._read_sliced(stream, single, linearizable=False)
                return 0
        elif is_bound:
            value = replica.read_local(command, session.bound_ms, session.floor_index)
        else:
            value = replica.read_stale(command)
        if session.database:
            value = client_result(requests[position], value, session.database)
        stream.replies.add(encode(value, session.protocol), slow=spec.kind == _ALONE)
        return 1

    def _read_sliced(self, stream: RequestStream, single: Single, *, linearizable: bool) -> None:
        requests, position, _, command = single
        slot = stream.begin_alone(SlicedRun(stream, requests, position, position + 1))
        self._replica.read_sliced(command, slot, linearizable=linearizable)
        stream.wait(requests, position + 1)

    def _refuse_growth(self, stream: RequestStream, single: Single) -> int:
        requests, position, _, _ = single
        stream.refuse(CommandError(OUT_OF_MEMORY), requests[position])
        return 1

    def _refuse_local(self, stream: RequestStream, single: Single) -> int:
        _, _, spec, _ = single
        stream.replies.add(encode_error(f"ERR '{spec.name}' cannot be proxied"))
        return 1

    # ------------------------------------------------------------ elsewhere

    def _redirect(self, stream: RequestStream, single: Single) -> int:
        requests, position, _, _ = single
        leader = self._replica.leader
        assert leader is not None
        self._answer_moved(stream, requests[position], leader)
        return 1

    def _answer_moved(self, stream: RequestStream, arguments: list[bytes], leader: Member) -> None:
        places = key_places(arguments)
        slot = key_slot(client_name(arguments[places[0]])) if places else 0
        address = self._situation.addresses.of(leader, tls=stream.session.is_tls)
        stream.replies.add(encode_error(f"MOVED {slot} {redis_address(address)}"))
        if self._situation.is_settling and not stream.session.readonly:
            self._parting.redirected(stream)

    def _read_by_index(self, stream: RequestStream, single: Single) -> int:
        """Let this node's store answer a stretch of reads once the leader says how far."""
        requests, position, _, _ = single
        commands: list[Command] = []
        for arguments in requests[position : position + FORWARD_COMMANDS_MAX]:
            try:
                spec, command = self._understand(stream, arguments)
            except CommandError:
                break
            if spec.kind != _READ:
                break
            spec.calls += 1
            commands.append(command)
        run = JudgedRun(stream, requests, position, position + len(commands))
        run.forwarded = True
        self._replica.read_by_index(commands, stream.begin(run))
        return len(commands)

    def _forward(self, stream: RequestStream, single: Single) -> int:
        """Send a stretch of requests to the leader; one forward at a time keeps the order."""
        leader = self._replica.leader
        assert leader is not None
        requests, position, spec, command = single
        blocked = None
        if spec.kind == _BLOCKING:
            blocked = self._blocked_run(stream, requests[position], command)
        if blocked is not None:
            run: Run = blocked
        elif spec.kind in _FORWARDED_ALONE or _is_audited(spec, requests[position]):
            run = _run_of(stream, single)
        else:
            run = Run(stream, requests, position, self._forward_end(stream, requests, position))
        stream.replies.expect(run)
        if self._forwards.forward(run, leader.id):
            stream.was_forwarded = True
            if spec.kind not in _FORWARDED_ALONE:
                return run.end - position
            # What a WATCH finds decides what becomes of a later EXEC, and
            # nothing overtakes a client that waits.
            stream.let_nothing_pass(run)
            stream.wait(requests, position + 1)
            return 0
        stream.replies.withdraw(run)
        stream.blocked = None
        if not stream.is_patient:
            stream.replies.add(OVERLOADED_REPLY)
            return 1
        stream.hold(requests, position)
        return 0

    def _forward_end(self, stream: RequestStream, requests: list[list[bytes]], first: int) -> int:
        """Return the end of the stretch that one forward may carry."""
        size_max = min(FORWARD_BYTES_MAX, self._limits.peer_frame_bytes_max - OVERHEAD_BYTES)
        size = 0
        position = first
        for arguments in requests[first : first + FORWARD_COMMANDS_MAX]:
            size += forward_bytes(arguments)
            if position > first:
                if size > size_max:
                    break
                try:
                    spec, _ = self._understand(stream, arguments)
                except CommandError:
                    break
                if (
                    _is_audited(spec, arguments)
                    or spec.kind in _NEVER_BEHIND
                    or looks(spec, stream, leads=False)
                ):
                    break
            position += 1
        return position

    def _wait(self, stream: RequestStream, single: Single) -> int:
        requests, position, _, _ = single
        stream.wait(requests, position)
        return 0

    def _hold(self, stream: RequestStream, single: Single) -> int:
        requests, position, _, _ = single
        stream.hold(requests, position)
        return 0

    def _blocked_run(
        self, stream: RequestStream, arguments: list[bytes], command: Command
    ) -> BlockedRun | None:
        """Return the slot of a request that may wait; none where it does not want to."""
        pop = blocking_pop(arguments, command)
        if pop is None:
            return None
        run = BlockedRun(stream, arguments, pop, self._blocked)
        stream.blocked = run
        return run

    def _last_id(self, key: bytes) -> bytes:
        """Return the last id of a stream, of which this node's store knows all that was told."""
        found = self._replica.read_stale((int(Opcode.XINFO), int(InfoKind.LAST), key, None, None))
        return found if isinstance(found, bytes) else b"0-0"

    # ------------------------------------------------------------ between MULTI and EXEC

    def _take_inside(
        self,
        stream: RequestStream,
        transaction: Transaction,
        requests: list[list[bytes]],
        position: int,
    ) -> int:
        """Carry out a request after MULTI; count as `carry_out`."""
        arguments = requests[position]
        try:
            spec = self._table.resolve(arguments)
            self._judgement.check(stream.session, arguments)
            if spec.name == "exec":
                return self._execute(stream, transaction, requests, position)
            if spec.name not in _AT_ONCE:
                self._enqueue(stream, transaction, spec, arguments)
                return 1
        except CommandError as error:
            if self._judgement.begins_again(stream, error, arguments):
                stream.wait(requests, position + 1)
                return 0
            transaction.has_failed = True
            self._judgement.note(stream, error, "multi")
            if arguments[0].lower() == b"exec":
                transaction.discard()
                stream.choose_words()
                if isinstance(error, DeniedError):
                    text = f"EXECABORT Transaction discarded because of: {error.message}"
                    error = CommandError(text)
            return int(stream.refuse(error, arguments) and not stream.quitting)
        if spec.kind == _WATCH:
            stream.reply_error(CommandError("ERR WATCH inside MULTI is not allowed"))
            return 1
        return self._answer_here(stream, (requests, position, spec, ()))

    def _enqueue(
        self,
        stream: RequestStream,
        transaction: Transaction,
        spec: CommandSpec,
        arguments: list[bytes],
    ) -> None:
        """Queue one command, unless it is clear already that EXEC will not run here.

        Raises:
            CommandError: It may not be inside a transaction, or does not fit.
        """
        transaction.check(spec)
        if spec.name == "select" and arguments[1] != b"%d" % stream.session.database:
            # Whether EXEC will run is not known, so neither where the next requests belong.
            stream.quit()
            raise CommandError(_SELECT_INSIDE)
        if spec.grows and self._situation.leads and self._situation.is_full:
            raise CommandError(OUT_OF_MEMORY)
        if spec.kind != _LOCAL and (leader := self._redirects_to(stream)) is not None:
            transaction.has_failed = True
            self._answer_moved(stream, arguments, leader)
            return
        transaction.enqueue(arguments)
        stream.replies.add(_QUEUED)

    def _execute(
        self,
        stream: RequestStream,
        transaction: Transaction,
        requests: list[list[bytes]],
        position: int,
    ) -> int:
        """Make one request of the transaction and carry that out; count as `carry_out`."""
        queue, watched, has_failed = transaction.take()
        stream.choose_words()
        self._table.by_word[b"exec"].calls += 1
        if has_failed:
            stream.reply_error(CommandError(ABORTED))
        elif not queue and not watched:
            stream.replies.add(_NOTHING)
        elif (leader := self._redirects_to(stream)) is not None:
            first = queue[0] if queue else [b"WATCH", *watched]
            self._answer_moved(stream, first, leader)
        else:
            self._table.count(queue)
            noted = [words for words in queue if self._table.resolve(words).is_audited]
            for words in filter(publishes, queue):
                # The others are judged again as one request.
                self._judgement.check(stream.session, words)
            if any(map(publishes, queue)):
                if stream.announcements is None:
                    stream.announcements = Announcements(self._publish)
                request = stream.announcements.separate(queue, watched, noted)
            else:
                request = request_of(queue, watched, noted)
            stream.take([request])
            if stream.is_stopped:
                stream.wait_last(requests[position + 1 :])
                return 0
        return 1

    def _redirects_to(self, stream: RequestStream) -> Member | None:
        """Return the leader to which a request would be redirected, if there is one."""
        situation = self._situation
        return None if stream.session.proxied or situation.leads else situation.leader


def _is_audited(spec: CommandSpec, arguments: list[bytes]) -> bool:
    return spec.is_audited or type(arguments) is AuditedRequest


def _run_of(stream: RequestStream, single: Single) -> Run:
    """Return the slot for one request; WATCH wants to see the result itself."""
    requests, position, spec, _ = single
    if _is_audited(spec, requests[position]):
        note = note_for(stream.context.observer, stream, requests[position])
        return AuditedRun(stream, requests, position, note)
    if spec.kind == _WATCH and stream.transaction is not None:
        return WatchRun(stream, requests, position, stream.transaction)
    return Run(stream, requests, position, position + 1)


def _refuse_with(reply: bytes) -> Callable[[RequestStream, Single], int]:
    """Return what answers a request with an error that is always the same."""

    def refuse(stream: RequestStream, _: Single) -> int:
        stream.replies.add(reply)
        return 1

    return refuse
