"""Sends published messages to the subscribers of all nodes, while `durable-pubsub` is off.

A message is delivered to local subscribers immediately, and sent to every other member over the
peer link, once and over one hop. It is not logged and never resent; if a link is down or full, it
is dropped and counted (ADR 25). The messages of one event loop iteration share one frame per peer.

Invariants:
* Each subscriber receives one connection's messages in the order published, because both this queue
  and the links preserve order.
* Messages never fill more than a quarter of a peer's queue, which also carries the log.
* A subscriber that may have missed a message is closed before it gets a later one. A node sees for
  itself that a link has broken or returned. A peer that has dropped messages tells it so with a
  frame that has no messages.

Runs only on the event loop thread.
"""

from __future__ import annotations

import struct

from raftkv.kv.state.local.recent_messages import end_of_entry
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.ports import PeerLinks
from raftkv.server.push import gaps
from raftkv.server.push.pubsub import Subscriptions
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_PUBLISH

# Body of a frame: version, three zero bytes; then the messages. Each has a header (1 for a shard
# channel, three zero bytes, channel length, payload length), the channel and the payload.
_HEADER = struct.Struct("<Bxxx")
_MESSAGE = struct.Struct("<BxxxII")
_VERSION = 1

# A frame is sent as soon as it is this large; a single message may be larger.
_FRAME_BYTES = 256 * 1024


class PubSubFanout:
    """Sends this node's published messages to its peers, and delivers theirs."""

    def __init__(
        self, context: PipelineContext, subscriptions: Subscriptions, network: PeerLinks
    ) -> None:
        self._context = context
        self._subscriptions = subscriptions
        self._network = network
        self._parts: list[bytes] = []
        self._size = 0
        self._count = 0
        self._scheduled = False
        self._untold: set[NodeId] = set()  # peers that do not know of their gap yet

    def publish(self, channel: bytes, text: bytes, *, sharded: bool = False) -> int:
        """Publish a message from a local client to the subscribers of all nodes.

        Returns:
            The number of matching subscriptions on all nodes.
        """
        context = self._context
        context.statistics.messages_published += 1
        if context.table.logs_messages:
            self._note_unlogged()
        if len(context.replica.configuration.members) > 1:
            header = _MESSAGE.pack(sharded, len(channel), len(text))
            self._parts += (header, channel, text)
            self._size += len(header) + len(channel) + len(text)
            self._count += 1
            if self._size >= _FRAME_BYTES:
                self.flush()
            elif not self._scheduled:
                self._scheduled = True
                context.flush_queue.call_soon(self.flush)
        count = self._deliver(channel, text, sharded=sharded)
        return count + self._subscriptions.remote_receivers(channel, sharded=sharded)

    def _deliver(self, channel: bytes, text: bytes, *, sharded: bool) -> int:
        subscriptions = self._subscriptions
        dropped = subscriptions.matcher.dropped
        count = subscriptions.deliver(channel, text, sharded=sharded)
        if subscriptions.matcher.dropped != dropped:
            self._close(gaps.is_pattern, gaps.UNMATCHED)
        return count

    def _close(self, concerns: gaps.Concerns, reason: str) -> None:
        gaps.close_after_gap(self._subscriptions, self._context.observer, concerns, reason)

    def link_changed(self, node: NodeId) -> None:
        """Close the subscribers: a link that breaks loses messages, and so does one that is down.

        That peer cannot be relied on to report them, because it may have crashed.
        """
        context = self._context
        if not context.table.logs_messages and context.replica.configuration.member(node):
            self._close(gaps.may_get_messages, f"the link to {node} was down")
        self.report_gaps()

    def report_gaps(self) -> None:
        """Tell the peers whose messages were dropped, once their links have room again."""
        context, network = self._context, self._network
        for node in sorted(self._untold):
            is_linked = node in context.leader_tracker.linked
            if is_linked and network.queued_bytes(node) < context.link_share_bytes:
                self._report_gap(node)
                network.flush()

    def _report_gap(self, node: NodeId) -> None:
        self._untold.remove(node)
        self._network.send(node, PEER_PUBLISH, _HEADER.pack(_VERSION))

    def _note_unlogged(self) -> None:
        """Resume nobody across a message that was accepted before `durable-pubsub` was known."""
        store = self._context.replica.store
        if (recent := store.event_queue.recent) is not None:
            recent.note_missing(end_of_entry(store.applied_index) + 1)

    def publish_request(self, args: list[bytes]) -> int:
        """Execute a PUBLISH or SPUBLISH that was queued in a transaction."""
        return self.publish(args[1], args[2], sharded=args[0].lower() == b"spublish")

    def flush(self) -> None:
        """Send the pending messages to every peer whose queue has room."""
        self._scheduled = False
        if not self._count:
            return
        context, network = self._context, self._network
        body = b"".join((_HEADER.pack(_VERSION), *self._parts))
        count, self._count = self._count, 0
        self._parts, self._size = [], 0
        limits = context.config.limits
        room = context.link_share_bytes
        replica = context.replica
        for member in replica.configuration.members:
            if member.id == replica.node_id:
                continue
            queued = network.queued_bytes(member.id)
            fits = not queued or queued + len(body) <= room
            is_linked = member.id in context.leader_tracker.linked
            if is_linked and fits and len(body) <= limits.peer_frame_bytes_max:
                if member.id in self._untold:
                    self._report_gap(member.id)
                network.send(member.id, PEER_PUBLISH, body)
            else:
                self._untold.add(member.id)
                context.statistics.messages_dropped += count
        network.flush()

    def received(self, node: NodeId, body: bytes | memoryview) -> None:
        """Deliver a peer's messages to local subscribers; drop a malformed frame entirely."""
        try:
            messages = _decode(bytes(body))
        except (struct.error, ValueError) as error:
            self._context.observer.event("publication_malformed", peer=node, error=str(error))
            messages = []
        if not messages:
            self._close(gaps.may_get_messages, f"{node} could not send them")
        self._context.statistics.messages_received += len(messages)
        self._note_unlogged()
        for sharded, channel, text in messages:
            self._deliver(channel, text, sharded=sharded)


def _decode(body: bytes) -> list[tuple[bool, bytes, bytes]]:
    """Return the shard flag, channel and payload of each message.

    Raises:
        ValueError, struct.error: The frame is malformed.
    """
    (version,) = _HEADER.unpack_from(body)
    if version != _VERSION:
        raise ValueError(f"unsupported publish frame version {version}")
    messages = []
    position = _HEADER.size
    while position < len(body):
        sharded, channel_size, text_size = _MESSAGE.unpack_from(body, position)
        start = position + _MESSAGE.size
        middle = start + channel_size
        position = middle + text_size
        if position > len(body) or sharded > 1:
            raise ValueError("published message is truncated or has an invalid shard flag")
        messages.append((bool(sharded), body[start:middle], body[middle:position]))
    return messages
