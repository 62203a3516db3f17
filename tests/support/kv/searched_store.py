"""A store with a search engine, whose turns and clocks the test controls."""

import random
import shlex
import struct

import hiredis

import raftkv.search.contents.hybrid
import raftkv.search.contents.results  # noqa: F401 (the first test would be timed with the import)
from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.resp.encoder import encode
from raftkv.search.engine import SearchEngine
from raftkv.search.indexer import Shared
from raftkv.search.query.aggregate_options import parse_aggregate_options, parse_cursor_options
from raftkv.search.query.options import parse_options
from raftkv.search.requests import Postponed, Reader, Request
from raftkv.types import EncodedReply
from tests.support.kv.commands import command
from tests.support.kv.driver import apply, store_at


def floats(*numbers):
    return struct.pack(f"<{len(numbers)}f", *numbers)


def _raise(_name, error):
    raise error


def _bytes(word):
    return word if isinstance(word, bytes) else str(word).encode()


class SearchedStore:
    """Has the index `i`. Arguments are one text, quoted as in a shell, and further words."""

    def __init__(self, definition):
        self.store = store_at()
        self.shared = Shared(4000, 90_000, _raise, random.Random(0).getrandbits)
        self.engine = SearchEngine(self.shared)
        self.write(f"FT.CREATE i {definition}")

    @property
    def indexer(self):
        return self.engine.indexers[b"i"]

    def write(self, line, *words):
        (result,) = apply(self.store, [command(*shlex.split(line), *words)])
        assert not isinstance(result, ErrorReply), result

    def turn(self):
        self.engine.follow(self.store)
        self.engine.work()

    def settle(self):
        self.turn()
        while self.engine.has_work:
            self.turn()

    def submit(self, query, line="", *words, protocol=2, parse=parse_options, gateway=()):
        """Return a list that will receive the decoded reply. The query None is FT.INFO.

        `gateway` has the time that the request has waited there, and the deadline.
        """
        replies = []

        def finish(result):
            reader = hiredis.Reader(encoding="utf-8", errors="replace", replyError=CommandError)
            result = result.error if isinstance(result, Postponed) else result
            is_encoded = isinstance(result, EncodedReply)
            if isinstance(result, ErrorReply):
                result = CommandError(result.message)
            reader.feed(b"".join(result) if is_encoded else encode(result, protocol))
            replies.append(reader.gets())
            assert not reader.has_data()

        dialect = ("DIALECT", 2) if parse in (parse_options, parse_aggregate_options) else ()
        options = parse([*map(_bytes, (*dialect, *shlex.split(line), *words))])
        query = None if query is None else _bytes(query)
        sender = Reader(protocol, None, b"", None, *gateway)
        self.engine.submit(Request(b"i", query, options, sender, finish, bool, self.shared.now_ms))
        return replies

    def search(self, *arguments, **options):
        replies = self.submit(*arguments, **options)
        self.settle()
        (reply,) = replies
        if isinstance(reply, CommandError):
            raise reply
        return reply

    def keys(self, query, line="", *words):
        """Return the keys of a result in its order, separated by spaces."""
        return " ".join(self.search(query, f"NOCONTENT LIMIT 0 1000 {line}", *words)[1:])

    def aggregate(self, *arguments, protocol=2):
        return self.search(*arguments, protocol=protocol, parse=parse_aggregate_options)

    def rows(self, *arguments):
        """Return the rows of an aggregation as dictionaries."""
        rows = self.aggregate(*arguments)[1:]
        return [dict(zip(row[::2], row[1::2], strict=True)) for row in rows]

    def cursor(self, line, protocol=2):
        return self.search("", line, protocol=protocol, parse=parse_cursor_options)

    def info(self):
        return self.search(None, protocol=3)
