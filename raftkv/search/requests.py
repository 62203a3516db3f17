"""A request to read an index, and who may."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import Struct, field

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.users import User
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.state.system.indexes import Schema
from raftkv.kv.store import KvStore
from raftkv.search.query.options import Options

_ACL_CHANGED: Final = "NOTAPPLIED the ACL changed while the read waited"


class Reader(NamedTuple):
    """Who sent a request. The server appends this to each command that reads an index.

    Attributes:
        checker: None if the user may do everything.
        user: The user's rules when the request arrived.
        waited_ms: How long the request had waited at its gateway by then.
        deadline_ms: How long it may wait there in all; 0 if no gateway would send it again.
    """

    protocol: int
    checker: AclChecker | None
    user_name: bytes
    user: User | None
    waited_ms: int = 0
    deadline_ms: int = 0

    def check_user(self, store: KvStore) -> None:
        """Raise `CommandError` if the user's rules have changed since the request arrived."""
        if store.users.by_name.get(self.user_name) != self.user:
            raise CommandError(_ACL_CHANGED)


class Postponed(NamedTuple):
    """The result of a request whose index was not ready.

    Attributes:
        error: The reply, unless the request is handed back to its gateway.
        may_be_resent: The gateway's deadline and the request's TIMEOUT allow another attempt.
    """

    error: ErrorReply
    may_be_resent: bool


class Owner(NamedTuple):
    """The index and the user to which a cursor belongs. A new user never has an old number."""

    index_name: bytes
    user_name: bytes
    user_number: int


class Meter(Struct):
    """The time for which a search has held its index; of time that it shares, only its part."""

    has_begun: bool = False
    used_ms: float = 0.0


class Request(Struct, eq=False):
    """The command that its options belong to, or without a query FT.INFO.

    Attributes:
        name: The name of the index, or an alias.
        finish: Receives the result, once.
        is_abandoned: Whether the client has gone.
        since_ms: When it began to wait, and later when it began to run.
        withdraw: Gets the state that it is about to see. Returns True if the sender has taken it
            back, to submit it later.
        index_name: The own name of the index that serves it, once that is known.
        is_pinned: It belongs to a transaction, which has chosen the state that it must see.
        meter: The searches of a transaction share one.
    """

    name: bytes
    query: bytes | None
    options: Options
    reader: Reader
    finish: Callable[[object], None]
    is_abandoned: Callable[[], bool]
    since_ms: int
    withdraw: Callable[[KvStore], bool] | None = None
    index_name: bytes = b""
    is_pinned: bool = False
    meter: Meter = field(default_factory=Meter)

    @property
    def first_sent_ms(self) -> int:
        """When a waiting request began to wait, here or at its gateway."""
        return self.since_ms - self.reader.waited_ms

    def patience_ms(self, now_ms: int) -> int:
        """Return how much longer a waiting request may be sent again by its gateway."""
        deadline_ms = self.reader.deadline_ms
        limit_ms = min(deadline_ms, self.options.timeout_ms or deadline_ms)
        return self.first_sent_ms + limit_ms - now_ms

    def postpone(self, reason: str, now_ms: int) -> None:
        """Finish a request that has not been executed."""
        error = ErrorReply(f"NOTAPPLIED {reason}")
        self.finish(Postponed(error, may_be_resent=self.patience_ms(now_ms) > 0))

    @property
    def owner(self) -> Owner:
        user = self.reader.user
        return Owner(self.index_name, self.reader.user_name, 0 if user is None else user.number)

    def authorize(self, store: KvStore, schema: Schema) -> None:
        """Raise `CommandError` unless the user may now read every key that the index covers."""
        self.reader.check_user(store)
        checker = self.reader.checker
        command = b"FT.INFO" if self.query is None else self.options.command
        first = self.options.first_argument or self.name
        if checker is not None and (
            refusal := checker.index_refusal(command, first, schema.prefixes)
        ):
            store.note_denied(self.reader.user_name, refusal)
            raise CommandError(refusal.message)
