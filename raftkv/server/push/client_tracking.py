"""CLIENT TRACKING: who is told to forget which key.

A client that keeps what it has read is told when that may have changed. The changes come from the
history, in their order, like those of watches, so every node can tell them. Too much is told rather
than too little:

* A key is registered when its read arrives, before it is carried out, and stays so until a change
  is told at a moment when nothing of that client is unanswered.
* Everything is to be forgotten when changes may be missing: when the history was cut, and again and
  again while this node has no leader, or its store is older than an election may take.
* When the registered keys take too much memory, the oldest are told as if they had changed.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.databases import client_name
from raftkv.kv.state.history import Change
from raftkv.resp.encoder import Push, encode
from raftkv.seams import Slot
from raftkv.server.clients.request_hooks import Place
from raftkv.server.command_table import CommandTable
from raftkv.server.ports import Replica
from raftkv.server.push.invalidations import Interjection, Invalidation
from raftkv.server.push.monitor import Line
from raftkv.server.push.tracked_client import Connection, Modes, TrackedClient
from raftkv.server.push.watch_index import Watch, WatchIndex

# Limit: what registered keys may take, as counted with the next two.
BYTES_MAX: Final = 64 * 1024 * 1024
_KEY_BYTES: Final = 400
_READER_BYTES: Final = 100
# Limit: clients told in one turn, before others get theirs.
_TOLD_A_TURN: Final = 64
# Limit: keys looked at in one turn while there are too many.
_FORGOTTEN_A_TURN: Final = 256


class Tracking:
    """All clients of one node with tracking on; true while there are any.

    Attributes:
        clients: By their connections.
        bytes_max: What registered keys may take.
    """

    def __init__(
        self,
        table: CommandTable,
        replica: Replica,
        connections: Mapping[int, Connection],
        *,
        behind_ms: int,
        wake: Callable[[], None],
        used: Callable[[], None],
    ) -> None:
        """Start without clients.

        Args:
            table: Says which words are keys.
            replica: Says how far this node may be behind.
            connections: All of this node, by CLIENT ID.
            behind_ms: How old its store may be.
            wake: Asks for a call of `turn` soon.
            used: Hears that there are clients, or none any more.
        """
        self.bytes_max = BYTES_MAX
        self._table = table
        self._replica = replica
        self._connections = connections
        self._behind_ms = behind_ms
        self._wake = wake
        self._used = used
        self.clients: dict[Connection, TrackedClient] = {}
        self._readers: OrderedDict[bytes, dict[TrackedClient, None]] = OrderedDict()
        self._bytes = 0
        self._prefixes = WatchIndex()
        self._broadcasts: dict[Watch, TrackedClient] = {}
        self._starting: list[tuple[TrackedClient, Slot]] = []
        self._due: dict[TrackedClient, None] = {}
        # Those that may read a key which is registered no more: they forget everything until they
        # have been told so at a moment when nothing was unanswered.
        self._unsure: dict[TrackedClient, None] = {}
        # What goes to another connection once the replies in front of a mark are written.
        self._late: list[tuple[Interjection, TrackedClient]] = []

    def __len__(self) -> int:
        return len(self.clients)

    def of(self, connection: Connection) -> TrackedClient | None:
        """Return what is known of a client; None if tracking is off."""
        return self.clients.get(connection)

    # ------------------------------------------------------------ clients come and go

    def begin(
        self, connection: Connection, modes: Modes, prefixes: list[bytes], slot: Slot
    ) -> None:
        """Turn tracking on, or change its modes; the slot is resolved when that is so.

        What the client has sent behind this request has been read already, and is looked at then.
        """
        client = self.clients.get(connection)
        if client is None:
            client = TrackedClient(connection, self._table, self._register)
            self.clients[connection] = client
            connection.set_stage(Place.TRACKING, client.see)
            self._used()
        client.modes = modes
        client.is_redirect_broken = False
        if modes.broadcasts:
            for prefix in prefixes or [b""] * (not client.prefixes):
                watch = Watch(connection.mailbox, 0, prefix, is_prefix=True, previous=False)
                client.prefixes.append(prefix)
                self._prefixes.add(watch)
                self._broadcasts[watch] = client
        self._starting.append((client, slot))
        self._wake()

    def end(self, connection: Connection) -> None:
        """Turn tracking off; the keys it has read are forgotten when they change."""
        client = self.clients.pop(connection, None)
        if client is None:
            return
        client.leave()
        connection.set_stage(Place.TRACKING, None)
        self._used()
        for watch in [watch for watch, other in self._broadcasts.items() if other is client]:
            self._prefixes.remove(watch)
            del self._broadcasts[watch]

    # ------------------------------------------------------------ keys

    def _register(self, key: bytes, client: TrackedClient) -> None:
        readers = self._readers.get(key)
        if readers is None:
            readers = self._readers[key] = {}
            self._bytes += len(key) + _KEY_BYTES
        if client not in readers:
            readers[client] = None
            self._bytes += _READER_BYTES

    def make_room(self) -> None:
        """Let the oldest keys go if all take too much; called once replies are written."""
        if self._bytes <= self.bytes_max:
            return
        for _ in range(_FORGOTTEN_A_TURN):
            key, readers = self._readers.popitem(last=False)
            self._bytes -= len(key) + _KEY_BYTES + _READER_BYTES * len(readers)
            for client in readers:
                if not client.has_ended:
                    self._note(client, key)
                    if not client.is_settled:
                        self._unsure[client] = None
            if self._bytes <= self.bytes_max or not self._readers:
                break
        self._wake()

    def changed(self, change: Change) -> None:
        """Let everybody forget a key who may know it."""
        key = change[2]
        if key in self._readers:
            self._tell_readers(key)
        if self._broadcasts:
            for watch in self._prefixes.matching(client_name(key)):
                client = self._broadcasts[watch]
                if client.has_selected(key):
                    self._note(client, key)

    def _tell_readers(self, key: bytes) -> None:
        readers = self._readers[key]
        for client in list(readers):
            if not client.has_ended:
                self._note(client, key)
                if not client.is_settled:
                    continue  # It may be about to read what was there before, or is there now.
            del readers[client]
            self._bytes -= _READER_BYTES
        if not readers:
            del self._readers[key]
            self._bytes -= len(key) + _KEY_BYTES

    def _note(self, client: TrackedClient, key: bytes) -> None:
        client.note(key)
        self._due[client] = None

    def changes_missed(self) -> None:
        """Let everybody forget everything."""
        for client in self.clients.values():
            if client.has_read:
                client.note_all()
                self._due[client] = None
        if self._due:
            self._wake()

    # ------------------------------------------------------------ telling

    def turn(self) -> None:
        """Tell some of those who are to forget something, and let others begin."""
        late, self._late = self._late, []
        for mark, client in late:
            if client.has_ended:
                continue
            if mark in client.connection.stream.replies.queue:
                self._late.append((mark, client))
            else:
                self._redirect(client, mark.invalidation)
        starting, self._starting = self._starting, []
        for client, slot in starting:
            if not client.has_ended:
                client.see(client.connection.stream.backlog)
                slot.resolve(["OK"])
        for client in list(self._due)[:_TOLD_A_TURN]:
            del self._due[client]
            if not client.has_ended:
                self._tell(client)
        if self._due:
            self._wake()

    def _tell(self, client: TrackedClient) -> None:
        due = client.take_due()
        if not client.modes.redirect:
            client.tell(due)
        elif (mark := client.mark_place(due)) is not None:
            self._late.append((mark, client))
        else:
            self._redirect(client, due)

    def _redirect(self, client: TrackedClient, due: Invalidation) -> None:
        """Tell the connection that a client has named, if it is still there and listens."""
        number = client.modes.redirect
        target = self._connections.get(number)
        if target is not None:
            if target.session.protocol == 3 or target.session.is_subscribed:
                target.mailbox.push(due)
        elif not client.is_redirect_broken and not client.has_ended:
            client.is_redirect_broken = True
            if client.connection.session.protocol == 3:
                words = Push([b"tracking-redir-broken", number])
                client.connection.mailbox.push(Line(encode(words, 3)))

    def tick(self) -> None:
        """Let those forget everything who may have missed something, or will."""
        if self.clients and self._is_behind():
            self.changes_missed()
        for client in list(self._unsure):
            if client.has_ended or not client.has_read:
                del self._unsure[client]
            else:
                client.note_all()
                self._due[client] = None
                self._wake()

    def _is_behind(self) -> bool:
        replica = self._replica
        if not replica.has_leader:
            return True
        staleness_ms = replica.staleness_ms()
        return staleness_ms is None or staleness_ms > self._behind_ms


def check_prefixes(client: TrackedClient | None, prefixes: list[bytes]) -> None:
    """Refuse prefixes of which one begins with another, as Redis does.

    Raises:
        CommandError: Redis' text for it.
    """
    known = client.prefixes if client is not None else []
    for place, prefix in enumerate(prefixes):
        pairs = [("an existing", other) for other in known]
        pairs += [("another provided", other) for other in prefixes[place + 1 :]]
        for what, other in pairs:
            if prefix.startswith(other) or other.startswith(prefix):
                first, second = (
                    word.decode("utf-8", "surrogateescape") for word in (prefix, other)
                )
                raise CommandError(
                    f"ERR Prefix '{first}' overlaps with {what} prefix '{second}'. "
                    "Prefixes for a single client must not overlap."
                )
