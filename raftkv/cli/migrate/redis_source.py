"""Reads the keys of a running Redis in small steps that do not stall its other clients.

One connection scans each database in turn: a SCAN page, then the sizes of its keys, then their
dumps, in batches of at most about a megabyte or a single value. Keys that exist throughout are
copied; keys created or deleted meanwhile may or may not be.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from zlib import crc32

from raftkv.cli.migrate.rdb_convert import VERSION_OF_VALKEY_MIN, to_supported_encoding
from raftkv.cli.migrate.redis_records import (
    BATCH_BYTES,
    BATCH_KEYS,
    UNREADABLE,
    LeftOut,
    Record,
    skip_reason,
)
from raftkv.client._sync.connection import Connection, open_connection
from raftkv.client.protocol import encode_arguments, encode_request
from raftkv.client.retry_policy import ExchangeStatus
from raftkv.errors import ProtocolError, RaftKvError, RequestError
from raftkv.kv.catalog.databases import DATABASES
from raftkv.kv.rdb.reader import Reader, read_string

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

_PORT_DEFAULT: Final = 6379
# Maps redis-py's URL parameters to the parameters of `Tls`.
_FILES: Final = {"ssl_ca_certs": "cacert", "ssl_certfile": "cert", "ssl_keyfile": "key"}
_CONNECT_S_MAX: Final = 10.0
# The server may be busy with slow commands of other clients.
_REPLY_S_MAX: Final = 120.0
# Assumed size of a key if MEMORY USAGE fails.
_UNKNOWN_BYTES: Final = 64 * 1024
# A DUMP payload ends with the RDB version and a checksum.
_FOOTER_BYTES: Final = 10
# PTTL's reply for a key without expiry.
_NO_DEADLINE: Final = -1
# A resume offset is the SCAN cursor, followed by this many bits that identify server and database.
_NAME_BITS: Final = 32


class Address(NamedTuple):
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
    """Whether `text` is a Redis URL rather than a file name."""
    return text.lower().startswith(("redis://", "rediss://"))


def parse_address(text: str) -> Address:
    """Parse `redis://[user:password@]host[:port][/database]`, or rediss:// for TLS.

    TLS files are query parameters, as in redis-py: `?ssl_ca_certs=FILE`. As in redis-cli, the
    password defaults to REDISCLI_AUTH, because other users can see command-line arguments.

    Raises:
        ValueError: The URL is invalid.
    """
    parts = urlsplit(text)
    has_tls = parts.scheme.lower() == "rediss"
    database = parts.path.strip("/")
    query = dict(parse_qsl(parts.query, keep_blank_values=True))
    known: dict[str, str] = _FILES if has_tls else {}
    if (
        not parts.hostname
        or not query.keys() <= known.keys()
        or (database and not database.isdecimal())
    ):
        raise ValueError(
            "a Redis URL must be redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// "
            f"with any of ?{'=FILE&'.join(_FILES)}=FILE"
        )
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    return Address(
        f"{host}:{parts.port or _PORT_DEFAULT}",
        unquote(parts.username or ""),
        unquote(parts.password or "") or os.environ.get("REDISCLI_AUTH", ""),
        int(database) if database else None,
        {known[name]: path for name, path in query.items()} if has_tls else None,
    )


class RedisSource:
    """A `Source` that reads one or all databases of a running Redis.

    Attributes:
        left_out: What the server contains but is not imported.
        libraries: Source code of its function libraries.
        key_count: Number of keys at the start.
        is_part: The server is a Redis Cluster node, and so holds only some of the keys.
    """

    def __init__(self, address: Address, *, offset: int = 0, database: int | None = None) -> None:
        """Connect to the server.

        Args:
            address: Address and credentials.
            offset: 0, or a resume offset from an earlier run.
            database: Database to read, or None for all.

        Raises:
            RaftKvError: The server is unreachable or rejects the login, or `offset` belongs to
                another server.
        """
        self.left_out = LeftOut(one_database=database is not None)
        self._place = address.place
        self._databases: list[int] = []
        try:
            self._connection: Connection = open_connection(
                address.place, connect_s_max=_CONNECT_S_MAX, tls=address.tls()
            )
        except OSError as error:
            raise RaftKvError(f"{address.place}: {error.strerror or error}") from None
        except ValueError as error:
            raise RaftKvError(str(error)) from None
        try:
            if address.password:
                user = (address.user,) if address.user else ()
                self._execute("AUTH", *user, address.password)
            self._selected = 0
            self._select(database or 0)
            self._read_info(database)
            self.libraries = self._read_libraries()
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
        possible = range(DATABASES) if database is None else (database,)
        reached = next((one for one in possible if self._name_of(one) == name), None)
        if reached is None:
            raise RaftKvError(
                f"{self._place} was restarted, or --offset {offset} belongs to another server; "
                "start over without --offset"
            )
        self._databases = [reached, *(one for one in self._databases if one > reached)]

    def close(self) -> None:
        self._connection.close()

    def _read_info(self, database: int | None) -> None:
        """Read the run id, cluster mode and key counts from INFO."""
        info: dict[str, str] = {}
        for section in ("server", "cluster", "keyspace"):
            lines = self._execute("INFO", section).decode(errors="replace").splitlines()
            info.update(line.split(":", 1) for line in lines if ":" in line)
        self._run_id = info.get("run_id")
        # A raftkv node also reports cluster mode, but holds all keys.
        self.is_part = info.get("cluster_enabled") == "1" and "raftkv_version" not in info
        counts = {
            int(name[2:]): int(text[5:].partition(",")[0])
            for name, text in info.items()
            if name.startswith("db") and name[2:].isdecimal() and text.startswith("keys=")
        }
        wanted = range(DATABASES) if database is None else (database,)
        self.left_out.databases.update({
            one: count for one, count in counts.items() if one not in wanted
        })  # fmt: skip
        self.key_count = sum(counts.get(one, 0) for one in wanted)
        self._databases = [one for one in wanted if one in counts or one == database]

    def _name_of(self, database: int) -> int:
        """Hash the run id and database, because a cursor is valid for only one server process."""
        return crc32(f"{self._run_id} {database}".encode())

    def _read_libraries(self) -> list[bytes]:
        (payload,) = self._execute_all([("FUNCTION", "DUMP")])
        if isinstance(payload, RequestError):
            if "unknown command" not in str(payload).lower():
                self.left_out.refused.append(f"libraries of functions, if there are any: {payload}")
            return []
        reader = Reader(payload[:-_FOOTER_BYTES], bytes_max=1 << 62, items_max=1)
        libraries: list[bytes] = []
        while reader.position < len(payload) - _FOOTER_BYTES:
            reader.take(1)
            libraries.append(read_string(reader))
        return libraries

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        place = self._offset
        for number, database in enumerate(self._databases):
            self._select(database)
            name = self._name_of(database)
            if number:
                place = name
                yield place, []
            while True:
                cursor, found = self._execute("SCAN", self._cursor, "COUNT", BATCH_KEYS)
                for keys in self._batches(list(dict.fromkeys(found))):
                    yield place, self._dumps(keys, database)
                self._cursor = int(cursor)
                if not self._cursor:
                    break
                place = self._cursor << _NAME_BITS | name
                yield place, []

    def _select(self, database: int) -> None:
        # Some servers and proxies that have only database 0 reject SELECT.
        if database != self._selected:
            self._execute("SELECT", database)
            self._selected = database

    def _batches(self, keys: Sequence[bytes]) -> Iterator[list[bytes]]:
        """Group keys into batches whose dumps fit `BATCH_BYTES`."""
        sizes = self._execute_all([("MEMORY", "USAGE", key) for key in keys])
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
        time, *replies = self._execute_all(requests)
        records: list[Record] = []
        for key, ttl_ms, payload in zip(keys, replies[::2], replies[1::2], strict=True):
            for reply in (time, ttl_ms, payload):
                if isinstance(reply, RequestError):
                    raise RaftKvError(f"{self._place}: the key {key!r:.200}: {reply}")
            if payload is None:
                continue
            version = int.from_bytes(payload[-_FOOTER_BYTES:][:2], "little")
            value = payload[:-_FOOTER_BYTES]
            try:
                value = to_supported_encoding(value, of_valkey=version >= VERSION_OF_VALKEY_MIN)
                reason = skip_reason(value[0])
            except ProtocolError:
                reason = UNREADABLE
            if reason is not None:
                self.left_out.add(key, reason)
                continue
            now_ms = int(time[0]) * 1000 + int(time[1]) // 1000
            expires_at_ms = 0 if ttl_ms == _NO_DEADLINE else now_ms + max(ttl_ms, 0)
            records.append(Record(key, value, expires_at_ms, database))
        return records

    def _execute(self, *args: Any) -> Any:
        (reply,) = self._execute_all([args])
        if isinstance(reply, RequestError):
            raise RaftKvError(f"{self._place}: {args[0]}: {reply}")
        return reply

    def _execute_all(self, requests: Sequence[Sequence[Any]]) -> list[Any]:
        """Send requests as a pipeline, and return a reply or an error for each."""
        if not requests:
            return []
        payload = b"".join(encode_request(encode_arguments(args)) for args in requests)
        exchanged = self._connection.exchange(payload, len(requests), reply_s_max=_REPLY_S_MAX)
        if exchanged.fate != ExchangeStatus.COMPLETE:
            raise RaftKvError(f"source Redis: {exchanged.detail}")
        return list(exchanged.replies)
