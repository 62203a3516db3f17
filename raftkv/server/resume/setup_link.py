"""Answers the setup of a gateway's new client on any node, while no leader can.

Invariants:
* It executes only `is_setup` requests, and restores nothing that gives access to data.
* The state that it saves is provisional: the leader admits that client as a new one.
* It passes on no error, since this node's users may be stale. It sends CLOSE instead, and the
  request waits for the leader. The exception is CLIENT SETINFO, whose errors clients ignore.

Runs only on the event loop thread.
"""

from __future__ import annotations

from raftkv.errors import ProtocolError
from raftkv.resp import gateway_frames as frames
from raftkv.resp.parser import Request
from raftkv.resp.setup_requests import is_setup
from raftkv.server.pipeline.numbering import Numbering
from raftkv.server.resume.gateway_link import GatewayLink


class SetupLink(GatewayLink):
    """The node's end of a link that RAFT GATEWAY SETUP has opened."""

    _may_fail = False

    def _begin(self, numbering: Numbering, batch: frames.Batch) -> list[Request]:
        kind, _, session_id, _, _, encoded = batch
        requests = self.plain_parser.parse(encoded or b"\n")
        has_session = kind != frames.BATCH or session_id != 0
        is_one = len(requests) == 1 and not self.plain_parser.carried
        if has_session or not is_one or not is_setup(requests[0]):
            raise ProtocolError("this link takes only setup requests, one at a time")
        self._may_fail = [word.upper() for word in requests[0][:2]] == [b"CLIENT", b"SETINFO"]
        return super()._begin(numbering, batch)

    def _restore(self, numbering: Numbering, kind: int, body: bytes) -> None:
        if kind not in (frames.OPTIONS, frames.SETTINGS):
            raise ProtocolError("this link restores only the setup of a connection")
        super()._restore(numbering, kind, body)

    def _restored(self) -> None:
        is_in_multi = self._connection.transaction.queue is not None
        if is_in_multi or self._pushes.will_track:
            self._connection.abort()
        else:
            super()._restored()

    def _answer(self, numbering: Numbering) -> None:
        if self._replies[0].startswith(b"-") and not self._may_fail:
            self._connection.abort()
        else:
            super()._answer(numbering)

    def _refuse(self, _reason: str) -> None:
        """Leave the client to the leader, which may well accept it."""
        self._connection.abort()
