"""Saves what a client has set up on its connection, and restores it on another.

The gateway keeps the state in memory. It includes the password, so it is never logged. Watched keys
are saved with their revisions: a repeated WATCH would miss the changes in between.
"""

from __future__ import annotations

from itertools import islice
from operator import attrgetter
from typing import Final

import msgspec

from raftkv.resp import gateway_frames as frames
from raftkv.resp.gateway_frames import encode_frame
from raftkv.server.clients.multi import MultiState
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.command_table import CommandTable
from raftkv.types import Index


class SavedLogin(msgspec.Struct, array_like=True):
    """A login; the number tells its user from a later one of the same name."""

    user: bytes
    number: int
    password: bytes

    def __repr__(self) -> str:
        return f"SavedLogin({self.user!r})"


class Settings(msgspec.Struct, array_like=True):
    """The body of a SETTINGS frame. A later release may append fields that have defaults."""

    login: SavedLogin | None
    database: int
    name: bytes
    is_in_multi: bool
    has_failed: bool
    protocol: int
    library_name: bytes
    library_version: bytes
    proxied: bool
    readonly: bool
    stale_reads: bool
    lease_reads: bool
    bound_ms: int | None
    floor_index: Index
    # No leader has admitted the client yet. Only written if true.
    is_provisional: bool = False


# The fields that are plain attributes of `ConnectionSettings`.
COPIED: Final = Settings.__struct_fields__[5:-1]
_copied_of: Final = attrgetter(*COPIED)
_ENCODER: Final = msgspec.msgpack.Encoder()
_SETTINGS: Final = msgspec.msgpack.Decoder(Settings)
_TRANSACTION: Final = msgspec.msgpack.Decoder(tuple[dict[bytes, int], list[list[bytes]]])


class ConnectionState:
    """Tracks how much of one connection's state its gateway has."""

    def __init__(self, settings: ConnectionSettings, transaction: MultiState) -> None:
        self._settings = settings
        self._transaction = transaction
        self._saved: Settings | None = None
        # Each transaction has a dict of its own.
        self._watched = transaction.watched
        self._counts = (0, 0)

    @property
    def needs_admission(self) -> bool:
        """Whether the gateway's state is provisional, and this link is one to the leader."""
        is_provisional = self._saved is not None and self._saved.is_provisional
        return is_provisional and not self._settings.is_setting_up

    def changes(self) -> list[bytes]:
        """Return the frames for what has changed since the last call."""
        settings, transaction = self._settings, self._transaction
        changes = []
        watched, queue = transaction.watched, transaction.queue or []
        counts = len(watched), len(queue)
        follows = watched is self._watched
        if counts != self._counts or (not follows and any(counts)):
            keys, commands = self._counts if follows else (0, 0)
            part = dict(islice(reversed(watched.items()), len(watched) - keys)), queue[commands:]
            changes.append(encode_frame(frames.TRANSACTION, follows, _ENCODER.encode(part)))
        self._watched, self._counts = watched, counts
        login = SavedLogin(settings.user, settings.user_number, settings.password)
        saved = Settings(
            login if settings.is_logged_in else None,
            settings.database,
            settings.name,
            transaction.queue is not None,
            transaction.has_failed,
            *_copied_of(settings),
        )
        saved.is_provisional = settings.is_setting_up
        if saved != self._saved:
            self._saved = saved
            fields = msgspec.structs.astuple(saved)
            body = _ENCODER.encode(fields if saved.is_provisional else fields[:-1])
            changes.append(encode_frame(frames.SETTINGS, 0, body))
        return changes

    def restore_transaction(self, body: bytes, table: CommandTable) -> None:
        """Add watched keys and queued commands. EXEC checks their permissions again.

        Raises:
            CommandError: They exceed a limit of this node.
            msgspec.DecodeError: The body is malformed.
        """
        transaction = self._transaction
        watched, queue = _TRANSACTION.decode(body)
        transaction.is_restoring = True
        transaction.watch([*watched], [*watched.values()])
        if queue and transaction.queue is None:
            transaction.begin()
        for request in queue:
            transaction.check(table.resolve(request))
            transaction.enqueue([request], None, are_plain=False)
        self._counts = len(transaction.watched), len(transaction.queue or ())

    def restore_settings(self, body: bytes) -> Settings:
        """Restore all but the login, the database and the name, which need the connection.

        Raises:
            msgspec.DecodeError: The body is malformed.
        """
        saved = self._saved = _SETTINGS.decode(body)
        for name in COPIED:
            setattr(self._settings, name, getattr(saved, name))
        if saved.is_in_multi and self._transaction.queue is None:
            self._transaction.begin()
        self._transaction.has_failed, self._transaction.is_restoring = saved.has_failed, False
        self._transaction.memory.move_to(saved.login.user if saved.login else self._settings.user)
        return saved
