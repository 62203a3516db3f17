"""The identity and the secrets with which a node begins its handshakes."""

from __future__ import annotations

from raftkv.transport.handshake import (
    LocalIdentity,
)
from raftkv.transport.peer_secret import PeerSecrets
from raftkv.types import NodeId


class PeerCredentials:
    """Tracks the accepted secrets, and tries them in turn on a peer that refuses one.

    Attributes:
        local: This node's identity, with the accepted secrets.
        secrets: The contents of the secret file.
    """

    def __init__(self, local: LocalIdentity) -> None:
        self.local = local
        self.secrets = PeerSecrets((local.secret,))
        # Number of secrets that each peer has refused.
        self._attempts: dict[NodeId, int] = {}

    def set_secrets(self, known: PeerSecrets) -> tuple[bytes, ...]:
        """Replace the secrets, and return those that are accepted."""
        self.secrets = known
        accepted = self._accepted()
        self.local = self.local._replace(secret=accepted[0], other_secrets=accepted[1:])
        self._attempts.clear()
        return accepted

    def _accepted(self) -> tuple[bytes, ...]:
        return self.secrets.accepted_at(self.local.hello().required_cluster_version)

    def are_outdated(self) -> bool:
        """Whether the cluster version has changed which secrets are accepted."""
        return bool(self.secrets.comments) and self._accepted()[1:] != self.local.other_secrets

    def identity_for(self, target: NodeId | None) -> LocalIdentity:
        """Return the identity for dialing `target`, or with None for an accepted connection."""
        local = self.local
        attempt = 0 if target is None else self._attempts.get(target, 0)
        if attempt:
            known = (local.secret, *local.other_secrets)
            local = local._replace(secret=known[attempt % len(known)])
        return local

    def try_next_secret(self, node: NodeId) -> bool:
        """Switch to the next secret after `node` rejected one; return False once all failed."""
        attempt = self._attempts[node] = self._attempts.get(node, 0) + 1
        return attempt % (1 + len(self.local.other_secrets)) != 0
