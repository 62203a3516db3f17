"""INFO, ROLE, TIME and LOLWUT: this node's identity and state in Redis' formats.

A function per INFO section returns its fields in order. A Redis field appears only if raftkv
has an equivalent, or if monitoring tools require it (`loading`, `maxmemory`, ...), and its value is
always truthful. `INFO raft` holds raftkv's own fields.
"""

from __future__ import annotations

import os
import platform
import resource
import sys
from collections.abc import Callable

from raftkv.encoding.text import prefix_label
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.catalog.redis_modules import MODULES
from raftkv.resp.encoder import Verbatim
from raftkv.server.cluster.topology import cluster_node_id, shard_nodes, split_host_port
from raftkv.server.commands.connection import REDIS_VERSION
from raftkv.server.commands.context import CommandContext
from raftkv.server.commands.raft import status_of
from raftkv.server.diagnostics.process_memory import SYSTEM_BYTES, resident_bytes
from raftkv.server.push.sentinel_events import MASTER_NAME
from raftkv.types import Member
from raftkv.types.build import BUILD

Fields = dict[str, object]


def _human(size: int) -> str:
    """Format a size as Redis does: 942.91K, 11.73M."""
    if size < 1024:
        return f"{size}B"
    power = min((size.bit_length() - 1) // 10, 4)
    return f"{size / 1024**power:.2f}{'BKMGT'[power]}"


def _server(context: CommandContext) -> Fields:
    node = context.node
    from raftkv import __version__

    now_ms = node.clock.now_ms()
    uptime = (now_ms - node.info.started_ms) // 1000
    return {
        "redis_version": REDIS_VERSION,
        "raftkv_version": __version__,
        "raftkv_build": BUILD,
        "redis_mode": context.redis_mode,
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": 64 if sys.maxsize > 2**32 else 32,
        "process_id": os.getpid(),
        "run_id": node.info.run_id,
        "tcp_port": node.info.port,
        "server_time_usec": node.clock.wall_ms() * 1000,
        "uptime_in_seconds": uptime,
        "uptime_in_days": uptime // 86_400,
    }


def _clients(context: CommandContext) -> Fields:
    gauges = context.node.info.client_gauges()
    return {
        "connected_clients": gauges.connected,
        "maxclients": gauges.limit,
        "blocked_clients": gauges.blocked,
        "pubsub_clients": context.node.clients.subscriber_count(),
        "tracking_clients": gauges.tracking,
        "held_clients": gauges.held,
        "transaction_queue_bytes": gauges.queued_bytes,
    }


def _memory(context: CommandContext) -> Fields:
    node = context.node
    resident, status = resident_bytes(), context.shown_status()
    peak = node.info.note_dataset(status.dataset_bytes)
    return {
        # Applications compare these with `maxmemory`, which limits only the dataset.
        "used_memory": status.dataset_bytes,
        "used_memory_human": _human(status.dataset_bytes),
        "used_memory_rss": resident,
        "used_memory_rss_human": _human(resident),
        "used_memory_peak": peak,
        "used_memory_peak_human": _human(peak),
        "used_memory_dataset": status.dataset_bytes,
        "used_memory_dataset_human": _human(status.dataset_bytes),
        "used_memory_evictable": status.evictable_bytes,
        "maxmemory": status.dataset_bytes_max,
        "maxmemory_human": _human(status.dataset_bytes_max),
        "maxmemory_policy": "noeviction",
        "memory_capacity": status.capacity_bytes,
        "memory_node_capacity": status.node_capacity_bytes,
        "total_system_memory": SYSTEM_BYTES,
        "total_system_memory_human": _human(SYSTEM_BYTES),
        # Python does not report its allocations, so fragmentation cannot be measured.
        "mem_fragmentation_ratio": "1.00",
        "mem_clients_normal": node.info.client_gauges().buffer_bytes,
        **{f"used_memory_db{one.db}": one.used_bytes for one in status.databases},
        **{f"maxmemory_db{one.db}": one.bytes_max for one in status.databases if one.bytes_max},
    }


def _persistence(context: CommandContext) -> Fields:
    node = context.node
    status = context.shown_status()
    saving = status.saving
    return {
        "loading": 0,
        "aof_enabled": 1,
        "aof_last_write_status": "err" if status.disk_full else "ok",
        # The rdb_ fields describe this node's snapshots.
        "rdb_changes_since_last_save": saving.changes,
        "rdb_bgsave_in_progress": int(saving.in_progress),
        "rdb_last_save_time": node.saves.last_ms // 1000,
        "rdb_last_bgsave_status": "err" if saving.failed else "ok",
        "rdb_last_bgsave_time_sec": saving.duration_ms // 1000,
        "raft_sync": node.config.durability.sync,
        "raft_snapshot_index": status.snapshot_index,
    }


def _stats(context: CommandContext) -> Fields:
    node = context.node
    statistics = node.info.statistics
    status = context.shown_status()
    hits, misses, expired, evicted = node.info.key_counts(status)
    return {
        "total_connections_received": statistics.connections_accepted,
        "total_commands_processed": node.table.total_calls,
        "instantaneous_ops_per_sec": node.info.rates.commands,
        "total_net_input_bytes": statistics.bytes_received,
        "total_net_output_bytes": statistics.bytes_sent,
        "instantaneous_input_kbps": f"{node.info.rates.bytes_received / 1024:.2f}",
        "instantaneous_output_kbps": f"{node.info.rates.bytes_sent / 1024:.2f}",
        "rejected_connections": statistics.connections_refused + statistics.connections_limited,
        "total_error_replies": statistics.error_replies,
        "expired_keys": expired,
        "evicted_keys": evicted,
        "evicted_clients": statistics.connections_evicted,
        "keyspace_hits": hits,
        "keyspace_misses": misses,
        "pubsub_channels": len(node.subscriptions.channels),
        "pubsub_patterns": len(node.subscriptions.patterns),
        "pubsubshard_channels": len(node.subscriptions.shard_channels),
        "kv_watches": node.info.client_gauges().watches,
        "messages_published": statistics.messages_published,
        "messages_received": statistics.messages_received,
        "messages_dropped": statistics.messages_dropped,
        "messages_pushed": statistics.messages_pushed,
        "connections_closed_slow": statistics.connections_closed_slow,
        "connections_closed_idle": statistics.connections_closed_idle,
        "connections_limited": statistics.connections_limited,
        "requests_limited": statistics.requests_limited,
        "reads_delayed": statistics.reads_delayed,
        "protocol_errors": statistics.protocol_errors,
        "forwards_sent": statistics.forwards_sent,
        "forwards_received": statistics.forwards_received,
    }


def _replication(context: CommandContext) -> Fields:
    replica = context.node.replica
    status = context.shown_status()
    nodes = shard_nodes(context.node.leader_tracker)
    cluster_id = status.configuration.cluster_id
    fields: Fields = {"role": context.redis_role(follower="slave")}
    if context.is_standalone:
        # Clients would connect to any replica that is listed here.
        fields["connected_slaves"] = 0
    elif replica.is_leader:
        matches = {peer.id: peer for peer in status.peers}
        others = [node for node in nodes if not node.is_self]
        fields["connected_slaves"] = sum(
            matches[node.member.id].connected for node in others if node.member.id in matches
        )
        for position, node in enumerate(others):
            peer = matches.get(node.member.id)
            state = "online" if peer is not None and peer.connected else "offline"
            offset = peer.match_index if peer is not None else 0
            # In seconds, as monitoring tools expect. `raftkv status` shows the lag in entries.
            lag = peer.silent_ms // 1000 if peer is not None else 0
            host, port = _host_and_port(context, node.member)
            fields[f"slave{position}"] = (
                f"ip={host},port={port},state={state},offset={offset},lag={lag}"
            )
    else:
        master = nodes[0] if nodes and not nodes[0].is_self else None
        host, port = ("", 0) if master is None else _host_and_port(context, master.member)
        fields["master_host"], fields["master_port"] = host, port
        fields["master_link_status"] = "up" if replica.has_leader else "down"
        fields["slave_repl_offset"] = status.last_index
        fields["slave_read_only"] = 1
        fields["connected_slaves"] = 0
    fields["master_replid"] = cluster_node_id(cluster_id)
    fields["master_repl_offset"] = status.commit_index
    return fields


def _cpu(_: CommandContext) -> Fields:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return {"used_cpu_sys": f"{usage.ru_stime:.6f}", "used_cpu_user": f"{usage.ru_utime:.6f}"}


def _modules(context: CommandContext) -> Fields:
    # Every line has the same field name.
    lines = [
        f"name={one.name},ver={one.version},api=1,filters=0,usedby=[],using=[],options=[]"
        for one in MODULES
    ]
    return {"module": "\r\nmodule:".join(lines)} if lines else {}


def _commandstats(context: CommandContext) -> Fields:
    # Durations are 0: commands run in batches and are not timed individually.
    return {
        f"cmdstat_{spec.name}": f"calls={spec.total_calls},usec=0,usec_per_call=0.00,"
        f"rejected_calls={spec.rejected},failed_calls={spec.failed}"
        for spec in context.node.table.all()
        if spec.total_calls or spec.rejected
    }


def _errorstats(context: CommandContext) -> Fields:
    counts = context.node.table.errors.by_code
    return {f"errorstat_{code}": f"count={counts[code]}" for code in sorted(counts)}


def _cluster(context: CommandContext) -> Fields:
    return {"cluster_enabled": int(not context.is_standalone)}


def _keyspace(context: CommandContext) -> Fields:
    node = context.node
    if context.is_witness:
        return {}
    fields: Fields = {}
    counts = node.replica.reads.read_stale((int(Opcode.DBSIZE), None))
    for database, keys, expiring, average, hashes in counts if isinstance(counts, list) else ():
        if context.may_see_database(database):
            fields[f"db{database}"] = (
                f"keys={keys},expires={expiring},avg_ttl={average},subexpiry={hashes}"
            )
    return fields


def _caches(context: CommandContext) -> Fields:
    # Clients split these lines at colons, commas and equals signs.
    return {
        f"cache{position}": f"db={rule.db},prefix={prefix_label(rule.prefix, kept='')},"
        f"bytes_max={rule.bytes_max},used_bytes={rule.used_bytes},keys={rule.keys},"
        f"hits={rule.hits},misses={rule.misses},evicted_keys={rule.evicted_keys}"
        for position, rule in enumerate(context.shown_status().caches)
    }


def _search(context: CommandContext) -> Fields:
    indexes = context.shown_status().search_indexes
    if not indexes:
        return {}
    fields: Fields = {
        "search_number_of_indexes": len(indexes),
        "search_used_memory_indexes": sum(index.used_bytes for index in indexes),
    }
    for position, index in enumerate(indexes):
        fields[f"search_index{position}"] = (
            f"name={prefix_label(index.name, kept='')},state={index.state},"
            f"progress={index.progress:.2f},documents={index.documents},failures={index.failures},"
            f"terms={index.terms},used_bytes={index.used_bytes},backlog={index.backlog},"
            f"searches={index.searches}"
        )
    return fields


def _raft(context: CommandContext) -> Fields:
    return dict(status_of(context))


_SECTIONS: dict[str, Callable[[CommandContext], Fields]] = {
    "server": _server,
    "clients": _clients,
    "memory": _memory,
    "persistence": _persistence,
    "stats": _stats,
    "replication": _replication,
    "cpu": _cpu,
    "modules": _modules,
    "commandstats": _commandstats,
    "errorstats": _errorstats,
    "cluster": _cluster,
    "keyspace": _keyspace,
    "caches": _caches,
    "search": _search,
    "raft": _raft,
}
_DEFAULT = tuple(name for name in _SECTIONS if name != "commandstats")


def _requested_sections(args: list[bytes]) -> list[str]:
    """Return the requested sections without duplicates, in the order of `_SECTIONS`."""
    wanted: set[str] = set()
    for arg in args:
        name = arg.decode("utf-8", "surrogateescape").lower()
        if name in ("all", "everything"):
            wanted |= set(_SECTIONS)
        elif name == "default":
            wanted |= set(_DEFAULT)
        else:
            wanted.add(name)
    return [name for name in _SECTIONS if name in wanted]


def handle_info(context: CommandContext, arguments: list[bytes]) -> object:
    """INFO [section ...]"""
    sections = []
    for name in _requested_sections(arguments[1:] or [b"default"]):
        fields = _SECTIONS[name](context)
        if name in ("caches", "search") and not fields:
            continue
        lines = "".join(f"{field}:{value}\r\n" for field, value in fields.items())
        title = "CPU" if name == "cpu" else name.capitalize()
        sections.append(f"# {title}\r\n{lines}")
    return Verbatim("\r\n".join(sections).encode("utf-8", "surrogateescape"))


def handle_role(context: CommandContext, arguments: list[bytes]) -> object:
    """ROLE"""
    node = context.node
    replica = node.replica
    status = context.shown_status()
    if context.is_witness:
        # Redis' only role without data.
        return [b"sentinel", [MASTER_NAME]]
    if context.is_standalone:
        return [b"master", status.commit_index, []]
    if replica.is_leader:
        addresses = {
            member.id: _host_and_port(context, member)
            for member in status.configuration.members
            if not member.is_witness
        }
        return [
            b"master",
            status.commit_index,
            [
                [
                    addresses[peer.id][0].encode(),
                    b"%d" % addresses[peer.id][1],
                    b"%d" % peer.match_index,
                ]
                for peer in status.peers
                if peer.connected and peer.id in addresses
            ],
        ]
    leader = replica.leader
    host, port = _host_and_port(context, leader) if leader is not None else ("", 0)
    state = b"connected" if replica.has_leader else b"connect"
    return [b"slave", host.encode(), port, state, status.last_index]


def _host_and_port(context: CommandContext, member: Member) -> tuple[str, int]:
    """Return a member's address of the client's kind (TLS or plain), else the configured one."""
    return split_host_port(context.address_of(member) or member.client)


def handle_time(context: CommandContext, arguments: list[bytes]) -> object:
    """TIME"""
    now_ms = context.node.clock.wall_ms()
    return [b"%d" % (now_ms // 1000), b"%d" % (now_ms % 1000 * 1000)]


def handle_lolwut(context: CommandContext, arguments: list[bytes]) -> object:
    """LOLWUT [VERSION version]; returns only the version line, without Redis' artwork."""
    from raftkv import __version__

    return Verbatim(f"Redis ver. {REDIS_VERSION}, raftkv {__version__}\n".encode())


HANDLERS = {
    "info": handle_info,
    "role": handle_role,
    "time": handle_time,
    "lolwut": handle_lolwut,
}
