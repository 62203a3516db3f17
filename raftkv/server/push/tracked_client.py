"""One client that keeps what it has read, and wants to be told when to forget it.

Sees every request of its connection before it is carried out, so that no read is missed, and owns
the modes of CLIENT TRACKING. What is registered where is in `tracking`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from raftkv.errors import CommandError
from raftkv.kv.catalog.databases import client_name, parse_database, prefix_in, prefix_of
from raftkv.kv.catalog.key_specs import CONDITION_WORDS, key_places, name_of, transaction_parts
from raftkv.kv.catalog.request_keys import SCRIPTS_IN_DATABASE
from raftkv.resp.parser import Request
from raftkv.server.clients.client_reply import MutedReplies
from raftkv.server.clients.multi import Transaction
from raftkv.server.clients.request_hooks import Place, Stage
from raftkv.server.clients.select_db import database_chosen_by
from raftkv.server.clients.session import Session
from raftkv.server.command_table import CommandTable
from raftkv.server.pipeline.request_pipeline import RequestStream
from raftkv.server.push.invalidations import Interjection, Invalidation
from raftkv.server.push.mailbox import Mailbox

_IN_MULTI: Final = {b"multi": True, b"exec": False, b"discard": False, b"reset": False}


class Connection(Protocol):
    """A connection, as far as tracking is concerned."""

    number: int
    session: Session
    stream: RequestStream
    transaction: Transaction
    mailbox: Mailbox

    def set_stage(self, place: Place, stage: Stage | None) -> None:
        """Let its requests be seen, or no longer."""
        ...


class Modes(NamedTuple):
    """What CLIENT TRACKING ON was given.

    Attributes:
        redirect: CLIENT ID of the connection that is told instead; 0 for this one.
        broadcasts: All keys with one of the prefixes count, read or not.
        opts_in: Only reads behind CLIENT CACHING YES count.
        opts_out: Reads behind CLIENT CACHING NO do not.
        skips_own: Its own changes need not be told. They are told: nobody knows whose they are.
    """

    redirect: int = 0
    broadcasts: bool = False
    opts_in: bool = False
    opts_out: bool = False
    skips_own: bool = False

    def accepts(self, choice: bytes) -> bool:
        """Whether CLIENT CACHING may say so."""
        return (choice == b"yes" and self.opts_in) or (choice == b"no" and self.opts_out)


class TrackedClient:
    """A client with tracking on.

    Attributes:
        connection: Of the client.
        modes: What it has asked for.
        prefixes: Of the keys that it is told of; only where it broadcasts.
        caching: CLIENT CACHING was sent for the next request.
        has_read: It may know something since it was told to forget everything.
        is_redirect_broken: The connection that was to be told is gone.
        has_ended: It is told nothing more.
    """

    def __init__(
        self,
        connection: Connection,
        table: CommandTable,
        register: Callable[[bytes, TrackedClient], None],
    ) -> None:
        """Start with the default mode.

        Args:
            connection: Of the client.
            table: Says which words are keys.
            register: Hears each key that is about to be read.
        """
        self.connection = connection
        self.modes = Modes()
        self.prefixes: list[bytes] = []
        self._database_prefixes = {prefix_of(connection.session.database)}
        self.caching = False
        self.has_read = True
        self.is_redirect_broken = self.has_ended = False
        self._table = table
        self._register = register
        self._in_multi = False
        self._due = Invalidation()

    # ------------------------------------------------------------ what it reads

    def see(self, requests: list[Request]) -> list[Request]:
        """Look at requests that are about to be carried out."""
        self.has_read = True
        for words in requests:
            if not self.modes.broadcasts:
                self._see(words)
            elif (database := database_chosen_by(words)) is not None:
                self._database_prefixes.add(prefix_of(database))
        return requests

    def has_selected(self, key: bytes) -> bool:
        """Whether it has been in the database of a key since broadcasting began."""
        return prefix_in(key) in self._database_prefixes

    def _see(self, words: Request) -> None:
        name = words[0].lower()
        if name == b"client":
            if len(words) == 3 and words[1].lower() == b"caching":
                choice = words[2].lower()
                self.caching = self.modes.accepts(choice) or self.caching
            return
        self._in_multi = _IN_MULTI.get(name, self._in_multi)
        modes = self.modes
        counts = self.caching if modes.opts_in else not (modes.opts_out and self.caching)
        if counts:
            for key in _keys_read(self._table, words):
                self._register(key, self)
        if not self._in_multi:
            self.caching = False

    @property
    def is_settled(self) -> bool:
        """Whether every read that was seen has its answer in front of what is told now."""
        connection = self.connection
        return connection.stream.is_idle and connection.transaction.queue is None

    def leave(self) -> None:
        """Tracking is off; keys that it has read may refer to it until they change."""
        self.has_ended = True
        del self.connection

    # ------------------------------------------------------------ what it is told

    def note(self, key: bytes) -> None:
        """Let it forget a key, when it is its turn to be told.

        What it has asked for and was refused, it cannot know, and is not to hear of.
        """
        judge = self.connection.session.judge
        if judge is None or judge.may_read(key):
            self._due.add(client_name(key))

    def note_all(self) -> None:
        """Let it forget everything."""
        self._due.keys = None

    def take_due(self) -> Invalidation:
        """Return what it is to be told now."""
        due, self._due = self._due, Invalidation()
        if due.keys is None and self.is_settled:
            self.has_read = False
        return due

    def tell(self, due: Invalidation) -> None:
        """Tell it behind everything that is still unanswered."""
        connection = self.connection
        protocol = connection.session.protocol
        replies = connection.stream.replies
        if protocol != 3:
            return  # Redis has no words for it either.
        if not replies.queue or isinstance(replies, MutedReplies):
            connection.mailbox.push(due)
        elif isinstance(last := replies.queue[-1], Interjection):
            last.invalidation.include(due)
        else:
            replies.queue.append(Interjection(due, protocol))

    def mark_place(self, due: Invalidation) -> Interjection | None:
        """Return what stands behind all that is unanswered; None if nothing is."""
        queue = self.connection.stream.replies.queue
        if not queue:
            return None
        mark = Interjection(due, None)
        queue.append(mark)
        return mark


def _keys_read(table: CommandTable, words: Request) -> list[bytes]:
    """Return the stored names of the keys whose values a client may cache after a request."""
    name = name_of(words)
    if name not in CONDITION_WORDS:
        return _keys_of_command(table, words)
    branches = transaction_parts(name, words).branches
    commands = (words[command] for branch in branches for command in branch)
    return [key for inner in commands for key in _keys_of_command(table, inner)]


def _keys_of_command(table: CommandTable, words: Request) -> list[bytes]:
    spec = table.find(words)
    if spec is None or len(words) < spec.low:
        return []
    prefix = b""
    if name_of(words) in SCRIPTS_IN_DATABASE:
        try:
            prefix = prefix_of(parse_database(words[2]))
        except CommandError:
            return []
    elif "readonly" not in spec.flags and spec.group != "scripting":
        return []
    return [prefix + words[place] for place in key_places(words)]
