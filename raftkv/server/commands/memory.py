"""MEMORY STATS, DOCTOR, PURGE and MALLOC-STATS: the memory use of this process.

The field names are Redis', because tools look for them. Python's allocator reports no totals, so
allocated memory is the resident size, and the differences between the two are 0. MEMORY USAGE is a
store command (`kv.commands.generic`).
"""

from __future__ import annotations

from raftkv.resp.encoder import Verbatim
from raftkv.server.commands.context import CommandContext, NodeContext, help_handler
from raftkv.server.diagnostics.process_memory import peak_bytes, resident_bytes
from raftkv.system.malloc import trim_heap

HELP = """MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
DOCTOR
    Check this node's memory use and report any problems.
MALLOC-STATS
    Accepted for compatibility; the allocator provides no statistics.
PURGE
    Release free memory to the operating system.
STATS
    Return a breakdown of this node's memory use.
USAGE <key> [SAMPLES <count>]
    Return the bytes that <key> and its value count toward the memory limit.
HELP
    Print this help."""

# Below this process size, MEMORY DOCTOR reports only a nearly full dataset.
_SMALL_BYTES = 64 * 1024 * 1024
# MEMORY DOCTOR's thresholds, as percentages of the limit (first) or of resident memory.
_FULL_PERCENT = 90
_CLIENTS_PERCENT = 25
_PEAK_PERCENT = 150


def handle_stats(context: CommandContext, arguments: list[bytes]) -> object:
    """MEMORY STATS"""
    node = context.node
    status = node.replica.status()
    resident, peak = resident_bytes(), peak_bytes()
    dataset = status.dataset_bytes
    overhead = max(0, resident - dataset)
    return {
        b"peak.allocated": peak,
        b"total.allocated": resident,
        b"startup.allocated": 0,
        b"replication.backlog": status.log_memory_bytes,
        b"clients.slaves": 0,
        b"clients.normal": node.info.client_gauges().buffer_bytes,
        b"cluster.links": 0,
        b"aof.buffer": 0,
        b"lua.caches": 0,
        b"functions.caches": 0,
        b"db.0": {
            b"overhead.hashtable.main": 0,
            b"overhead.hashtable.expires": 0,
            b"overhead.hashtable.slot-to-keys": 0,
        },
        b"overhead.total": overhead,
        b"keys.count": status.keys,
        b"keys.bytes-per-key": dataset // status.keys if status.keys else 0,
        b"dataset.bytes": dataset,
        b"dataset.percentage": 100 * dataset / resident,
        b"peak.percentage": 100 * resident / peak,
        b"allocator.allocated": resident,
        b"allocator.active": resident,
        b"allocator.resident": resident,
        b"allocator-fragmentation.ratio": 1.0,
        b"allocator-fragmentation.bytes": 0,
        b"allocator-rss.ratio": 1.0,
        b"allocator-rss.bytes": 0,
        b"rss-overhead.ratio": 1.0,
        b"rss-overhead.bytes": 0,
        b"fragmentation": 1.0,
        b"fragmentation.bytes": 0,
    }


def _findings(node: NodeContext) -> list[str]:
    """Return one sentence per problem that an operator may want to fix."""
    status = node.replica.status()
    resident, peak = resident_bytes(), peak_bytes()
    clients, limit = node.info.client_gauges().buffer_bytes, status.dataset_bytes_max
    found = [f"Warning: {status.memory_warning}."] if status.memory_warning else []
    kept = status.dataset_bytes - status.evictable_bytes
    if limit and 100 * kept >= _FULL_PERCENT * limit:
        data = "Data that cannot be evicted" if status.caches else "The dataset"
        found.append(
            f"{data} uses {100 * kept // limit}% of limits.maxmemory; above "
            "it, commands that need more memory are rejected. Delete keys or raise the limit."
        )
    if resident < _SMALL_BYTES:
        return found
    if 100 * clients >= _CLIENTS_PERCENT * resident:
        found.append(
            "Client buffers use a large share of the memory. CLIENT LIST shows each client's use "
            "(tot-mem); limits.maxmemory_clients limits the total."
        )
    if 100 * peak >= _PEAK_PERCENT * resident:
        found.append(
            "Peak memory use was much higher than current use. Keep that much available: "
            "snapshots and write bursts need it."
        )
    return found


def handle_doctor(context: CommandContext, arguments: list[bytes]) -> object:
    """MEMORY DOCTOR"""
    found = _findings(context.node)
    lines = [f"* {text}" for text in found] or ["No memory problems found on this node."]
    return Verbatim("".join(f"{line}\n" for line in lines).encode())


def handle_purge(context: CommandContext, arguments: list[bytes]) -> object:
    """MEMORY PURGE"""
    trim_heap()
    return "OK"


def handle_malloc_stats(context: CommandContext, arguments: list[bytes]) -> object:
    """MEMORY MALLOC-STATS"""
    return Verbatim(b"Allocator statistics are not available; see MEMORY STATS.\n")


HANDLERS = {
    "memory|stats": handle_stats,
    "memory|doctor": handle_doctor,
    "memory|purge": handle_purge,
    "memory|malloc-stats": handle_malloc_stats,
    "memory|help": help_handler(HELP),
}
