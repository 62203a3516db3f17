"""RAFT RESETUSER: resets a user's password for a caller who knows the peer secret.

This is the recovery path for a locked-out operator, who runs `raftkv acl reset` on a node's
machine. The proof is bound to one connection and one password, so an eavesdropper cannot reuse it.
The reset becomes an ordinary ACL SETUSER: proposed or forwarded to the leader, and audited. Only
that request runs with operator permissions; the connection gains none.

Runs only on the event loop thread.
"""

from __future__ import annotations

import hashlib
import secrets
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH, AclRefusal
from raftkv.kv.acl.passwords import is_record
from raftkv.kv.commands.acl import PreparedRequest
from raftkv.server.auth.acl_log import AclLog
from raftkv.server.clients.runs import Run
from raftkv.server.ports import PeerLinks
from raftkv.server.remote.internal_requests import InternalRequests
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

    def __init__(self, links: PeerLinks, denials: AclLog, requests: InternalRequests) -> None:
        """Generate this process' challenge key."""
        self._links = links
        self._denials = denials
        self._requests = requests
        self._key = secrets.token_bytes(32)

    def challenge(self, number: int) -> bytes:
        """Return the challenge that connection `number` must sign with the peer secret."""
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
            self._denials.add(AclRefusal(AUTH, _NAME), user=_NAME, context="toplevel")
            raise CommandError(_WRONG_PROOF)

    def begin(self, name: bytes, record: bytes, origin: str, run: Run) -> None:
        """Submit an ACL SETUSER that gives a user this password and all permissions.

        Args:
            name: User name; the user is created if necessary.
            record: The password hash.
            origin: The client's address, for the audit log.
            run: Receives the reply.
        """
        first, *others = _RULES
        request = PreparedRequest((b"ACL", b"SETUSER", name, first, b"$" + record, *others))
        self._requests.submit(request, _NAME, origin, run.resolve_reply)
