"""Runs `raftkv` without garbage collection, and reports on request what the process holds.

    python -m tests.support.cluster.census start|gateway ...

At SIGUSR1 it writes `census-PID.json` to its working directory; `take` does both ends of that.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import signal
import sys
import time
from collections import Counter, deque
from collections.abc import Iterator
from pathlib import Path
from types import FrameType, FunctionType, MemberDescriptorType, ModuleType
from typing import NamedTuple

MODULE = "tests.support.cluster.census"
# Tables that outlast connections on purpose, and what limits them. The census leaves them out.
BOUNDED = {
    "AclLog.entries": "acllog-max-len",
    "Activity._current": "ROWS_MAX",
    "Activity._report": "ROWS_MAX",
    "Backups._end_hashes": "END_HASHES_MAX",
    "Backups._readers": "SILENCE_MS_MAX",
    "DatabaseIndex._named_max": "DATABASES",
    "DatabaseIndex._names": "the keys",
    "EventLog._kinds": "a ring for each kind",
    "Keyspace.buckets": "the keys",
    "Keyspace.history": "limits.history_bytes_max",
    "Keyspace.tombstones": "KEPT",
    "KnownPasswords._records": "PROOFS_MAX",
    "LeaderWait._timed": "timing.request_timeout_ms",
    "LogState._term_starts": "one item for each election",
    "Logins._failures": "_ADDRESSES_MAX",
    "Logins._ruled_out": "_RULED_OUT_MAX",
    "RaftLog._entries": "snapshots",
    "RaftLog._sequences": "snapshots",
    "RecentMessages._dropped": "_DROPPED_BYTES_MAX",
    "RecentMessages._events": "RECENT_BYTES_MAX",
    "RedirectTargets._closed": "RETURN_MS_MAX",
    "RedirectTargets._lost": "_LOST_MAX",
    "_Hashes.reports": "REPORTS_MAX",
}
_TABLES = (dict, list, set, frozenset, deque, tuple)
# Names the attributes of a compiled class, without its properties.
_COMPILED = "__mypyc_attrs__"
_collect = gc.collect


class Census(NamedTuple):
    """What a process holds.

    Attributes:
        cycles: The cycles that became unreachable since the last census and hold objects of ours.
        tables: The number of items in containers, by the nearest attribute of ours that holds them.
    """

    cycles: list[str]
    tables: dict[str, int]


def take(pids: dict[str, int], directory: Path) -> dict[str, Census]:
    """Return the census of each of these processes, by name."""
    paths = {name: directory / f"census-{pid}.json" for name, pid in pids.items()}
    for name, pid in pids.items():
        paths[name].unlink(missing_ok=True)
        os.kill(pid, signal.SIGUSR1)
    end_s = time.monotonic() + 60
    while missing := [name for name, path in paths.items() if not path.exists()]:
        assert time.monotonic() < end_s, f"no census from {missing}"
        time.sleep(0.005)
    return {name: Census(*json.loads(path.read_text())) for name, path in paths.items()}


def _name(one: object) -> str:
    if isinstance(one, FrameType):
        return f"{one.f_globals.get('__name__')}.{one.f_code.co_qualname}()"
    named = one if isinstance(one, FunctionType) else type(one)
    return f"{named.__module__}.{named.__qualname__}".removeprefix("builtins.")


def _reached(start: int, edges: dict[int, list[int]]) -> set[int]:
    reached, pending = set(), list(edges[start])
    while pending:
        if (one := pending.pop()) not in reached:
            reached.add(one)
            pending += edges[one]
    return reached


def _cycles() -> list[str]:
    gc.set_debug(gc.DEBUG_SAVEALL)
    # Earlier garbage stays, because freeing it would take a second collection.
    earlier = len(gc.garbage)
    _collect()
    garbage = {id(one): one for one in gc.garbage[earlier:]}
    ours = {key for key, one in garbage.items() if _name(one).startswith("raftkv.")}
    if not ours:
        return []
    edges = {
        key: [id(other) for other in gc.get_referents(one) if id(other) in garbage]
        for key, one in garbage.items()
    }
    reached = {key: _reached(key, edges) for key in garbage}
    cycles = {
        " ".join(sorted({_name(garbage[other]) for other in below if key in reached[other]}))
        for key, below in reached.items()
        if key in below and below & ours
    }
    # Finalizers may have taken a cycle apart.
    return sorted(cycles or {_name(garbage[key]) for key in ours})


def _attributes(one: object) -> Iterator[tuple[str, object]]:
    yield from list(getattr(one, "__dict__", {}).items())
    for kind in type(one).__mro__:
        for name, slot in vars(kind).items():
            if type(slot) is MemberDescriptorType or name in vars(kind).get(_COMPILED, ()):
                yield name, getattr(one, name, None)


def _limits_itself(one: object) -> bool:
    if isinstance(one, deque):
        return one.maxlen is not None
    return hasattr(type(one), "cache_info") and one.cache_info().maxsize is not None


def _tables(roots: list[object]) -> Counter[str]:
    """Walk from the node or gateway, and from the variables of our modules."""
    modules = list(sys.modules.values())
    pending = deque(("root", root) for root in roots)
    for module in modules:
        if module.__name__.startswith("raftkv."):
            pending += ((f"{module.__name__}.{name}", one) for name, one in vars(module).items())
    sizes: Counter[str] = Counter()
    seen = {id(vars(module)) for module in modules}
    while pending:
        label, one = pending.popleft()
        if id(one) in seen or isinstance(one, type | ModuleType | FrameType):
            continue
        seen.add(id(one))
        kind = type(one)
        if label in BOUNDED or _limits_itself(one):
            continue
        if isinstance(one, _TABLES):
            sizes[label] += len(one)
        elif str(kind.__module__).startswith("raftkv."):
            sizes[kind.__name__] += 1
            pending += ((f"{kind.__name__}.{name}", value) for name, value in _attributes(one))
            continue
        referents = (one.__closure__ or ()) if kind is FunctionType else gc.get_referents(one)
        pending += [(label, to) for to in referents if gc.is_tracked(to) or type(to) is dict]
    return sizes


def _serve() -> None:
    from raftkv.cli.main import main

    roots: list[object] = []

    def report() -> None:
        if not roots:
            names = ("raftkv.node.node.Node", "raftkv.gateway.server.Gateway")
            roots.extend(one for one in gc.get_objects() if _name(one) in names)
            assert roots
            _collect()  # What the start left behind does not accumulate.
        path = Path(f"census-{os.getpid()}.new")
        path.write_text(json.dumps([_cycles(), _tables(roots)]))
        path.rename(path.with_suffix(".json"))

    # A cycle that is usually collected young still leaks under load, where all objects are frozen.
    gc.disable()
    gc.collect = gc.freeze = lambda *_: 0
    gc.get_objects = lambda young=None, every=gc.get_objects: every() if young is None else []
    signal.signal(
        signal.SIGUSR1, lambda *_: asyncio.get_running_loop().call_soon_threadsafe(report)
    )
    main()


if __name__ == "__main__":
    _serve()
