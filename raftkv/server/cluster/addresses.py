"""The client addresses of the members, for TLS and for plain connections.

The log stores one client address per member. Each node advertises its TLS address, and whether it
has a plain port, on its peer links. So if a member has both kinds of port, its TLS address is
unknown until it has linked to this node since startup.

Called only on the event loop thread.
"""

from __future__ import annotations

from raftkv.types import Member, NodeId


class ClientAddresses:
    """The addresses that this node and its peers have advertised."""

    def __init__(self) -> None:
        self._tls_addresses: dict[NodeId, str] = {}
        self._tls_only: set[NodeId] = set()

    def learn(self, node: NodeId, encrypted: str, *, is_plain: bool) -> None:
        """Record a node's advertised addresses.

        Args:
            node: The advertising node.
            encrypted: Its TLS client address; empty if it has none.
            is_plain: Whether its address in the log accepts plain connections.
        """
        if encrypted:
            self._tls_addresses[node] = encrypted
        else:
            self._tls_addresses.pop(node, None)
        if is_plain:
            self._tls_only.discard(node)
        else:
            self._tls_only.add(node)

    def of(self, member: Member, *, tls: bool) -> str:
        """Return the member's TLS or plain client address; empty if unknown."""
        if tls:
            return self._tls_addresses.get(member.id, "")
        return "" if member.id in self._tls_only else member.client
