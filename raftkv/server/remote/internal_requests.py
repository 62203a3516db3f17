"""Privileged requests that a node submits itself, on behalf of a client it has authorized.

Such a request is proposed or forwarded to the leader like any other, and never redirected. Only it
runs with operator permissions; the client's connection gains none.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.config.schema import Config
from raftkv.server.auth.accounts import OPERATOR
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.forwarding.receiver import OpenPipeline
from raftkv.server.pipeline.numbering import Numbering
from raftkv.server.remote.remote_execution import RemoteCaller


class InternalRequests:
    """Submits the node's own privileged requests, each through a separate pipeline."""

    def __init__(
        self, config: Config, open_pipeline: OpenPipeline, answered: Callable[[], None]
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
        numbering: Numbering | None = None,
    ) -> None:
        """Execute a request.

        Args:
            request: Its arguments.
            user: The user name for the audit log.
            origin: The client's address, for the audit log.
            on_reply: Receives the encoded reply.
            numbering: That of the client's batch, if a gateway may resend this change of settings.
        """

        def reply(data: bytes) -> None:
            on_reply([data])
            self._answered()

        settings = ConnectionSettings(self._config)
        settings.proxied = settings.is_logged_in = True
        settings.user, settings.user_number = user, OPERATOR
        pipeline = self._open_pipeline(RemoteCaller(settings, origin, reply), settings)
        pipeline.ending = True
        if numbering is not None:
            pipeline.proposer.start_receipt(numbering)
        pipeline.take([request])
        pipeline.flush()
