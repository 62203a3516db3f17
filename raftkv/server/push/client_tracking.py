"""CLIENT TRACKING: sends invalidations for client-side caching.

A client is notified when a key that it has read may have changed. As for watches, changes come from
the history in order, so every node can send them. In doubt, too much is invalidated rather than too
little:

* A key is registered when its read arrives, before it executes. It stays registered until it is
  invalidated while the client has no pending request.
* The keys that a script reads are registered while it runs (`script_reads`).
* All keys are invalidated when changes may have been missed: once after a gap in the history, and
  repeatedly while this node has no leader or is staler than an election may take.
* When the registered keys use too much memory, the oldest of the user who has the most are
  invalidated. A key counts for the user who read it first.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable
from itertools import islice
from typing import Final

from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.lua.host import CallListener
from raftkv.kv.state.history.history import Change
from raftkv.seams import Completion
from raftkv.server.clients.request_hooks import HookOrder
from raftkv.server.command_table import CommandTable
from raftkv.server.ports import Replica
from raftkv.server.push.broadcasts import Broadcasts
from raftkv.server.push.invalidations import QueuedInvalidation
from raftkv.server.push.redirect_targets import RedirectTargets
from raftkv.server.push.script_reads import ScriptReads
from raftkv.server.push.tracked_client import Modes, TrackedClient, TrackedConnection, keys_read
from raftkv.system.fair_share import Budget

# Limit: memory for registered keys, estimated with the next two constants.
BYTES_MAX: Final = 64 * 1024 * 1024
_KEY_BYTES: Final = 400
_READER_BYTES: Final = 100
# Limit: clients notified per replica turn.
_CLIENTS_PER_TURN: Final = 64
# Limit: keys evicted per replica turn while over the memory limit.
_EVICTIONS_PER_TURN: Final = 256
# Limit: registrations checked per tick for clients that have left.
_SWEPT_PER_TICK: Final = 2048


class _Readers(dict[TrackedClient, None]):
    """The clients that have read a key, and the user whom their memory counts for."""

    __slots__ = ("user",)

    user: bytes


class Tracking:
    """The tracking table of one node; truthy while any client has tracking on.

    Attributes:
        clients: Tracking state by connection.
        memory: The budget for registered keys.
    """

    def __init__(
        self,
        table: CommandTable,
        replica: Replica,
        targets: RedirectTargets,
        memory_budget: Budget[bytes],
        *,
        behind_ms: int,
        wake: Callable[[], None],
        used: Callable[[], None],
    ) -> None:
        """Create an empty tracking table.

        Args:
            table: Identifies the keys in a request.
            replica: Reports how stale this node may be.
            targets: Delivers the invalidations of clients with REDIRECT.
            memory_budget: Pays for the prefixes of BCAST.
            behind_ms: Staleness above which all keys are invalidated.
            wake: Schedules a call of `turn`.
            used: Called when a client turns tracking on or off.
        """
        self.memory: Budget[bytes] = Budget("memory for tracked keys", BYTES_MAX)
        self._table = table
        self._replica = replica
        self._targets = targets
        self._behind_ms = behind_ms
        self._wake = wake
        self._used = used
        self.clients: dict[TrackedConnection, TrackedClient] = {}
        self._readers: dict[bytes, _Readers] = {}
        # The keys that count for each user, oldest first.
        self._keys_of: defaultdict[bytes, OrderedDict[bytes, None]] = defaultdict(OrderedDict)
        self._unswept: list[bytes] = []
        self._is_sweep_due = False
        self._broadcasts = Broadcasts(memory_budget)
        self._starting: list[tuple[TrackedClient, Completion]] = []
        self._due: dict[TrackedClient, None] = {}
        # Clients that may be reading an unregistered key. All their keys are invalidated
        # repeatedly, until that happens while they have no pending request.
        self._unsure: dict[TrackedClient, None] = {}
        self._scripts: ScriptReads[TrackedClient] = ScriptReads(self._unsure.setdefault)
        # Redirected invalidations that wait until the replies before their marker are written.
        self._late: list[tuple[QueuedInvalidation, TrackedClient]] = []

    def __len__(self) -> int:
        return len(self.clients)

    def of(self, connection: TrackedConnection) -> TrackedClient | None:
        """Return a connection's tracking state; None if tracking is off."""
        return self.clients.get(connection)

    # --------------------------------------------------------- enabling and disabling

    def begin(
        self,
        connection: TrackedConnection,
        modes: Modes,
        prefixes: list[bytes],
        completion: Completion,
    ) -> None:
        """Turn tracking on or change its modes, and resolve `completion` once that has effect.

        Requests pipelined after this one have already been read, so their keys are registered at
        that point.

        Raises:
            CommandError: The prefixes overlap or exceed a limit. Nothing was changed.
        """
        client = self.clients.get(connection)
        if modes.broadcasts and not (prefixes or (client is not None and client.prefixes)):
            prefixes = [b""]
        if prefixes:
            self._broadcasts.check(client, connection.settings.user, prefixes)
        if client is None:
            client = TrackedClient(connection, self._table, self._register, self._scripts)
            connection.settings.is_tracking = True
            self.clients[connection] = client
            connection.set_hook(HookOrder.TRACKING, client.see)
            self._used()
        self._targets.remove(client)
        client.modes = modes
        self._targets.add(client)
        client.is_redirect_broken = False
        self._broadcasts.add(client, prefixes)
        self._starting.append((client, completion))
        self._wake()

    def end(self, connection: TrackedConnection) -> None:
        """Turn tracking off; the client's registered keys are dropped during the next ticks."""
        client = self.clients.pop(connection, None)
        if client is None:
            return
        self._targets.remove(client)
        self._broadcasts.remove(client)
        client.leave()
        self._is_sweep_due = True
        connection.settings.is_tracking = False
        connection.set_hook(HookOrder.TRACKING, None)
        self._used()

    # ------------------------------------------------------------ keys

    def _register(self, key: bytes, client: TrackedClient) -> None:
        readers = self._readers.get(key)
        if readers is None:
            readers = self._readers[key] = _Readers()
            readers.user, readers[client] = client.connection.settings.user, None
            self._keys_of[readers.user][key] = None
            self.memory.add(readers.user, len(key) + _KEY_BYTES + _READER_BYTES)
        elif client not in readers:
            readers[client] = None
            self.memory.add(readers.user, _READER_BYTES)

    def _sweep(self) -> None:
        """Drop some registrations of clients that have left, whose keys may never change."""
        if self._is_sweep_due and not self._unswept:
            self._is_sweep_due, self._unswept = False, list(self._readers)
        checked = 0
        while self._unswept and checked < _SWEPT_PER_TICK:
            key = self._unswept.pop()
            readers = self._readers.get(key, ())
            checked += 1 + len(readers)
            if ended := [client for client in readers if client.has_ended]:
                self._unregister(key, ended)

    def _unregister(self, key: bytes, clients: list[TrackedClient]) -> None:
        readers = self._readers[key]
        for client in clients:
            del readers[client]
        self.memory.add(readers.user, -_READER_BYTES * len(clients))
        if not readers:
            keys = self._keys_of[readers.user]
            del self._readers[key], keys[key]
            if not keys:
                del self._keys_of[readers.user]
            self.memory.add(readers.user, -len(key) - _KEY_BYTES)

    def listener_for(self, script: Command) -> CallListener | None:
        """Return a callback that registers the keys a script reads, if its caller tracks keys."""
        clients = self._scripts.start(script)
        if not clients:
            return None

        def register(database: int, args: list[bytes]) -> None:
            for key in keys_read(self._table, args):
                for client in clients:
                    self._register(prefix_of(database) + key, client)

        return register

    def make_room(self) -> None:
        """Evict the oldest keys while over the memory limit; called after replies are written."""
        if not self.memory.is_exceeded:
            return
        keys = self._keys_of[self.memory.largest()]
        for key in [*islice(keys, _EVICTIONS_PER_TURN)]:
            readers = [*self._readers[key]]
            self._unregister(key, readers)
            for client in readers:
                if not client.has_ended:
                    self._invalidate(client, key)
                    if not client.is_settled:
                        self._unsure[client] = None
            if self.memory.used <= self.memory.limit:
                break
        self._wake()

    def changed(self, change: Change) -> None:
        """Invalidate a changed key for every client that may have cached it."""
        key = change[2]
        if key in self._readers:
            self._invalidate_readers(key)
        self._broadcasts.changed(key)

    def _invalidate_readers(self, key: bytes) -> None:
        readers = self._readers[key]
        for client in readers:
            if not client.has_ended:
                self._invalidate(client, key)
        # A pending read may return the old or the new value, so its client stays registered.
        self._unregister(key, [one for one in readers if one.has_ended or one.is_settled])

    def _invalidate(self, client: TrackedClient, key: bytes) -> None:
        client.note(key)
        self._due[client] = None

    def invalidate_all(self, client: TrackedClient) -> None:
        """Invalidate all keys for one client, after the replies that it awaits."""
        client.note_all()
        self._due[client] = None
        self._wake()

    def changes_missed(self) -> None:
        """Invalidate all keys for all clients."""
        for client in self.clients.values():
            if client.has_read:
                client.note_all()
                self._due[client] = None
        if self._due:
            self._wake()

    # ------------------------------------------------------------ sending

    def turn(self) -> None:
        """Send a bounded number of invalidations, and complete pending CLIENT TRACKING ON."""
        for client, invalidation in self._broadcasts.take():
            client.note_some(invalidation)
            self._due[client] = None
        late, self._late = self._late, []
        for mark, client in late:
            if client.has_ended:
                continue
            if mark in client.connection.pipeline.replies.queue:
                self._late.append((mark, client))
            else:
                self._targets.deliver(client, mark.invalidation)
        starting, self._starting = self._starting, []
        for client, completion in starting:
            if not client.has_ended:
                client.see(client.connection.pipeline.backlog.requests)
                completion.resolve(["OK"])
        for client in list(self._due)[:_CLIENTS_PER_TURN]:
            del self._due[client]
            if not client.has_ended:
                self._notify(client)
        if self._due:
            self._wake()

    def _notify(self, client: TrackedClient) -> None:
        due = client.take_due()
        if due.keys is not None and not due.keys:
            return  # Its user may read none of the changed keys.
        if not client.modes.redirect:
            client.invalidate(due)
        elif (mark := client.queue_after_replies(due)) is not None:
            self._late.append((mark, client))
        else:
            self._targets.deliver(client, due)

    def tick(self) -> None:
        """Invalidate the whole cache of clients that may have missed, or may miss, a change."""
        if self.clients and self._is_behind():
            self.changes_missed()
        self._scripts.tick()
        self._sweep()
        for client in list(self._unsure):
            if client.has_ended or not client.has_read:
                del self._unsure[client]
            else:
                self.invalidate_all(client)

    def _is_behind(self) -> bool:
        replica = self._replica
        if not replica.has_leader:
            return True
        staleness_ms = replica.reads.staleness_ms()
        return staleness_ms is None or staleness_ms > self._behind_ms
