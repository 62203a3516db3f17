"""The contexts in which the sweep sends a request, and how each returns the reply."""

from __future__ import annotations

from typing import Any, NamedTuple

from tests.support.sweep.cases import Words

USER = b"restricted"
USER_RULES = (b"on", b"nopass", b"+@all", b"~k:*", b"%R~r:*", b"%W~w:*", b"resetchannels", b"&k:*")
CALL = b"return redis.pcall(unpack(ARGV))"


class Context(NamedTuple):
    """One way to send a request.

    Attributes:
        wrapper: `plain`, `multi`, `script` or `once`.
        at_follower: The client is connected to a follower, which forwards to the leader.
        is_restricted: The client has logged in as `USER`.
        is_full: The data has reached `maxmemory`.
    """

    name: str
    wrapper: str = "plain"
    at_follower: bool = False
    is_restricted: bool = False
    is_full: bool = False
    protocol: int = 2
    database: int = 0

    def __str__(self) -> str:
        return f"{self.name}-db{self.database}"

    def login(self) -> list[Words]:
        """Return the requests that prepare a new connection."""
        auth = (b"AUTH", USER, b"any") if self.is_restricted else ()
        return [(b"HELLO", b"%d" % self.protocol, *auth), (b"SELECT", b"%d" % self.database)]

    def wrap(self, words: Words, session: bytes = b"", number: int = 0) -> list[Words]:
        """Return the requests that wrap a request; without a session, KV ONCE is omitted."""
        if self.wrapper == "multi":
            return [(b"MULTI",), words, (b"EXEC",)]
        if self.wrapper == "script":
            return [(b"EVAL", CALL, b"0", *words)]
        if self.wrapper == "once" and session:
            return [(b"KV", b"ONCE", session, b"%d" % number, b"%d" % number, *words)] * 2
        return [words]

    def unwrap(self, replies: list[Any]) -> Any:
        """Return the reply to the wrapped request, or the error that rejected it."""
        if self.wrapper == "multi" and len(replies) >= 2:
            queued, results = replies[1], replies[:3][-1]
            if type(results) is list and len(results) == 1:
                return results[0]
            return results if getattr(queued, "text", "") == "QUEUED" else queued
        return replies[0] if replies else None


WAYS = (
    Context("plain"),
    Context("multi", "multi"),
    Context("script", "script"),
    Context("once", "once"),
    Context("follower", at_follower=True, protocol=3),
    Context("restricted", is_restricted=True),
    Context("maxmemory", is_full=True),
)
CONTEXTS = tuple(way._replace(database=database) for way in WAYS for database in (0, 3))
PLAIN = CONTEXTS[0]
# Combinations of several conditions.
COMBINED = (
    Context("multi-restricted", "multi", is_restricted=True, database=3),
    Context("multi-maxmemory", "multi", is_full=True, database=3),
    Context("script-restricted", "script", is_restricted=True, database=3),
    Context("script-maxmemory", "script", is_full=True, database=3),
    Context("script-follower", "script", at_follower=True, database=3),
    Context("once-restricted-follower", "once", at_follower=True, is_restricted=True, database=3),
    Context("once-maxmemory", "once", is_full=True, database=3),
)
