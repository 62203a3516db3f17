"""Replicated state other than keys, such as ACL users, scripts, sessions and settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raftkv.kv.acl.users import Users
from raftkv.kv.state.system.backup_times import BackupTimes
from raftkv.kv.state.system.caches import Caches
from raftkv.kv.state.system.generations import FIRST_GENERATIONS
from raftkv.kv.state.system.indexes import Definitions
from raftkv.kv.state.system.move import Move
from raftkv.kv.state.system.script_cache import ScriptCache
from raftkv.kv.state.system.sessions import Sessions
from raftkv.kv.state.system.settings import Settings

# Command number -> (log time at which it is discarded, its chunks, their assembler).
type CommandChunks = Mapping[int, tuple[int, tuple[tuple[Any, ...], ...], Any]]


class SystemState:
    """The part of a snapshot that is not keys, leases or history.

    All attributes but `sessions` are immutable and replaced on change, so a reference is enough to
    freeze or restore one.

    Attributes:
        users: ACL users; changed by `commands.acl`.
        scripts: Cached scripts and function libraries; changed by `kv.scripts`.
        sessions: Exactly-once client sessions; changed by `apply.exactly_once`.
        settings: Settings of the whole cluster; changed by `commands.settings`.
        backup_times: What backup tools have reported; changed by `commands.backup_times`.
        caches: Cache rules; changed through `Keyspace.set_caches`.
        indexes: Definitions of search indexes; changed by `commands.indexes` and by flushes.
        generations: Those of the databases; changed through `flushing.set_generations`.
        move: The live move from or to Redis; changed by `commands.move`.
        chunks: Large commands that are still incomplete; changed by `apply.chunked_commands`.
    """

    __slots__ = (
        "backup_times",
        "caches",
        "chunks",
        "generations",
        "indexes",
        "move",
        "scripts",
        "sessions",
        "settings",
        "users",
    )

    def __init__(self) -> None:
        self.users = Users()
        self.scripts = ScriptCache()
        self.sessions = Sessions()
        self.settings: Settings = {}
        self.backup_times = BackupTimes()
        self.caches = Caches()
        self.indexes: Definitions = {}
        self.generations = FIRST_GENERATIONS
        self.move = Move()
        self.chunks: CommandChunks = {}
