"""Dispatches each input of a Raft step to the part of the engine that handles it.

Inputs are peer messages, link changes, completed syncs and disk reads, and new snapshots.
"""

from __future__ import annotations

from raftkv.engine import messages
from raftkv.engine.ready import (
    DiskSpace,
    EntriesRead,
    Inbound,
    LogRegression,
    PeerApplied,
    PeerBusy,
    PeerDown,
    PeerMessage,
    PeerSending,
    PeerUp,
    SnapshotReceived,
    SnapshotTaken,
    Synced,
)
from raftkv.engine.syncobj_snapshot import SnapshotOverrides
from raftkv.errors import ProtocolError
from raftkv.types import Index, NodeId


def take(engine: SnapshotOverrides, item: Inbound) -> None:
    """Handle one input. A message that violates the protocol is reported and otherwise ignored."""
    if type(item) is PeerMessage:
        if item.node not in engine.peers:
            return
        try:
            _receive(engine, item.node, messages.decode(item.body))
        except ProtocolError as error:
            engine.ready.violators.append((item.node, str(error)))
        return
    if type(item) is Synced:
        engine.log.note_synced(item.sequence)
        engine.sync_progress_ms = engine.now_ms
        return
    if type(item) is PeerBusy:
        engine.on_busy(item)
        return
    if type(item) is PeerSending:
        engine.on_sending(item.node)
        return
    if type(item) is PeerApplied:
        engine.on_peer_applied(item)
        return
    engine.members_changed()
    if type(item) is PeerUp:
        _peer_up(engine, item)
    elif type(item) is PeerDown:
        _peer_down(engine, item.node)
    elif type(item) is DiskSpace:
        engine.disk_full = item.full
        engine.refuses_commands = item.full and not item.has_margin
    elif type(item) is EntriesRead:
        engine.on_entries_read(item)
    elif type(item) is SnapshotTaken:
        engine.on_snapshot_taken(item.keep_from)
    elif type(item) is SnapshotReceived:
        engine.on_snapshot_received(item.node, item.meta)


def _peer_up(engine: SnapshotOverrides, item: PeerUp) -> None:
    state = engine.ensure_peer(item.node)
    state.reached = state.reached or item.node in engine.removed_members
    if state.hello is None or state.hello.disk_id != item.hello.disk_id:
        engine.match_indexes[state.node] = 0
        state.admitted = False
    state.connected = True
    state.hello = item.hello
    state.admitted = state.admitted or item.hello.admitted
    state.full = False
    state.applied_index, state.keeps_up = Index(0), False
    match = engine.match_indexes[state.node]
    if item.hello.last_index < match:
        # The peer's log has shrunk: a power failure lost writes that were not synced. Forget what
        # it acknowledged, or it would reject every append from `match` on forever. Committed
        # entries stay committed; only future quorums are affected.
        if engine.is_leader:
            regression = LogRegression(item.node, Index(match), Index(item.hello.last_index))
            engine.ready.regressions += (regression,)
        match = engine.match_indexes[state.node] = 0
    guess = min(item.hello.last_index, engine.log.last_index) + 1
    engine.rewind(state, max(match + 1, guess))


def _peer_down(engine: SnapshotOverrides, node_id: NodeId) -> None:
    state = engine.peers.get(node_id)
    if state is None:
        return
    state.connected = False
    if state.busy_until_ms > engine.now_ms:
        engine.hold(node_id, 0)
    if node_id == engine.leader_id:
        # A read index request or its reply may have been lost with the link.
        engine.ready.asks_failed = True
    state.wants_snapshot = False
    state.forget_inflight()
    if not state.reached:
        engine.forget_non_member(node_id)


def _receive(engine: SnapshotOverrides, node_id: NodeId, message: messages.Message) -> None:
    if message.term > engine.term and type(message) is not messages.VoteRequest:
        # A granted pre-vote carries the next term, which has not begun yet.
        if not (type(message) is messages.VoteReply and message.pre and message.granted):
            engine.adopt_term(message.term)
    if type(message) is messages.Append:
        engine.on_append(node_id, message)
    elif type(message) is messages.AppendReply:
        engine.on_append_reply(node_id, message)
    elif type(message) is messages.Heartbeat:
        engine.on_heartbeat(node_id, message)
    elif type(message) is messages.RoundReply:
        engine.on_round_reply(node_id, message)
    elif type(message) is messages.VoteRequest:
        engine.on_vote_request(node_id, message)
    elif type(message) is messages.VoteReply:
        engine.on_vote_reply(node_id, message)
    elif type(message) is messages.TimeoutNow:
        engine.on_timeout_now(node_id, message)
    elif type(message) is messages.ReadIndexRequest:
        engine.on_read_index_request(node_id, message)
    elif type(message) is messages.ReadIndexReply:
        engine.on_read_index_reply(node_id, message)
    elif type(message) is messages.Freshness:
        engine.on_freshness(node_id, message)
    elif type(message) is messages.DataQuorum:
        engine.on_data_quorum(message)
