"""RAFT RESETUSER: resets a user's password for a caller who knows the peer secret.

This is the recovery path for a locked-out operator, who runs `raftkv acl reset` on a node's
machine. The proof is bound to one connection and one password, so an eavesdropper cannot reuse it.
The reset becomes an ordinary ACL SETUSER: proposed or forwarded to the leader, and audited. Only
that request runs with operator permissions; the connection gains none.

Runs only on the state thread.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable, Sequence
from typing import Final

from raftkv.config.schema import Config
from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH, Refusal
from raftkv.kv.acl.passwords import is_record
from raftkv.kv.commands.acl import PreparedRequest
from raftkv.server.auth.accounts import OPERATOR
from raftkv.server.auth.acl_log import AclLog
from raftkv.server.clients.reply_sink import ReplySink
from raftkv.server.clients.runs import Run
from raftkv.server.clients.session import ClientSession
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.ports import PeerLinks
from raftkv.transport.peer_secret import reset_message

_WRONG_PROOF: Final = (
    "WRONGPASS invalid proof: it must be made from this node's peer secret and this connection's "
    "challenge"
)
# The user's rules after a reset, besides the password.
_RULES: Final = (b"reset", b"on", b"~*", b"&*", b"+@all")
# The name shown in logs; no real user can have it.
_NAME: Final = b"(peer secret)"


class PasswordResets:
    """Verifies and executes the password resets of one node."""

    def __init__(
        self,
        config: Config,
        links: PeerLinks,
        denials: AclLog,
        open_pipeline: Callable[[ReplySink, ClientSession], RequestPipeline],
        answered: Callable[[], None],
    ) -> None:
        """Generate this process' challenge key; `answered` triggers the flush of replies."""
        self._config = config
        self._links = links
        self._denials = denials
        self._open_pipeline = open_pipeline
        self._answered = answered
        self._key = secrets.token_bytes(32)

    def challenge(self, number: int) -> bytes:
        """Return the challenge that a proof from connection `number` must cover."""
        text = b"%d" % number
        return hashlib.blake2b(text, key=self._key, digest_size=32).hexdigest().encode()

    def check(self, number: int, name: bytes, record: bytes, proof: bytes) -> None:
        """Verify that the caller knows the peer secret.

        Raises:
            CommandError: The proof is wrong, or `record` is not a password hash.
        """
        if not is_record(record):
            raise CommandError(
                "ERR the password must be a hash in the format that `raftkv acl reset` sends"
            )
        text = reset_message(self.challenge(number), name, record)
        if not self._links.verify_signature(text, proof):
            # Always the same name, so that failed attempts cannot flood ACL LOG.
            self._denials.add(Refusal(AUTH, _NAME), user=_NAME, context="toplevel")
            raise CommandError(_WRONG_PROOF)

    def begin(self, name: bytes, record: bytes, origin: str, run: Run) -> None:
        """Submit an ACL SETUSER that gives a user this password and all permissions.

        Args:
            name: User name; the user is created if necessary.
            record: The password hash.
            origin: The client's address, for the audit log.
            run: Receives the reply.
        """
        session = ClientSession(self._config)
        session.proxied = session.is_logged_in = True
        session.user, session.user_number = _NAME, OPERATOR
        pipeline = self._open_pipeline(_Operator(origin, run, self._answered), session)
        pipeline.ending = True
        first, *others = _RULES
        pipeline.take([PreparedRequest((b"ACL", b"SETUSER", name, first, b"$" + record, *others))])
        pipeline.flush()


class _Operator:
    """Internal client that sends the one ACL SETUSER request; implements `reply_sink.ReplySink`."""

    __slots__ = ("_answered", "_parts", "_run", "origin", "writable")

    def __init__(self, origin: str, run: Run, answered: Callable[[], None]) -> None:
        self.origin = origin
        self.writable = True
        self._run = run
        self._answered = answered
        self._parts: list[bytes] = []

    def describe(self) -> bytes:
        return b""

    def send(self, parts: Sequence[bytes]) -> None:
        self._parts += parts

    def all_answered(self) -> None:
        parts, self._parts = self._parts, []
        if parts:
            self._run.relay(parts)
            self._answered()

    def fail(self) -> None:
        self._run.resolve([CommandError("UNKNOWN internal error")])
        self._answered()

    def messages_taken(self) -> None:
        """Do nothing: this client receives no push messages."""

    def intake_changed(self) -> None:
        """Do nothing: this client has sent its only request."""
