"""Encodes cluster membership log entries, and tracks the current configuration.

An entry holds the complete member list (names, roles, addresses and disk ids) rather than a delta,
so each entry stands alone. The current configuration is the last one in the log, committed or not;
failing that the snapshot's, and failing that the config file's. Truncating the log rolls it back.
"""

from __future__ import annotations

import msgspec

from raftkv.errors import ProtocolError
from raftkv.types import ROLE_CODES, Configuration, Index, Member, NodeId, SnapshotMeta
from raftkv.types.addresses import NOT_READDRESSED, Readdressing

FORMAT_VERSION = 2
# Written unless there is an observer or a witness. It has a voter flag in place of the role code.
_VERSION_WITHOUT_ROLES = 1

_Wire = tuple[int, str, list[tuple[str, str, str, str, bool | int]]]
_DECODER: msgspec.msgpack.Decoder[_Wire] = msgspec.msgpack.Decoder(_Wire)


def encode_configuration(configuration: Configuration) -> bytes:
    """Return the payload of a configuration entry."""
    has_roles = configuration.has_observer_or_witness
    members = [
        (one.id, one.client, one.peer, one.disk_id, one.role_code if has_roles else one.voter)
        for one in configuration.members
    ]
    version = FORMAT_VERSION if has_roles else _VERSION_WITHOUT_ROLES
    return msgspec.msgpack.encode((version, configuration.cluster_id, members))


def decode_configuration(payload: bytes | memoryview) -> Configuration:
    """Decode the payload of a configuration entry.

    Raises:
        ProtocolError: The payload is malformed or has an unknown version.
    """
    try:
        version, cluster_id, rows = _DECODER.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"cannot decode the cluster configuration: {error}") from None
    if version not in (_VERSION_WITHOUT_ROLES, FORMAT_VERSION):
        raise ProtocolError(f"the cluster configuration has unknown format version {version}")
    members = []
    for name, client, peer, disk_id, code in rows:
        if code not in ROLE_CODES or (type(code) is bool) != (version == _VERSION_WITHOUT_ROLES):
            raise ProtocolError(
                f"invalid cluster configuration: member {name} has unknown role {code!r}"
            )
        role, joining = ROLE_CODES[code]
        members.append(
            Member(
                id=NodeId(name),
                client=client,
                peer=peer,
                disk_id=disk_id,
                role=role,
                joining=joining,
            )
        )
    return Configuration(cluster_id, tuple(members))


class ConfigurationHistory:
    """A stack of the configurations in the log, with the current one on top.

    Attributes:
        in_force: The current configuration: the last one in the log, committed or not.
        last_index: Its log index; 0 if it comes from the config file.
    """

    def __init__(self, base: Configuration, readdressing: Readdressing = NOT_READDRESSED) -> None:
        self._readdressing = readdressing
        self.reset(Index(0), base)

    def at(self, index: Index) -> Configuration:
        """Return the newest configuration at or below `index`."""
        for position, configuration in reversed(self._stack):
            if position <= index:
                return configuration
        return self._stack[0][1]

    def since(self, index: Index) -> list[Configuration]:
        """Return the configuration at `index` and all later ones."""
        return [self.at(index), *(later for position, later in self._stack if position > index)]

    def has_only_voter(self, node_id: NodeId, since: Index) -> bool:
        """Whether this node is known to have been the only voter from that index on."""
        return self._stack[0][0] <= since and all(
            [voter.id for voter in one.voters] == [node_id] for one in self.since(since)
        )

    def append(self, index: Index, configuration: Configuration) -> None:
        """Record a configuration entry that was appended to the log."""
        self._stack.append((index, configuration))
        self.last_index, self.in_force = self._stack[-1]

    def append_entry(self, command: bytes, index: int, term: int) -> None:
        """Like `append`, for an entry in its WAL form, whose addresses may be outdated."""
        configuration = decode_configuration(memoryview(command)[1:])
        self.append(Index(index), self._readdressing.applied_to(configuration, term))

    def reset_to(self, meta: SnapshotMeta) -> None:
        """Like `reset`, for a snapshot, whose addresses may be outdated."""
        self.reset(meta.index, self._readdressing.applied_to(meta.configuration, meta.term))

    def truncate(self, first: Index) -> bool:
        """Drop the configurations from `first` on; return whether the current one changed."""
        count = len(self._stack)
        while len(self._stack) > 1 and self._stack[-1][0] >= first:
            self._stack.pop()
        self.last_index, self.in_force = self._stack[-1]
        return len(self._stack) != count

    def compact(self, index: Index) -> None:
        """Discard the configurations that are superseded as of log index `index`."""
        while len(self._stack) > 1 and self._stack[1][0] <= index:
            self._stack.pop(0)

    def reset(self, index: Index, base: Configuration) -> None:
        """Replace the whole history with a snapshot's configuration."""
        self._stack = [(index, base)]
        self.last_index, self.in_force = index, base
