"""RAFT RESETUSER: whoever knows the secret of the nodes gives a user a new password.

The way back in for an owner who has locked himself out, by `raftkv acl reset` on the machine of a
node. The proof is made for one connection and one password, so that nobody who listens can use it
for anything else. What comes of it is an ACL SETUSER like any other: proposed, or forwarded to the
leader, with an audit line. It has rights of its own, and nothing else of its connection has them.

Owner: the service. Called only on the thread that owns the state.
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
from raftkv.server.auth.acl_log import Denials
from raftkv.server.clients.reply_sink import Client
from raftkv.server.clients.runs import Run
from raftkv.server.clients.session import Session
from raftkv.server.pipeline.request_pipeline import RequestStream
from raftkv.server.ports import PeerLinks
from raftkv.transport.peer_secret import text_of_reset

_WRONG_PROOF: Final = (
    "WRONGPASS the proof does not fit: it needs the peer secret of this node, and the challenge of "
    "this connection"
)
# What the user has from then on, besides the password.
_RULES: Final = (b"reset", b"on", b"~*", b"&*", b"+@all")
# In the log, where no user can have this name.
_NAME: Final = b"(peer secret)"


class Resets:
    """All of one node."""

    def __init__(
        self,
        config: Config,
        links: PeerLinks,
        denials: Denials,
        open_stream: Callable[[Client, Session], RequestStream],
        answered: Callable[[], None],
    ) -> None:
        """Make the key of this process for its challenges; `answered` lets answers be written."""
        self._config = config
        self._links = links
        self._denials = denials
        self._open_stream = open_stream
        self._answered = answered
        self._key = secrets.token_bytes(32)

    def challenge(self, number: int) -> bytes:
        """Return what the proof for the connection of that number has to contain."""
        text = b"%d" % number
        return hashlib.blake2b(text, key=self._key, digest_size=32).hexdigest().encode()

    def check(self, number: int, name: bytes, record: bytes, proof: bytes) -> None:
        """Let pass who knows the secret.

        Raises:
            CommandError: He does not, or the record is none.
        """
        if not is_record(record):
            raise CommandError(
                "ERR the password has to be a record, as `raftkv acl reset` makes it"
            )
        text = text_of_reset(self.challenge(number), name, record)
        if not self._links.has_signed(text, proof):
            # Under one name, so that nobody can fill ACL LOG this way.
            self._denials.add(Refusal(AUTH, _NAME), user=_NAME, context="toplevel")
            raise CommandError(_WRONG_PROOF)

    def begin(self, name: bytes, record: bytes, origin: str, run: Run) -> None:
        """Let the log have a user with this password who may do everything.

        Args:
            name: Of the user, who is made if he is not there.
            record: Of the password.
            origin: Address of the client, for the log.
            run: Takes the answer.
        """
        session = Session(self._config)
        session.proxied = session.is_logged_in = True
        session.user, session.user_number = _NAME, OPERATOR
        stream = self._open_stream(_Operator(origin, run, self._answered), session)
        stream.ending = True
        first, *others = _RULES
        stream.take([PreparedRequest((b"ACL", b"SETUSER", name, first, b"$" + record, *others))])
        stream.flush()


class _Operator:
    """Stands for a client with one request; implements `client.Client`."""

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
        """Nothing is published to it."""

    def intake_changed(self) -> None:
        """It has sent everything already."""
