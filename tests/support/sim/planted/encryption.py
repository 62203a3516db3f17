"""Planted bugs in encryption at rest."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from raftkv.errors import ConfigError
from raftkv.storage import snapshots, wal_recovery
from raftkv.storage.encrypted_file import begin_file
from raftkv.storage.encryption_keys import NONCE_BYTES, FileCipher, KeyRing
from raftkv.storage.wal_recovery import Recovery
from tests.support.sim.planted.registry import mutant, patch_bug, patched


def _seal_by_place(cipher: Any, data: bytes, place: bytes) -> bytes:
    """Use the batch position or block number as the nonce."""
    nonce = place[-48:][:8].ljust(NONCE_BYTES, b"\0")
    return nonce + bytes(cipher._aead.encrypt(nonce, data, place))


def _begin_plain_parts(disk: Any, name: str, **named: Any) -> Any:
    """Write a snapshot received from the leader without encryption."""
    if name.endswith(".part"):
        return disk.open(name, create=True)
    return begin_file(disk, name, **named)


@mutant("torn without key", "a log whose key is missing is not treated as torn")
@contextlib.contextmanager
def _blind() -> Iterator[Any]:
    """Treat a segment whose key is missing as unreadable, including checksums and sync marks."""
    cipher_of, read_header = KeyRing.cipher_of, Recovery._read_header
    decode_frame = wal_recovery.decode_frame
    unread: set[bytes] = set()

    def any_cipher(keys: KeyRing, label: bytes, path: str) -> Any:
        try:
            return cipher_of(keys, label, path)
        except ConfigError:
            if path.endswith(".segment"):
                return _WRONG_KEY
            raise

    def note_unread(recovery: Any, number: int) -> Any:
        found = read_header(recovery, number)
        if found is not None and found.cipher is _WRONG_KEY:
            unread.add(found.tag)
        return found

    def decode_if_read(data: bytes, position: int, end: int, tag: Any) -> Any:
        return None if tag in unread else decode_frame(data, position, end, tag)

    with patched(KeyRing, cipher_of=any_cipher), patched(Recovery, _read_header=note_unread):
        with patched(wal_recovery, decode_frame=decode_if_read) as core_class:
            yield core_class


_WRONG_KEY = FileCipher(None, bytes(24), bytes)  # type: ignore[arg-type]


patch_bug("nonce by place", "nonces are random, because file offsets are rewritten",
          FileCipher, seal=_seal_by_place)  # fmt: skip
patch_bug("received plain", "a received snapshot is encrypted",
          snapshots, begin_file=_begin_plain_parts)  # fmt: skip
