"""Reads the keys of a running Redis, in pieces that do not hold up its other clients.

One connection goes through one database after the other, and asks for one thing at a time: a page
of SCAN, how large its keys are, and then
their dumps, of which one reply brings at most about a megabyte, or one value. A key that comes or
goes meanwhile may be copied or not; one that is there all the time is copied.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from zlib import crc32

from raftkv.cli.migrate.rdb_convert import VERSION_OF_VALKEY_MIN, in_known_form
from raftkv.cli.migrate.redis_records import (
    TOGETHER_BYTES,
    TOGETHER_KEYS,
    UNREADABLE,
    LeftOut,
    Record,
    reason_against,
)
from raftkv.client._sync.connection import Connection, open_connection
from raftkv.client.protocol import encode_arguments, encode_request
from raftkv.client.retry_policy import Fate
from raftkv.errors import ProtocolError, RaftKvError, RequestError
from raftkv.kv.catalog.databases import DATABASES
from raftkv.kv.rdb.reader import Reader, read_string

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

_PORT_DEFAULT: Final = 6379
# How redis-py calls in addresses what `Tls` takes.
_FILES: Final = {"ssl_ca_certs": "cacert", "ssl_certfile": "cert", "ssl_keyfile": "key"}
_CONNECT_S_MAX: Final = 10.0
# A server may be busy for long with what others asked for.
_REPLY_S_MAX: Final = 120.0
# What a key is taken for where the server does not say how large it is.
_UNKNOWN_BYTES: Final = 64 * 1024
# Version and checksum behind the value.
_FOOTER_BYTES: Final = 10
# What TTL says of a key without deadline.
_NO_DEADLINE: Final = -1
# In the number at which an import goes on, what names server and database is below the cursor.
_NAME_BITS: Final = 32


class Address(NamedTuple):
    """Where a Redis is, and how to enter.

    Attributes:
        place: `host:port`.
        user: Its name, or empty.
        password: Or empty.
        database: None if the address names none.
        files: Of CAs, a certificate and its key; None without TLS.
    """

    place: str
    user: str
    password: str
    database: int | None
    files: Mapping[str, str] | None = None

    def tls(self) -> Tls | None:
        """Return whom to trust.

        Raises:
            ValueError: A file is missing or broken.
        """
        if self.files is None:
            return None
        from raftkv.client.tls import Tls

        return Tls(**self.files)


def is_address(text: str) -> bool:
    """Whether a text is an address, not a file."""
    return text.lower().startswith(("redis://", "rediss://"))


def parse_address(text: str) -> Address:
    """Read `redis://[user:password@]host[:port][/database]`, or rediss:// for TLS.

    Files are named behind it as for redis-py: `?ssl_ca_certs=FILE`. A password that is not
    there is taken from REDISCLI_AUTH, as redis-cli does: others can see the words of a command.

    Raises:
        ValueError: It is anything else.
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
            "the address of a Redis is redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// "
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
    """The keys of a running Redis, of one database or of all.

    Attributes:
        left_out: What it has besides.
        libraries: The code of each library of functions that it has.
        key_count: How many keys there were at the beginning.
        is_part: It is a node of a Redis Cluster, and has only a part of the keys.
    """

    def __init__(self, address: Address, *, offset: int = 0, database: int | None = None) -> None:
        """Connect.

        Args:
            address: Where to.
            offset: 0, or what an earlier reading has yielded.
            database: Its number, or None for all.

        Raises:
            RaftKvError: It cannot be reached, or does not let us in; or the offset is of
                another one.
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
                self._ask("AUTH", *user, address.password)
            self._selected = 0
            self._select(database or 0)
            self._read_about(database)
            self.libraries = self._read_libraries()
            self._begin_at(offset, database)
        except BaseException:
            self.close()
            raise

    def _begin_at(self, offset: int, database: int | None) -> None:
        """Find out which database an earlier reading was in.

        Raises:
            RaftKvError: It read another server.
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
                f"{self._place} was restarted, or is another one than that of --offset {offset}; "
                "begin anew without it"
            )
        self._databases = [reached, *(one for one in self._databases if one > reached)]

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def _read_about(self, database: int | None) -> None:
        """Learn what the server says of itself."""
        about: dict[str, str] = {}
        for section in ("server", "cluster", "keyspace"):
            lines = self._ask("INFO", section).decode(errors="replace").splitlines()
            about.update(line.split(":", 1) for line in lines if ":" in line)
        self._run_id = about.get("run_id")
        # A node of ours has all keys, and says that it is of a cluster, too.
        self.is_part = about.get("cluster_enabled") == "1" and "raftkv_version" not in about
        counts = {
            int(name[2:]): int(text[5:].partition(",")[0])
            for name, text in about.items()
            if name.startswith("db") and name[2:].isdecimal() and text.startswith("keys=")
        }
        wanted = range(DATABASES) if database is None else (database,)
        self.left_out.databases.update({
            one: count for one, count in counts.items() if one not in wanted
        })  # fmt: skip
        self.key_count = sum(counts.get(one, 0) for one in wanted)
        self._databases = [one for one in wanted if one in counts or one == database]

    def _name_of(self, database: int) -> int:
        """Return what names a database of this server: cursors mean something to one process."""
        return crc32(f"{self._run_id} {database}".encode())

    def _read_libraries(self) -> list[bytes]:
        (payload,) = self._ask_all([("FUNCTION", "DUMP")])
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
        """See `Source`."""
        place = self._offset
        for number, database in enumerate(self._databases):
            self._select(database)
            name = self._name_of(database)
            if number:
                place = name
                yield place, []
            while True:
                cursor, found = self._ask("SCAN", self._cursor, "COUNT", TOGETHER_KEYS)
                for keys in self._together(list(dict.fromkeys(found))):
                    yield place, self._dumps(keys, database)
                self._cursor = int(cursor)
                if not self._cursor:
                    break
                place = self._cursor << _NAME_BITS | name
                yield place, []

    def _select(self, database: int) -> None:
        # Not every server and proxy that has only database 0 lets it be selected.
        if database != self._selected:
            self._ask("SELECT", database)
            self._selected = database

    def _together(self, keys: Sequence[bytes]) -> Iterator[list[bytes]]:
        """Yield keys whose dumps may come in one reply."""
        sizes = self._ask_all([("MEMORY", "USAGE", key) for key in keys])
        group: list[bytes] = []
        total = 0
        for key, size in zip(keys, sizes, strict=True):
            if size is None:
                continue  # It is gone.
            taken = size if isinstance(size, int) else _UNKNOWN_BYTES
            if group and total + taken > TOGETHER_BYTES:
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
        time, *replies = self._ask_all(requests)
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
                value = in_known_form(value, of_valkey=version >= VERSION_OF_VALKEY_MIN)
                reason = reason_against(value[0])
            except ProtocolError:
                reason = UNREADABLE
            if reason is not None:
                self.left_out.add(key, reason)
                continue
            now_ms = int(time[0]) * 1000 + int(time[1]) // 1000
            expires_at_ms = 0 if ttl_ms == _NO_DEADLINE else now_ms + max(ttl_ms, 0)
            records.append(Record(key, value, expires_at_ms, database))
        return records

    def _ask(self, *words: Any) -> Any:
        (reply,) = self._ask_all([words])
        if isinstance(reply, RequestError):
            raise RaftKvError(f"{self._place}: {words[0]}: {reply}")
        return reply

    def _ask_all(self, requests: Sequence[Sequence[Any]]) -> list[Any]:
        """Send requests in one piece; errors stand in the places of their replies."""
        if not requests:
            return []
        payload = b"".join(encode_request(encode_arguments(words)) for words in requests)
        exchanged = self._connection.exchange(payload, len(requests), reply_s_max=_REPLY_S_MAX)
        if exchanged.fate != Fate.COMPLETE:
            raise RaftKvError(f"the Redis to copy from: {exchanged.detail}")
        return list(exchanged.replies)
