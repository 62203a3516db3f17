"""Privileged requests that a node submits itself, on behalf of a client it has authorized.

Such a request is proposed or forwarded to the leader like any other, and never redirected. Only it
runs with operator permissions; the client's connection gains none.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.config.schema import Config
from raftkv.resp.encoder import encode_error
from raftkv.server.auth.accounts import OPERATOR
from raftkv.server.clients.reply_sink import ReplySink
from raftkv.server.clients.session import ClientSession
from raftkv.server.pipeline.request_pipeline import RequestPipeline


class InternalRequests:
    """Submits the node's own privileged requests, each through a separate pipeline."""

    def __init__(
        self,
        config: Config,
        open_pipeline: Callable[[ReplySink, ClientSession], RequestPipeline],
        answered: Callable[[], None],
    ) -> None:
        """Create the submitter; `answered` triggers the flush of the clients' replies."""
        self._config = config
        self._open_pipeline = open_pipeline
        self._answered = answered

    def submit(
        self,
        request: list[bytes],
        user: bytes,
        origin: str,
        on_reply: Callable[[list[bytes]], None],
    ) -> None:
        """Execute a request.

        Args:
            request: Its arguments.
            user: The user name for the audit log.
            origin: The client's address, for the audit log.
            on_reply: Receives the encoded reply.
        """

        def reply(parts: list[bytes]) -> None:
            on_reply(parts)
            self._answered()

        session = ClientSession(self._config)
        session.proxied = session.is_logged_in = True
        session.user, session.user_number = user, OPERATOR
        pipeline = self._open_pipeline(_Operator(origin, reply), session)
        pipeline.ending = True
        pipeline.take([request])
        pipeline.flush()


class _Operator:
    """Internal client that sends one request; implements `reply_sink.ReplySink`."""

    __slots__ = ("_on_reply", "_parts", "origin", "writable")

    def __init__(self, origin: str, on_reply: Callable[[list[bytes]], None]) -> None:
        self.origin = origin
        self.writable = True
        self._on_reply = on_reply
        self._parts: list[bytes] = []

    def describe(self) -> bytes:
        return b""

    def send(self, parts: Sequence[bytes]) -> None:
        self._parts += parts

    def all_answered(self) -> None:
        parts, self._parts = self._parts, []
        if parts:
            self._on_reply(parts)

    def fail(self) -> None:
        self._on_reply([encode_error("UNKNOWN internal error")])

    def messages_taken(self) -> None:
        """Do nothing: this client receives no push messages."""

    def intake_changed(self) -> None:
        """Do nothing: this client has sent its only request."""
