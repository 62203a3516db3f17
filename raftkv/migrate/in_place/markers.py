"""The key that marks a restore in place as unfinished, and names the backup that undoes it.

It is in the cluster, so that a second run finds it from any directory or machine. A restore never
copies or compares a marker. Any client may have written one, so it holds paths and no command.

Beside it is `UNFINISHED_RESTORE`, whose fixed name nodes can look up. That key and those of
`ProgressBits` count as markers too.
"""

from __future__ import annotations

import json
import os
import re
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Final, NamedTuple

from raftkv.kv.catalog.databases import (
    DATABASES,
    UNFINISHED_RESTORE,
    client_name,
    prefix_in,
    prefix_of,
)
from raftkv.kv.state.system.caches import CacheRules

_NAME: Final = re.compile(rb"raftkv:restore:(all|[0-9]|1[0-5]):([0-9]{1,20})")
PROGRESS_PREFIX: Final = b"raftkv:restore:written:"
_PROGRESS: Final = re.compile(PROGRESS_PREFIX + rb"[0-9a-f]{16}:[0-9]{1,20}")
# The history keeps a copy of the string for each change.
_BITS_PER_KEY: Final = 2048


class Marker(NamedTuple):
    """One restore, which may take several runs.

    Attributes:
        database: The only database that it changes, or None for all.
        revision: The revision that it restores.
        file: Absolute path of the backup from before its first write.
        key_file: Absolute path of that backup's key file, or empty.
        time: When that backup was taken.
    """

    database: int | None
    revision: int
    file: str
    key_file: str
    time: str

    @property
    def value(self) -> bytes:
        fields = {"file": self.file, "key_file": self.key_file, "time": self.time}
        return json.dumps(fields).encode()

    def stored_key(self, rules: CacheRules) -> bytes:
        """Return its key: in the restored database, unless a cache could evict it only there."""
        scope = "all" if self.database is None else self.database
        name = f"raftkv:restore:{scope}:{self.revision}".encode()
        keys = [prefix_of(one) + name for one in (self.database or 0, *range(DATABASES))]
        return next((key for key in keys if rules.cache_of(key) is None), keys[0])

    def overlaps(self, database: int | None) -> bool:
        return database is None or self.database in (None, database)


def is_marker(stored_key: bytes) -> bool:
    name = client_name(stored_key)
    return name.startswith(b"raftkv:restore:") and (
        name == UNFINISHED_RESTORE or is_progress(name) or _NAME.fullmatch(name) is not None
    )


def is_progress(stored_key: bytes) -> bool:
    return _PROGRESS.fullmatch(client_name(stored_key)) is not None


def read_marker(stored_key: bytes, value: object) -> Marker | None:
    """Return the marker in a key; None if it holds anything else."""
    name = _NAME.fullmatch(client_name(stored_key))
    if name is None or not isinstance(value, bytes):
        return None
    try:
        fields = json.loads(value)
        file, key_file, time = texts = fields["file"], fields["key_file"], fields["time"]
    except ValueError, LookupError, TypeError, RecursionError:
        return None
    if not (
        all(isinstance(one, str) and one.isprintable() for one in texts) and os.path.isabs(file)
    ):
        return None
    return Marker(None if name[1] == b"all" else int(name[1]), int(name[2]), file, key_file, time)


class ProgressBits:
    """Which keys the runs of one restore have written, so that a later run can tell what has gone.

    Each key of the source has one bit, at its rank among the sorted stored names. The bits are in
    short strings in the key's own database, and are set in the transaction that writes the key. The
    names of these strings have a digest of the source, so another restore never reads them.
    """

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
