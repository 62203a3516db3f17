"""Rebuilds a store from snapshot data, in the format described in `snapshot.writer`.

The bytes may arrive split anywhere, and each call does bounded work. The format version, the order
of pieces, each key's bucket and the number of keys are validated. Integrity is checked elsewhere:
by the storage layer's checksums, and by the replica through `image_hash`.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.acl.users import DEFAULT, NO_USERS, Users, unpack_user
from raftkv.kv.apply.chunked_commands import keep
from raftkv.kv.apply.registry import COLLECTIONS
from raftkv.kv.apply.state_hash import STATE_HASH_BYTES
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import DATABASES
from raftkv.kv.snapshot.caches import decode_caches
from raftkv.kv.snapshot.history import HistoryLoader
from raftkv.kv.snapshot.writer import (
    CONTINUED,
    FORMAT_VERSION,
    PIECE_BACKUP_TIMES,
    PIECE_CACHES,
    PIECE_END,
    PIECE_GENERATIONS,
    PIECE_HEADER,
    PIECE_HISTORY,
    PIECE_INDEX,
    PIECE_KEYS,
    PIECE_LEASES,
    PIECE_META,
    PIECE_PART,
    PIECE_SCRIPTS,
    PIECE_SESSIONS,
    PIECE_SETTINGS,
    PIECE_TOMBSTONES,
    PIECE_USERS,
    SCRIPT_LIBRARY,
    SNAPSHOT_HASH_BYTES,
    TYPE_STRING,
    StateHeader,
)
from raftkv.kv.state.buckets import BUCKET_COUNT, bucket_of
from raftkv.kv.state.collection import Collection
from raftkv.kv.state.entries import Bucket
from raftkv.kv.state.expiry.leases import Lease, fits_snapshot
from raftkv.kv.state.history.history import History
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import DatabaseLimit
from raftkv.kv.state.owners import NO_OWNER
from raftkv.kv.state.system.backup_times import BackupTimes
from raftkv.kv.state.system.generations import checked_generations
from raftkv.kv.state.system.indexes import Definition, Schema
from raftkv.kv.state.system.script_cache import digest_of, unpack_library
from raftkv.kv.state.system.sessions import OnceSession, unpack_result
from raftkv.kv.state.system.settings import checked_setting, with_setting
from raftkv.kv.store import KvStore

# Earlier releases wrote older formats. This one has no history, leases, sessions or dataset size.
FORMAT_WITHOUT_HISTORY: Final = 1
# The first formats with a cluster version, with session owners, and with baselines of settings.
FORMAT_WITH_CLUSTER_VERSION: Final = 3
FORMAT_WITH_OWNERS: Final = 4
FORMAT_WITH_BASELINES: Final = 5

_META: Final = msgspec.msgpack.Decoder(StateHeader)
_SECTIONS: Final = msgspec.msgpack.Decoder(list[tuple[int, int, msgspec.Raw]])
_STRINGS: Final = msgspec.msgpack.Decoder(dict[bytes, tuple[bytes, int, int, int, int]])
_COLLECTIONS: Final = msgspec.msgpack.Decoder(
    dict[bytes, tuple[tuple[int, list[Any]], int, int, int, int]]
)
_PARTS: Final = msgspec.msgpack.Decoder(dict[bytes, list[Any]])
_SESSIONS: Final = msgspec.msgpack.Decoder(
    tuple[int, list[tuple[int, int, int, int, int | None, list[Any]]]]
)
_OLD_SESSIONS: Final = msgspec.msgpack.Decoder(
    tuple[int, list[tuple[int, int, int, int, list[Any]]]]
)
_USERS: Final = msgspec.msgpack.Decoder(tuple[int, bool, list[bytes]])
_BACKUP_TIMES: Final = msgspec.msgpack.Decoder(tuple[int, int])
_SETTINGS: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes, bytes | None, bytes | None]])
_OLD_SETTINGS: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes, bytes | None]])
_TOMBSTONES: Final = msgspec.msgpack.Decoder(
    list[tuple[int, int | None, int, list[int], list[int]]]
)
_PART: Final = msgspec.msgpack.Decoder(tuple[int, tuple[int | bytes | None, ...]])
_GENERATIONS: Final = msgspec.msgpack.Decoder(tuple[int, ...])
_END: Final = msgspec.msgpack.Decoder(tuple[int])


class _Index(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    name: bytes
    schema: Schema
    dropped_at: int | None
    aliases: tuple[bytes, ...] = ()
    owner: int = NO_OWNER


class _LeaseRow(NamedTuple):
    lease_id: int
    ttl_ms: int
    deadline_ms: int
    keys: list[bytes]
    owner: int = NO_OWNER


class _ScriptRow(NamedTuple):
    kind: int
    text: bytes
    owner: int = NO_OWNER


_INDEX: Final = msgspec.msgpack.Decoder(_Index)
_LEASES: Final = msgspec.msgpack.Decoder(list[_LeaseRow])
_SCRIPTS: Final = msgspec.msgpack.Decoder(list[_ScriptRow])


class LaterVersionError(ProtocolError):
    """The snapshot has a format or a cluster version that only later releases know."""


class SnapshotLoader:
    """Builds one store from one snapshot.

    Attributes:
        meta: The snapshot's header; None until the first piece has been read.
    """

    __slots__ = (
        "_buffer",
        "_deadlines",
        "_digest",
        "_ended",
        "_field_deadlines",
        "_history",
        "_keyspace",
        "_session",
        "_unfinished",
        "meta",
    )

    def __init__(self) -> None:
        self._keyspace = Keyspace()
        self._deadlines, self._field_deadlines = self._keyspace.deadline_loaders()
        self._history = HistoryLoader(self._keyspace.held)
        self._digest = blake2b(digest_size=SNAPSHOT_HASH_BYTES)
        self._buffer = bytearray()
        self._ended = False
        # An incomplete collection: bucket, type code, key, size, entry so far.
        self._unfinished: tuple[int, int, bytes, int, tuple[Any, ...]] | None = None
        # The last session read; its results may continue in the next piece.
        self._session: OnceSession | None = None
        self.meta: StateHeader | None = None

    @property
    def image_hash(self) -> bytes:
        """The 16-byte digest of all snapshot bytes loaded so far."""
        return self._digest.digest()

    def feed(self, piece: bytes | memoryview) -> None:
        """Load the next bytes of the snapshot.

        Raises:
            ProtocolError: They are invalid; the loader is unusable afterwards.
        """
        self._digest.update(piece)
        if self._buffer:
            self._buffer += piece
            piece = bytes(self._buffer)
            self._buffer.clear()
        whole = memoryview(piece)
        position = 0
        while len(whole) - position >= PIECE_HEADER.size:
            size, kind = PIECE_HEADER.unpack_from(whole, position)
            end = position + PIECE_HEADER.size + size
            if end > len(whole):
                break
            self._take(kind, whole[position + PIECE_HEADER.size : end])
            position = end
        self._buffer += whole[position:]

    def index_slice(self) -> bool:
        """After the last `feed`, index some deadlines; return whether more are left.

        `finish` indexes all that are left in one pause.
        """
        return self._deadlines.build_slice() or self._field_deadlines.build_slice()

    def finish(self) -> KvStore:
        """Return the store; the loader is unusable afterwards.

        Raises:
            ProtocolError: The snapshot is incomplete or does not match its header.
        """
        if self.meta is None or not self._ended or self._buffer:
            raise ProtocolError("snapshot is truncated")
        while self.index_slice():
            pass
        meta, keyspace = self.meta, self._keyspace
        if meta.history is None:
            history = History(meta.revision)
        else:
            history = self._history.finish(meta.history, meta.revision, meta.level)
        version = meta.level or meta.format
        keyspace.finish_loading(history, meta.log_time_ms, meta.lease_time_ms, version)
        if keyspace.key_count() != meta.key_count:
            raise ProtocolError(
                f"snapshot has {keyspace.key_count()} live keys, expected {meta.key_count}"
            )
        if meta.dataset_bytes is not None and keyspace.dataset.used != meta.dataset_bytes:
            raise ProtocolError(
                f"snapshot has {keyspace.dataset.used} dataset bytes, expected {meta.dataset_bytes}"
            )
        if DEFAULT not in keyspace.system.users.by_name:
            raise ProtocolError("snapshot has no default user")
        keyspace.dataset.set_limit(meta.dataset_bytes_max)
        keyspace.dataset.set_capacity(meta.capacity, meta.ceiling)
        keyspace.dataset.set_database_limits(
            {db: DatabaseLimit(*sizes) for db, *sizes in meta.database_limits}
        )
        keyspace.set_wall_offset(meta.wall_offset_ms, meta.wall_stepped_ms)
        keyspace.system.move = meta.move or keyspace.system.move
        return KvStore.restored(keyspace, meta)

    def _take(self, kind: int, body: memoryview) -> None:
        """Decode and load one complete piece (length-prefixed block) of the snapshot."""
        if self._ended or (kind == PIECE_META) != (self.meta is None):
            raise ProtocolError("corrupt snapshot: its header or end marker is out of place")
        try:
            if kind == PIECE_META:
                self._take_meta(_META.decode(body))
            elif kind == PIECE_KEYS and not self._history.started:
                self._take_keys(body)
            elif kind == PIECE_END:
                (entry_count,) = _END.decode(body)
                self._expect_whole()
                if entry_count != self._keyspace.entry_count():
                    raise ProtocolError(
                        f"corrupt snapshot: it declares {entry_count} keys, but contains "
                        f"{self._keyspace.entry_count()}"
                    )
                self._ended = True
            else:
                self._take_other(kind, body)
        except (msgspec.DecodeError, UnicodeDecodeError, TypeError, ValueError) as error:
            raise ProtocolError(f"corrupt snapshot: cannot decode a piece: {error}") from error

    def _take_other(self, kind: int, body: memoryview) -> None:
        """Load a piece of the state besides the keys, which format 1 lacks."""
        meta = self.meta
        unknown = f"corrupt snapshot: unknown or misplaced piece kind {kind}"
        if meta is None or meta.history is None:
            raise ProtocolError(unknown)
        self._expect_whole()
        if kind == PIECE_HISTORY:
            self._history.take(body, meta.history.compacted)
        elif kind == PIECE_LEASES:
            self._take_leases(body)
        elif kind == PIECE_SESSIONS:
            self._take_sessions(body, meta.format)
        elif kind == PIECE_SCRIPTS:
            self._take_scripts(_SCRIPTS.decode(body))
        elif kind == PIECE_USERS:
            self._take_users(*_USERS.decode(body))
        elif kind == PIECE_PART:
            self._take_command_chunk(*_PART.decode(body))
        elif kind == PIECE_SETTINGS and meta.level >= cluster_version.SHARED_SETTINGS:
            self._take_settings(body, meta.format)
        elif kind == PIECE_BACKUP_TIMES and meta.level >= cluster_version.BACKUP_TIMES:
            self._take_backup_times(body, meta.log_time_ms)
        elif kind == PIECE_CACHES and meta.level >= cluster_version.CACHES:
            self._keyspace.set_caches(decode_caches(body))
        elif kind == PIECE_INDEX and meta.level >= cluster_version.SEARCH_INDEXES:
            index, system = _INDEX.decode(body), self._keyspace.system
            definition = Definition(index.schema, index.dropped_at, index.aliases, index.owner)
            system.indexes = {**system.indexes, index.name: definition}
        elif kind == PIECE_GENERATIONS and meta.level >= cluster_version.RETURNED_POPS:
            self._keyspace.system.generations = checked_generations(_GENERATIONS.decode(body))
        elif kind == PIECE_TOMBSTONES and meta.level >= cluster_version.TOMBSTONES:
            for row in _TOMBSTONES.decode(body):
                self._keyspace.tombstones.load(row)
        else:
            raise ProtocolError(unknown)

    def _take_meta(self, meta: StateHeader) -> None:
        is_later = meta.format > FORMAT_VERSION or meta.level > cluster_version.NEWEST
        unknown = LaterVersionError if is_later else ProtocolError
        if not FORMAT_WITHOUT_HISTORY <= meta.format <= FORMAT_VERSION:
            raise unknown(f"snapshot format {meta.format} is not known to this version")
        if (meta.dataset_bytes is None) != (meta.format == FORMAT_WITHOUT_HISTORY):
            raise ProtocolError(
                f"dataset size is missing or unexpected in snapshot format {meta.format}"
            )
        if len(meta.state_hash) != STATE_HASH_BYTES:
            raise ProtocolError(
                f"corrupt snapshot: the state hash has {len(meta.state_hash)} bytes, expected "
                f"{STATE_HASH_BYTES}"
            )
        if (meta.history is None) != (meta.format == FORMAT_WITHOUT_HISTORY):
            raise ProtocolError(
                f"history is missing or unexpected in snapshot format {meta.format}"
            )
        if (meta.level > cluster_version.NEWEST) or (meta.level != 0) != (
            meta.format >= FORMAT_WITH_CLUSTER_VERSION
        ):
            raise unknown(f"unsupported cluster version {meta.level} in snapshot")
        if meta.capacity and (meta.capacity < 0 or meta.level < cluster_version.MEMORY_CAPACITY):
            raise ProtocolError("corrupt snapshot: its capacity is negative or unexpected")
        if meta.ceiling and (meta.ceiling < 0 or meta.level < cluster_version.MEMORY_CEILING):
            raise ProtocolError("corrupt snapshot: its ceiling is negative or unexpected")
        if (
            meta.wall_offset_ms or meta.wall_stepped_ms
        ) and meta.level < cluster_version.WALL_OFFSET:
            raise ProtocolError("corrupt snapshot: its offset of wall time is unexpected")
        if meta.database_limits and not (
            meta.level >= cluster_version.DATABASE_LIMITS
            and all(
                0 <= db < DATABASES and 0 < low <= high for db, low, high in meta.database_limits
            )
        ):
            raise ProtocolError("corrupt snapshot: a database's limit is invalid or unexpected")
        if meta.move and meta.level < cluster_version.LIVE_MOVES:
            raise ProtocolError("corrupt snapshot: the state of a move is unexpected")
        self.meta = meta

    def _take_keys(self, body: memoryview) -> None:
        self._keyspace.expect_keys_in(body)
        for number, type_code, content in _SECTIONS.decode(body):
            if not 0 <= number < BUCKET_COUNT:
                raise ProtocolError(f"invalid bucket {number} in snapshot")
            if type_code == TYPE_STRING:
                self._expect_whole()
                self._take_section(number, _STRINGS.decode(content))
            elif type_code in COLLECTIONS:
                self._expect_whole()
                for key, (first, *rest) in _COLLECTIONS.decode(content).items():
                    self._unfinished = (number, type_code, key, first[0], (None, *rest))
                    self._add_part(COLLECTIONS[type_code].empty(), first[1])
            elif self._unfinished and type_code - CONTINUED == self._unfinished[1]:
                self._continue_collection(number, _PARTS.decode(content))
            else:
                raise ProtocolError(f"unknown or misplaced type {type_code} in snapshot")

    def _take_leases(self, body: memoryview) -> None:
        leases = self._keyspace.leases
        for lease_id, ttl_ms, deadline_ms, keys, owner in _LEASES.decode(body):
            lease = Lease(ttl_ms, deadline_ms, owner)
            newest = leases.ids[-1] if leases.ids else 0
            if lease_id == newest and keys and leases.held[lease_id] == lease:
                pass  # The lease continues from the previous piece.
            elif lease_id > newest and fits_snapshot(lease_id, lease):
                leases.load(lease_id, lease)
            else:
                raise ProtocolError(f"lease {lease_id} in snapshot is invalid or out of order")
            for key in keys:
                number = bucket_of(key)
                is_there = key in self._keyspace.bucket(number)
                if not is_there or leases.lease_of(number, key):
                    raise ProtocolError(
                        f"lease {lease_id} in snapshot has a missing or already leased key"
                    )
                self._keyspace.bind(key, lease_id)
        leases.undo.clear()

    def _expect_whole(self) -> None:
        if self._unfinished is not None:
            raise ProtocolError("corrupt snapshot: a collection lacks its last elements")

    def _continue_collection(self, number: int, content: dict[bytes, list[Any]]) -> None:
        """Load further elements of a collection that began in an earlier block of the snapshot."""
        for key, part in content.items():
            if self._unfinished is None:
                raise ProtocolError(
                    "corrupt snapshot: a collection continues after its last element"
                )
            expected_number, _, expected_key, _, (value, *_) = self._unfinished
            if (number, key) != (expected_number, expected_key):
                raise ProtocolError(
                    "corrupt snapshot: a collection continues under a different key"
                )
            self._add_part(value, part)

    def _add_part(self, value: Collection, part: list[Any]) -> None:
        """Add elements to the partly loaded collection, and store it once it is complete."""
        assert self._unfinished is not None
        number, type_code, key, size, (_, *rest) = self._unfinished
        value = value.extended(part)
        if not part or value.size > size:
            raise ProtocolError(
                f"corrupt snapshot: a collection does not match its declared size of {size} "
                "elements"
            )
        if value.size == size:
            self._unfinished = None
            value, deadline_ms = value.with_deadline(rest[0])
            entry: Any = (value, deadline_ms, *rest[1:])
            self._take_section(number, {key: entry})
        else:
            self._unfinished = (number, type_code, key, size, (value, *rest))

    def _take_sessions(self, body: memoryview, version: int) -> None:
        """Load sessions in id order; the first may have begun in the previous snapshot block."""
        if version >= FORMAT_WITH_OWNERS:
            last_id, parts = _SESSIONS.decode(body)
        else:
            last_id, old_parts = _OLD_SESSIONS.decode(body)
            parts = [(*part[:4], None, part[4]) for part in old_parts]
        sessions = self._keyspace.system.sessions
        sessions.last_id = last_id
        for session_id, ttl_ms, deadline_ms, lowest, owner, answers in parts:
            session = self._session
            if session is None or session.id != session_id:
                if not (session.id if session else 0) < session_id <= last_id:
                    raise ProtocolError(f"session {session_id} is out of order in snapshot")
                session = self._session = OnceSession(
                    session_id, ttl_ms, deadline_ms, lowest, owner
                )
                sessions.add(session)
            for number, packed in zip(answers[::2], answers[1::2], strict=True):
                if number < lowest or number in session.answers:
                    raise ProtocolError(f"invalid write number {number} in a snapshot session")
                sessions.keep(session, number, *unpack_result(packed))

    def _take_scripts(self, rows: list[_ScriptRow]) -> None:
        known = self._keyspace.system.scripts
        libraries = []
        for kind, text, owner in rows:
            if kind == SCRIPT_LIBRARY:
                libraries.append(unpack_library(text))
                continue
            digest = digest_of(text)
            if kind not in (0, 1) or known.find(digest) is not None:
                raise ProtocolError("duplicate script or unknown script kind in snapshot")
            known = known.with_script(digest, text, owner, is_loaded=bool(kind))
        for library in libraries:
            if library.name in known.libraries:
                raise ProtocolError("duplicate function library in snapshot")
            known = known.with_library(library)
        self._keyspace.system.scripts = known

    def _take_users(self, last_number: int, is_decided: bool, packed: list[bytes]) -> None:
        """Load users, which replace the initial `default` user."""
        users = self._keyspace.system.users
        users = NO_USERS if users == Users() else users
        users = users._replace(last_number=last_number, is_decided=is_decided)
        self._keyspace.system.users = users.with_loaded([unpack_user(one) for one in packed])

    def _take_settings(self, body: memoryview, version: int) -> None:
        system = self._keyspace.system
        for row in (_SETTINGS if version >= FORMAT_WITH_BASELINES else _OLD_SETTINGS).decode(body):
            system.settings = with_setting(system.settings, row[0], checked_setting(*row))

    def _take_backup_times(self, body: memoryview, log_time_ms: int) -> None:
        times = BackupTimes(*_BACKUP_TIMES.decode(body))
        if min(times) < 0 or max(times) > log_time_ms:
            raise ProtocolError("corrupt snapshot: a backup's time is negative or in the future")
        self._keyspace.system.backup_times = times

    def _take_command_chunk(self, ends_ms: int, part: tuple[Any, ...]) -> None:
        """Load the next chunk of an incomplete large command."""
        keep(self._keyspace, part, ends_ms)

    def _take_section(self, number: int, entries: Bucket) -> None:
        if not self._keyspace.bucket(number).keys().isdisjoint(entries):
            raise ProtocolError(f"duplicate key in bucket {number} of snapshot")
        if not {number}.issuperset(map(bucket_of, entries)):
            raise ProtocolError(
                f"corrupt snapshot: a key is in the wrong bucket of the hash table, bucket {number}"
            )
        self._keyspace.load_entries(number, entries, self._deadlines, self._field_deadlines)
