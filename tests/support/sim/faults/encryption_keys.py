"""Simulated operators who manage each node's encryption keys.

Between restarts they add a key, turn encryption off or on, remove unused keys, or mix up key files.
With the wrong file, the node must exit and modify nothing.

Every encryption is observed, because reusing a nonce under one key reveals both plaintexts. Before
each restart, all files of the previous process must be encrypted as configured.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from raftkv.storage.encryption_keys import (
    KEY_BYTES,
    NONCE_BYTES,
    DataKey,
    FileCipher,
    KeyRing,
    make_key,
)
from raftkv.storage.key_report import UNKNOWN, keys_in_use
from tests.support.sim.checks.invariants import Violation

if TYPE_CHECKING:
    from tests.support.sim.cluster import SimCluster
    from tests.support.sim.disk import SimDisk

KINDS = ("key_added", "key_missed", "key_taken_away", "encryption_ended")


class _WatchedCipher(FileCipher):
    """A cipher that detects nonce reuse."""

    __slots__ = ("seen",)
    seen: set[tuple[bytes, bytes]]

    def seal(self, data: bytes | bytearray | memoryview, place: bytes) -> bytes:
        sealed = super().seal(data, place)
        nonce = sealed[:NONCE_BYTES]
        if (self.label, nonce) in self.seen:
            detail = f"nonce {nonce.hex()} comes twice in one file"
            raise Violation(detail, invariant="a_nonce_comes_once")
        self.seen.add((self.label, nonce))
        return sealed


class _WatchedKeys(KeyRing):
    """Keys whose ciphers detect nonce reuse."""

    seen: set[tuple[bytes, bytes]]

    def _cipher(self, key: DataKey, label: bytes) -> FileCipher:
        cipher = super()._cipher(key, label)
        watched = _WatchedCipher(cipher._aead, cipher.label, cipher._random_bytes)
        watched.seen = self.seen
        return watched


class KeyKeeper:
    """The operator who manages one node's keys.

    Attributes:
        is_mixed_up: The node was given another node's keys.
    """

    def __init__(self, seed: int, name: str, note: Callable[[str], None]) -> None:
        # A separate generator keeps other choices independent of these.
        self._source = random.Random(f"keys of {name} in seed {seed}")
        self._note = note
        self._keys = [self._make_key()]
        self._is_plain = self._source.random() < 0.2
        # Never iterated, because set order is not deterministic.
        self._seen: set[tuple[bytes, bytes]] = set()
        self._stranger = self._make_key()
        self._newest_id = ""
        self._files_before: set[str] = set()
        self.is_mixed_up = False

    def _make_key(self) -> DataKey:
        return make_key(self._source.randbytes(KEY_BYTES))

    def hand_out(self, disk: SimDisk) -> None:
        """Give a node its keys, just before it reads its disk."""
        source = self._source
        used = keys_in_use(disk)
        self._check(used)
        if self._stranger.id.hex() in used:
            # A start that crashed may already have written with this key.
            self.started()
        self.is_mixed_up = False
        keys, is_plain = self._keys, self._is_plain
        choice = source.random()
        if choice < 0.15:
            self._stranger = self._make_key()
            self.is_mixed_up = True
            keys, is_plain = [self._stranger], False
        elif choice < 0.35:
            keys.insert(0, self._make_key())
            self._is_plain = is_plain = False
            self._note("key_added")
        elif choice < 0.45:
            self._is_plain = is_plain = True
            self._note("encryption_ended")
        elif choice < 0.65 and len(keys) > 1:
            keys[1:] = [key for key in keys[1:] if key.id.hex() in used]
            self._note("key_taken_away")
        nonces = random.Random(source.getrandbits(64))
        handed = _WatchedKeys(keys, writes_plain=is_plain, random_bytes=nonces.randbytes)
        handed.seen = self._seen
        disk.keys = handed
        self._newest_id = handed.newest_id

    def _check(self, used: dict[str, list[str]]) -> None:
        """Check that the previous process wrote new files with the newest key."""
        for name, files in used.items():
            for file in files:
                if file not in self._files_before and name not in (self._newest_id, UNKNOWN):
                    detail = f"{file} has key {name}, not {self._newest_id}"
                    raise Violation(detail, invariant="new_files_have_the_newest_key")
        self._files_before = {file for files in used.values() for file in files}

    @property
    def keys(self) -> list[DataKey]:
        """The keys that a copy of the directory may need."""
        return list(self._keys)

    def went_back(self, disk: SimDisk, keys: list[DataKey]) -> None:
        """Fetch the keys of a copy that has replaced the directory."""
        known = {key.id for key in self._keys}
        self._keys += [key for key in keys if key.id not in known]
        self._files_before = {file for files in keys_in_use(disk).values() for file in files}

    def started(self) -> None:
        """Keep the other node's key if this node could start without its own."""
        if self.is_mixed_up:
            self._keys.insert(0, self._stranger)
            self.is_mixed_up = False

    def refused(self) -> None:
        """Discard the other node's key: this node has exited and must not have used it."""
        self.is_mixed_up = False


def hand_out_keys(cluster: SimCluster) -> None:
    """Give every node of a cluster a `KeyKeeper`."""
    for name, node in cluster.network.nodes.items():
        node.keeper = KeyKeeper(cluster.world.seed, name, cluster.note)
