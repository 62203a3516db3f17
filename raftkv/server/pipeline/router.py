"""Chooses the route of a request. This is the only place where that decision is made.

`route` is a pure function of the command, the client's settings, the pipeline's pending requests
and the node's leadership state. `dispatch` acts on the result. Consecutive reads and writes on the
leader bypass the router: the pipeline groups them into runs.
"""

from __future__ import annotations

import enum
from typing import Final, Protocol

from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.command_table import CommandSpec, Kind
from raftkv.types import Member

_LOCAL: Final = int(Kind.LOCAL)
_READ: Final = int(Kind.READ)
# Commands whose result may be as stale as the client allows.
_READS: Final = (_READ, int(Kind.ALONE), int(Kind.SLICED))
_WRITES: Final = (int(Kind.WRITE), int(Kind.BLOCKING))
_READ_ONLY_SCRIPTS: Final = frozenset(("eval_ro", "evalsha_ro", "fcall_ro", "kv|eval_ro"))


class RequestRoute(enum.IntEnum):
    """The ways in which the server can handle a request."""

    HERE = 0  # run a local command handler
    PROPOSE = 1  # propose through the log
    READ = 2  # read linearizably on the leader
    READ_LOCAL = 3  # read the local store, which may be stale
    READ_BY_INDEX = 4  # read the local store once the leader's read index is applied
    FORWARD = 5  # forward to the leader and pass on its reply
    REDIRECT = 6  # reply MOVED with the leader's address
    WAIT = 7  # wait for the pipeline's earlier requests
    AWAIT_LEADER = 8  # wait for a leader
    REFUSE_GROWTH = 9  # the dataset has reached maxmemory
    REFUSE_LEADERLESS = 10  # there has been no leader for too long
    REFUSE_DRAINING = 11  # this node is shutting down
    REFUSE_FORWARDED = 12  # forwarded here, but this node is not the leader
    REFUSE_LOCAL = 13  # forwarded here, but only the client's own node can execute it
    DEFER = 14  # publish after the pipeline's earlier requests, while later ones go on


class NodeState(Protocol):
    """Leadership and drain state of this node."""

    @property
    def leads(self) -> bool:
        """Whether this node is the leader."""
        ...

    @property
    def leader(self) -> Member | None:
        """The other node that is believed to be the leader, if any."""
        ...

    def leader_address(self, *, tls: bool) -> str:
        """Return the leader's address for a TLS or plain client; empty if it has none."""
        ...

    @property
    def is_witness(self) -> bool:
        """Whether this node holds no data, so that every read needs the leader."""
        ...

    @property
    def is_too_early(self) -> bool:
        """Whether the store has yet to reach a cluster version that is served."""
        ...

    @property
    def is_full(self) -> bool:
        """Whether commands that may grow the dataset would be rejected."""
        ...

    @property
    def can_read_by_index(self) -> bool:
        """Whether this node can serve linearizable reads as a follower."""
        ...

    @property
    def draining(self) -> bool:
        """Whether the node is shutting down."""
        ...


class PipelineState(Protocol):
    """The pipeline state that routing depends on."""

    @property
    def settings(self) -> ConnectionSettings:
        """The client's connection settings."""
        ...

    @property
    def has_watched(self) -> bool:
        """Whether keys are watched; a stale read could then be older than the WATCH."""
        ...

    @property
    def awaits_answers(self) -> bool:
        """Whether an earlier request is still pending."""
        ...

    @property
    def awaits_writes(self) -> bool:
        """Whether an earlier write of this client is pending; such a write may free memory."""
        ...

    @property
    def shared_route(self) -> RequestRoute | None:
        """The route of the pending requests, while further ones can share their round trip."""
        ...

    @property
    def is_patient(self) -> bool:
        """Whether requests may wait for a leader to be elected."""
        ...

    @property
    def is_late(self) -> bool:
        """Whether the requests timed out while being rerouted in search of the leader."""
        ...


def route(spec: CommandSpec, pipeline: PipelineState, node: NodeState) -> RequestRoute:
    """Choose the route of a request."""
    kind, settings = spec.kind, pipeline.settings
    if kind == _LOCAL:
        if settings.is_forwarded:
            return RequestRoute.REFUSE_LOCAL
        if spec.is_message and node.is_too_early:
            # The cluster has not said yet whether messages go through the log.
            return _wait_for_leader(pipeline, node)
        if spec.ordered and pipeline.awaits_answers:
            return RequestRoute.DEFER if spec.is_message else RequestRoute.WAIT
        return RequestRoute.HERE
    if (settings.stale_reads or settings.readonly) and reads_locally(spec, pipeline, node):
        return RequestRoute.WAIT if pipeline.awaits_answers else RequestRoute.READ_LOCAL
    if not node.leads:
        return _route_to_leader(spec, pipeline, node)
    if spec.grows and node.is_full and not pipeline.awaits_writes:
        return RequestRoute.REFUSE_GROWTH
    if pipeline.awaits_answers:
        return RequestRoute.WAIT
    return RequestRoute.PROPOSE if kind in _WRITES else RequestRoute.READ


def reads_locally(spec: CommandSpec, pipeline: PipelineState, node: NodeState) -> bool:
    """Whether a request is served directly from the local, possibly stale, store."""
    settings = pipeline.settings
    return (
        spec.kind in _READS
        and (settings.stale_reads or (settings.readonly and not node.leads))
        and spec.name != "kv|exec"
        and not pipeline.has_watched
        and not node.is_witness
        and not node.is_too_early
    )


def _wait_for_leader(pipeline: PipelineState, node: NodeState) -> RequestRoute:
    if node.draining:
        return RequestRoute.REFUSE_DRAINING
    return RequestRoute.AWAIT_LEADER if pipeline.is_patient else RequestRoute.REFUSE_LEADERLESS


def _route_to_leader(spec: CommandSpec, pipeline: PipelineState, node: NodeState) -> RequestRoute:
    """Route a request that needs the leader, on a node that is not the leader."""
    settings = pipeline.settings
    if settings.is_forwarded:
        return RequestRoute.REFUSE_FORWARDED
    if node.leader is None:
        return _wait_for_leader(pipeline, node)
    # Any Redis node takes messages, so clients expect no redirect.
    if not (settings.proxied or spec.is_message) and node.leader_address(tls=settings.is_tls):
        return RequestRoute.REDIRECT
    if node.is_too_early:
        return _wait_for_leader(pipeline, node)
    if pipeline.is_late:
        return RequestRoute.REFUSE_LEADERLESS
    # Only the node that runs a script learns which keys it reads.
    may_run_here = spec.kind == _READ or (settings.is_tracking and spec.name in _READ_ONLY_SCRIPTS)
    own = (
        RequestRoute.READ_BY_INDEX
        if may_run_here and node.can_read_by_index
        else RequestRoute.FORWARD
    )
    if not pipeline.awaits_answers:
        return own
    # A request travels with the earlier ones, or waits until they have taken effect.
    shared, is_read = pipeline.shared_route, spec.kind == _READ
    if shared is RequestRoute.FORWARD and (own is shared or is_read):
        return shared
    return own if own is shared and is_read else RequestRoute.WAIT
