"""Reads the keys of a running Redis in small steps that do not stall its other clients.

One connection scans each database in turn: a SCAN page, then the sizes of its keys, then their
dumps, in batches of at most about a megabyte or a single value. Keys that exist throughout are
copied; keys created or deleted meanwhile may or may not be.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from zlib import crc32

from raftkv import Client
from raftkv.client._sync.connection import Connection, open_connection
from raftkv.client.protocol import (
    LONE_WORD,
    credentials_in,
    encode_arguments,
    encode_request,
    named_database,
    parse_addresses,
    parse_parameters,
    uses_tls_urls,
)
from raftkv.client.retry_policy import ExchangeStatus
from raftkv.errors import RaftKvError, RequestError
from raftkv.kv.rdb.dump_restore import FOOTER_BYTES, is_of_valkey
from raftkv.kv.rdb.reader import RdbReader, read_string
from raftkv.migrate.indexes import SYNONYMS, Indexes, about, read_indexes
from raftkv.migrate.redis_records import (
    BATCH_BYTES,
    BATCH_KEYS,
    Command,
    LeftOut,
    Record,
    wanted_databases,
)

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

_CONNECT_S_MAX: Final = 10.0
# The server may be busy with slow commands of other clients.
_REPLY_S_MAX: Final = 120.0
# Assumed size of a key if MEMORY USAGE fails.
_UNKNOWN_BYTES: Final = 64 * 1024
# PTTL's reply for a key without expiry.
_NO_DEADLINE: Final = -1
# A resume offset is the SCAN cursor, followed by this many bits that identify server and database.
_NAME_BITS: Final = 32
# Limit: databases that are tried one by one if INFO is not permitted.
_DATABASES_MAX: Final = 1024
_FORBIDDEN: Final = "keys that the user of the source may not read"
_NOT_IN_INFO: Final = (
    "aliases, PHONETIC and TEMPORARY, if a search index has them: only an RDB file shows these"
)


class UnreachableError(RaftKvError):
    """No connection to the server can be opened."""


class RedisAddress(NamedTuple):
    """Address and credentials of a Redis server.

    Attributes:
        place: `host:port`.
        user: User name, or empty.
        password: Password, or empty.
        database: None if the URL selects none.
        files: CA, certificate and key files; None without TLS.
    """

    place: str
    user: str
    password: str
    database: int | None
    files: Mapping[str, str] | None = None

    def tls(self) -> Tls | None:
        """Return the TLS settings, or None.

        Raises:
            ValueError: A file is missing or invalid.
        """
        if self.files is None:
            return None
        from raftkv.client.tls import Tls

        return Tls(**self.files)


def is_address(text: str) -> bool:
    """Whether `text` is a URL rather than a file name."""
    return re.match(r"[A-Za-z][\w+.-]*://", text) is not None


def parse_address(text: str, warn: Callable[[str], None]) -> RedisAddress:
    """Parse a URL as the client does, and call `warn` for each unknown parameter.

    As in redis-cli, the password defaults to REDISCLI_AUTH, because other users can see
    command-line arguments.

    Raises:
        ValueError: The URL is invalid.
    """
    urls = [text]
    (place,) = parse_addresses(urls, allows_database=True)
    user, password = credentials_in(urls)
    password = password or os.environ.get("REDISCLI_AUTH", "")
    if user and not password:
        warn(LONE_WORD)
    database = named_database(urls).strip("/")
    if database and not database.isdecimal():
        raise ValueError(f"the database in a URL must be a number, got {database!r}")
    files, ignored = parse_parameters(urls)
    for warning in ignored:
        warn(warning)
    tls_files = files if uses_tls_urls(urls) else None
    return RedisAddress(place, user, password, int(database) if database else None, tls_files)


class RedisSource:
    """An `ImportSource` that reads one or all databases of a running Redis.

    Attributes:
        left_out: What the server contains but is not imported.
        libraries: Source code of its function libraries.
        database: The database that is read, or None for all.
        key_count: Number of keys at the start.
        is_part: The server is a Redis Cluster node, and so holds only some of the keys.
    """

    def __init__(
        self, address: RedisAddress, *, offset: int = 0, database: int | None = None
    ) -> None:
        """Connect to the server.

        Args:
            address: Address and credentials.
            offset: 0, or a resume offset from an earlier run.
            database: Database to read, or None for all.

        Raises:
            RaftKvError: The server is unreachable or rejects the login, does not have its data
                yet, or `offset` belongs to another server.
        """
        self.left_out = LeftOut(one_database=database is not None)
        self.database = database
        self._place = address.place
        self._databases: list[int] = []
        try:
            self._connection: Connection = open_connection(
                address.place, connect_s_max=_CONNECT_S_MAX, tls=address.tls()
            )
        except OSError as error:
            raise UnreachableError(f"{address.place}: {error.strerror or error}") from None
        except ValueError as error:
            raise RaftKvError(str(error)) from None
        try:
            if address.password:
                user = (address.user,) if address.user else ()
                self.execute("AUTH", *user, address.password)
            self._selected = 0
            self._select(database or 0)
            self._read_info(database)
            self.libraries = self._read_libraries()
            self.indexes = None if database else self._read_indexes()
            self._begin_at(offset, database)
        except BaseException:
            self.close()
            raise

    def _begin_at(self, offset: int, database: int | None) -> None:
        """Restore the database and cursor from a resume offset.

        Raises:
            RaftKvError: The offset belongs to another server process.
        """
        self._offset = offset
        self._cursor = offset >> _NAME_BITS
        if not offset:
            return
        name = offset & (1 << _NAME_BITS) - 1
        possible = wanted_databases(database)
        reached = next((one for one in possible if self._name_of(one) == name), None)
        if reached is None:
            raise RaftKvError(
                f"{self._place} was restarted, or --offset {offset} belongs to another server; "
                "start over without --offset"
            )
        self._databases = [reached, *(one for one in self._databases if one > reached)]

    def close(self) -> None:
        self._connection.close()

    def is_reached_by(self, client: Client[bytes], addresses: Sequence[str]) -> bool:
        """Whether this is the cluster of a client with these addresses, as far as INFO tells."""
        if self._place in addresses:
            return True
        (reply,) = client.pipeline().command("INFO", "replication").execute(raise_first=False)
        line = f"master_replid:{self._replication_id}".encode()
        return isinstance(reply, bytes) and line in reply.splitlines()

    def _read_info(self, database: int | None) -> None:
        """Read the run id, cluster mode and key counts, and check that the data is complete."""
        info = self._info()
        self._run_id = info.get("run_id")
        self._replication_id = info.get("master_replid")
        counts = {
            int(name[2:]): int(text[5:].partition(",")[0])
            for name, text in info.items()
            if name.startswith("db") and name[2:].isdecimal() and text.startswith("keys=")
        }
        if not info:
            info, counts = self._hello(), self._count_keys(database)
        # A raftkv node also reports cluster mode and a role, but answers for all keys.
        self._is_redis = is_redis = "raftkv_version" not in info
        self.is_part = is_redis and info.get("cluster_enabled") == "1"
        if is_redis:
            self._check_role(info, has_keys=any(counts.values()))
        wanted = wanted_databases(database)
        self.left_out.databases.update({
            one: count for one, count in counts.items() if count and one not in wanted
        })  # fmt: skip
        self.key_count = sum(counts.get(one, 0) for one in wanted)
        self._databases = [one for one in wanted if one in counts or one == database]

    def _info(self) -> dict[str, str]:
        """Return the fields of INFO; empty if the command is not available."""
        (reply,) = self.execute_all([("INFO",)])
        if _is_forbidden(reply) or _is_unknown(reply):
            return {}
        lines = self._checked("INFO", reply).decode(errors="replace").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def _hello(self) -> dict[str, str]:
        """Return the INFO fields that can be derived from HELLO, which every user may send."""
        (reply,) = self.execute_all([("HELLO",)])
        if isinstance(reply, list):
            reply = dict(zip(reply[::2], reply[1::2], strict=False))
        if not isinstance(reply, dict):
            return {}
        return {
            "role": "slave" if reply.get(b"role") == b"replica" else "master",
            "cluster_enabled": "1" if reply.get(b"mode") == b"cluster" else "0",
        }

    def _count_keys(self, database: int | None) -> dict[int, int]:
        """Count the keys of the requested databases without INFO."""
        counts: dict[int, int] = {}
        for one in range(_DATABASES_MAX) if database is None else (database,):
            if one != self._selected:
                (reply,) = self.execute_all([("SELECT", one)])
                if _is_forbidden(reply):
                    self.left_out.hides_databases = True
                    self.left_out.refused.append(
                        "databases other than 0, if there are any: the user needs +select, or "
                        "use --db 0"
                    )
                if isinstance(reply, RequestError):
                    break
                self._selected = one
            counts[one] = self.execute("DBSIZE")
        return counts

    def _check_role(self, info: Mapping[str, str], *, has_keys: bool) -> None:
        """Reject a server whose dataset is incomplete, and report a replica that may be stale."""
        if "sentinel" in (info.get("redis_mode"), info.get("server_mode")):
            raise RaftKvError(f"{self._place} is a Sentinel and has no keys; import its master")
        if info.get("loading") == "1":
            raise RaftKvError(f"{self._place} is still loading its data; try again later")
        link = info.get("master_link_status")
        if info.get("role") != "slave" or link == "up":
            return
        was_linked = info.get("master_link_down_since_seconds") != "-1"
        if not has_keys or not was_linked or info.get("master_sync_in_progress") == "1":
            raise RaftKvError(
                f"{self._place} is a replica that has not synchronized with its master, so nothing "
                "was imported; import the master, or send REPLICAOF NO ONE to accept this data"
            )
        state = "is down" if link else "cannot be checked without +info"
        self.left_out.refused.append(
            f"recent writes, if there are any: {self._place} is a replica whose link {state}"
        )

    def _name_of(self, database: int) -> int:
        """Hash the server's run id and the database, to tie a resume offset to that process."""
        return crc32(f"{self._run_id} {database}".encode())

    def _read_libraries(self) -> list[bytes]:
        (payload,) = self.execute_all([("FUNCTION", "DUMP")])
        if isinstance(payload, RequestError):
            if not (_is_unknown(payload) or self.left_out.one_database):
                self.left_out.hides_libraries = True
                self.left_out.refused.append(f"libraries of functions, if there are any: {payload}")
            return []
        reader = RdbReader(payload[:-FOOTER_BYTES], bytes_max=1 << 62, items_max=1)
        libraries: list[bytes] = []
        while reader.position < len(payload) - FOOTER_BYTES:
            reader.take(1)
            libraries.append(read_string(reader))
        return libraries

    def _read_indexes(self) -> Indexes | None:
        def send(command: Command) -> Any:
            return self.execute_all([command])[0]

        self._select(0)
        try:
            indexes = read_indexes(send)
        except RequestError as error:
            info = send((b"INFO", b"modules"))
            if isinstance(info, bytes) and b"search_number_of_indexes:0" in info:
                return {}
            self.left_out.refused.append(f"search indexes, if there are any: {error}")
            return None
        if indexes and self._is_redis:
            self.left_out.notes.append(_NOT_IN_INFO)
            for name in indexes:
                synonyms = send((b"FT.SYNDUMP", name))
                if _is_forbidden(synonyms):
                    self.left_out.refused.append(about(name, f"its synonyms, if any: {synonyms}"))
                elif synonyms and not isinstance(synonyms, RequestError):
                    indexes[name] = SYNONYMS
        return indexes

    def visible_slots(self) -> set[int] | None:
        """Return the hash slots of which a scan finds every key; None for all.

        If that is unknown, the set is empty and `left_out` says why.
        """
        # A raftkv node hides keys from a restricted user's SCAN, and then refuses RANDOMKEY.
        if _is_key_forbidden(self.execute_all([("RANDOMKEY",)])[0]):
            self.left_out.refused.append(f"{_FORBIDDEN}, if there are any")
            return set()
        if not self.is_part:
            return None
        (nodes,) = self.execute_all([("CLUSTER", "NODES")])
        if isinstance(nodes, RequestError):
            self.left_out.refused.append(f"keys that {self._place} lacks in its slots: {nodes}")
            return set()
        return _own_slots(nodes)

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        place = self._offset
        for number, database in enumerate(self._databases):
            self._select(database)
            name = self._name_of(database)
            if number and self._is_resumable:
                place = name
                yield place, []
            while True:
                cursor, found = self.execute("SCAN", self._cursor, "COUNT", BATCH_KEYS)
                for keys in self._batches(list(dict.fromkeys(found))):
                    yield place, self._dumps(keys, database)
                self._cursor = int(cursor)
                if not self._cursor:
                    break
                if self._is_resumable:
                    place = self._cursor << _NAME_BITS | name
                yield place, []

    @property
    def _is_resumable(self) -> bool:
        """Whether the resume offset may advance.

        It stays before the first key that was left out, so that a resumed import reports that key
        too. Without a run id, a restart that invalidates the cursor would go unnoticed.
        """
        return self._run_id is not None and not self.left_out.keys

    def _select(self, database: int) -> None:
        # Some servers and proxies that have only database 0 reject SELECT.
        if database != self._selected:
            self.execute("SELECT", database)
            self._selected = database

    def _batches(self, keys: Sequence[bytes]) -> Iterator[list[bytes]]:
        """Group keys into batches whose dumps fit `BATCH_BYTES`."""
        sizes = self.execute_all([("MEMORY", "USAGE", key) for key in keys])
        group: list[bytes] = []
        total = 0
        for key, size in zip(keys, sizes, strict=True):
            if size is None:
                continue  # The key no longer exists.
            taken = size if isinstance(size, int) else _UNKNOWN_BYTES
            if group and total + taken > BATCH_BYTES:
                yield group
                group, total = [], 0
            group.append(key)
            total += taken
        if group:
            yield group

    def _dumps(self, keys: Sequence[bytes], database: int) -> list[Record]:
        requests: list[tuple[Any, ...]] = [("TIME",)]
        for key in keys:
            requests += (("PTTL", key), ("DUMP", key))
        clock, *replies = self.execute_all(requests)
        if isinstance(clock, RequestError):
            # TIME is not among the commands of +@read.
            now_ms = time.time_ns() // 1_000_000
        else:
            now_ms = int(clock[0]) * 1000 + int(clock[1]) // 1000
        records: list[Record] = []
        for key, ttl_ms, payload in zip(keys, replies[::2], replies[1::2], strict=True):
            if _is_key_forbidden(payload):
                self.left_out.skip(database, key, _FORBIDDEN)
                continue
            for reply in (ttl_ms, payload):
                if isinstance(reply, RequestError):
                    raise RaftKvError(f"{self._place}: cannot read key {key!r:.200}: {reply}")
            if payload is None:
                continue
            expires_at_ms = 0 if ttl_ms == _NO_DEADLINE else now_ms + max(ttl_ms, 0)
            found = Record(key, payload[:-FOOTER_BYTES], expires_at_ms, database)
            if record := self.left_out.supported(found, of_valkey=is_of_valkey(payload)):
                records.append(record)
        return records

    def execute(self, *args: Any) -> Any:
        return self._checked(args[0], self.execute_all([args])[0])

    def _checked(self, name: str, reply: Any) -> Any:
        if isinstance(reply, RequestError):
            raise RaftKvError(f"{self._place}: {name}: {reply}")
        return reply

    def execute_all(self, requests: Sequence[Sequence[Any]]) -> list[Any]:
        """Send requests as a pipeline, and return a reply or an error for each."""
        if not requests:
            return []
        payload = b"".join(encode_request(encode_arguments(args)) for args in requests)
        exchanged = self._connection.exchange(payload, len(requests), reply_s_max=_REPLY_S_MAX)
        if exchanged.fate != ExchangeStatus.COMPLETE:
            raise RaftKvError(f"source Redis: {exchanged.detail}")
        return list(exchanged.replies)


def _is_forbidden(reply: object) -> bool:
    return isinstance(reply, RequestError) and str(reply).startswith("NOPERM")


def _is_key_forbidden(reply: object) -> bool:
    return _is_forbidden(reply) and "' command" not in str(reply)


def _own_slots(nodes: bytes) -> set[int]:
    """Return the slots of the node that gave this reply to CLUSTER NODES, or of its master."""
    rows = [line.split() for line in nodes.splitlines()]
    owners = {name for row in rows if b"myself" in row[2] for name in (row[0], row[3])}
    # A slot in brackets is being moved, and is also listed under its owner.
    spans = (span.split(b"-") for row in rows if row[0] in owners for span in row[8:])
    return {
        slot
        for span in spans
        if span[0].isdigit()
        for slot in range(int(span[0]), int(span[-1]) + 1)
    }


def _is_unknown(reply: object) -> bool:
    return isinstance(reply, RequestError) and "unknown command" in str(reply).lower()
