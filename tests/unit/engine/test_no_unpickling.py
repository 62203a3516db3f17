"""No path through PySyncObj or our decoders reaches an unpickler.

Each path is given a "bomb": a pickle that creates a marker directory when it is loaded. An audit
hook also records every class that any unpickler in the process looks up.
"""

from __future__ import annotations

import contextlib
import gzip
import os
import pickle
import sys
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftkv.engine import library, messages
from raftkv.engine.core import RaftCore
from raftkv.engine.local_node import SafetyViolationError
from raftkv.engine.ready import PeerMessage
from raftkv.errors import DamagedDataError, ProtocolError
from raftkv.kv.apply.batch_codec import decode_batch
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.replica.snapshots import transfer
from raftkv.storage.identity import load_identity
from raftkv.storage.snapshots import SnapshotStore
from raftkv.storage.wal import Wal
from raftkv.types import NodeId
from tests.support.engine.harness import core, recovered
from tests.support.sim.disk import SimDisk
from tests.support.sim.world import World

_LOOKED_UP: list[tuple[Any, ...]] = []
_HOOKED = False


def _hook(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "pickle.find_class":
        _LOOKED_UP.append(arguments)


class _Observer:
    def event(self, name: str, /, **fields: object) -> None:
        """Discard the event."""


@pytest.fixture
def mark(tmp_path: Path) -> Path:
    """The path of the bomb's marker. Fails the test if an unpickler ran."""
    global _HOOKED
    if not _HOOKED:
        # An audit hook cannot be removed; this one only records.
        sys.addaudithook(_hook)
        _HOOKED = True
    return tmp_path / "mark"


class _Bomb:
    def __init__(self, path: Path) -> None:
        self._path = path

    def __reduce__(self) -> tuple[Callable[[str], None], tuple[str]]:
        return os.mkdir, (str(self._path),)


def bomb(mark: Path) -> bytes:
    return pickle.dumps(_Bomb(mark), 2)


def fire(action: Callable[[], object], *allowed: type[BaseException]) -> None:
    """Run an action that must reject its input."""
    _LOOKED_UP.clear()
    with contextlib.suppress(*allowed):
        action()
    assert _LOOKED_UP == [], "an unpickler ran"


def test_malicious_pickle_executes_when_unpickled(mark: Path) -> None:
    _LOOKED_UP.clear()
    pickle.loads(bomb(mark))
    assert mark.is_dir()
    assert _LOOKED_UP


# ----------------------------------------------- what arrives from peers and disk


def raft_message(node: RaftCore, body: bytes) -> None:
    ready = node.step(0, [PeerMessage(NodeId("B"), body)], [])
    assert ready.violators or not ready.records


LIBRARY_FORMS: list[Callable[[bytes], dict[str, Any]]] = [
    lambda b: {"type": "append_entries", "transmission": "finish", "data": b, "prevLogIdx": 0},
    lambda b: {"type": "append_entries", "serialized": (b, True, True), "commit_index": 0},
    lambda b: {"type": "append_entries", "entries": [(b"\2" + b, 1, 1)], "prevLogIdx": 0},
    lambda b: {"type": "apply_command", "command": b"\0" + b},
    lambda b: {"type": "apply_command", "command": b"\2" + b, "request_id": 1},
    lambda b: {"type": "apply_command_response", "request_id": 1, "error": b},
    lambda b: {"type": "timeout_now", "term": 9, "data": b},
]


@pytest.mark.parametrize("form", range(len(LIBRARY_FORMS)))
def test_a_message_form_of_the_library_is_refused(form: int, mark: Path) -> None:
    import msgspec

    message = LIBRARY_FORMS[form](bomb(mark))
    for body in (msgspec.msgpack.encode(message), pickle.dumps(message, 2)):
        fire(lambda body=body: raft_message(core(), body))  # type: ignore[misc]
    assert not mark.exists()


@pytest.mark.parametrize("kind", range(8))
def test_entry_from_a_peer_is_not_unpickled(kind: int, mark: Path) -> None:
    entry = bytes((kind,)) + bomb(mark)
    body = messages.encode(messages.Append(1, 1, 1, 0, 0, False, [(1, entry)]))
    fire(lambda: core().step(0, [PeerMessage(NodeId("B"), body)], []))
    assert not mark.exists()


@pytest.mark.parametrize("kind", range(8))
def test_entry_from_the_wal_is_not_unpickled(kind: int, mark: Path) -> None:
    log = recovered([(bytes((kind,)) + bomb(mark), 1)], term=1, hint=1)
    fire(
        lambda: core("A", "A", log=log).step(0, [], []),
        SafetyViolationError,
        ProtocolError,
    )
    assert not mark.exists()


def _disk_with(name: str, data: bytes) -> SimDisk:
    disk = SimDisk(World(0), "A")
    disk.open(name, create=True).write(data, 0)
    return disk


PATHS: dict[str, Callable[[bytes], object]] = {
    "raft message": messages.decode,
    "snapshot message": transfer.decode,
    "batch": lambda body: decode_batch(body),
    "image": lambda body: SnapshotLoader().feed(body),
    "identity": lambda body: load_identity(_disk_with("identity", body), node_id="A"),
    "wal": lambda body: Wal.recover(
        _disk_with("wal/00000000000000000001", body), segment_bytes=65536, observer=_Observer()
    ),
    "snapshot": lambda body: SnapshotStore(
        _disk_with(f"snapshots/{1:020d}-{1:010d}.snapshot", body)
    ).newest(),
}


@pytest.mark.parametrize("path", sorted(PATHS))
def test_a_decoder_of_ours_does_not_unpickle(path: str, mark: Path) -> None:
    for body in (bomb(mark), zlib.compress(bomb(mark)), gzip.compress(bomb(mark))):
        fire(lambda body=body: PATHS[path](body), ProtocolError, DamagedDataError)  # type: ignore[misc]
    assert not mark.exists()


# ----------------------------------------------- the library's own paths


SyncObj = library._LIBRARY.SyncObj
LIBRARY_PATHS: dict[str, Callable[[Any, bytes], object]] = {
    "a version entry": lambda e, b: SyncObj._SyncObj__doApplyCommand(e, b"\3" + b),
    "a membership entry": lambda e, b: SyncObj._SyncObj__parseChangeClusterRequest(e, b"\2" + b),
    "a regular entry": lambda e, b: SyncObj._SyncObj__doApplyCommand(e, b"\0" + b),
    "a large entry in parts": lambda e, b: _large_entry(e, b),
    "a dump": lambda e, _: SyncObj._SyncObj__loadDumpFile(e, True),
}


def _large_entry(raft: Any, body: bytes) -> None:
    message = {
        "type": "append_entries",
        "term": 1,
        "commit_index": 0,
        "prevLogIdx": 0,
        "prevLogTerm": 0,
    }
    node = "B"
    receive = SyncObj._SyncObj__onMessageReceived
    raft._SyncObj__recvTransmission = b""
    receive(raft, node, message | {"transmission": "finish", "data": body})


@pytest.mark.parametrize("path", sorted(LIBRARY_PATHS))
def test_an_unchanged_method_of_the_library_cannot_unpickle(path: str, mark: Path) -> None:
    raft = core()._engine.raft
    fire(lambda: LIBRARY_PATHS[path](raft, bomb(mark)), SafetyViolationError)
    assert not mark.exists()


def test_library_unpickles_if_its_pickle_module_is_restored(
    mark: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The paths are real: only the replacement of `pickle` closes them."""
    monkeypatch.setattr(library._LIBRARY, "pickle", pickle)
    _LOOKED_UP.clear()
    raft = core()._engine.raft
    SyncObj._SyncObj__parseChangeClusterRequest(raft, b"\2" + bomb(mark))
    assert mark.is_dir()
    assert _LOOKED_UP


def test_the_engine_opens_no_socket_of_the_library() -> None:
    raft = core()._engine.raft
    assert type(raft._SyncObj__transport).__name__ == "_Replies"
    with pytest.raises(SafetyViolationError, match="poller"):
        raft._poller.subscribe(1, None, 0)
    # The library's utility commands arrive only through that transport.
    with pytest.raises(SafetyViolationError, match="message of unexpected type"):
        raft._SyncObj__transport.send("B", {"type": "status"})
