"""Queues a client's requests between MULTI and EXEC, and submits them as one request.

The queue itself is the client's `MultiState`. Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY, ErrorReply
from raftkv.kv.state.system.settings import COMMAND_TIMEOUT, limit_in_force
from raftkv.resp.encoder import OK_BYTES, encode
from raftkv.server.auth.acl_log import DeniedError
from raftkv.server.clients.multi import (
    ABORTED,
    QUEUED,
    LocalCommands,
    MultiState,
    is_local,
    publishes,
    request_of,
    with_report_limit,
)
from raftkv.server.clients.reply_sink import ReplySink
from raftkv.server.command_table import CommandSpec, Kind
from raftkv.server.pipeline.acl_check import AclCheck
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.pipeline.leader_wait import leaderless_reply
from raftkv.server.pipeline.pubsub_waits import PubSubWaits, counts_subscribers
from raftkv.server.pipeline.request_pipeline import RequestPipeline, Single
from raftkv.server.pipeline.router import RequestRoute
from raftkv.types import Member, NullArray

_LOCAL: Final = int(Kind.LOCAL)
_WATCH: Final = int(Kind.WATCH)
# Limit: commands that are queued together. This bounds the work that is repeated when a group
# exceeds a size limit and its commands are queued one by one.
_QUEUED_TOGETHER_MAX: Final = 128
_SELECT_INSIDE: Final = "ERR SELECT inside MULTI must name the current database"
# Executed immediately inside MULTI instead of being queued.
_NOT_QUEUED: Final = frozenset(("multi", "discard", "watch", "quit", "reset"))


class MultiExec:
    """Handles the requests of clients that are inside MULTI, for the dispatcher."""

    def __init__(
        self,
        context: PipelineContext,
        publish: Callable[[list[bytes]], int],
        pubsub_waits: PubSubWaits,
        command_context: Callable[[ReplySink], object],
        execute_local: Callable[[RequestPipeline, Single], int],
        reply_moved: Callable[[RequestPipeline, list[bytes], Member], None],
    ) -> None:
        self._context = context
        self._table = context.table
        self._leader_tracker = context.leader_tracker
        self._acl_check = AclCheck(context)
        self._publish = publish
        self._pubsub_waits = pubsub_waits
        self._command_context = command_context
        self._execute_local = execute_local
        self._reply_moved = reply_moved

    def handle(
        self,
        pipeline: RequestPipeline,
        transaction: MultiState,
        requests: list[list[bytes]],
        position: int,
    ) -> int:
        """Queue or execute a request inside MULTI; return the requests consumed, 0 to stop."""
        arguments = requests[position]
        if arguments[0] in self._table.plain and (
            count := self._enqueue_plain(pipeline, transaction, requests, position)
        ):
            return count
        try:
            spec = self._table.resolve(arguments)
            self._acl_check.check(pipeline.settings, arguments)
            if spec.name == "exec":
                return self._execute(pipeline, transaction, requests, position)
            if spec.name not in _NOT_QUEUED:
                self._enqueue(pipeline, transaction, spec, arguments)
                return 1
        except CommandError as error:
            if self._acl_check.begins_again(pipeline, error, requests, position):
                return 0
            transaction.has_failed = True
            self._acl_check.note(pipeline, error, "multi")
            if arguments[0].lower() == b"exec":
                transaction.discard()
                pipeline.update_run_commands()
                if isinstance(error, DeniedError):
                    text = f"EXECABORT Transaction discarded because of: {error.message}"
                    error = CommandError(text)
            return int(pipeline.refuse(error, arguments) and not pipeline.quitting)
        if spec.kind == _WATCH:
            pipeline.reply_error(CommandError("ERR WATCH inside MULTI is not allowed"))
            return 1
        return self._execute_local(pipeline, (requests, position, spec, ()))

    def _enqueue_plain(
        self,
        pipeline: RequestPipeline,
        transaction: MultiState,
        requests: list[list[bytes]],
        position: int,
    ) -> int:
        """Queue consecutive reads and writes together; return how many.

        Queues nothing if any of them might be rejected: `_enqueue` decides that.
        """
        if (
            transaction.has_failed
            or self._leader_tracker.is_full
            or self._redirects_to(pipeline) is not None
        ):
            return 0
        specs, replies = self._table.plain, pipeline.replies
        acl_checker = pipeline.settings.acl_checker
        key_prefixes = {} if acl_checker is None else acl_checker.key_prefixes
        end = position + min(_QUEUED_TOGETHER_MAX, transaction.room, replies.room)
        commands = []
        for arguments in requests[position:end]:
            spec = specs.get(arguments[0])
            if spec is None or not spec.low <= len(arguments) <= spec.high:
                break
            if acl_checker is not None:
                allowed = key_prefixes.get(arguments[0])
                is_allowed = allowed and len(arguments) > 1 and arguments[1].startswith(allowed)
                if not is_allowed and acl_checker.refusal(arguments) is not None:
                    break
            commands.append(arguments)
        try:
            transaction.enqueue(commands, acl_checker, are_plain=True)
        except CommandError:
            return 0
        replies.add_queued(len(commands))
        return len(commands)

    def _enqueue(
        self,
        pipeline: RequestPipeline,
        transaction: MultiState,
        spec: CommandSpec,
        arguments: list[bytes],
    ) -> None:
        """Queue one command, or reply MOVED if EXEC would be redirected anyway.

        Raises:
            CommandError: The command is not allowed in a transaction, or exceeds a limit.
        """
        transaction.check(spec)
        if spec.name == "select" and arguments[1] != b"%d" % pipeline.settings.database:
            # EXEC may or may not run, so the database of later requests would be unknown.
            pipeline.quit()
            raise CommandError(_SELECT_INSIDE)
        node = self._leader_tracker
        if spec.grows and node.leads and node.is_full and not pipeline.is_replaying:
            raise CommandError(OUT_OF_MEMORY)
        needs_leader = spec.kind != _LOCAL and not spec.is_message
        if needs_leader and (leader := self._redirects_to(pipeline)) is not None:
            transaction.has_failed = True
            self._reply_moved(pipeline, arguments, leader)
            return
        transaction.enqueue([arguments], pipeline.settings.acl_checker, are_plain=False)
        pipeline.replies.add(QUEUED)

    def _execute(
        self,
        pipeline: RequestPipeline,
        transaction: MultiState,
        requests: list[list[bytes]],
        position: int,
    ) -> int:
        """Submit the transaction as one request; return the requests consumed, 0 to stop."""
        is_logged, way = self._table.logs_messages, RequestRoute.HERE
        if is_logged and not transaction.is_plain:
            specs = map(self._table.resolve, transaction.queue or ())
            if counting := [*filter(counts_subscribers, specs)]:
                way = self._pubsub_waits.delay(pipeline, counting[0], requests, position)
        if way is RequestRoute.WAIT:
            return 0
        queued = transaction.take()
        queue, _, _, watched, has_failed, is_plain, has_lost_watch, _ = queued
        pipeline.update_run_commands()
        self._table.by_command[b"exec"].calls += 1
        local = [] if has_failed or is_plain else [one for one in queue if is_local(one, is_logged)]
        for args in local:
            # If the user has changed, the others are checked again in the combined request.
            self._acl_check.check(pipeline.settings, args)
        bytes_max = self._context.config.limits.output_buffer_bytes_max
        if has_failed:
            self._table.count_failure(requests[position])
            pipeline.reply_error(CommandError(ABORTED))
        elif way is RequestRoute.REFUSE_LEADERLESS:
            refusal = leaderless_reply(self._leader_tracker)
            pipeline.refuse_rest(refusal)
            pipeline.replies.add(refusal)
        elif has_lost_watch:
            pipeline.replies.add(encode(NullArray(), pipeline.settings.protocol))
        elif len(local) == len(queue) and not watched and not any(map(publishes, local)):
            # No command needs the leader or has to wait for the client's earlier writes.
            self._table.count(queue)
            results = [*map(with_report_limit(self._executor_for(pipeline), bytes_max), queue)]
            pipeline.replies.add(encode(results, pipeline.settings.protocol))
        elif (leader := self._redirects_to(pipeline)) is not None:
            first = queue[0] if queue else [b"WATCH", *watched]
            self._reply_moved(pipeline, first, leader)
        else:
            self._table.count(queue)
            resolve = self._table.resolve
            noted = [] if is_plain else [args for args in queue if resolve(args).is_audited]
            if local:
                if pipeline.local_commands is None:
                    pipeline.local_commands = LocalCommands(bytes_max)
                execute = self._executor_for(pipeline)
                request = pipeline.local_commands.separate(queued, noted, execute, is_logged)
            else:
                request = request_of(queued, noted)
            if (numbering := pipeline.proposer.numbering) is not None:
                numbering.substitute(request, requests[position])
            pipeline.take([request])
            if pipeline.backlog.is_stopped:
                pipeline.backlog.requests += requests[position + 1 :]
                return 0
            replies = pipeline.replies
            # A client that sent EXEC without waiting for OK and QUEUED gets them with its reply.
            own_bytes = len(OK_BYTES) + len(QUEUED) * len(queue)
            is_own = sum(map(len, replies.ready)) == own_bytes
            replies.is_ready_deferred = bool(replies.queue) and is_own
        return 1

    def _executor_for(self, pipeline: RequestPipeline) -> Callable[[list[bytes]], object]:
        """Return a function that runs a transaction's local commands, even after a disconnect."""
        context = self._command_context(pipeline.client)
        clock, timeout_ms = pipeline.clock, self._context.config.timing.command_timeout_ms
        timeout_ms = limit_in_force(
            self._context.replica.store.settings, COMMAND_TIMEOUT, timeout_ms
        )
        ends_ms = 0

        def execute(args: list[bytes]) -> object:
            nonlocal ends_ms
            if publishes(args):
                return self._publish(args)
            ends_ms = ends_ms or clock.now_ms() + timeout_ms
            if clock.now_ms() > ends_ms:
                return ErrorReply(
                    "ERR not executed: the transaction exceeds timing.command_timeout_ms"
                )
            try:
                return self._table.resolve(args).handle(context, args)
            except CommandError as error:
                return ErrorReply(error.message)

        return execute

    def _redirects_to(self, pipeline: RequestPipeline) -> Member | None:
        """Return the leader that a request would be redirected to, if any."""
        leader_tracker = self._leader_tracker
        return None if pipeline.settings.proxied or leader_tracker.leads else leader_tracker.leader
