"""Where clients reach each member, by the kind of their connection.

The log knows one address of each member. Which port is for TLS, and whether there is one
without, each node says of itself on its links to the others. So a member that this node has not
met since its start has no known address for clients with TLS, if it has a port of both kinds.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from raftkv.types import Member, NodeId


class ClientAddresses:
    """What this node and the others have said."""

    def __init__(self) -> None:
        """Start with the addresses of the log, which are without TLS."""
        self._encrypted: dict[NodeId, str] = {}
        self._only_encrypted: set[NodeId] = set()

    def learn(self, node: NodeId, encrypted: str, *, is_plain: bool) -> None:
        """Remember what a node says.

        Args:
            node: Itself.
            encrypted: Where its clients with TLS connect; empty if nowhere.
            is_plain: Whether others may connect at the address that the log knows.
        """
        if encrypted:
            self._encrypted[node] = encrypted
        else:
            self._encrypted.pop(node, None)
        if is_plain:
            self._only_encrypted.discard(node)
        else:
            self._only_encrypted.add(node)

    def of(self, member: Member, *, tls: bool) -> str:
        """Return where a client of that kind reaches a member; empty if it cannot."""
        if tls:
            return self._encrypted.get(member.id, "")
        return "" if member.id in self._only_encrypted else member.client
