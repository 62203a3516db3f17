"""The key that marks a restore in place as unfinished, and names the backup that undoes it.

It is in the cluster, so that a second run finds it from any directory or machine. A restore never
copies or compares a marker. Any client may have written one, so it holds paths and no command.

Beside it is `UNFINISHED_RESTORE`, whose fixed name nodes can look up. That key and those of
`progress.py` count as markers too.
"""

from __future__ import annotations

import json
import os
import re
from typing import Final, NamedTuple

from raftkv.kv.catalog.databases import DATABASES, UNFINISHED_RESTORE, client_name, prefix_of
from raftkv.kv.state.caches import CacheRules

_NAME: Final = re.compile(rb"raftkv:restore:(all|[0-9]|1[0-5]):([0-9]{1,20})")
PROGRESS_PREFIX: Final = b"raftkv:restore:written:"
_PROGRESS: Final = re.compile(PROGRESS_PREFIX + rb"[0-9a-f]{16}:[0-9]{1,20}")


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
    except (ValueError, LookupError, TypeError, RecursionError):
        return None
    if not (
        all(isinstance(one, str) and one.isprintable() for one in texts) and os.path.isabs(file)
    ):
        return None
    return Marker(None if name[1] == b"all" else int(name[1]), int(name[2]), file, key_file, time)
