"""Sends cases to a server, ours or Redis, in one pipeline, and splits the replies by case.

Each case creates its keys, sends its request, reads the keys back and removes them. A command
that changes its connection may get any number of replies, so RESET and a marker follow it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from itertools import count
from typing import Any, NamedTuple

import hiredis

from tests.support.cluster.wire import REPLY_TIMEOUT_S
from tests.support.differential.oracles import Oracle
from tests.support.differential.redis_process import RedisConnection
from tests.support.differential.replies import Failed
from tests.support.sweep.cases import PREFIXED, Case, Words
from tests.support.sweep.contexts import Context
from tests.support.sweep.examples import LIBRARY, SCRIPT

MAXMEMORY = 65536
_BALLAST = b"k:ballast"
_MARKER = b"end of step"
_END = (b"ECHO", _MARKER)
# Commands that read the types whose DUMP payloads differ between the two servers.
_READS = {
    "stream": [(b"XRANGE", b"-", b"+"), (b"XPENDING", b"m")],
    "json": [(b"JSON.GET",)],
    "hyperloglog": [(b"PFCOUNT",)],
    "expiring hash": [(b"HGETALL",), (b"HTTL", b"FIELDS", b"2", b"m", b"n")],
}
# Setup other than keys, and its cleanup, by the first word of the command name.
_FUNCTIONS = [(b"FUNCTION", b"FLUSH"), (b"FUNCTION", b"LOAD", LIBRARY)]
_USERS = ((b"ACL", b"SETUSER", b"other", b"reset", b"on", b"~k:*", b"+get"),)
_REVOKE = (b"KV", b"LEASE", b"REVOKE")
_lease_ids = count(1000)
_BEFORE = {
    **dict.fromkeys(("ACL", "CLIENT|KILL"), _USERS),
    "FUNCTION": _FUNCTIONS,
    "SCRIPT": [(b"SCRIPT", b"LOAD", SCRIPT)],
}
_AFTER = {
    "CONFIG|SET": [(b"CONFIG", b"SET", b"slowlog-max-len", b"128")],
    "FUNCTION": _FUNCTIONS,
    "SCRIPT": [(b"SCRIPT", b"LOAD", SCRIPT)],
}


class _Step(NamedTuple):
    """The requests of one case, in the order in which they are sent."""

    fixtures: list[Words]
    before: list[Words]
    request: list[Words]
    after: list[Words]
    reads: list[Words]
    last: list[Words]


class Outcome(NamedTuple):
    """The replies for one case.

    Attributes:
        replies: Replies to the request and its wrapper.
        setup: Replies to the requests that created its keys.
        contents: Each request that read a key afterwards, with its reply.
        failure: Why the replies ended early; empty if they did not.
    """

    replies: list[Any]
    setup: list[Any]
    contents: list[tuple[Words, Any]]
    failure: str = ""


class Server:
    """Where cases are sent: `host:port` of a node, or the socket file of a Redis server."""

    def __init__(self, address: str, *, is_redis: bool = False) -> None:
        self._address = address
        self._is_redis = is_redis

    def run(self, context: Context, cases: Sequence[Case]) -> list[Outcome]:
        """Return an outcome for each case, reconnecting after a failure.

        A node that aborts a connection drops its unsent replies, so the cause of a failure may be a
        later case of the pipeline.
        """
        outcomes: list[Outcome] = []
        while len(outcomes) < len(cases):
            outcomes += self._pipeline(context, cases[len(outcomes) :])
        return outcomes

    def _login(self, context: Context) -> list[Words]:
        return [*context.login(), *([] if self._is_redis else [(b"RAFT", b"ROUTING", b"proxy")])]

    def _pipeline(self, context: Context, cases: Sequence[Case]) -> Iterator[Outcome]:
        with RedisConnection(self._address, REPLY_TIMEOUT_S) as connection:
            start = [*self._login(context), *self._empty()]
            if find_spec("lupa"):
                start += [(b"SCRIPT", b"LOAD", SCRIPT), *_FUNCTIONS]
            if not self._is_redis:
                start += [(b"KV", b"SESSION", b"OPEN", b"TTL", b"60000")] * 2
            connection.send(_encode([*start, _END]))
            prepared = _until_marker(connection, [])
            assert not any(isinstance(reply, Failed) for reply in prepared), prepared
            sessions = [b""] * 2 if self._is_redis else [b"%d" % one for one in prepared[-2:]]
            steps = [self._step(context, cases, place, sessions) for place in range(len(cases))]
            requests = [one for step in steps for part in step for one in part]
            connection.send(_encode([*requests, *self._empty(), _END]))
            for step in steps:
                outcome = _receive(connection, step)
                yield outcome
                if outcome.failure:
                    return
            last = _until_marker(connection, [])
            assert len(last) == len(self._empty()), f"surplus replies: {last}"

    def _empty(self) -> list[Words]:
        return [(b"FLUSHALL",), *self._limit(b"0")]

    def _limit(self, value: bytes) -> list[Words]:
        """Redis counts all of its memory, so it is made full by a limit of one byte."""
        return [(b"CONFIG", b"SET", b"maxmemory", value)] if self._is_redis else []

    def _step(
        self, context: Context, cases: Sequence[Case], place: int, sessions: list[bytes]
    ) -> _Step:
        case = cases[place]
        row = case.row
        family = row.name.partition("|")[0]
        fixtures, before, after, last = [], [], [], []
        if not (place and _can_share_keys(cases[place - 1], case)):
            fixtures = case.fixtures()
            if context.is_full:
                before += [(b"SETRANGE", _BALLAST, b"%d" % MAXMEMORY, b"x"), *self._limit(b"1")]
            if context.name in ("plain", "follower") and not row.logged:
                # Otherwise the read would go through the log together with the preceding writes.
                before.append((b"WAIT", b"0", b"0"))
        if not (place + 1 < len(cases) and _can_share_keys(case, cases[place + 1])):
            after += [*self._limit(b"0"), (b"DEL", _BALLAST)] if context.is_full else []
            last = _clean_up(context, case)
        before[:0] = _BEFORE.get(row.name, _BEFORE.get(family, ()))
        after += _AFTER.get(row.name, _AFTER.get(family, ()))
        # A lease id cannot be reused immediately, so each case gets new ids.
        ids = {b"<session>": sessions[1], b"<lease>": b"%d" % next(_lease_ids)}
        ids[b"<new-lease>"] = b"%d" % next(_lease_ids)
        words = tuple(ids.get(word, word) for word in case.words)
        if b"<lease>" in case.words:
            before.insert(0, (b"KV", b"LEASE", b"GRANT", b"9000000", b"ID", ids[b"<lease>"]))
        if row.name in ("KV|LEASE", "KV|SET"):
            last += [(*_REVOKE, word) for word in (ids[b"<lease>"], *words[-1:])]
        request = context.wrap(words, sessions[0], place + 1)
        if _changes_connection(case):
            # CLIENT REPLY SKIP drops the reply to the first.
            request += [(b"PING",), (b"RESET",), _END]
            after[:0] = [*self._login(context), (b"CLIENT", b"UNPAUSE")]
        return _Step(fixtures, before, request, after, _reads(case) if row.logged else [], last)


def _receive(connection: RedisConnection, step: _Step) -> Outcome:
    def read(requests: list[Words], replies: list[Any]) -> list[Any]:
        if requests[-1:] == [_END]:
            return _until_marker(connection, replies)
        for _ in requests:
            replies.append(connection.read())
        return replies

    replies: list[Any] = []
    try:
        setup = read(step.fixtures, [])
        read(step.before, [])
        read(step.request, replies)
        read(step.after, [])
        contents = list(zip(step.reads, read(step.reads, []), strict=True))
        read(step.last, [])
    except (OSError, EOFError, ValueError) as error:
        return Outcome(replies, [], [], f"{type(error).__name__}: {error}")
    return Outcome(replies, setup, contents)


def _can_share_keys(case: Case, following: Case) -> bool:
    is_read = "readonly" in case.row.flags
    return is_read and case.row is following.row and case.keys == following.keys


def _changes_connection(case: Case) -> bool:
    return "stateful" in case.row.traits or case.row.name.startswith(("CLIENT|", "KV|WATCH"))


def _reads(case: Case) -> list[Words]:
    reads: list[Words] = []
    for key, kind in case.keys:
        if key == PREFIXED:
            continue
        group = kind if kind in ("stream", "json") else case.row.group
        if group == "hash" and case.oracle is not Oracle.REDIS_7_0:
            group = "expiring hash"
        reads += [(name, key, *rest) for name, *rest in _READS.get(group, [(b"DUMP",)])]
        reads.append((b"TTL", key))
    return reads


def _clean_up(context: Context, case: Case) -> list[Words]:
    """Remove what a case may have left; FLUSHALL for each would take most of the time."""
    if case.row.name == "ACL|SETUSER":
        return [(b"ACL", b"DELUSER", *case.words[2:3]), (b"DEL", b"k:1")]
    if "database" in case.row.syntax:
        return [(b"FLUSHALL",)]
    keys = {key for key, _ in case.keys} | set(case.words[1:] if case.row.logged else ())
    if not context.database:
        keys.discard(PREFIXED)
    if context.is_restricted:
        keys = {key for key in keys if key.startswith((b"k:", b"w:"))}
    return [(b"DEL", *sorted(keys))] if keys else []


def _encode(requests: Sequence[Words]) -> bytes:
    return b"".join(map(hiredis.pack_command, requests))


def _until_marker(connection: RedisConnection, replies: list[Any]) -> list[Any]:
    while (reply := connection.read()) != _MARKER:
        replies.append(reply)
    return replies
