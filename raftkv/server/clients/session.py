"""What a client has set for its connection: plain data, without rules of its own.

Commands change it and the stream of requests reads it. A command like RESET, and one that
gives a connection another user or database, has one place to look at.

Knows neither sockets nor other clients. What is between MULTI and EXEC is in `transactions`.
"""

from __future__ import annotations

from raftkv.config.schema import Config
from raftkv.kv.acl.checker import Judge
from raftkv.kv.acl.users import DEFAULT
from raftkv.server.clients.select_db import SelectedDatabase
from raftkv.types import Index


class Session:
    """The settings of one stream of requests.

    Attributes:
        protocol: RESP version of new replies, 2 or 3.
        name: CLIENT SETNAME.
        library_name: CLIENT SETINFO LIB-NAME.
        library_version: CLIENT SETINFO LIB-VER.
        proxied: The routing is `proxy`, not `redirect`.
        readonly: READONLY was sent: stale reads on a node that does not lead.
        stale_reads: The read level is `stale` or `bounded`: this node's store answers.
        lease_reads: The read level is `lease`.
        bound_ms: How old what a read sees may be, at the level `bounded`.
        floor_index: What must be applied for this node's store to answer.
        is_subscribed: It has subscriptions or watches, and messages may come.
        database: What SELECT has chosen.
        selected: Translates the keys of its requests; None as long as none can need it.
        is_relayed: Another node sent the requests, for a client of its own.
        user: The name of its user.
        user_number: That of the user, which tells him from a later one of the same name.
        is_logged_in: It has proved to be that user; else it is `default`.
        judge: Decides what it may do; None if that is everything. `accounts` sets it.
        is_tls: Its client came over TLS, and can use such addresses only.
        is_page: Its client is a page in a browser, and can go to no other client port.
    """

    __slots__ = (
        "_config",
        "bound_ms",
        "database",
        "floor_index",
        "is_logged_in",
        "is_page",
        "is_relayed",
        "is_subscribed",
        "is_tls",
        "judge",
        "lease_reads",
        "library_name",
        "library_version",
        "name",
        "protocol",
        "proxied",
        "readonly",
        "selected",
        "stale_reads",
        "user",
        "user_number",
    )

    def __init__(self, config: Config) -> None:
        """Start with the routing and the read level of the config."""
        self._config = config
        self.library_name = self.library_version = b""
        self.is_subscribed = self.is_relayed = self.is_tls = self.is_page = False
        self.selected: SelectedDatabase | None = None
        self.judge: Judge | None = None
        self.reset()

    def reset(self) -> None:
        """Go back to the start, as RESET does: the library keeps its name."""
        self.protocol = 2
        self.database = 0
        self.user = DEFAULT
        self.user_number = 0
        self.is_logged_in = False
        self.name = b""
        self.proxied = self.is_page or self._config.writes.on_follower == "proxy"
        self.readonly = False
        self.floor_index = Index(0)
        self.choose_default_reads()

    def choose_default_reads(self) -> None:
        """Let reads from now on be of the level that the config says."""
        reads = self._config.reads
        self.choose_reads(reads.level, reads.staleness_ms_max)

    def choose_reads(self, level: str, bound_ms: int | None = None) -> None:
        """Let reads from now on be of that level; `bound_ms` is for `bounded` only."""
        self.stale_reads = level in ("stale", "bounded")
        self.lease_reads = level == "lease"
        self.bound_ms = bound_ms if level == "bounded" else None

    @property
    def is_restricted(self) -> bool:
        """Whether only the commands of a RESP2 subscriber are taken.

        RESP2 cannot tell a message from a reply.
        """
        return self.is_subscribed and self.protocol == 2


def relayed_session(config: Config, protocol: int) -> Session:
    """Return the session of requests that another node sent.

    The client's read level was settled by the node that it is connected to.
    """
    session = Session(config)
    session.protocol = protocol
    session.is_relayed = True
    session.choose_reads("linearizable")
    return session
