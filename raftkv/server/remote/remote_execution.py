"""Runs the commands of RAFT ON at their target, as the user who sent them.

Each runs through a pipeline of its own, so the ACL check, the ACL log and the audit log treat it
like the command of a local client. The sending node is trusted to name the user, as in a forward,
but this node decides what the user may do.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.kv.catalog.remote_commands import is_remote_command
from raftkv.resp.encoder import encode_error
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.forwarding.forward_frames import ANONYMOUS
from raftkv.server.forwarding.receiver import OpenPipeline
from raftkv.server.pipeline.context import PipelineContext
from raftkv.server.remote.remote_frames import PENDING_MAX, RemoteCommand


def _keep_open() -> None:
    """Do nothing: this node cannot close the connection of another node's client."""


class RemoteCaller:
    """The sender of one RAFT ON or internal request; implements `reply_sink.ReplySink`.

    Command handlers receive it in place of a `ClientHandle`.

    Attributes:
        id: The client's CLIENT ID if it is connected to this node; otherwise 0, which none has.
        quit: Closes that client's connection after its reply.
    """

    def __init__(
        self, settings: ConnectionSettings, origin: str, on_reply: Callable[[bytes], None]
    ) -> None:
        self.settings = settings
        self.origin = origin
        self.writable = True
        self.id = 0
        self.quit: Callable[[], None] = _keep_open
        self._on_reply: Callable[[bytes], None] | None = on_reply
        self._parts: list[bytes] = []

    def has_unread_input(self) -> bool:
        return False

    def takes_pop(self, origin: object) -> bool:
        return True

    def describe(self) -> bytes:
        """Return the fields of a CLIENT LIST line that are known here, for ACL LOG."""
        address, _, node = self.origin.encode().partition(b" via ")
        settings = self.settings
        line = b"addr=%b name=%b user=%b" % (address, settings.name, settings.user)
        return line + b" node=%b" % node if node else line

    def send(self, parts: Sequence[bytes]) -> None:
        self._parts += parts

    def all_answered(self) -> None:
        self.answer(b"".join(self._parts))

    def fail(self) -> None:
        self.answer(encode_error("UNKNOWN internal error"))

    def answer(self, reply: bytes) -> None:
        """Deliver the reply, unless there has been one."""
        on_reply, self._on_reply, self._parts = self._on_reply, None, []
        if on_reply is not None:
            on_reply(reply)

    def messages_taken(self) -> None:
        """Do nothing: this client receives no push messages."""

    def intake_changed(self) -> None:
        """Do nothing: this client has sent its only request."""


class RemoteExecution:
    """Runs commands on this node for the clients of any node."""

    def __init__(self, context: PipelineContext, open_pipeline: OpenPipeline) -> None:
        self._context = context
        self._open_pipeline = open_pipeline
        self._running = 0

    def run(
        self,
        command: RemoteCommand,
        origin: str,
        on_reply: Callable[[bytes], None],
        local: tuple[int, Callable[[], None]] | None = None,
    ) -> None:
        """Run a command, and call `on_reply` once with its encoded reply.

        Args:
            command: The command and its user.
            origin: The client's name in the audit log.
            on_reply: May be called before this method returns.
            local: The `RemoteCaller.id` and `RemoteCaller.quit` of a client of this node.
        """
        settings = ConnectionSettings(self._context.config)
        settings.protocol, settings.is_tls = command.protocol, command.is_tls
        settings.name, settings.is_remote = command.name, True
        if refusal := self._refusal(command) or self._log_in(settings, command.user):
            on_reply(encode_error(refusal))
            return

        def finish(reply: bytes) -> None:
            self._running -= 1
            pipeline.detach()
            on_reply(reply)

        caller = RemoteCaller(settings, origin, finish)
        if local is not None:
            caller.id, caller.quit = local
        pipeline = self._open_pipeline(caller, settings)
        pipeline.ending = True
        self._running += 1
        try:
            pipeline.take([command.args])
        except Exception as error:
            pipeline.break_off(error)
        else:
            pipeline.flush()

    def _refusal(self, command: RemoteCommand) -> str:
        """Return the error for a command that this node does not start; otherwise empty."""
        node = self._context.replica.node_id
        if not is_remote_command(command.args):
            return f"ERR {node} does not run this command for other nodes"
        if self._running >= PENDING_MAX:
            return f"NOTAPPLIED {node} is already running {PENDING_MAX} commands of RAFT ON"
        return ""

    def _log_in(self, settings: ConnectionSettings, user: int) -> str:
        """Give the caller a user's current permissions; return the error if there are none."""
        accounts = self._context.accounts
        node = self._context.replica.node_id
        accounts.follow()
        if not accounts.are_committed:
            return f"NOTAPPLIED {node} has not yet confirmed its users with a leader"
        if user == ANONYMOUS:
            if accounts.is_open:
                accounts.admit(settings)
                return ""
        elif (name := accounts.name_of(user)) is not None:
            accounts.log_in(settings, name, user)
            return ""
        return f"NOTAPPLIED {node} does not accept this user; one of the two nodes is behind"
