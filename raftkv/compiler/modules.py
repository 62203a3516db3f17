"""The modules that are compiled, and the names in them that `rewrite` treats specially."""

from __future__ import annotations

from typing import Final


def _names(text: str) -> tuple[str, ...]:
    """Expand lines of the form `package: name name`."""
    lines = [line.split(":") for line in text.strip().splitlines()]
    return tuple(
        ".".join(["raftkv", *head.split(), name]) for head, names in lines for name in names.split()
    )


COMPILED: Final = _names("""
    encoding: framing
    engine: core election engine failure_detector follower leader_transfer local_node log
    engine: log_on_disk membership messages proposals read_index ready replication rounds staleness
    gateway.resume: client client_output client_socket conversation input_end memory_limit node_link
    gateway.resume: command_names notices read_confirmer read_pacer read_quorum request_queue
    gateway.resume: session_pool trunks
    kv: guard status store
    kv.acl: checker requests
    kv.algorithms: numbers packed_items packed_map packed_scores persistent_list persistent_map
    kv.algorithms: geohash hyperloglog stored_keys
    kv.apply: batch_codec exactly_once fast_path forward_markers gateway_sessions growth
    kv.apply: returned_pops small_commands state_hash tentative transactions
    kv.catalog: arguments cluster_version databases key_specs request_keys utf8
    kv.commands: counters expire generic hash_value hashes lists messages sets sorted_set_ranges
    kv.commands: geo scan sorted_set_value sorted_sets strings
    kv.commands.json: reads requests value writes
    kv.commands.streams: entries packing value
    kv.lua: calls dry_run effects interpreter replies runner runtime script_state stand_ins
    kv.old: legacy_checker
    kv.scripts: eval
    kv.state: batch buckets collection database_counts entries flushing hot_loops keyspace
    kv.state: savepoints undo wall_time
    kv.state.expiry: deadline_index leases
    kv.state.history: edits history tombstones
    kv.state.local: event_queue node_local recent_messages
    kv.state.memory: entry_memory memory_accounting
    kv.state.system: caches script_cache sessions system
    node: peers
    observe: latencies
    replica: applier context event_loop group_commit housekeeping incremental_work peer_input replay
    replica: replica tracing
    replica.caches: eviction seed
    replica.clock: batch_clock time_keeper wall_clocks
    replica.cluster: catch_up changes membership
    replica.log: admission disk_space durability durable_log inbox outbox
    replica.memory: dataset_limit
    replica.reads: follower_reads linearizable read_path read_turns term_reports
    replica.runtime: demand stalls
    replica.snapshots: checkpoints corruption_check lifecycle schedule snapshotter
    replica.writes: chunked_proposals delivery headroom history_compaction in_flight
    replica.writes: leader_proposals proposals script_barrier settings version_upgrade witness_store
    replica.writes: wall_offset write_path write_turns
    resp: encoder gateway_frames multiplexer parser scanner term_messages trunk_frames
    server: command_table dispatch peer_services service statistics
    server.auth: accounts initial_password provisional
    server.blocking: blocked_clients requests wait_queues
    server.clients: client_reply flush_queue leader_refusals memory_budget multi redaction
    server.clients: reply_queue runs settings throttle usage
    server.cluster: leader_tracker
    server.commands: kv multi
    server.diagnostics: slowlog slowlog_sampler
    server.forwarding: follower_routes forward_frames forward_groups forward_recovery forwarder
    server.forwarding: last_ids receiver
    server.net: connection intake tls_connection trunks websocket_connection
    server.pipeline: acl_check audit backlog index_run multi_exec numbering ownership proposer
    server.pipeline: request_pipeline router run_builder search_commands
    server.push: delivery
    server.resume: batching connection_state gateway_link push_state setup_link
    server.resume: term_answers unconfirmed_reads
    system: fair_share
    storage: wal wal_format wal_reader wal_segments wal_state
    transport: frames link link_timers mesh read_ahead trunk
    types: build
""")

SAFE_POINT: Final = "raftkv.system.safe_point"

# Why these must stay interpreted.
NEVER_COMPILED: Final = {
    "raftkv.kv.algorithms.glob_match": "the stall timer looks for its frames",
    "raftkv.kv.algorithms.interruptible": "the stall timer looks for its frames",
    "raftkv.kv.algorithms.long_string": "reads reference counts",
    "raftkv.kv.state.memory.lazyfree": "reads reference counts",
    "raftkv.supervision.stall_timer": "looks for its own frames",
    SAFE_POINT: "exists to enter the interpreter",
    "raftkv.storage.disk": "the disk watchdog looks for its frames",
}

# Classes whose instances are also made without `__init__`, as `copy.copy` does.
COPIED: Final = _names("""
    kv: algorithms.persistent_list.Branch
    server: clients.runs.Run clients.settings.ConnectionSettings command_table.CommandSpec
""")

# Classes with interpreted subclasses.
EXTENDED: Final = ("raftkv.kv.guard.Meter", "raftkv.replica.event_loop.SystemClock")

# Aliases of the tuples that the store keeps. mypyc would unpack and rebuild them at each call, but
# undo and the history rely on their identity.
STORED_TUPLES: Final = frozenset({"Change", "Entry", "Id", "Ranked", "StreamEntry", "UndoRecord"})

# Methods that the simulator observes by replacing them on an instance.
REPLACEABLE: Final = _names("""
    engine.core.RaftCore: step
    engine.failure_detector.FailureDetector: excuse_stall on_busy
    kv.guard.Guard: run
    replica.clock.batch_clock.BatchClock: stamp
    replica.reads.read_turns.ReadTurns: _execute
    replica.replica.Replica: _notify_listener _turn
    replica.snapshots.corruption_check.CorruptionCheck: note_applied
    replica.writes.leader_proposals.LeaderProposal: take
    storage.wal.Wal: append
""")


def has_safe_points(module: str) -> bool:
    """Whether the stall timer may interrupt a module; see `supervision.stall_timer`."""
    packages = ("raftkv.kv.", "raftkv.resp.", "raftkv.server.", "raftkv.replica.")
    return module.startswith(packages) and not module.endswith(
        (".event_loop", ".scanner", ".stalls")
    )


def path_of(module: str) -> str:
    return module.replace(".", "/") + ".py"
