"""Delays SUBSCRIBE and PUBSUB while `durable-pubsub` is on, until this node can answer truthfully.

A follower applies the leader's log before it subscribes, or the client would get old messages.
If it can, it does so before it unsubscribes too, or the client would miss acknowledged ones.
PUBSUB waits for the subscribers that gateways restore after an election.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from raftkv.server.command_table import CommandSpec
from raftkv.server.pipeline.acl_check import AclCheck
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.pipeline.router import RequestRoute

SUBSCRIBING: Final = frozenset(("subscribe", "psubscribe", "ssubscribe"))
UNSUBSCRIBING: Final = frozenset(("unsubscribe", "punsubscribe", "sunsubscribe"))
# How the channels and patterns begin that Sentinel clients subscribe to.
_SENTINEL_CHANNEL: Final = re.compile(rb"([-+]|\[-\+\])[a-z*]|switch-master")


def is_for_sentinel(names: list[bytes]) -> bool:
    return bool(names) and all(map(_SENTINEL_CHANNEL.match, names))


class PubSubWaits:
    """Decides for the dispatcher whether a local Pub/Sub command can be executed now."""

    def __init__(self, context: PipelineContext, may_count: Callable[[], bool]) -> None:
        self._node = context.leader_tracker
        self._acl_check = AclCheck(context)
        self._may_count = may_count

    def delay(
        self,
        pipeline: RequestPipeline,
        spec: CommandSpec,
        requests: list[list[bytes]],
        position: int,
    ) -> RequestRoute:
        """Return `HERE`, `REFUSE_LEADERLESS`, or `WAIT` after deferring the request."""
        node, arguments = self._node, requests[position]
        subscribes = spec.name in SUBSCRIBING
        if subscribes or spec.name in UNSUBSCRIBING:
            if node.leads or node.is_witness or is_for_sentinel(arguments[1:]):
                return RequestRoute.HERE
            if pipeline.rechecked_request is arguments:
                pipeline.rechecked_request = None
                return RequestRoute.HERE
            if node.leader is not None and not pipeline.is_late:
                self._acl_check.catch_up(pipeline, requests, position, is_required=subscribes)
                return RequestRoute.WAIT
            if not subscribes:
                return RequestRoute.HERE
        elif not counts_subscribers(spec) or self._may_count():
            return RequestRoute.HERE
        elif (node.leads or node.leader is not None) and not node.draining:
            # This wait has its own bound.
            pipeline.waiting_since_ms = 0
            pipeline.hold(requests, position)
            return RequestRoute.WAIT
        if node.draining or not pipeline.is_patient:
            return RequestRoute.REFUSE_LEADERLESS
        pipeline.hold(requests, position)
        return RequestRoute.WAIT


def counts_subscribers(spec: CommandSpec) -> bool:
    return spec.name.startswith("pubsub|") and spec.name != "pubsub|help"
