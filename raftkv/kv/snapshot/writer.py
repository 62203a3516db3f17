"""The snapshot data format, and the writer that produces it in bounded steps.

A snapshot is a sequence of *pieces*. Each has a little-endian header (body length, 4 bytes; kind, 1
byte; three zero bytes) and a MessagePack body, so a reader may receive the bytes split anywhere.
The pieces are, in order:

* Meta, once: a map; see `StateHeader`.
* Keys: an array of sections `[bucket number, type code, {key: [value, deadline, create revision,
  modify revision, version]}]`.
* History: an array of changes `[revision, kind, key, type code, entry before]`, newest first. The
  entry may hold edits in place of its value.
* Leases: an array of `[id, ttl, deadline, [key, ...], owner]`.
* Sessions, if one was ever opened: `[last id, [[id, ttl, deadline, lowest number, owner, [number,
  result, ...]], ...]]`.
* Scripts, if any: `[[1 for SCRIPT LOAD or 0 for EVAL, text, owner], ...]`, oldest first, then
  libraries as `[2, library]`.
* Users, if they were ever changed: `[last number, whether the log changed the default user, [user,
  ...]]`.
* Settings, if any: `[[name, value in the leader's file, value set at run time or nil, baseline or
  nil], ...]`.
* Backup times, if one was reported: `[time of the backup, time of the archive]`.
* Cache rules, if there have ever been any: see `snapshot.caches`.
* One piece per search index, by name: `[name, schema, revision of its drop or nil, aliases,
  owner]`.
* Tombstones, if any: `[[database, shard or nil, floor, [hash, ...], [revision, ...]], ...]`.
* One piece per chunk of an incomplete command: `[log time at which it is discarded, chunk]`.
* End, once: `[number of keys, including expired ones]`.

The owner of a lease, a script or an index is left out if there is none. So are the aliases of an
index that has neither.

Buckets, types, keys and leases are in ascending order, so equal stores give identical bytes. A
large collection continues in further sections or changes, a large lease or session under the same
id. Compression, checksums and files belong to the storage layer. See
docs/internals/formats/store.md.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from operator import attrgetter, itemgetter
from typing import Any, Final

import msgspec

from raftkv.kv.acl.users import Users, pack_user
from raftkv.kv.algorithms import persistent_dict
from raftkv.kv.algorithms.long_string import LongString
from raftkv.kv.catalog import cluster_version
from raftkv.kv.snapshot.caches import piece_of_caches
from raftkv.kv.snapshot.strings import BLOCK_KEYS, Block, encode_around, holds_long, string_sections
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.collection import parts_of
from raftkv.kv.state.entries import CREATE_REVISION, VALUE, Bucket, Entry, own_deadline
from raftkv.kv.state.history.edits import Edits, Moved
from raftkv.kv.state.history.history import Change, Chunk
from raftkv.kv.state.history.tombstones import Row
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.owners import owner_field
from raftkv.kv.state.system.generations import FIRST_GENERATIONS
from raftkv.kv.state.system.move import Move
from raftkv.kv.state.system.script_cache import ScriptCache, pack_library
from raftkv.kv.state.system.sessions import OnceSession, SessionsView, pack_result
from raftkv.kv.state.views import View

FORMAT_VERSION: Final = 5
PIECE_HEADER: Final = struct.Struct("<IB3x")
PIECE_META: Final = 1
PIECE_KEYS: Final = 2
PIECE_END: Final = 3
PIECE_HISTORY: Final = 4
PIECE_LEASES: Final = 5
PIECE_SESSIONS: Final = 6
PIECE_SCRIPTS: Final = 7
PIECE_USERS: Final = 8
PIECE_PART: Final = 9
PIECE_SETTINGS: Final = 10
PIECE_BACKUP_TIMES: Final = 11
PIECE_CACHES: Final = 12
PIECE_TOMBSTONES: Final = 13
PIECE_INDEX: Final = 14
PIECE_GENERATIONS: Final = 15
# Marks a library in a scripts piece.
SCRIPT_LIBRARY: Final = 2
# Type code of the previous entry in a change that created its key.
TYPE_NOTHING: Final = 0
TYPE_STRING: Final = 1
# Type codes of a previous entry that holds `Moved` or other `Edits`; from format 4.
TYPE_MOVED: Final = 62
TYPE_EDITS: Final = 63
# Added to the type code when a section continues the previous collection.
CONTINUED: Final = 64
SNAPSHOT_HASH_BYTES: Final = 16

# Limit: content of one piece, unless a single value is larger. Encoding it takes well under 2 ms.
PIECE_KEYS_MAX: Final = 1024
PIECE_BYTES_MAX: Final = 512 * 1024
# Limit: bytes of a large piece hashed per step, about 1 ms.
HASH_SLICE_BYTES: Final = 1024 * 1024
# Limit: bytes of a long value copied per step.
_COPY_BYTES: Final = 256 * 1024
# This many items of a collection weigh as much as one key.
_ITEMS_LIKE_A_KEY: Final = 2
_TOMBSTONES_LIKE_A_KEY: Final = 8

_STRINGS: Final = frozenset((bytes, LongString))
_value_of: Final = itemgetter(VALUE)
_ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=LongString.__bytes__)

LeaseRow = tuple[Any, ...]
Section = tuple[int, int, dict[bytes, Any] | msgspec.Raw]
# A section, its weight in keys, and its bytes.
Measured = tuple[Section, int, int]
# A change in the history: revision, kind, key, type code, previous entry.
Record = tuple[int, int, bytes, int, Any]


class HistoryMeta(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Header of a snapshot's history; the fields are the attributes of `History`."""

    compacted: int
    revisions_kept: int
    bytes_kept: int
    change_count: int
    byte_count: int


class StateHeader(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The header at the start of a snapshot.

    Attributes:
        format: Version of the snapshot format.
        applied_index: The last log index included.
        log_time_ms: Log time at that index.
        lease_time_ms: Lease time at that index.
        revision: Revision at that index.
        state_hash: State hash at that index, 16 bytes.
        key_count: Number of live keys.
        history: None in format 1.
        dataset_bytes: Accounted size of all keys, including expired ones; None in format 1.
        dataset_bytes_max: The replicated `maxmemory`, or 0 for none; absent in format 1.
        level: The cluster version; from format 3.
        capacity: The replicated capacity; from cluster version 6, and absent if 0.
        ceiling: The replicated ceiling; from cluster version 7, and absent if 0.
        wall_offset_ms: Wall time minus log time; from cluster version 9, and absent if 0.
        wall_stepped_ms: Log time at which that offset last changed; absent if it never has.
        database_limits: Each limit as (database, bytes, ceiling); from cluster version 9, if any.
        move: The state of a live move; from cluster version 9, if there has been one.
    """

    format: int = FORMAT_VERSION
    applied_index: int
    log_time_ms: int
    lease_time_ms: int
    revision: int
    state_hash: bytes
    key_count: int
    history: HistoryMeta | None = None
    dataset_bytes: int | None = None
    dataset_bytes_max: int = 0
    level: int = 0
    capacity: int = 0
    ceiling: int = 0
    wall_offset_ms: int = 0
    wall_stepped_ms: int = 0
    database_limits: tuple[tuple[int, int, int], ...] = ()
    move: Move | None = None

    def body(self) -> dict[str, Any]:
        """Return the header fields that are written, in order."""
        optional = (
            "capacity", "ceiling", "wall_offset_ms", "wall_stepped_ms", "database_limits", "move",
        )  # fmt: skip
        missing = {name for name in optional if not getattr(self, name)}
        return {name: getattr(self, name) for name in self.__struct_fields__ if name not in missing}


class StateSnapshot:
    """A frozen store that is serialized while writes continue.

    Attributes:
        meta: The snapshot's header.
        image_hash: 16-byte digest of all pieces; None until the last one is produced.
    """

    __slots__ = (
        "_chunks",
        "_digest",
        "_entry_count",
        "_leased",
        "_tombstones",
        "_view",
        "image_hash",
        "meta",
    )

    def __init__(
        self, meta: StateHeader, view: View, chunks: list[Chunk], tombstones: list[Row]
    ) -> None:
        """Take ownership of a frozen view of the keys, and of what was frozen with it."""
        self.meta = meta
        self._view = view
        self._chunks = chunks
        self._tombstones = tombstones
        self._digest = blake2b(digest_size=SNAPSHOT_HASH_BYTES)
        self._leased: dict[int, list[bytes]] = {}  # keys by lease, filled by `_sections`
        self._entry_count = 0  # counted by `_sections`
        self.image_hash: bytes | None = None

    @classmethod
    def of(cls, keyspace: Keyspace, applied_index: int, state_hash: bytes) -> StateSnapshot:
        """Capture a point-in-time snapshot of a keyspace; call it between batches."""
        history = keyspace.history
        meta = StateHeader(
            # Loaders refuse the level 0, and the first batch raises it to at least 1 anyway.
            level=max(keyspace.cluster_version, cluster_version.WITHOUT_HISTORY),
            applied_index=applied_index,
            log_time_ms=keyspace.log_time_ms,
            lease_time_ms=keyspace.lease_time_ms,
            revision=keyspace.revision,
            state_hash=state_hash,
            key_count=keyspace.key_count(),
            dataset_bytes=keyspace.dataset.used,
            dataset_bytes_max=keyspace.dataset.maxmemory,
            capacity=keyspace.dataset.capacity,
            ceiling=keyspace.dataset.stored_ceiling,
            wall_offset_ms=keyspace.wall_offset_ms,
            wall_stepped_ms=keyspace.wall_stepped_ms,
            database_limits=tuple(
                (db, *one) for db, one in keyspace.dataset.database_limits.items()
            ),
            move=keyspace.system.move if keyspace.system.move.number else None,
            history=HistoryMeta(
                compacted=history.compacted,
                revisions_kept=history.revisions_kept,
                bytes_kept=history.bytes_kept,
                change_count=history.change_count,
                byte_count=history.byte_count,
            ),
        )
        return cls(meta, keyspace.view(), history.freeze(), keyspace.tombstones.freeze())

    @property
    def retains_too_much(self) -> bool:
        """Whether the snapshot retains so many overwritten values that it should not pause."""
        return self._view.retains_too_much

    @property
    def is_short_of_memory(self) -> bool:
        """Whether the nodes could not hold the frozen data beside as much new data."""
        return 0 < self.meta.capacity < 2 * (self.meta.dataset_bytes or 0)

    def slices(self) -> Iterator[bytes]:
        """Yield the snapshot's bytes in bounded steps, then close it. Call this only once.

        Most steps yield one piece (length-prefixed block). A long value takes several steps, and a
        step that only hashes yields empty bytes.
        """
        try:
            yield from self._piece(PIECE_META, self.meta.body())
            for sections in _grouped(self._sections()):
                yield from self._piece(PIECE_KEYS, sections)
            yield from self._later_pieces()
            (last,) = self._piece(PIECE_END, (self._entry_count,))
            self.image_hash = self._digest.digest()
            yield last
        finally:
            self.close()

    def _later_pieces(self) -> Iterator[bytes]:
        for records in _grouped(self._records()):
            yield from self._piece(PIECE_HISTORY, records)
        for rows in self._lease_rows():
            yield from self._piece(PIECE_LEASES, rows)
        for body in _session_bodies(self._view.sessions):
            yield from self._piece(PIECE_SESSIONS, body)
        for texts in _grouped(_script_parts(self._view.scripts)):
            yield from self._piece(PIECE_SCRIPTS, texts)
        users = self._view.users
        if users != Users():
            for packed in _grouped(_user_parts(users)):
                yield from self._piece(PIECE_USERS, (users.last_number, users.is_decided, packed))
        if settings := sorted(self._view.settings.items()):
            values = tuple((name, *one) for name, one in settings)
            yield from self._piece(PIECE_SETTINGS, values)
        if any(self._view.backup_times):
            yield from self._piece(PIECE_BACKUP_TIMES, self._view.backup_times)
        if self._view.caches.had_rules:
            yield from self._piece(PIECE_CACHES, piece_of_caches(self._view.caches))
        for name, definition in sorted(self._view.indexes.items()):
            owner = owner_field(definition.owner)
            fields = definition[: 3 if definition.aliases or owner else 2]
            yield from self._piece(PIECE_INDEX, (name, *fields, *owner))
        if self._view.generations != FIRST_GENERATIONS:
            yield from self._piece(PIECE_GENERATIONS, self._view.generations)
        for shards in _grouped(map(_tombstone_part, self._tombstones)):
            yield from self._piece(PIECE_TOMBSTONES, shards)
        for ends_ms, parts, _ in self._view.command_chunks.values():
            for part in parts:
                yield from self._piece(PIECE_PART, (ends_ms, part))

    def close(self) -> None:
        """Release the frozen keys and changes; idempotent."""
        self._view.discard_history(self._chunks)
        self._chunks, self._tombstones = [], []
        self._view.close()

    def _sections(self) -> Iterator[Measured]:
        """Yield the snapshot sections of all key buckets, and collect the leased keys."""
        for number in range(BUCKET_COUNT):
            bucket = self._view.take_next()
            if not bucket:
                continue
            self._entry_count += len(bucket)
            for key, lease_id in self._view.leases.bindings.items():
                self._leased.setdefault(lease_id, []).append(key)
            yield from _sections_of(number, bucket)

    def _records(self) -> Iterator[tuple[Record, int, int]]:
        """Yield the history's records, newest first."""
        while self._chunks:
            for change in reversed(self._chunks.pop()):
                yield from _records_of(change)

    def _lease_rows(self) -> Iterator[list[LeaseRow]]:
        """Yield the leases in groups that each fit a snapshot piece; call after `_sections`."""
        rows: list[LeaseRow] = []
        count = size = 0
        leases = self._view.leases
        for lease_id in leases.ids:
            keys: list[bytes] = []
            ttl_ms, deadline_ms, owner = leases.held[lease_id]
            head, tail = (lease_id, ttl_ms, deadline_ms), owner_field(owner)
            rows.append((*head, keys, *tail))
            count += 1
            for key in sorted(self._leased.pop(lease_id, ())):
                if count >= PIECE_KEYS_MAX or size + len(key) > PIECE_BYTES_MAX:
                    yield rows
                    keys = []
                    rows, count, size = [(*head, keys, *tail)], 1, 0
                keys.append(key)
                count += 1
                size += len(key)
            if count >= PIECE_KEYS_MAX:
                yield rows
                rows, count, size = [], 0, 0
        if rows:
            yield rows

    def _piece(self, kind: int, body: Any) -> Iterator[bytes]:
        """Encode one piece (length-prefixed block) of the snapshot, and add it to the hash."""
        if type(body) is list and len(body) == 1 and holds_long(body, PIECE_BYTES_MAX):
            yield from self._long_piece(kind, body)
            return
        buffer = bytearray(PIECE_HEADER.size)
        _ENCODER.encode_into(body, buffer, PIECE_HEADER.size)
        PIECE_HEADER.pack_into(buffer, 0, len(buffer) - PIECE_HEADER.size, kind)
        piece = bytes(buffer)
        del buffer
        for position in range(0, len(piece), HASH_SLICE_BYTES):
            if position:
                yield b""
            self._digest.update(memoryview(piece)[position : position + HASH_SLICE_BYTES])
        yield piece

    def _long_piece(self, kind: int, body: Any) -> Iterator[bytes]:
        """Encode and hash a snapshot piece that has a long value, without copying the value."""
        parts = encode_around(body, PIECE_BYTES_MAX)
        parts[0] = PIECE_HEADER.pack(sum(map(len, parts)), kind) + bytes(parts[0])
        for part in parts:
            for position in range(0, len(part), _COPY_BYTES):
                bit = part[position : position + _COPY_BYTES]
                self._digest.update(bit)
                yield bit


def _grouped[T](parts: Iterable[tuple[T, int, int]]) -> Iterator[list[T]]:
    """Group items, in order, into lists that each fit the size limits of one snapshot piece.

    Each input is (item, cost as a number of keys, size in bytes).
    """
    group: list[T] = []
    weights = size = 0
    for part, weight, part_size in parts:
        if group and (weights + weight > PIECE_KEYS_MAX or size + part_size > PIECE_BYTES_MAX):
            yield group
            group, weights, size = [], 0, 0
        group.append(part)
        weights += weight
        size += part_size
    if group:
        yield group


def _records_of(change: Change) -> Iterator[tuple[Record, int, int]]:
    """Yield a change's snapshot records; several only if the old value is a large collection."""
    revision, kind, key, before, _ = change
    if before is None:
        yield (revision, kind, key, TYPE_NOTHING, None), 1, len(key)
    elif type(before[VALUE]) in _STRINGS:
        yield (revision, kind, key, TYPE_STRING, before), 1, len(key) + len(before[VALUE])
    elif isinstance(before[VALUE], Edits):
        code = TYPE_MOVED if isinstance(before[VALUE], Moved) else TYPE_EDITS
        edits = bytes(before[VALUE])
        yield (revision, kind, key, code, (edits, *before[1:])), 1, len(key) + len(edits)
    else:
        for code, part, weight, size in _collection_parts(before):
            yield (revision, kind, key, code, part), weight, len(key) + size


def _session_bodies(view: SessionsView) -> Iterator[Any]:
    """Yield the sessions in groups that fit a snapshot piece; nothing if none ever existed."""
    if not view.last_id:
        return
    sessions = iter(view.take_next, None)
    groups = _grouped(part for session in sessions for part in _session_parts(session))
    # The last id must be written even if no session is left.
    yield (view.last_id, next(groups, []))
    for parts in groups:
        yield (view.last_id, parts)


def _script_parts(scripts: ScriptCache) -> Iterator[tuple[tuple[Any, ...], int, int]]:
    """Yield each script and library with its work estimate (in keys) and its size in bytes."""
    loaded = sorted(persistent_dict.values(scripts.loaded or {}), key=attrgetter("position"))
    for is_loaded, of_kind in ((1, loaded), (0, scripts.passing.values())):
        for text, owner, _ in of_kind:
            yield (is_loaded, text, *owner_field(owner)), 1, len(text)
    for library in scripts.libraries.values():
        packed = pack_library(library)
        yield (SCRIPT_LIBRARY, packed), 1, len(packed)


def _tombstone_part(row: Row) -> tuple[Row, int, int]:
    """Return a row in encodable form, with its work estimate (in keys); its size is negligible."""
    hashes, revisions = list(row[3]), list(row[4])
    return (*row[:3], hashes, revisions), 1 + len(hashes) // _TOMBSTONES_LIKE_A_KEY, 0


def _user_parts(users: Users) -> Iterator[tuple[bytes, int, int]]:
    """Yield each ACL user with its work estimate (in keys) and its size in bytes."""
    for name in sorted(users.by_name):
        packed = pack_user(name, users.by_name[name])
        yield packed, 1, len(packed)


def _session_parts(session: OnceSession) -> Iterator[tuple[Any, int, int]]:
    """Split a session into parts that each fit a snapshot piece, in the order of write numbers.

    Yields:
        Each part, its cost as a number of keys, and its size in bytes.
    """
    head = (session.id, session.ttl_ms, session.deadline_ms, session.lowest, session.owner)
    answers: list[Any] = []
    count = size = 0
    for number, (result, result_size) in sorted(session.answers.items(), key=itemgetter(0)):
        if answers and (count == PIECE_KEYS_MAX - 1 or size + result_size > PIECE_BYTES_MAX):
            yield (*head, answers), 1 + count, size
            answers, count, size = [], 0, 0
        answers += (number, pack_result(result))
        count += 1
        size += result_size
    yield (*head, answers), 1 + count, size


def _sections_of(number: int, bucket: Bucket) -> Iterator[Measured]:
    """Sort a bucket by type and key, and split it into sections that each fit a snapshot piece."""
    collections: list[tuple[int, bytes]] = []
    blocks = _string_blocks(bucket, collections)
    for content, count, size in string_sections(blocks, _ENCODER, PIECE_KEYS_MAX, PIECE_BYTES_MAX):
        yield (number, TYPE_STRING, content), count, size
    for _, key in sorted(collections):
        yield from _collection(number, key, bucket[key])


def _string_blocks(bucket: Bucket, collections: list[tuple[int, bytes]]) -> Iterator[Block]:
    """Yield a bucket's strings in key order, and add the type code and key of all else."""
    keys = sorted(bucket)
    for first in range(0, len(keys), BLOCK_KEYS):
        block = {key: bucket[key] for key in keys[first : first + BLOCK_KEYS]}
        values = list(map(_value_of, block.values()))
        if not _STRINGS.issuperset(map(type, values)):
            for key, value in zip(list(block), values, strict=True):
                if type(value) not in _STRINGS:
                    collections.append((value.type_code, key))
                    del block[key]
            values = list(map(_value_of, block.values()))
        yield block, list(map(len, values))


def _collection(number: int, key: bytes, entry: Entry) -> Iterator[Measured]:
    """Yield the snapshot sections that store one collection; usually just one."""
    for code, part, weight, size in _collection_parts(entry):
        yield (number, code, {key: part}), weight, len(key) + size


def _collection_parts(entry: Entry) -> Iterator[tuple[int, Any, int, int]]:
    """Split a collection's entry into parts that each fit a snapshot piece.

    Yields:
        The type code; the entry with the first part, or a later part alone; its cost as a number of
        keys; and its size in bytes.
    """
    value = entry[VALUE]
    code = value.type_code
    held: Any = None
    for part, size in parts_of(value):
        whole = held is None
        held = (
            ((value.size, part), own_deadline(entry), *entry[CREATE_REVISION:]) if whole else part
        )
        yield code, held, 1 + len(part) // _ITEMS_LIKE_A_KEY, size
        code = value.type_code + CONTINUED
