"""Bytes of an image back to a store.

Takes the bytes of `Image.slices` cut in any way, one bounded amount of work a
call, and believes nothing: order of pieces, bucket of every key, number of keys
and format version are checked. That the bytes are those that were written is
the storage layer's matter, by checksums, and the replica's, by `image_hash`.

Owns the reading side of the format in `image`. Pure.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.acl.users import DEFAULT, NOBODY, Users, unpack_user
from raftkv.kv.apply.chunked_commands import keep
from raftkv.kv.apply.registry import COLLECTIONS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import MARK
from raftkv.kv.snapshot_history import HistoryLoader
from raftkv.kv.snapshot_writer import (
    CONTINUED,
    FORMAT_VERSION,
    FORMAT_WITH_LEVEL,
    FORMAT_WITH_OWNERS,
    FORMAT_WITHOUT_HISTORY,
    IMAGE_HASH_BYTES,
    PIECE_END,
    PIECE_HEADER,
    PIECE_HISTORY,
    PIECE_KEYS,
    PIECE_LEASES,
    PIECE_META,
    PIECE_PART,
    PIECE_SCRIPTS,
    PIECE_SESSIONS,
    PIECE_USERS,
    SCRIPT_LIBRARY,
    TYPE_STRING,
    ImageMeta,
)
from raftkv.kv.state.collection import Collection
from raftkv.kv.state.history import History
from raftkv.kv.state.keyspace import BUCKET_COUNT, Bucket, Keyspace, bucket_of
from raftkv.kv.state.leases import Lease, is_possible
from raftkv.kv.state.memory_accounting import bytes_of
from raftkv.kv.state.script_cache import digest_of, unpack_library
from raftkv.kv.state.sessions import Session, unpack_result
from raftkv.kv.store import STATE_HASH_BYTES, KvStore

_META: Final = msgspec.msgpack.Decoder(ImageMeta)
_SECTIONS: Final = msgspec.msgpack.Decoder(list[tuple[int, int, msgspec.Raw]])
_STRINGS: Final = msgspec.msgpack.Decoder(dict[bytes, tuple[bytes, int, int, int, int]])
_COLLECTIONS: Final = msgspec.msgpack.Decoder(
    dict[bytes, tuple[tuple[int, list[Any]], int, int, int, int]]
)
_PARTS: Final = msgspec.msgpack.Decoder(dict[bytes, list[Any]])
_LEASES: Final = msgspec.msgpack.Decoder(list[tuple[int, int, int, list[bytes]]])
_SESSIONS: Final = msgspec.msgpack.Decoder(
    tuple[int, list[tuple[int, int, int, int, int | None, list[Any]]]]
)
_OLD_SESSIONS: Final = msgspec.msgpack.Decoder(
    tuple[int, list[tuple[int, int, int, int, list[Any]]]]
)
_SCRIPTS: Final = msgspec.msgpack.Decoder(list[tuple[int, bytes]])
_USERS: Final = msgspec.msgpack.Decoder(tuple[int, bool, list[bytes]])
_PART: Final = msgspec.msgpack.Decoder(tuple[int, tuple[int | bytes | None, ...]])
_END: Final = msgspec.msgpack.Decoder(tuple[int])


class ImageLoader:
    """Builds one store from one image.

    Attributes:
        meta: What the image stands for; None before its first piece has come.
    """

    __slots__ = (
        "_buffer",
        "_digest",
        "_ended",
        "_history",
        "_keyspace",
        "_session",
        "_unfinished",
        "meta",
    )

    def __init__(self) -> None:
        self._keyspace = Keyspace()
        self._history = HistoryLoader(self._keyspace.held)
        self._digest = blake2b(digest_size=IMAGE_HASH_BYTES)
        self._buffer = bytearray()
        self._ended = False
        # A collection of which parts are missing: bucket, type code, key, size, entry.
        self._unfinished: tuple[int, int, bytes, int, tuple[Any, ...]] | None = None
        # The last one; its results may go on in the next piece.
        self._session: Session | None = None
        self.meta: ImageMeta | None = None

    @property
    def image_hash(self) -> bytes:
        """16 bytes over everything fed so far."""
        return self._digest.digest()

    def feed(self, piece: bytes | memoryview) -> None:
        """Take the next bytes of the image.

        Raises:
            ProtocolError: They cannot belong to an image; the loader is of no more use.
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

    def finish(self) -> KvStore:
        """Return the store; the loader is of no more use.

        Raises:
            ProtocolError: The image is not complete.
        """
        if self.meta is None or not self._ended or self._buffer:
            raise ProtocolError("the image ends too early")
        meta, keyspace = self.meta, self._keyspace
        keyspace.log_time_ms = meta.log_time_ms
        keyspace.lease_time_ms = meta.lease_time_ms
        keyspace.revision = meta.revision
        keyspace.level = meta.level or meta.format
        if meta.history is None:
            keyspace.history = History(meta.revision)
        else:
            keyspace.history = self._history.finish(meta.history, meta.revision)
        if keyspace.key_count() != meta.key_count:
            raise ProtocolError("the image holds another number of live keys than it says")
        if meta.dataset_bytes is not None and keyspace.dataset_bytes != meta.dataset_bytes:
            raise ProtocolError("the keys of the image count for more or less than it says")
        if DEFAULT not in keyspace.users.by_name:
            raise ProtocolError("the image has users, but not the first one")
        keyspace.limit_dataset(meta.dataset_bytes_max)
        return KvStore.restored(keyspace, meta)

    def _take(self, kind: int, body: memoryview) -> None:
        """Use one whole piece."""
        if self._ended or (kind == PIECE_META) != (self.meta is None):
            raise ProtocolError("the pieces of the image are out of order")
        try:
            if kind == PIECE_META:
                self._take_meta(_META.decode(body))
            elif kind == PIECE_KEYS and not self._history.started:
                self._take_keys(body)
            elif kind == PIECE_HISTORY and self.meta is not None and self.meta.history is not None:
                self._expect_whole()
                self._history.take(body)
            elif kind == PIECE_LEASES and self.meta is not None and self.meta.history is not None:
                self._expect_whole()
                self._take_leases(body)
            elif kind == PIECE_SESSIONS and self.meta is not None and self.meta.history is not None:
                self._expect_whole()
                self._take_sessions(body, self.meta.format)
            elif kind == PIECE_SCRIPTS and self.meta is not None and self.meta.history is not None:
                self._expect_whole()
                self._take_scripts(_SCRIPTS.decode(body))
            elif kind == PIECE_USERS and self.meta is not None and self.meta.history is not None:
                self._expect_whole()
                self._take_users(*_USERS.decode(body))
            elif kind == PIECE_PART and self.meta is not None and self.meta.history is not None:
                self._expect_whole()
                self._take_part(*_PART.decode(body))
            elif kind == PIECE_END:
                (entry_count,) = _END.decode(body)
                self._expect_whole()
                if entry_count != self._keyspace.entry_count():
                    raise ProtocolError("the image holds another number of keys than it says")
                self._ended = True
            else:
                raise ProtocolError(f"piece kind {kind} is not known to this version, or misplaced")
        except (msgspec.DecodeError, UnicodeDecodeError, TypeError, ValueError) as error:
            raise ProtocolError(f"a piece of the image is not readable: {error}") from error

    def _take_meta(self, meta: ImageMeta) -> None:
        if not FORMAT_WITHOUT_HISTORY <= meta.format <= FORMAT_VERSION:
            raise ProtocolError(f"image format {meta.format} is not known to this version")
        if (meta.dataset_bytes is None) != (meta.format == FORMAT_WITHOUT_HISTORY):
            raise ProtocolError("the image does not say what its keys count for")
        if len(meta.state_hash) != STATE_HASH_BYTES:
            raise ProtocolError("the state hash of the image has a wrong size")
        if (meta.history is None) != (meta.format == FORMAT_WITHOUT_HISTORY):
            raise ProtocolError("the image has a history where none belongs, or none")
        if (meta.level > cluster_version.NEWEST) or (meta.level != 0) != (
            meta.format >= FORMAT_WITH_LEVEL
        ):
            raise ProtocolError(f"level {meta.level} of the image is not known to this version")
        self.meta = meta

    def _take_keys(self, body: memoryview) -> None:
        if self._keyspace.databases is None and MARK in bytes(body):
            self._keyspace.expect_databases()
        for number, type_code, content in _SECTIONS.decode(body):
            if not 0 <= number < BUCKET_COUNT:
                raise ProtocolError(f"bucket {number} is not known")
            if type_code == TYPE_STRING:
                self._expect_whole()
                self._take_section(number, _STRINGS.decode(content))
            elif type_code in COLLECTIONS:
                self._expect_whole()
                for key, (first, *rest) in _COLLECTIONS.decode(content).items():
                    self._unfinished = (number, type_code, key, first[0], (None, *rest))
                    self._add_part(COLLECTIONS[type_code].empty(), first[1])
            elif self._unfinished and type_code - CONTINUED == self._unfinished[1]:
                self._go_on(number, _PARTS.decode(content))
            else:
                raise ProtocolError(f"type {type_code} is not known to this version, or lost")

    def _take_leases(self, body: memoryview) -> None:
        leases = self._keyspace.leases
        for lease_id, ttl_ms, deadline_ms, keys in _LEASES.decode(body):
            lease = Lease(ttl_ms, deadline_ms)
            newest = leases.ids[-1] if leases.ids else 0
            if lease_id == newest and keys and leases.held[lease_id] == lease:
                pass  # It goes on.
            elif lease_id > newest and is_possible(lease_id, lease):
                leases.load(lease_id, lease)
            else:
                raise ProtocolError(f"lease {lease_id} of the image is out of order or wrong")
            for key in keys:
                number = bucket_of(key)
                is_there = key in self._keyspace.buckets[number]
                if not is_there or leases.lease_of(number, key):
                    raise ProtocolError("a lease of the image has a key of nobody or of another")
                leases.bind(number, key, lease_id)
        leases.undo.clear()

    def _expect_whole(self) -> None:
        if self._unfinished is not None:
            raise ProtocolError("a collection of the image ends too early")

    def _go_on(self, number: int, content: dict[bytes, list[Any]]) -> None:
        """Take further parts of the unfinished collection."""
        for key, part in content.items():
            if self._unfinished is None:
                raise ProtocolError("a part of the image belongs to no collection")
            expected_number, _, expected_key, _, (value, *_) = self._unfinished
            if (number, key) != (expected_number, expected_key):
                raise ProtocolError("a part of the image belongs to another collection")
            self._add_part(value, part)

    def _add_part(self, value: Collection, part: list[Any]) -> None:
        """Extend the unfinished collection; store it once it is whole."""
        assert self._unfinished is not None
        number, type_code, key, size, (_, *rest) = self._unfinished
        value = value.extended(part)
        if not part or value.size > size:
            raise ProtocolError("a collection of the image has another size than it says")
        if value.size == size:
            self._unfinished = None
            value, deadline_ms = value.with_deadline(rest[0])
            self._take_section(number, {key: (value, deadline_ms, *rest[1:])})
            if value.due_ms:
                self._keyspace.note_fields(key, None, value)
        else:
            self._unfinished = (number, type_code, key, size, (value, *rest))

    def _take_sessions(self, body: memoryview, version: int) -> None:
        """Take sessions in the order of their ids; the last one may go on from the piece before."""
        if version >= FORMAT_WITH_OWNERS:
            last_id, parts = _SESSIONS.decode(body)
        else:
            last_id, old_parts = _OLD_SESSIONS.decode(body)
            parts = [(*part[:4], None, part[4]) for part in old_parts]
        sessions = self._keyspace.sessions
        sessions.last_id = last_id
        for session_id, ttl_ms, deadline_ms, lowest, owner, answers in parts:
            session = self._session
            if session is None or session.id != session_id:
                if not (session.id if session else 0) < session_id <= last_id:
                    raise ProtocolError("the sessions of the image are out of order")
                session = self._session = Session(session_id, ttl_ms, deadline_ms, lowest, owner)
                sessions.add(session)
            for number, packed in zip(answers[::2], answers[1::2], strict=True):
                if number < lowest or number in session.answers:
                    raise ProtocolError("a session of the image holds a number that it cannot")
                sessions.keep(session, number, *unpack_result(packed))

    def _take_scripts(self, texts: list[tuple[int, bytes]]) -> None:
        known = self._keyspace.scripts
        loaded, passing, size = dict(known.loaded), dict(known.passing), known.size
        libraries = []
        for kind, text in texts:
            if kind == SCRIPT_LIBRARY:
                libraries.append(unpack_library(text))
                continue
            digest = digest_of(text)
            if kind not in (0, 1) or digest in loaded or digest in passing:
                raise ProtocolError("a script is twice in the image, or of an unknown kind")
            (loaded if kind else passing)[digest] = text
            size += len(text)
        known = known._replace(loaded=loaded, passing=passing, size=size)
        for library in libraries:
            if library.name in known.libraries:
                raise ProtocolError("a library is twice in the image")
            known = known.with_library(library)
        self._keyspace.scripts = known

    def _take_users(self, last_number: int, is_decided: bool, packed: list[bytes]) -> None:
        """Take users in the place of the first one, who is among all of them."""
        users = self._keyspace.users
        users = NOBODY if users == Users() else users
        users = users._replace(last_number=last_number, is_decided=is_decided)
        for one in packed:
            users = users.with_user(*unpack_user(one))
        self._keyspace.users = users

    def _take_part(self, ends_ms: int, part: tuple[Any, ...]) -> None:
        """Take a part of a command, which follows those before it."""
        keep(self._keyspace, part, ends_ms)

    def _take_section(self, number: int, entries: Bucket) -> None:
        keyspace = self._keyspace
        bucket = keyspace.buckets[number]
        if not bucket.keys().isdisjoint(entries):
            raise ProtocolError("a key is twice in the image")
        size = 0
        for key, entry in entries.items():
            if bucket_of(key) != number:
                raise ProtocolError("a key of the image is in a wrong bucket")
            size += bytes_of(key, entry[0], entry[1])
            if entry[1]:
                keyspace.deadlines.add((entry[1], key))
            if keyspace.databases is not None:
                keyspace.databases.add(key)
        keyspace.dataset_bytes += size
        if bucket:
            bucket.update(entries)
        else:
            keyspace.buckets[number] = entries
