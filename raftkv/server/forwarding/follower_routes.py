"""Redirects, forwards or refuses the requests that need the leader, or reads by its read index.

`forwarding` handles everything after a request has been forwarded. Runs only on the event loop
thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.catalog.databases import client_name
from raftkv.kv.catalog.key_specs import key_positions
from raftkv.kv.catalog.opcodes import Command
from raftkv.resp.encoder import encode_error
from raftkv.seams import NOT_LEADER
from raftkv.server.blocking.blocked_clients import BlockedClients
from raftkv.server.blocking.requests import keys_read_from_end
from raftkv.server.clients.leader_refusals import NOT_LEADER_REPLY
from raftkv.server.clients.memory_budget import OVERLOADED
from raftkv.server.clients.multi import publishes
from raftkv.server.clients.redirect_close import RedirectedClients
from raftkv.server.clients.runs import AclCheckedRun, Run
from raftkv.server.cluster.topology import redis_address
from raftkv.server.command_table import CommandSpec, Kind
from raftkv.server.forwarding.forward_groups import ForwardGroup, user_of
from raftkv.server.forwarding.forwarder import Forwarder
from raftkv.server.forwarding.last_ids import LastIdsRun
from raftkv.server.pipeline.acl_check import changes_users
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.pipeline.index_run import IndexRun
from raftkv.server.pipeline.request_pipeline import RequestPipeline, Single
from raftkv.server.pipeline.router import RequestRoute, reads_locally
from raftkv.server.pipeline.run_builder import blocked_run, is_audited, run_of
from raftkv.types import Member, NodeId

_LOCAL: Final = int(Kind.LOCAL)
_READ: Final = int(Kind.READ)
_ALONE: Final = int(Kind.ALONE)
_BLOCKING: Final = int(Kind.BLOCKING)
# Commands whose result affects all later requests are forwarded alone.
_FORWARDED_ALONE: Final = (int(Kind.WATCH), _BLOCKING)
_NEVER_APPENDED: Final = (_LOCAL, int(Kind.WATCH))
_MOVED: Final = b"-MOVED "
OVERLOADED_REPLY: Final = encode_error(OVERLOADED)


class FollowerRoutes:
    """Route handlers for the dispatcher; each returns how many requests it consumed, 0 to stop."""

    def __init__(
        self,
        context: PipelineContext,
        forwards: Forwarder,
        blocked: BlockedClients,
        redirected_clients: RedirectedClients,
        parse: Callable[[RequestPipeline, list[bytes]], tuple[CommandSpec, Command]],
    ) -> None:
        self._context = context
        self._replica = context.replica
        self._leader_tracker = context.leader_tracker
        self._limits = context.config.limits
        self._forwards = forwards
        self._blocked = blocked
        self._redirected_clients = redirected_clients
        self._parse = parse
        # The pipelines that have begun a group, each with its unsent forward.
        self._unsent: dict[RequestPipeline, ForwardGroup | None] = {}

    def begin_group(self, pipeline: RequestPipeline) -> bool:
        """Collect requests in one forward until `send_group`; False if that has already begun."""
        is_new = pipeline not in self._unsent
        self._unsent.setdefault(pipeline)
        return is_new

    def send_group(self, pipeline: RequestPipeline) -> None:
        if (group := self._unsent.pop(pipeline)) is not None:
            run = group.as_run()
            if not self._forwards.forward(run, group.node, group.user):
                run.fail(NOT_LEADER)

    def redirect(self, pipeline: RequestPipeline, single: Single) -> int:
        requests, position, _, _ = single
        leader = self._replica.leader
        assert leader is not None
        self.reply_moved(pipeline, requests[position], leader)
        return 1

    def reply_moved(
        self, pipeline: RequestPipeline, arguments: list[bytes], leader: Member
    ) -> None:
        positions = key_positions(arguments)
        slot = key_slot(client_name(arguments[positions[0]])) if positions else 0
        address = self._leader_tracker.addresses.of(leader, tls=pipeline.settings.is_tls)
        reply = encode_error(f"MOVED {slot} {redis_address(address)}")
        refuse(pipeline, arguments, reply)
        if self._leader_tracker.is_settling and not pipeline.settings.readonly:
            self._redirected_clients.redirected(pipeline)

    def refusal_behind(
        self,
        pipeline: RequestPipeline,
        spec: CommandSpec,
        arguments: list[bytes],
        way: RequestRoute,
    ) -> bytes:
        """Return the error for a request that was pipelined behind a refused one, if it gets one.

        Local commands are executed, or the client would be wrong about its connection's state.
        """
        refusal = pipeline.refusal
        if refusal.startswith(_MOVED):
            # The client resends only what was redirected, or asks this node to forward it.
            if spec.kind == _LOCAL or spec.is_message or pipeline.settings.proxied:
                return b""
            refusal = NOT_LEADER_REPLY
        if spec.kind == _LOCAL and publishes(arguments) and not pipeline.settings.is_forwarded:
            return refusal
        if (
            spec.kind == _LOCAL
            or way is RequestRoute.REDIRECT
            or reads_locally(spec, pipeline, self._leader_tracker)
        ):
            return b""
        node, timeout_ms = self._leader_tracker, self._context.config.timing.request_timeout_ms
        if pipeline.clock.now_ms() >= pipeline.refusing_since_ms + timeout_ms and (
            node.leads or node.leader is not None
        ):
            # A client that never pauses would be refused for ever. Make it reconnect.
            pipeline.finish_soon()
        return refusal

    def read_by_index(self, pipeline: RequestPipeline, single: Single) -> int:
        """Serve consecutive reads locally once the leader's read index is applied."""
        requests, position, spec, command = single
        spec.calls += 1
        commands = [command]
        end = position + (1 if spec.kind == _ALONE else pipeline.replies.room)
        for arguments in requests[position + 1 : end]:
            try:
                spec, command = self._parse(pipeline, arguments)
            except CommandError:
                break
            if spec.kind != _READ:
                break
            spec.calls += 1
            commands.append(command)
        run = AclCheckedRun(pipeline, requests, position, position + len(commands))
        run.forwarded = True
        if pipeline in self._unsent:
            pipeline.shared_route = RequestRoute.READ_BY_INDEX
        self._replica.reads.read_by_index(commands, pipeline.begin(run))
        return len(commands)

    def forward(self, pipeline: RequestPipeline, single: Single) -> int:
        """Forward consecutive requests to the leader, one group at a time to preserve order."""
        leader = self._replica.leader
        assert leader is not None
        requests, position, spec, command = single
        if pipeline in self._unsent:
            if count := self._join_forward(pipeline, single, leader.id):
                return count
            if pipeline.awaits_answers:
                pipeline.wait(requests, position)
                return 0
        blocked = self._blocking_run(pipeline, single) if spec.kind == _BLOCKING else None
        run = blocked or run_of(pipeline, single)
        pipeline.replies.expect(run)
        if self._forwards.forward(run, leader.id, user_of(pipeline.settings)):
            pipeline.was_forwarded = True
            if changes_users(command):
                pipeline.has_stale_user = pipeline.settings.user in requests[position]
            elif spec.kind not in _FORWARDED_ALONE and not isinstance(run, IndexRun):
                return 1
            # The result of a WATCH decides a later EXEC, and no request may overtake a blocked one.
            pipeline.backlog.wait_for(run)
            pipeline.wait(requests, position + 1)
            return 0
        pipeline.replies.withdraw(run)
        pipeline.backlog.blocked = None
        if not pipeline.is_patient:
            return refuse(pipeline, requests[position], OVERLOADED_REPLY)
        pipeline.hold(requests, position)
        return 0

    def _blocking_run(self, pipeline: RequestPipeline, single: Single) -> Run | None:
        """Return what to forward first for a request that may wait; None if it does not."""
        requests, position, spec, command = single
        request = requests[position]
        if keys_read_from_end(request, command) and spec.may_block(request):
            return LastIdsRun(pipeline, request, command)
        return blocked_run(pipeline, request, command, self._blocked)

    def _join_forward(self, pipeline: RequestPipeline, single: Single, node: NodeId) -> int:
        """Add consecutive requests to the pipeline's unsent forward; return how many."""
        requests, first, spec, command = single
        group, settings = self._unsent[pipeline], pipeline.settings
        if group is None:
            group = ForwardGroup(node, settings, self._limits, self._forwards.room_bytes(node))
        elif not group.accepts(settings):
            return 0
        end, end_max = first, min(len(requests), first + pipeline.replies.room)
        only_messages = spec.is_message and not settings.proxied
        while not (
            spec.kind in _NEVER_APPENDED
            or (only_messages and not spec.is_message)
            or spec.may_block(requests[end])
            or not group.serves_database(requests[end], settings.database)
            or pipeline.overtakes_messages(requests[end])
            or is_audited(spec, requests[end])
            or reads_locally(spec, pipeline, self._leader_tracker)
        ) and group.count(requests[end], command):
            end += 1
            if end >= end_max:
                break
            try:
                spec, command = self._parse(pipeline, requests[end])
            except CommandError:
                break
        if end > first:
            run = Run(pipeline, requests, first, end)
            run.forwarded = pipeline.was_forwarded = True
            pipeline.replies.expect(run)
            group.runs.append(run)
            self._unsent[pipeline], pipeline.shared_route = group, RequestRoute.FORWARD
        return end - first


def refuse(pipeline: RequestPipeline, arguments: list[bytes], reply: bytes) -> int:
    """Refuse a request that cannot reach the leader, and those that were pipelined behind it."""
    note_refusal(pipeline, arguments, reply)
    pipeline.replies.add(reply)
    return 1


def note_refusal(pipeline: RequestPipeline, arguments: list[bytes], reply: bytes) -> None:
    pipeline.refuse_rest(reply)
    transaction = pipeline.transaction
    if transaction is not None and arguments[0].lower() == b"watch":
        transaction.has_refused_watch = True
