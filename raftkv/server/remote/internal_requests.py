"""Privileged requests that a node submits itself, on behalf of a client it has authorized.

Such a request is proposed or forwarded to the leader like any other, and never redirected. Only it
runs with operator permissions; the client's connection gains none.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.config.schema import Config
from raftkv.kv.catalog.opcodes import Command
from raftkv.seams import Completion
from raftkv.server.auth.accounts import OPERATOR
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.forwarding.receiver import OpenPipeline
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
        propose: Callable[[Sequence[Command], Completion], None] | None = None,
    ) -> None:
        """Execute a request.

        Args:
            request: Its arguments.
            user: The user name for the audit log.
            origin: The client's address, for the audit log.
            on_reply: Receives the encoded reply.
            propose: Proposes its command in place of the replica.
        """

        def reply(data: bytes) -> None:
            on_reply([data])
            self._answered()

        settings = ConnectionSettings(self._config)
        settings.proxied = settings.is_logged_in = True
        settings.user, settings.user_number = user, OPERATOR
        pipeline = self._open_pipeline(RemoteCaller(settings, origin, reply), settings)
        pipeline.ending, pipeline.propose = True, propose or pipeline.propose
        pipeline.take([request])
        pipeline.flush()
