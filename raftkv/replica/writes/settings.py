"""Replicates the leader's `notifications.keyspace_events` to all nodes, from cluster version 4."""

from __future__ import annotations

from raftkv.config.event_flags import normalize_event_flags
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.settings import Source
from raftkv.kv.state.settings import KEYSPACE_EVENTS, UNSET
from raftkv.kv.store import KvStore
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration


class SettingsProposal(LeaderProposal):
    """Proposes the leader's keyspace notification setting if the replicated value differs."""

    def __init__(self, keyspace_events: str) -> None:
        super().__init__()
        self._value = normalize_event_flags(keyspace_events).encode()

    def _wanted(
        self, store: KvStore, _configuration: Configuration, _now_ms: int
    ) -> Command | None:
        if (
            store.settings.get(KEYSPACE_EVENTS, UNSET).configured == self._value
            or store.cluster_version < cluster_version.VERSION_4
        ):
            return None
        return (int(Opcode.CONFIGURE), int(Source.FILE), KEYSPACE_EVENTS, self._value)
