"""Per-connection settings, as plain data.

Command handlers change the settings, and the request pipeline reads them. Keeping them together
gives RESET, AUTH and SELECT one place to update. MULTI state is in `multi`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from raftkv.config.schema import Config
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.users import DEFAULT
from raftkv.server.clients.select_db import SelectedDatabase
from raftkv.types import Index


@dataclass(slots=True)
class UnconfirmedLogin:
    """A provisional login, which must be checked again; see `auth.confirmation`.

    Attributes:
        password: As the client sent it; None if a certificate named the user.
        is_being_checked: The second check has begun.
    """

    password: bytes | None = field(repr=False)
    is_being_checked: bool = False


class ConnectionSettings:
    """The settings of one client connection.

    Attributes:
        protocol: RESP version of new replies, 2 or 3.
        name: CLIENT SETNAME.
        library_name: CLIENT SETINFO LIB-NAME.
        library_version: CLIENT SETINFO LIB-VER.
        is_on_observer: This node is an observer, where the default routing mode is `proxy`.
        proxied: The routing mode is `proxy`, not `redirect`.
        readonly: READONLY was sent, which allows stale reads on a follower.
        stale_reads: The read level is `stale` or `bounded`, so the local store serves reads.
        lease_reads: The read level is `lease`.
        bound_ms: Maximum staleness at the read level `bounded`.
        floor_index: Log index that must be applied before the local store serves a read.
        is_subscribed: The client has subscriptions or watches, so push messages may arrive.
        database: The database chosen by SELECT.
        selected: Translates key names; None until a request may need it.
        is_tracking: CLIENT TRACKING is on.
        is_redirect_target: It receives the invalidations of another connection.
        is_pinned_target: It is such a target, and must not be resumed: on another node, it would
            silently stop receiving them.
        wants_notices: CLIENT MAINT_NOTIFICATIONS is on.
        is_forwarded: The requests were forwarded by another node.
        is_remote: The request is the command of a RAFT ON, which concerns only this node.
        user: The user's name.
        user_number: Distinguishes the user from a later one with the same name.
        is_logged_in: The client has authenticated as `user`; otherwise it acts as `default`.
        password: That of its login, if a gateway has to repeat it on the next leader.
        password_record: The stored hash that its password has matched; empty if its user needed
            none, and None if it has sent none.
        unconfirmed: The login, as long as it is provisional.
        acl_checker: The user's ACL checker, set by `accounts`; None if everything is allowed.
        is_tls: The client connected over TLS, so it can use only TLS addresses.
        is_outside: The client is on another machine, and its port requires no certificate.
        is_page: The client is a browser page, which cannot follow redirects.
        is_standalone: The client sees a single Redis master, so the default routing is `proxy`.
        gateway: Address of the resuming gateway that the client comes through, or empty.
        gateway_deadline_ms: How long a search may wait at that gateway; 0 without a gateway.
        gateway_id: Names that gateway in its heartbeats.
        is_setting_up: That gateway sends only the client's setup, which any node may answer.
        is_absent: Its gateway or its node is silent, so blocking commands pass the client over.
    """

    __slots__ = (
        "_config",
        "acl_checker",
        "bound_ms",
        "database",
        "floor_index",
        "gateway",
        "gateway_deadline_ms",
        "gateway_id",
        "is_absent",
        "is_forwarded",
        "is_logged_in",
        "is_on_observer",
        "is_outside",
        "is_page",
        "is_pinned_target",
        "is_redirect_target",
        "is_remote",
        "is_setting_up",
        "is_standalone",
        "is_subscribed",
        "is_tls",
        "is_tracking",
        "lease_reads",
        "library_name",
        "library_version",
        "name",
        "password",
        "password_record",
        "protocol",
        "proxied",
        "readonly",
        "selected",
        "stale_reads",
        "unconfirmed",
        "user",
        "user_number",
        "wants_notices",
    )

    def __init__(self, config: Config) -> None:
        """Use the configured routing mode and read level."""
        self._config = config
        self.library_name = self.library_version = b""
        self.is_subscribed = self.is_forwarded = self.is_tls = self.is_page = False
        self.is_tracking = self.is_on_observer = self.is_remote = self.is_redirect_target = False
        self.is_standalone = config.clients.redis_mode == "standalone"
        self.gateway = ""
        self.gateway_deadline_ms = 0
        self.gateway_id = b""
        self.is_absent = self.is_setting_up = self.is_pinned_target = self.is_outside = False
        self.selected: SelectedDatabase | None = None
        self.acl_checker: AclChecker | None = None
        self.reset()

    def reset(self) -> None:
        """Restore the defaults, as RESET does; the library name and version are kept."""
        self.protocol = 2
        self.database = 0
        self.user = DEFAULT
        self.user_number = 0
        self.is_logged_in = False
        self.password = b""
        self.password_record: bytes | None = None
        self.unconfirmed: UnconfirmedLogin | None = None
        self.name = b""
        self.proxied = (
            self.is_page
            or self.is_on_observer
            or self.is_standalone
            or self._config.writes.on_follower == "proxy"
        )
        self.readonly = self.wants_notices = False
        self.floor_index = Index(0)
        self.choose_default_reads()

    def choose_default_reads(self) -> None:
        """Switch to the configured default read level."""
        reads = self._config.reads
        self.choose_reads(reads.level, reads.staleness_ms_max)

    def choose_reads(self, level: str, bound_ms: int | None = None) -> None:
        """Set the read level; `bound_ms` applies only to `bounded`."""
        self.stale_reads = level in ("stale", "bounded")
        self.lease_reads = level == "lease"
        self.bound_ms = bound_ms if level == "bounded" else None

    @property
    def needs_certificate(self) -> bool:
        """Whether the port of this connection admits only clients with a certificate."""
        return self.is_tls and self._config.tls.client_certificates == "required"

    @property
    def is_restricted(self) -> bool:
        """Whether the client is a RESP2 subscriber, limited to subscription commands.

        RESP2 cannot distinguish a push message from a reply.
        """
        return self.is_subscribed and self.protocol == 2


def forwarded_settings(config: Config) -> ConnectionSettings:
    """Return the settings for requests forwarded by another node.

    The client's own node has already handled its read level.
    """
    settings = ConnectionSettings(config)
    settings.is_forwarded = True
    settings.choose_reads("linearizable")
    return settings
