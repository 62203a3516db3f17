"""Delays each Raft message until the state that it depends on is durable.

A vote or an acknowledgement that was sent must survive a crash of this node. The rule is enforced
here: a message is sent once the write that it depends on (`engine.ready.OutgoingMessage.depends`)
is synced. The only Raft messages that bypass the outbox are `RaftCore.commit_notices`, which depend
on no write.

A leader keeps sending while a follower's disk is slow. So a message replaces an equivalent held
message that waits for the same write. The outbox is then bounded by the number of unsynced writes,
not by time.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.engine.messages import Message, subject, with_log_time
from raftkv.engine.ready import OutgoingMessage
from raftkv.seams import Network
from raftkv.types import NodeId, WriteSequence
from raftkv.types.peer_frames import PEER_RAFT

_Key = tuple[NodeId, WriteSequence, Message | bytes | None]


class Outbox:
    """Queues outgoing Raft messages until the WAL writes that they depend on are synced.

    Attributes:
        synced: Sequence number up to which all WAL writes are durable.
    """

    def __init__(
        self, network: Network, synced: WriteSequence, present_ms: Callable[[], int]
    ) -> None:
        self._network = network
        self._present_ms = present_ms
        self.synced = synced
        # In posting order. If several messages to a peer wait for the same write, the keys of all
        # but one include `subject(body)` to tell them apart.
        self._held: dict[_Key, OutgoingMessage] = {}

    @property
    def held_count(self) -> int:
        """Number of messages that wait for a sync."""
        return len(self._held)

    def post(self, messages: list[OutgoingMessage]) -> None:
        """Send the messages whose WAL writes are synced, and queue the rest."""
        for message in messages:
            if message.depends <= self.synced:
                self._network.send(message.node, PEER_RAFT, message.body)
            else:
                self._hold(message)

    def _hold(self, message: OutgoingMessage) -> None:
        """Queue a message until its WAL write is synced, replacing any that it supersedes."""
        key: _Key = (message.node, message.depends, None)
        other = self._held.get(key)
        if other is not None:
            said = subject(message.body)
            if said != subject(other.body):
                key = (message.node, message.depends, said)
            # Move to the end, so that messages posted in between stay ahead of it.
            self._held.pop(key, None)
        self._held[key] = message

    def release(self, synced: WriteSequence) -> None:
        """Send the messages that depend on writes up to `synced`."""
        if synced <= self.synced:
            return
        self.synced = synced
        if not self._held:
            return
        for key, message in list(self._held.items()):
            if message.depends <= synced:
                del self._held[key]
                # The old estimate in a delayed vote would set the next leader's log time back.
                body = with_log_time(message.body, self._present_ms)
                self._network.send(message.node, PEER_RAFT, body)

    def forget(self, node: NodeId) -> None:
        """Drop the queued messages for a peer whose connection was lost."""
        self._held = {key: message for key, message in self._held.items() if message.node != node}
