"""The only module that imports PySyncObj. It patches the library for the whole process.

* The version is pinned, and every private method that the engine relies on is looked up at import,
  so that another release fails immediately and names what is missing.
* The library's clock and random generator are replaced by `STEP_ENV`, which `RaftCore.step` sets
  before any library code runs.
* The name `pickle` in every library module is replaced by an object that raises. Otherwise the
  library's membership, version, transmission and dump code could unpickle bytes from the network or
  the disk without our code ever calling it by name.
"""

from __future__ import annotations

import sys
from typing import Any, NoReturn, Protocol

import pysyncobj.syncobj
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

__all__ = [
    "CANDIDATE",
    "FOLLOWER",
    "LEADER",
    "STEP_ENV",
    "Node",
    "SyncObj",
    "SyncObjConf",
    "Transport",
]

PINNED_VERSION = "0.3.17"

FOLLOWER = 0
CANDIDATE = 1
LEADER = 2

# Methods of SyncObj that the engine calls, guards or replaces.
PRIVATE_METHODS = (
    "__onMessageReceived",
    "__sendAppendEntries",
    "__applyLogEntries",
    "__doApplyCommand",
    "__loadDumpFile",
    "__changeCluster",
    "__doChangeCluster",
    "__parseChangeClusterRequest",
    "__tryLogCompaction",
    "__onBecomeLeader",
    "__setCurrentTerm",
    "__setState",
    "__generateRaftTimeout",
    "__getEntries",
    "__getCurrentLogIndex",
    "__getCurrentLogTerm",
    "__deleteEntriesFrom",
    "__deleteEntriesTo",
)

# Attributes of a SyncObj object that `syncobj_state` reads or sets.
PRIVATE_ATTRIBUTES = (
    "__raftState",
    "__raftCurrentTerm",
    "__votedForNodeId",
    "__votesCount",
    "__raftLeader",
    "__raftElectionDeadline",
    "__raftLog",
    "__raftCommitIndex",
    "__raftLastApplied",
    "__raftNextIndex",
    "__raftMatchIndex",
    "__lastResponseTime",
    "__leaderCommitIndex",
    "__noopIDx",
    "__otherNodes",
    "__connectedNodes",
    "__commandsWaitingCommit",
    "__needLoadDumpFile",
)


class RandomSource(Protocol):
    """Source of election timeout jitter."""

    def random(self) -> float:
        """Return a number in [0, 1)."""
        ...


class _StepEnvironment:
    """The clock and random generator that PySyncObj uses during a Raft step."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.source: RandomSource | None = None

    def random(self) -> float:
        if self.source is None:
            raise RuntimeError("PySyncObj code was called outside RaftCore.step")
        return self.source.random()

    def monotonic(self) -> float:
        return self.now_s


class _PickleRefused:
    """Replaces the library's `pickle` module; every attribute access raises."""

    def __getattr__(self, name: str) -> NoReturn:
        raise RuntimeError(
            f"pickle.{name} is disabled, because unpickling network or disk data could run code"
        )


STEP_ENV = _StepEnvironment()


def _verify_release() -> None:
    if VERSION != PINNED_VERSION:
        raise ImportError(f"raftkv needs pysyncobj=={PINNED_VERSION}, found {VERSION}")
    missing = [name for name in PRIVATE_METHODS if not hasattr(SyncObj, "_SyncObj" + name)]
    if missing:
        raise ImportError(f"pysyncobj {VERSION} lacks {', '.join(missing)}")


def _refuse(*_: object, **__: object) -> NoReturn:
    raise RuntimeError("pickle is disabled, because unpickling network or disk data could run code")


def _patch_library() -> None:
    library: Any = pysyncobj.syncobj
    library.monotonicTime = STEP_ENV.monotonic
    library.random = STEP_ENV
    refused = _PickleRefused()
    modules = [
        module
        for name, module in sorted(sys.modules.items())
        if name == "pysyncobj" or name.startswith("pysyncobj.")
    ]
    for module in modules:
        if hasattr(module, "pickle"):
            setattr(module, "pickle", refused)  # noqa: B010 - a module of another package
        # `journal` imports the functions by name.
        for function in ("load", "loads", "dump", "dumps"):
            if hasattr(module, function):
                setattr(module, function, _refuse)


_verify_release()
_patch_library()
