"""The addresses that `raftkv member readdress` gives a whole cluster (ADR 87).

Invariant: every entry from before the command has a term below `first_term`, and every later one a
higher term. So any node can tell which configurations have old addresses, whatever its log holds.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from raftkv.types.cluster import Configuration, Member

# Far more elections than the nodes at the old addresses will ever hold.
_TERM_STEP: Final = 1_000_000

# The parts of a token's 32 hex digits. Those between the step and the checksum are random.
_CLUSTER: Final = slice(0, 8)
_STEP: Final = slice(8, 12)
_CHECKED: Final = slice(0, 24)


@dataclass(frozen=True, slots=True)
class Readdressing:
    """The latest change of all addresses; empty if there was none.

    Attributes:
        token: Names the change. Nodes link only if they have the same.
        addresses: The id, client address and peer address of each member, sorted.
    """

    token: str = ""
    addresses: tuple[tuple[str, str, str], ...] = ()

    @classmethod
    def of(cls, token: str, members: Iterable[Member]) -> Readdressing:
        return cls(token, tuple(sorted((one.id, one.client, one.peer) for one in members)))

    @classmethod
    def new(
        cls, cluster_id: str, members: Iterable[Member], last_term: int, random_bits: int
    ) -> Readdressing:
        """Begin a change on a node whose log ends in `last_term`, with 48 random bits."""
        head = f"{cluster_id[_CLUSTER]}{last_term // _TERM_STEP + 1:04x}{random_bits:012x}"
        unchecked = cls.of(head, members)
        return replace(unchecked, token=head + unchecked._checksum())

    @property
    def first_term(self) -> int:
        """The term in which nodes start after the change."""
        return int(self.token[_STEP] or "0", 16) * _TERM_STEP

    @property
    def fits_token(self) -> bool:
        """Whether the token is intact, and was made for exactly these addresses."""
        return self.token == self.token[_CHECKED] + self._checksum()

    def is_for(self, cluster_id: str) -> bool:
        return bool(self.token) and self.token[_CLUSTER] == cluster_id[_CLUSTER]

    def applied_to(self, configuration: Configuration, term: int) -> Configuration:
        """Return the configuration of an entry or a snapshot of `term`, without old addresses."""
        if term >= self.first_term:
            return configuration
        members = {str(one.id): one for one in configuration.members}
        for name, client, peer in self.addresses:
            if name in members:
                members[name] = replace(members[name], client=client, peer=peer)
        return Configuration(configuration.cluster_id, tuple(members.values()))

    def _checksum(self) -> str:
        import hashlib  # imported lazily: most commands do not need it

        words = (self.token[_CHECKED], *(word for row in self.addresses for word in row))
        return hashlib.sha256(" ".join(words).encode()).hexdigest()[:8]


NOT_READDRESSED: Final = Readdressing()
