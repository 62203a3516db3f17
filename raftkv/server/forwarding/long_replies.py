"""Holds the replies to forwarded writes that their link cannot take at once, and sends them.

Unlike that to a read, such a reply cannot be asked for again. The forwards of a node take turns
frame by frame, which keeps each from timing out.

Invariants: the replies of one forward leave in order. What is held here fits four times
`limits.output_buffer_bytes_max`, apart from the replies to blocking pops, and from one piece of
each reply that is sent while it is encoded.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from raftkv.config.limits import Limits
from raftkv.server.forwarding.forward_frames import Reply, encode_reply
from raftkv.server.ports import PeerLinks
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_FORWARD_REPLY

OUTPUT_BUFFERS: Final = 4
# Frames are sent while less than this part of the peer queue is in use.
_QUEUE_SHARE: Final = 4


class LongReplies:
    """The leader's unsent replies.

    Attributes:
        size_bytes: Size of the unsent frames.
    """

    def __init__(self, network: PeerLinks, limits: Limits) -> None:
        self.size_bytes = 0
        self._network = network
        self._limits = limits
        self._unsent: dict[NodeId, dict[int, deque[bytes]]] = {}

    def has_room(self, size: int) -> bool:
        return self.size_bytes + size <= OUTPUT_BUFFERS * self._limits.output_buffer_bytes_max

    def holds(self, node: NodeId, number: int) -> bool:
        """Whether earlier replies of this forward are still here."""
        return node in self._unsent and number in self._unsent[node]

    def add(self, node: NodeId, reply: Reply, *, has_more: bool = False) -> None:
        frames = [*encode_reply(reply, self._limits, has_more=has_more)]
        self._unsent.setdefault(node, {}).setdefault(reply[0], deque()).extend(frames)
        self.size_bytes += sum(map(len, frames))
        self.send()

    def send(self) -> None:
        """Send frames while their links have room."""
        network, queued_max = self._network, self._limits.peer_queue_bytes_max // _QUEUE_SHARE
        for node, forwards in [*self._unsent.items()]:
            while forwards and network.queued_bytes(node) < queued_max:
                number = next(iter(forwards))
                frames = forwards.pop(number)
                frame = frames.popleft()
                if frames:
                    forwards[number] = frames
                self.size_bytes -= len(frame)
                network.send(node, PEER_FORWARD_REPLY, frame)
            network.flush()
            if not forwards:
                self._unsent.pop(node, None)

    def forget(self, node: NodeId) -> None:
        """Drop the replies for a node whose link is lost."""
        forwards = self._unsent.pop(node, {})
        self.size_bytes -= sum(len(frame) for frames in forwards.values() for frame in frames)
        forwards.clear()
