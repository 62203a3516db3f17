"""Fuzz targets for files: WAL, snapshots, identity, config and Redis' files."""

from __future__ import annotations

import contextlib
import copy
import functools
import hashlib
from io import BufferedReader, BytesIO
from typing import get_args

from raftkv.config.loader import parse_config
from raftkv.config.schema import ListenConfig
from raftkv.deploy.cluster_files import local_members, render_node_config
from raftkv.encoding.framing import HEADER_SIZE
from raftkv.errors import (
    ConfigError,
    DamagedDataError,
    IdentityRefusedError,
    ProtocolError,
    RaftKvError,
)
from raftkv.migrate.aof_files import AppendOnlyLog
from raftkv.migrate.etcd_consul import DumpFile, Maker
from raftkv.migrate.jsonl import parts_of
from raftkv.migrate.rdb_file import RdbFile
from raftkv.replica.cluster.floors import decode_report
from raftkv.storage.encrypted_file import EncryptedFile
from raftkv.storage.encryption_keys import KeyRing, make_key, parse_keys
from raftkv.storage.floors import FLOORS_NAME, load_floors, save_floors
from raftkv.storage.identity import IDENTITY_NAME, Identity, load_identity, save_identity
from raftkv.storage.key_report import keys_in_use
from raftkv.storage.snapshot_format import FOOTER_SIZE, KIND_FOOTER
from raftkv.storage.snapshots import SnapshotStore
from raftkv.storage.wal_format import segment_tag
from raftkv.types.addresses import Readdressing
from tests.support.cli.etcd_consul import DUMPS
from tests.support.cli.rdb import EVERYTHING, database, entry, file_of, log_of, string
from tests.support.fuzz.target import Script, Target, frame_ends, sign, signed, some
from tests.support.storage.crashing_disk import Content, CrashingDisk
from tests.support.storage.wal_steps import recover, segments, three_segments

# ------------------------------------------------------------------------- WAL


@functools.cache
def _whole_wal() -> CrashingDisk:
    return three_segments()[0]


@functools.cache
def _whole_entries() -> tuple[object, ...]:
    return tuple(recover(copy.deepcopy(_whole_wal()))[1].entries)


def _sign_segment(data: bytearray) -> None:
    """Recompute the checksums of a segment's header and frames."""
    tag = b""
    for first, end in frame_ends(data):
        if first == 0:
            sign(data, first, end)
            tag = segment_tag(bytes(data[:end]))
        elif end >= first + HEADER_SIZE + len(tag):
            data[first + HEADER_SIZE : first + HEADER_SIZE + len(tag)] = tag
            sign(data, first, end)


def run_wal(data: bytes) -> None:
    """Modified segments must be rejected as corrupt, or recover to a stable log without gaps."""
    script = Script(data)
    flags = script.number()
    disk = copy.deepcopy(_whole_wal())
    while script:
        names = segments(disk)
        content = disk.seen[names[script.number() % len(names)]].seen
        position, action = script.number(2), script.number()
        piece = script.some()
        if action == 0:
            del content[position:]
        elif action == 1:
            content[position : position + len(piece)] = bytes(len(piece))
        else:
            content[position : position + len(piece)] = piece
    if flags & 1:
        for name in segments(disk):
            _sign_segment(disk.seen[name].seen)
    try:
        wal, log = recover(disk)
    except DamagedDataError as error:
        assert error.file
        assert error.advice
        return
    wal.close()
    indexes = [index for _, index, _ in log.entries]
    assert indexes == list(range(log.base_index + 1, log.base_index + 1 + len(indexes)))
    if not flags & 1:
        first = log.base_index
        assert tuple(log.entries) == _whole_entries()[first : first + len(log.entries)]
    wal, again = recover(disk.kill())
    wal.close()
    assert again.entries == log.entries
    assert again.hard_state == log.hard_state


def wal_seeds() -> list[bytes]:
    def edit(segment: int, position: int, action: int, piece: bytes) -> bytes:
        return bytes((segment,)) + position.to_bytes(2, "little") + bytes((action,)) + some(piece)

    edits = [
        b"",
        edit(0, 300, 2, b"\xff"),
        edit(2, 1400, 1, b"z" * 400),
        edit(2, 1500, 0, b""),
        edit(1, 16, 2, bytes(150)),
        edit(2, 120, 2, b"\x10\x00\x00\x00") + edit(1, 8, 2, b"\x01"),
    ]
    return [bytes((flags,)) + each for each in edits for flags in (0, 1)]


# ------------------------------------------------------------------- snapshots


_PIECES = [b"abc" * 50, b"", b"x" * 700, b"y"]


@functools.cache
def _whole_snapshot() -> tuple[str, bytes, str]:
    """Name, bytes and content id of a small snapshot."""
    from tests.support.storage.snapshots import write

    disk = CrashingDisk()
    write(disk, 6, _PIECES, chunk_bytes=512)
    store = SnapshotStore(disk)
    (name,) = store.names()
    raw = store.open_raw(name)
    data = raw.read(0, raw.size)
    raw.close()
    return name, data, raw.content_id


def _sign_snapshot(data: bytes) -> bytes:
    """Recompute the checksums and the digest of the whole file."""
    buffer = bytearray(signed(data))
    first = len(buffer) - FOOTER_SIZE
    if first > 0 and buffer[first + 4 : first + 5] == bytes((KIND_FOOTER,)):
        digest = hashlib.blake2b(buffer[:first], digest_size=32).digest()
        buffer[len(buffer) - 32 :] = digest
        sign(buffer, first, len(buffer))
    return bytes(buffer)


def run_snapshot(data: bytes) -> None:
    """An arbitrary snapshot file must be rejected as corrupt, or yield complete chunks."""
    script = Script(data)
    flags, found = script.number(), script.rest()
    if flags & 1:
        found = _sign_snapshot(found)
    name, whole, content_id = _whole_snapshot()
    disk = CrashingDisk()
    SnapshotStore(disk)
    disk.seen[name] = Content(found)
    try:
        reader = SnapshotStore(disk).reader(name)
        pieces = list(reader)
        reader.close()
    except DamagedDataError as error:
        assert error.file
    else:
        assert flags & 1 or found == whole
        assert all(type(piece) is bytes for piece in pieces)
    # Also receive the same bytes from a peer, under the intact snapshot's content id.
    with contextlib.suppress(ProtocolError):
        receiver = SnapshotStore(CrashingDisk()).receiver(content_id, len(found))
        receiver.write(0, found)
        receiver.finish()
        assert flags & 1 or found == whole


def snapshot_seeds() -> list[bytes]:
    return [b"\0" + _whole_snapshot()[1], b"\1" + _whole_snapshot()[1]]


# ------------------------------------------------------------------ encryption

_KEYS = KeyRing([make_key(b"k" * 32)])


def run_encrypted_snapshot(data: bytes) -> None:
    """An arbitrary encrypted snapshot must be rejected, or yield the original contents."""
    script = Script(data)
    flags, found = script.number(), script.rest()
    name, _, _ = _whole_snapshot()
    disk = CrashingDisk(keys=_KEYS)
    disk.seen[name] = Content(signed(found) if flags & 1 else found)
    try:
        reader = SnapshotStore(disk).reader(name)
        pieces = list(reader)
        reader.close()
    except ConfigError, DamagedDataError:
        return
    # The authentication tags catch every change with valid checksums, unless the file is plain.
    assert not isinstance(reader._file, EncryptedFile) or pieces == _PIECES
    keys_in_use(disk)


def encrypted_snapshot_seeds() -> list[bytes]:
    from tests.support.storage.snapshots import write

    disk = CrashingDisk(keys=_KEYS)
    write(disk, 6, _PIECES, chunk_bytes=512)
    whole = bytes(disk.seen[_whole_snapshot()[0]].seen)
    return [bytes((flags,)) + whole for flags in (0, 1)]


def run_data_keys(data: bytes) -> None:
    """An arbitrary key file must yield keys, or an error that reveals no key."""
    try:
        keys, _ = parse_keys("data.keys", data.decode("ascii", "replace"))
    except ConfigError as error:
        (problem,) = error.problems
        assert problem.isprintable()
        assert len(problem) < 150
        return
    assert keys
    assert all(make_key(key.secret) == key for key in keys)


def data_keys_seeds() -> list[bytes]:
    lines = [f"{key.id.hex()} {key.secret.hex()}" for key in map(make_key, (b"a" * 32, b"b" * 32))]
    return [
        "\n".join(words).encode() for words in (lines, ["# two", "", "plain", *lines], lines * 2)
    ]


# -------------------------------------------------------------------- identity


def _identity_bytes(identity: Identity) -> bytes:
    disk = CrashingDisk()
    save_identity(disk, identity)
    return bytes(disk.seen[IDENTITY_NAME].seen)


def run_identity(data: bytes) -> None:
    """An arbitrary identity file must be rejected, or survive a round trip."""
    script = Script(data)
    flags, found = script.number(), script.rest()
    disk = CrashingDisk()
    disk.seen[IDENTITY_NAME] = Content(signed(found) if flags & 1 else found)
    try:
        identity = load_identity(disk, node_id="n1")
    except DamagedDataError, IdentityRefusedError:
        return
    assert identity is not None
    save_identity(disk, identity)
    assert load_identity(disk, node_id="n1") == identity


def identity_seeds() -> list[bytes]:
    mine = _identity_bytes(
        Identity(cluster_id="c" * 32, node_id="n1", disk_id="d" * 32, admitted=True)
    )
    other = _identity_bytes(Identity(cluster_id="", node_id="n2", disk_id=""))
    change = Readdressing("a" * 32, (("n1", "a:1", "a:2"),))
    moved = _identity_bytes(Identity(cluster_id="", node_id="n1", disk_id="", readdressing=change))
    old = _identity_bytes(Identity(cluster_id="", node_id="n1", disk_id="e", first_disk_id="d"))
    return [bytes((flags,)) + data for flags in (0, 1) for data in (mine, other, moved, old)]


def run_floors(data: bytes) -> None:
    """Arbitrary floors, in a file or in a frame, must be rejected, or survive a round trip."""
    disk = CrashingDisk()
    disk.seen[FLOORS_NAME] = Content(signed(data))
    found = [load_floors(disk)[1]]
    with contextlib.suppress(ProtocolError):
        found.append(decode_report(data).floors)
    for floors in found:
        disk = CrashingDisk()
        save_floors(disk, 1, floors)
        assert load_floors(disk) == (1, floors)


def floors_seeds() -> list[bytes]:
    disk = CrashingDisk()
    save_floors(disk, 2, {"d" * 32: (2, 300)})
    return [bytes(disk.seen[FLOORS_NAME].seen).rstrip(b"\0"), b"\x93\xa1e\xc3\x81\xa1d\x92\x01\x05"]


# ---------------------------------------------------------------------- config

_SEPARATOR = b"\0"


def run_config(data: bytes) -> None:
    """Arbitrary config text and flags must yield settings, or printable errors."""
    file, *flags = data.split(_SEPARATOR)
    try:
        loaded = parse_config(
            file.decode("utf-8", "replace"),
            source="node.toml",
            overrides=[flag.decode("utf-8", "replace") for flag in flags],
        )
    except ConfigError as error:
        assert error.problems
        for problem in error.problems:
            assert problem.isprintable(), problem
        return
    config = loaded.config
    assert len({value.key for value in loaded.values}) == len(loaded.values)
    text = render_node_config(
        node_id=config.node.id,
        data_dir=config.node.data_dir,
        listen=config.listen,
        members=config.members,
        peer_secret_file=config.security.peer_secret_file,
    )
    again = parse_config(text, source="again").config
    assert (again.node, again.listen, again.members) == (config.node, config.listen, config.members)
    assert again.security == config.security


def config_seeds() -> list[bytes]:
    members = local_members(3)
    text = render_node_config(
        node_id="n1",
        data_dir="data/n1",
        listen=ListenConfig(client=members[0].client, peer=members[0].peer, admin="127.0.0.1:7201"),
        members=members,
        peer_secret_file="data/peer.secret",
    ).encode()
    return [
        text,
        text + b"[limits]\nclients_max = 10\n[log]\nlevel = 'debug'\n",
        text + _SEPARATOR + b"timing.heartbeat_ms=60" + _SEPARATOR + b"listen.client=[::1]:9",
        b"[node]\nid = 5\n[timings]\nheartbeat_ms = 1\n" + _SEPARATOR + b"members=[]",
    ]


def run_rdb(data: bytes) -> None:
    """An arbitrary RDB file must be rejected, or yield keys that are parsed or rejected."""
    with contextlib.suppress(RaftKvError):
        for _, group in RdbFile(BytesIO(data)).groups():
            for record in group:
                with contextlib.suppress(ProtocolError):
                    list(parts_of(record))


def rdb_seeds() -> list[bytes]:
    return [EVERYTHING, file_of(database(0, entry(b"k", string(b"v"), 5)))]


def run_aof(data: bytes) -> None:
    """An arbitrary append-only file must be rejected, or yield keys."""
    log = AppendOnlyLog(now_ms=1 << 40)
    with contextlib.suppress(RaftKvError):
        log.read(BufferedReader(BytesIO(data)))
        list(log.groups())


def aof_seeds() -> list[bytes]:
    commands = log_of(
        "#TS:1", "SELECT 3", "MULTI", "SET k 1 PXAT 5", "INCR k", "EXEC", "COPY k c DB 1",
        "HPEXPIREAT hash 9 FIELDS 1 g", "MSETEX 1 a b EX 9", "XADD s IDMP p i 1-1 f v",
        "XACKDEL s g IDS 1 1-1", "SWAPDB 1 2", "MOVE used 0",
    )  # fmt: skip
    return [commands, EVERYTHING + commands]


def run_kv_dump(data: bytes) -> None:
    """An arbitrary dump must be rejected with a position, or yield keys and resume positions."""
    for maker in get_args(Maker):
        places: list[int] = []
        with contextlib.suppress(RaftKvError):
            places += [place for place, _ in _dump(data, maker, 0).groups()]
        for place in places[:3]:
            with contextlib.suppress(RaftKvError):
                list(_dump(data, maker, place).groups())


def _dump(data: bytes, maker: Maker, offset: int) -> DumpFile:
    stream = BytesIO(data)
    stream.seek(offset)
    return DumpFile(stream, maker=maker, encoding="utf-8", offset=offset, is_inside=offset > 0)


def kv_dump_seeds() -> list[bytes]:
    return [dump.encode() for _, dump, _ in DUMPS.values()]


TARGETS = {
    "wal": Target(run_wal, wal_seeds),
    "snapshot": Target(run_snapshot, snapshot_seeds),
    "encrypted snapshot": Target(run_encrypted_snapshot, encrypted_snapshot_seeds),
    "data keys": Target(run_data_keys, data_keys_seeds),
    "floors": Target(run_floors, floors_seeds),
    "identity": Target(run_identity, identity_seeds),
    "config": Target(run_config, config_seeds),
    "rdb": Target(run_rdb, rdb_seeds),
    "aof": Target(run_aof, aof_seeds),
    "kv-dump": Target(run_kv_dump, kv_dump_seeds),
}
