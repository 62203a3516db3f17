"""Runs one scenario on unmodified PySyncObj, without raftkv, and prints the result as JSON.

    python -m tests.support.engine.bare_library deaf_leader

It needs its own process, because the scenarios replace the library's clock and `os.fsync`.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

from pysyncobj.journal import FileJournal

from tests.support.engine import bare_costs, bare_messages, bare_transport
from tests.support.engine.bare_world import World


def deaf_leader() -> dict[str, Any]:
    """E: an isolated leader keeps its role for half a minute, alongside its successor."""
    world = World("ABC")
    world.run(5)
    (first,) = world.leaders()
    world.cut_off(first)
    world.run(10)
    return {"first": first, "leaders": world.leaders()}


def rejoining_node() -> dict[str, Any]:
    """E: an isolated node raises its term, and deposes a healthy leader when it rejoins."""
    world = World("ABC")
    world.run(5)
    (leader,) = world.leaders()
    before = world.term()
    other = next(name for name in "ABC" if name != leader)
    world.cut_off(other)
    world.run(20)
    world.apart = set()
    world.meet()
    world.run(0.2)
    leads_on = world.leaders() == [leader]
    world.run(5)
    return {"term_before": before, "term": world.term(), "leads_on": leads_on}


def silent_callback() -> dict[str, Any]:
    """G: without a leader, a command's callback is never called."""
    world = World("ABC")
    told: list[Any] = []
    world.nodes["A"].add(1, callback=lambda result, error: told.append((result, error)))
    world.run(60, of="A")
    return {"told": told}


def unsynced_journal() -> dict[str, Any]:
    """C: the journal is never synced, and a flipped bit goes undetected."""
    synced: list[int] = []
    os.fsync = os.fdatasync = synced.append  # type: ignore[assignment]  # noqa: TID251
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "journal"
        journal = FileJournal(str(path))
        for index in range(40):
            journal.add(b"command", index, 1)
        journal._destroy()
        data = bytearray(path.read_bytes())
        data[data.index(b"command")] ^= 1
        path.write_bytes(data)
        again = FileJournal(str(path))
        return {"synced": len(synced), "entries": len(again), "rotten": again[0][0] != b"command"}


def damaged_dump() -> dict[str, Any]:
    """D: with a corrupt dump, the node starts with an empty state and becomes leader."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "dump"
        path.write_bytes(b"this was a dump with a thousand keys")
        world = World("A", fullDumpFile=str(path))
        world.run(5)
        return {"leaders": world.leaders(), "total": world.nodes["A"].total}


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        deaf_leader, rejoining_node, silent_callback, unsynced_journal, damaged_dump,
        *bare_messages.SCENARIOS, *bare_transport.SCENARIOS, *bare_costs.SCENARIOS,
    )
}  # fmt: skip

if __name__ == "__main__":
    print(json.dumps(SCENARIOS[sys.argv[1]]()))
