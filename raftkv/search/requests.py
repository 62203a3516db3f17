"""A request to read an index, and who may."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import Struct

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AclChecker
from raftkv.kv.acl.users import User
from raftkv.kv.state.indexes import Schema
from raftkv.kv.store import KvStore
from raftkv.search.query.options import Options

_ACL_CHANGED: Final = "NOTAPPLIED the ACL changed while the read waited"


class Reader(NamedTuple):
    """Who sent a request. The server appends this to each command that reads an index.

    Attributes:
        checker: None if the user may do everything.
        user: The user's rules when the request arrived.
    """

    protocol: int
    checker: AclChecker | None
    user_name: bytes
    user: User | None


class Owner(NamedTuple):
    """The index and the user to which a cursor belongs. A new user never has an old number."""

    index_name: bytes
    user_name: bytes
    user_number: int


class Request(Struct, eq=False):
    """The command that its options belong to, or without a query FT.INFO.

    Attributes:
        finish: Receives the result, once.
        is_abandoned: Whether the client has gone.
        since_ms: When it began to wait, and later when it began to run.
        withdraw: Gets the state that it is about to see. Returns True if the sender has taken it
            back, to submit it later.
    """

    name: bytes
    query: bytes | None
    options: Options
    reader: Reader
    finish: Callable[[object], None]
    is_abandoned: Callable[[], bool]
    since_ms: int
    withdraw: Callable[[KvStore], bool] | None = None

    @property
    def owner(self) -> Owner:
        user = self.reader.user
        return Owner(self.name, self.reader.user_name, 0 if user is None else user.number)

    def authorize(self, store: KvStore, schema: Schema) -> None:
        """Raise `CommandError` unless the user may now read every key that the index covers."""
        _, checker, name, user = self.reader
        if store.users.by_name.get(name) != user:
            raise CommandError(_ACL_CHANGED)
        command = b"FT.INFO" if self.query is None else self.options.command
        first = self.options.first_argument or self.name
        if checker is not None and (
            refusal := checker.index_refusal(command, first, schema.prefixes)
        ):
            store.note_denied(name, refusal)
            raise CommandError(refusal.message)
