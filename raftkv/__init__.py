"""A replicated key-value store on Raft that speaks the Redis protocol.

Exports the public API, documented in docs/reference/python-api.md. Names are imported on first use,
so that `raftkv --help` does not load the client and the client does not load the server.

PYTEST_DONT_REWRITE: pytest would otherwise warn if this package was imported before it started.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raftkv.client._async.client import AsyncClient as AsyncClient
    from raftkv.client._async.client import AsyncPipeline as AsyncPipeline
    from raftkv.client._async.dicts import AsyncDict as AsyncDict
    from raftkv.client._async.dicts import AsyncMirror as AsyncMirror
    from raftkv.client._async.lease import AsyncLease as AsyncLease
    from raftkv.client._async.recipes import AsyncBarrier as AsyncBarrier
    from raftkv.client._async.recipes import AsyncCounter as AsyncCounter
    from raftkv.client._async.recipes import AsyncElection as AsyncElection
    from raftkv.client._async.recipes import AsyncLock as AsyncLock
    from raftkv.client._async.recipes import AsyncQueue as AsyncQueue
    from raftkv.client._async.recipes import AsyncSemaphore as AsyncSemaphore
    from raftkv.client._async.watch import AsyncWatch as AsyncWatch
    from raftkv.client._sync.client import Client as Client
    from raftkv.client._sync.client import Pipeline as Pipeline
    from raftkv.client._sync.dicts import Dict as Dict
    from raftkv.client._sync.dicts import Mirror as Mirror
    from raftkv.client._sync.lease import Lease as Lease
    from raftkv.client._sync.recipes import Barrier as Barrier
    from raftkv.client._sync.recipes import Counter as Counter
    from raftkv.client._sync.recipes import Election as Election
    from raftkv.client._sync.recipes import Lock as Lock
    from raftkv.client._sync.recipes import Queue as Queue
    from raftkv.client._sync.recipes import Semaphore as Semaphore
    from raftkv.client._sync.watch import Watch as Watch
    from raftkv.client.sessions import Outcome as Outcome
    from raftkv.client.status import NodeStatus as NodeStatus
    from raftkv.client.transactions import Transaction as Transaction
    from raftkv.client.watching import Change as Change
    from raftkv.client.watching import WatchEvent as WatchEvent
    from raftkv.errors import CommandError as CommandError
    from raftkv.errors import CompactedError as CompactedError
    from raftkv.errors import ConnectFailedError as ConnectFailedError
    from raftkv.errors import ConnectionLostError as ConnectionLostError
    from raftkv.errors import DeadlineExceededError as DeadlineExceededError
    from raftkv.errors import DecodeError as DecodeError
    from raftkv.errors import DefiniteError as DefiniteError
    from raftkv.errors import IndefiniteError as IndefiniteError
    from raftkv.errors import LeaseLostError as LeaseLostError
    from raftkv.errors import LockTimeoutError as LockTimeoutError
    from raftkv.errors import NoLeaderError as NoLeaderError
    from raftkv.errors import NotAppliedError as NotAppliedError
    from raftkv.errors import NotLeaderError as NotLeaderError
    from raftkv.errors import OutcomeUnknownError as OutcomeUnknownError
    from raftkv.errors import ProtocolError as ProtocolError
    from raftkv.errors import RaftKvError as RaftKvError
    from raftkv.errors import RequestError as RequestError
    from raftkv.errors import StaleMirrorError as StaleMirrorError

__version__ = "0.8.0"

__all__ = [
    "AsyncBarrier",
    "AsyncClient",
    "AsyncCounter",
    "AsyncDict",
    "AsyncElection",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncPipeline",
    "AsyncQueue",
    "AsyncSemaphore",
    "AsyncWatch",
    "Barrier",
    "Change",
    "Client",
    "CommandError",
    "CompactedError",
    "ConnectFailedError",
    "ConnectionLostError",
    "Counter",
    "DeadlineExceededError",
    "DecodeError",
    "DefiniteError",
    "Dict",
    "Election",
    "IndefiniteError",
    "Lease",
    "LeaseLostError",
    "Lock",
    "LockTimeoutError",
    "Mirror",
    "NoLeaderError",
    "NodeStatus",
    "NotAppliedError",
    "NotLeaderError",
    "Outcome",
    "OutcomeUnknownError",
    "Pipeline",
    "ProtocolError",
    "Queue",
    "RaftKvError",
    "RequestError",
    "Semaphore",
    "StaleMirrorError",
    "Transaction",
    "Watch",
    "WatchEvent",
    "__version__",
]

_MODULES = {
    "AsyncBarrier": "raftkv.client._async.recipes",
    "AsyncClient": "raftkv.client._async.client",
    "AsyncCounter": "raftkv.client._async.recipes",
    "AsyncDict": "raftkv.client._async.dicts",
    "AsyncElection": "raftkv.client._async.recipes",
    "AsyncLease": "raftkv.client._async.lease",
    "AsyncLock": "raftkv.client._async.recipes",
    "AsyncMirror": "raftkv.client._async.dicts",
    "AsyncPipeline": "raftkv.client._async.client",
    "AsyncQueue": "raftkv.client._async.recipes",
    "AsyncSemaphore": "raftkv.client._async.recipes",
    "AsyncWatch": "raftkv.client._async.watch",
    "Barrier": "raftkv.client._sync.recipes",
    "Change": "raftkv.client.watching",
    "Client": "raftkv.client._sync.client",
    "Counter": "raftkv.client._sync.recipes",
    "Dict": "raftkv.client._sync.dicts",
    "Election": "raftkv.client._sync.recipes",
    "Lease": "raftkv.client._sync.lease",
    "Lock": "raftkv.client._sync.recipes",
    "Mirror": "raftkv.client._sync.dicts",
    "NodeStatus": "raftkv.client.status",
    "Outcome": "raftkv.client.sessions",
    "Pipeline": "raftkv.client._sync.client",
    "Queue": "raftkv.client._sync.recipes",
    "Semaphore": "raftkv.client._sync.recipes",
    "Transaction": "raftkv.client.transactions",
    "Watch": "raftkv.client._sync.watch",
    "WatchEvent": "raftkv.client.watching",
}


def __getattr__(name: str) -> object:
    """Import a public name on first use."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        module = importlib.import_module(_MODULES.get(name, "raftkv.errors"))
    except AttributeError as error:
        # `from raftkv import ...` would hide this error, and report that the name does not exist.
        raise ImportError(f"cannot load raftkv.{name}: {error}") from error
    value: object = getattr(module, name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    """List the public names, including those not imported yet."""
    return sorted({*globals(), *__all__})
