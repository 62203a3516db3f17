"""Each kind of state that earlier commands can leave on a node, apart from large values.

A request is written as a line, in which `{n}` stands for the number of one thing.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from itertools import batched
from typing import NamedTuple

from tests.support.growth.bench import Bench, Request
from tests.support.growth.wide import widened
from tests.support.server.harness import Client

VECTOR = struct.pack("<2f", 1, 2)
INDEX = (
    "FT.CREATE i ON HASH PREFIX 1 doc: SCHEMA f TAG t TEXT "
    "v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
)
_PIPELINED = 500
_LIBRARY = "#!lua name=l{n}\nredis.register_function([[f{n}]], function() end)"
_FLUSHES = "FLUSHDB FLUSHALL"
_ENDING_WATCHES = f"RESET KV|UNWATCH {_FLUSHES}"
# They read the node's status, which describes every index.
_STATUS = "INFO ROLE LASTSAVE BGSAVE CONFIG|RESETSTAT MEMORY|STATS MEMORY|DOCTOR"


class Scene(NamedTuple):
    """Many things of one kind.

    Attributes:
        size: How many there are in the smaller of the two runs.
        count: Tells how many are left, which shows that no command has removed them unnoticed.
        first: The requests that precede all others.
        shared: The requests that create one thing for the whole node.
        others: The requests of a connection that is opened for each thing.
        own: The request with which the measured connection creates one thing for itself, or a
            wide one that creates them all.
        login: What the measured connection sends first.
        linear: The commands whose job grows with the number of things.
        ended_by: The commands after which the scene must be built again.
        products: Wide requests that must cost no more than their size plus the number of things.
    """

    size: int
    count: Callable[[Bench, Client], int]
    first: tuple[str, ...] = ()
    shared: tuple[Request, ...] = ()
    others: tuple[str, ...] = ()
    own: str = ""
    login: tuple[str, ...] = ()
    linear: str = ""
    ended_by: str = ""
    products: tuple[str, ...] = ()

    def build(self, bench: Bench, size: int) -> None:
        """Create what does not belong to the measured connection."""
        bench.load(*self.first)
        for numbers in batched(range(size), _PIPELINED, strict=False):
            bench.load(*(_numbered(one, n) for n in numbers for one in self.shared))
        for n in range(size if self.others else 0):
            client = bench.connect()
            for line in self.others:
                client.send(line.format(n=n))
            bench.settle(1)
        bench.settle(3000)

    def connect(self, bench: Bench, size: int) -> Client:
        """Return a connection to measure."""
        client = bench.connect()
        bench.load("HELLO 3", *self.login, client=client)
        if "<" in self.own:
            bench.load(widened(self.own, size), client=client)
        elif self.own:
            for numbers in batched(range(size), _PIPELINED, strict=False):
                bench.load(*(self.own.format(n=n) for n in numbers), client=client)
        return client


def _numbered(request: Request, n: int) -> Request:
    if isinstance(request, str):
        return request.format(n=n)
    return [word.replace(b"{n}", b"%d" % n) for word in request]


def _field(request: str, name: str) -> Callable[[Bench, Client], int]:
    """Count by the largest value of a field of INFO or CLIENT LIST."""
    pattern = re.compile(rb"\b%b[:=](\d+)" % name.encode())
    return lambda bench, _: max(map(int, pattern.findall(bench.load(request)[0])), default=0)


def _length(request: str) -> Callable[[Bench, Client], int]:
    return lambda bench, _: len(bench.load(request)[0])


def _number(request: str) -> Callable[[Bench, Client], int]:
    return lambda bench, _: bench.load(request)[0]


def _prefixes(bench: Bench, client: Client) -> int:
    return len(bench.load("CLIENT TRACKINGINFO", client=client)[0][b"prefixes"])


def _tracked_keys(_: Bench, client: Client) -> int:
    return len(client.node.service.push.tracking._readers)


def _scripts(bench: Bench, _: Client) -> int:
    return len(bench.store.scripts.loaded)


def _crowd(*others: str, field: str, linear: str = "", **more) -> Scene:
    # A change of the users is checked against every connection.
    linear += " CLIENT|LIST CLIENT|KILL MONITOR ACL|SETUSER ACL|DELUSER"
    return Scene(300, _field("INFO", field), others=others, linear=linear, **more)


SCENES = {
    "keys": Scene(
        1000,
        _number("DBSIZE"),
        shared=("SET k:x{n} v",),
        ended_by=_FLUSHES,
    ),
    "expiring keys": Scene(
        1000,
        _number("DBSIZE"),
        shared=("SET k:x{n} v EX 9{n}000",),
        ended_by=_FLUSHES,
    ),
    "keys of another database": Scene(
        1000,
        _number("KV DBSIZE 7"),
        shared=("SET x{n} v", "MOVE x{n} 7"),
        ended_by="FLUSHALL",
    ),
    "own channels": Scene(
        1000,
        _field("CLIENT LIST", "sub"),
        own="SUBSCRIBE <c{n}>",
        linear="RESET UNSUBSCRIBE PUBSUB|CHANNELS",
        products=("SUBSCRIBE <d{n}>", "UNSUBSCRIBE <c{n}>", "PUBSUB NUMSUB <c{n}>"),
    ),
    "own shard channels": Scene(
        1000,
        _field("CLIENT LIST", "ssub"),
        own="SSUBSCRIBE <c{n}>",
        linear="RESET SUNSUBSCRIBE PUBSUB|SHARDCHANNELS",
    ),
    "own patterns": Scene(
        500,
        _field("CLIENT LIST", "psub"),
        own="PSUBSCRIBE <c{n}*>",
        linear="RESET PUNSUBSCRIBE PUBLISH",
        products=("PSUBSCRIBE <d{n}*>", "PUNSUBSCRIBE <c{n}*>"),
    ),
    "own watches": Scene(
        300,
        _field("INFO", "kv_watches"),
        own="KV WATCH KEY w{n}",
        linear=_ENDING_WATCHES,
        ended_by=_FLUSHES,
        products=("KV UNWATCH <1{n}>", "KV PROGRESS <1{n}>", "MSET <w{n} v>"),
    ),
    "own watches of prefixes": Scene(
        300,
        _field("INFO", "kv_watches"),
        own="KV WATCH PREFIX w{n}:",
        linear=_ENDING_WATCHES,
        ended_by=_FLUSHES,
        products=("MSET <w{n}: v>",),
    ),
    "own watched keys": Scene(
        1000,
        _field("CLIENT LIST", "watch"),
        own="WATCH <w{n}>",
        linear="EXEC DISCARD UNWATCH RESET",
        products=("WATCH <x{n}>",),
    ),
    "own tracked prefixes": Scene(
        300,
        _prefixes,
        own="CLIENT TRACKING ON BCAST <PREFIX p{n}:>",
        # Each new prefix is compared with the others, which the limit on prefixes allows for.
        linear="RESET CLIENT|TRACKING",
        products=("CLIENT TRACKING ON BCAST <PREFIX q{n}:>", "MSET <p{n}: v>"),
    ),
    "own tracked keys": Scene(
        1000,
        _tracked_keys,
        login=("CLIENT TRACKING ON",),
        own="MGET <t{n}>",
        ended_by=_FLUSHES,
        products=("MSET <t{n} v>", "MGET <u{n}>"),
    ),
    "connections": _crowd(
        "CLIENT SETNAME c{n}",
        field="connected_clients",
        products=("CLIENT LIST ID <1{n}>", "CLIENT KILL <TYPE normal> ID 999999999"),
    ),
    "subscribers": _crowd("SUBSCRIBE c", field="pubsub_clients", ended_by="CLIENT|KILL"),
    "watchers": _crowd(
        "KV WATCH KEY w", field="kv_watches", linear=_FLUSHES, ended_by=f"CLIENT|KILL {_FLUSHES}"
    ),
    "tracking clients": _crowd(
        "HELLO 3",
        "CLIENT TRACKING ON BCAST PREFIX p{n}:",
        field="tracking_clients",
        linear=_FLUSHES,
    ),
    "clients blocked on one key": _crowd(
        "BLPOP b 0", field="blocked_clients", products=("RPUSH b <{n}>",)
    ),
    "clients blocked on many keys": _crowd(
        "BLPOP b{n} 0", field="blocked_clients", linear=_FLUSHES, products=("MSET <b{n} v>",)
    ),
    "scripts": Scene(
        1000,
        _scripts,
        shared=("SCRIPT LOAD return({n})",),
        ended_by="SCRIPT|FLUSH",
        products=("SCRIPT EXISTS <{n:040}>",),
    ),
    "libraries": Scene(
        50,
        _length("FUNCTION LIST"),
        shared=((b"FUNCTION", b"LOAD", _LIBRARY.encode()),),
        linear="FUNCTION|FLUSH FUNCTION|RESTORE FUNCTION|LIST",
        ended_by="FUNCTION|FLUSH FUNCTION|RESTORE",
    ),
    "users": Scene(
        500,
        _length("ACL USERS"),
        shared=("ACL SETUSER u{n} on nopass ~* &* +@all -lolwut",),
        login=("AUTH u0 any",),
        # A change copies the table of users, whose size is limited.
        linear="ACL|SETUSER ACL|DELUSER",
        products=("ACL DELUSER <u1{n}>",),
    ),
    "leases": Scene(
        1000,
        _field("INFO", "raft_leases"),
        shared=("KV LEASE GRANT 9000000",),
    ),
    "keys of one lease": Scene(
        900,
        _number("DBSIZE"),
        first=("KV LEASE GRANT 9000000 ID 1",),
        shared=("KV SET x{n} v LEASE 1",),
        ended_by=_FLUSHES,
        products=("DEL <x{n}>",),
    ),
    "sessions": Scene(
        500,
        _length("KV SESSION LIST"),
        shared=("KV SESSION OPEN TTL 9000000",),
    ),
    "indexed documents": Scene(
        300,
        _number("DBSIZE"),
        first=(INDEX,),
        shared=((b"HSET", b"doc:{n}", b"f", b"f{n}", b"t", b"some w{n}", b"v", VECTOR),),
        # The cursor holds a row for each document, and its deletion frees them in steps.
        linear="FT.DROPINDEX FT.CURSOR|DEL",
        ended_by=f"{_FLUSHES} FT.DROPINDEX",
    ),
    "indexes": Scene(
        50,
        _length("FT._LIST"),
        shared=("FT.CREATE x{n} PREFIX 1 x{n}: SCHEMA f TAG",),
        # A change copies the table of indexes, whose size is limited.
        linear=f"FT.CREATE FT.DROPINDEX FT.ALIASADD FT.ALIASUPDATE FT.ALIASDEL "
        f"{_FLUSHES} {_STATUS}",
        ended_by=_FLUSHES,
    ),
}
