"""Which keys the runs of one restore have written, so that a later run can tell what has gone.

Each key of the source has one bit, at its rank among the sorted names. The bits are in short
strings in the key's own database, and are set in the transaction that writes the key. The names of
these strings have a digest of the source, so another restore never reads them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Final

from raftkv.kv.catalog.databases import client_name, prefix_in
from raftkv.migrate.in_place.markers import PROGRESS_PREFIX

# The history keeps a copy of the string for each change.
_BITS_PER_KEY: Final = 2048


class Progress:
    """The bits of one source. All keys have their stored names."""

    def __init__(self, keys: Iterable[bytes], revision: int) -> None:
        self._keys = sorted(keys)
        digest = blake2b(b"%d" % revision, digest_size=8)
        for key in self._keys:
            digest.update(b"%d:%b" % (len(key), key))
        self._prefix = PROGRESS_PREFIX + digest.hexdigest().encode() + b":"
        self._earlier: Mapping[bytes, bytes] = {}

    def resume(self, strings: Mapping[bytes, bytes]) -> None:
        """Take what earlier runs have written from the progress keys of a snapshot."""
        self._earlier = {
            key: bits for key, bits in strings.items() if client_name(key).startswith(self._prefix)
        }

    def is_resumed(self, progress_key: bytes) -> bool:
        return progress_key in self._earlier

    def bit_of(self, key: bytes) -> tuple[bytes, int]:
        """Return the string, in the key's database, and the offset of the key's bit."""
        number, offset = divmod(bisect_left(self._keys, key), _BITS_PER_KEY)
        return self._prefix + b"%d" % number, offset

    def was_restored(self, key: bytes) -> bool:
        """Whether an earlier run has written this key of the source."""
        if not self._earlier:
            return False
        name, offset = self.bit_of(key)
        bits = self._earlier.get(prefix_in(key) + name, b"")
        return offset >> 3 < len(bits) and bool(bits[offset >> 3] & 0x80 >> (offset & 7))
