"""The client-side caching state of one client.

It inspects every request of its connection before execution, so that no read is missed, and it
holds the CLIENT TRACKING modes. The table of registered keys is in `client_tracking`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from raftkv.errors import CommandError
from raftkv.kv.catalog.databases import client_name, parse_database, prefix_of
from raftkv.kv.catalog.key_specs import CONDITION_ARGS, key_positions, name_of, transaction_parts
from raftkv.kv.catalog.request_keys import SCRIPTS_IN_DATABASE
from raftkv.kv.scripts.eval import SCRIPT_COMMANDS
from raftkv.resp.parser import Request
from raftkv.server.clients.client_reply import MutedReplies
from raftkv.server.clients.multi import MultiState
from raftkv.server.clients.request_hooks import HookOrder, RequestHook
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.command_table import CommandTable
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.push.invalidations import Invalidation, QueuedInvalidation
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.push.script_reads import ScriptReads

_SCRIPTS: Final = SCRIPT_COMMANDS | SCRIPTS_IN_DATABASE
_IN_MULTI: Final = {b"multi": True, b"exec": False, b"discard": False, b"reset": False}


class TrackedConnection(Protocol):
    """The connection interface that tracking needs."""

    number: int
    settings: ConnectionSettings
    pipeline: RequestPipeline
    transaction: MultiState
    mailbox: Mailbox

    def set_hook(self, place: HookOrder, stage: RequestHook | None) -> None:
        """Install a request hook, or remove it if `stage` is None."""
        ...


class Modes(NamedTuple):
    """The options of CLIENT TRACKING ON.

    Attributes:
        redirect: CLIENT ID of the connection that receives the invalidations; 0 for none.
        broadcasts: BCAST: track all keys with one of the prefixes, read or not, in every database.
        opts_in: OPTIN: track only reads that follow CLIENT CACHING YES.
        opts_out: OPTOUT: do not track reads that follow CLIENT CACHING NO.
        skips_own: NOLOOP. It has no effect, because the history does not record a change's author.
    """

    redirect: int = 0
    broadcasts: bool = False
    opts_in: bool = False
    opts_out: bool = False
    skips_own: bool = False

    def accepts(self, choice: bytes) -> bool:
        """Whether CLIENT CACHING with this argument is valid in these modes."""
        return (choice == b"yes" and self.opts_in) or (choice == b"no" and self.opts_out)


class TrackedClient:
    """A client with tracking on.

    Attributes:
        connection: The client's connection.
        modes: The tracking options.
        prefixes: The tracked key prefixes, in BCAST mode only.
        caching: CLIENT CACHING was sent for the next request.
        has_read: The client may have cached something since all its keys were last invalidated.
        is_redirect_broken: The REDIRECT connection has closed.
        has_ended: Tracking was turned off.
    """

    def __init__(
        self,
        connection: TrackedConnection,
        table: CommandTable,
        register: Callable[[bytes, TrackedClient], None],
        scripts: ScriptReads[TrackedClient],
    ) -> None:
        """Start tracking in the default mode.

        Args:
            connection: The client's connection.
            table: Identifies the keys in a request.
            register: Called with each key that is about to be read.
            scripts: Notes the scripts that are about to run.
        """
        self.connection = connection
        self.modes = Modes()
        self.prefixes: tuple[bytes, ...] = ()
        self.caching = False
        self.has_read = True
        self.is_redirect_broken = self.has_ended = False
        self._table = table
        self._register = register
        self._scripts = scripts
        self._in_multi = self._was_caching = False
        self._due = Invalidation()

    # -------------------------------------------------------------------- reads

    def see(self, requests: list[Request]) -> list[Request]:
        """Register the keys that these requests are about to read."""
        self.has_read = True
        self._scripts.settle(self)
        if not self.modes.broadcasts:
            for args in requests:
                self._see(args)
        return requests

    def _see(self, args: Request) -> None:
        name = args[0].lower()
        if name == b"client":
            if len(args) == 3 and args[1].lower() == b"caching":
                choice = args[2].lower()
                self.caching = self.modes.accepts(choice) or self.caching
            return
        self._in_multi = _IN_MULTI.get(name, self._in_multi)
        modes = self.modes
        counts = self.caching if modes.opts_in else not (modes.opts_out and self.caching)
        if counts:
            for inner in _commands_in(args):
                for key in keys_read(self._table, inner):
                    self._register(key, self)
                if name_of(inner) in _SCRIPTS:
                    self._expect_script(inner)
        if not self._in_multi:
            self._was_caching, self.caching = self.caching, False

    def undo_exec(self) -> None:
        """Return to the state before the last request, an EXEC that will be sent again."""
        self._in_multi, self.caching = True, self._was_caching

    def _expect_script(self, args: Request) -> None:
        limits = self.connection.pipeline.context.config.limits
        try:
            script = self._table.resolve(args).parse(args, limits)
        except CommandError:
            return  # It will not run.
        self._scripts.expect(self, script)

    @property
    def was_forwarded(self) -> bool:
        """Whether another node has executed any of the client's requests."""
        return self.connection.pipeline.was_forwarded

    @property
    def is_settled(self) -> bool:
        """Whether the client has no pending request and no open MULTI."""
        connection = self.connection
        return connection.pipeline.is_idle and connection.transaction.queue is None

    def leave(self) -> None:
        """Mark this client's key tracking as ended, and release the reference to its connection.

        The table of tracked keys may still point to this object, which would otherwise keep the
        connection in memory.
        """
        self.has_ended = True
        del self.connection

    # -------------------------------------------------------------- invalidations

    def note(self, key: bytes) -> None:
        """Add a key to the next invalidation.

        Keys that the user may not read are skipped: they cannot be cached and must not be revealed.
        """
        acl_checker = self.connection.settings.acl_checker
        if acl_checker is None or acl_checker.may_read(key):
            self._due.add(client_name(key))

    def note_some(self, invalidation: Invalidation) -> None:
        """Add keys that the user may read to the next invalidation."""
        self._due.include(invalidation)

    def note_all(self) -> None:
        """Make the next invalidation cover all keys."""
        self._due.keys = None

    def take_due(self) -> Invalidation:
        """Return the pending invalidation, and start a new one."""
        due, self._due = self._due, Invalidation()
        # With BCAST, other connections may fill the cache.
        if due.keys is None and self.is_settled and not self.modes.broadcasts:
            self.has_read = False
        return due

    def invalidate(self, due: Invalidation) -> None:
        """Send an invalidation after the replies to all pending requests."""
        connection = self.connection
        protocol = connection.settings.protocol
        replies = connection.pipeline.replies
        if protocol != 3:
            return  # RESP2 has no push type; Redis sends nothing either.
        if not replies.queue or isinstance(replies, MutedReplies):
            connection.mailbox.push(due)
        elif isinstance(last := replies.queue[-1], QueuedInvalidation):
            last.invalidation.include(due)
        else:
            replies.queue.append(QueuedInvalidation(due, protocol))

    def queue_after_replies(self, due: Invalidation) -> QueuedInvalidation | None:
        """Queue a placeholder for `due` behind the pending replies, if any, and return it."""
        queue = self.connection.pipeline.replies.queue
        if not queue:
            return None
        mark = QueuedInvalidation(due, None)
        queue.append(mark)
        return mark


def _commands_in(args: Request) -> list[Request]:
    """Return the commands of a KV EXEC or KV TXN, or else the request itself."""
    name = name_of(args)
    if name not in CONDITION_ARGS:
        return [args]
    branches = transaction_parts(name, args).branches
    return [args[command] for branch in branches for command in branch]


def keys_read(table: CommandTable, args: Request) -> list[bytes]:
    """Return the keys of a command whose values a client may cache afterwards."""
    spec = table.find(args)
    if spec is None or len(args) < spec.low:
        return []
    prefix = b""
    if name_of(args) in SCRIPTS_IN_DATABASE:
        try:
            prefix = prefix_of(parse_database(args[2]))
        except CommandError:
            return []
    elif "readonly" not in spec.flags and spec.group != "scripting":
        return []
    return [prefix + args[position] for position in key_positions(args)]
