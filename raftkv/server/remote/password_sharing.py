"""Gives each possible leader the proofs of `auth.known_passwords`, so that it hashes none again.

A node sends all proofs on a new link, and then each one that it finds itself. A lost proof costs
only a slow hash. Nodes of 0.7.0 ignore the frame.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import batched
from typing import Annotated, Final

import msgspec

from raftkv.server.auth.known_passwords import Known
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.ports import PeerLinks
from raftkv.types import NodeId
from raftkv.types.cluster import OBSERVER_AND_WITNESS
from raftkv.types.peer_frames import PEER_PASSWORDS

# Limit: proofs in a frame, of about 135 bytes each.
_FRAME_PROOFS_MAX: Final = 400
_Proof = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
_Record = Annotated[bytes, msgspec.Meta(max_length=256)]
_BODY: Final = msgspec.msgpack.Decoder(list[tuple[_Proof, _Record]])


class PasswordSharing:
    """Exchanges this node's proofs with its peers."""

    def __init__(self, context: PipelineContext, network: PeerLinks) -> None:
        self._context = context
        self._network = network
        self._known = context.accounts.known
        self._known.on_new = self._share
        # The peers that have got all proofs on their current link.
        self._told: set[NodeId] = set()

    def link_changed(self, node: NodeId) -> None:
        self._told.discard(node)

    def tick(self) -> None:
        """Send all proofs to each peer that has a new link, or has become a possible leader."""
        context = self._context
        for node in sorted(context.leader_tracker.linked - self._told):
            member = context.replica.configuration.member(node)
            if member is not None and member.role not in OBSERVER_AND_WITNESS:
                self._told.add(node)
                self._send((node,), self._known.in_use(context.accounts.users))

    def received(self, node: NodeId, body: bytes | memoryview) -> None:
        try:
            self._known.adopt(_BODY.decode(body))
        except msgspec.DecodeError as error:
            self._context.observer.event("peer_protocol_error", peer=node, reason=str(error))

    def _share(self, known: list[Known]) -> None:
        self._send(sorted(self._told), known)

    def _send(self, nodes: Iterable[NodeId], known: list[Known]) -> None:
        if not known or not self._known.secret():
            return
        for node in nodes:
            for part in batched(known, _FRAME_PROOFS_MAX, strict=False):
                self._network.send(node, PEER_PASSWORDS, msgspec.msgpack.encode(part))
        self._network.flush()
