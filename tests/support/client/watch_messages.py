"""The state machine of a client's watch, and server messages to feed it."""

from __future__ import annotations

from typing import Any

from raftkv.client.served_cluster import ServedCluster
from raftkv.client.topology import Route
from raftkv.client.watching import WatchState

HELLO = b"%1\r\n+proto\r\n:3\r\n"

SLOTS = b"*0\r\n"

# The reply to the question that begins each connection.
CLUSTER_ID = b"$32\r\n" + b"ab" * 16 + b"\r\n"

NODES = ("a:1", "b:2", "c:3")


def watching(*, decode: bool = False, **wish: Any) -> WatchState[Any]:
    wish = {"key": None, "prefix": "", "from_revision": None, "prev": False} | wish
    route = Route(NODES)
    route.served = ServedCluster("ab" * 16)
    core: WatchState[Any] = WatchState(
        route, **wish, decode=decode, reach_s_max=10.0, rand=lambda: 0.0
    )
    core.begin(0.0)
    return core


def accepted(revision: int) -> bytes:
    return HELLO + SLOTS + b"%%2\r\n$5\r\nwatch\r\n:1\r\n$8\r\nrevision\r\n:%d\r\n" % revision


def events(revision: int, *keys: bytes) -> bytes:
    body = b"".join(
        b"*8\r\n$3\r\nput\r\n$%d\r\n%b\r\n$6\r\nstring\r\n$1\r\nv\r\n:0\r\n:1\r\n:2\r\n_\r\n"
        % (len(key), key)
        for key in keys
    )
    head = b">5\r\n$8\r\nkv-watch\r\n:1\r\n$6\r\nevents\r\n:%d\r\n*%d\r\n" % (revision, len(keys))
    return head + body


def progress(revision: int) -> bytes:
    return b">4\r\n$8\r\nkv-watch\r\n:1\r\n$8\r\nprogress\r\n:%d\r\n" % revision
