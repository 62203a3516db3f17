"""The keyspace events of random and of chosen requests, compared with those of Redis."""

from __future__ import annotations

import contextlib

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import client_name, database_of
from tests.support.differential.catalog import catalog_of
from tests.support.differential.draw import BLOCKING
from tests.support.differential.oracles import Oracle, rows_of
from tests.support.differential.pair import words
from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.differential.run import Stream
from tests.support.differential.side_by_side import NEVER_INSIDE, SideBySide
from tests.support.kv.driver import take_events
from tests.support.kv.events import record_events
from tests.support.sweep.cases import cases_of


class Sides(SideBySide):
    """Both sides with all events enabled."""

    def __init__(self, redis, subscriber, oracle):
        super().__init__({2: redis}, oracle)
        self.subscriber = subscriber
        self.seen = set()
        self.ours.store._keyspace.cluster_version = cluster_version.NEWEST
        record_events(self.ours.store, "EAn")

    def their_events(self):
        # In RESP2, a subscriber's PING is answered behind the messages so far.
        events, reply = [], self.subscriber.call(b"PING")
        while reply[0] != b"pong":
            events.append((reply[2].decode(), reply[3]))
            reply = self.subscriber.read()
        return events

    def our_events(self):
        queue = self.ours.store.event_queue
        assert queue.failure is None
        return [
            (f"__keyevent@{database_of(key)}__:{name.decode()}", client_name(key))
            for key, name in take_events(self.ours.store)
        ]

    def check_events(self, request):
        theirs, ours = self.their_events(), self.our_events()
        self.seen.update(channel.partition(":")[2] for channel, _ in theirs)
        assert ours == theirs, request

    def run(self, *lines):
        for line in lines:
            self.send(words(line))

    def send(self, request):
        self.their(*request)
        self.ours.call(*request)
        self.check_events(request)


@contextlib.contextmanager
def listening(oracle):
    with running_redis(oracle.program(), "--notify-keyspace-events", "EAn") as redis:
        subscriber = RedisConnection(redis.address)
        with contextlib.closing(subscriber):
            subscriber.call(b"PSUBSCRIBE", b"__keyevent@*")
            yield Sides(redis, subscriber, oracle)


# What random requests rarely do. Redis 7.0 and later versions agree on all of it.
CHOSEN = (
    *("SET k 1", "SET k 1", "INCR k", "INCRBY k 0", "APPEND k ''", "SET k 2 EX 100", "PERSIST k"),
    *("MSET a 1 a 2 k 3", "DEL a a", "RENAME k k", "MOVE k 3", "SET k 1", "COPY k j DB 3"),
    *("EXPIRE k -1", "SETBIT b 3 1", "SETBIT b 3 1", "BITFIELD b SET u8 8 1", "BITOP NOT c b"),
    *("PFADD p a", "PFADD p a", "PFADD q", "PFMERGE q p", "PFMERGE q p", "PFCOUNT q"),
    *("HSET h f 1", "HSET h f 1", "HINCRBY h f 0", "HDEL h f", "LPUSH l a", "LTRIM l 0 -1"),
    *("LSET l 0 a", "LMOVE l m LEFT RIGHT", "SADD s a", "SADD t a", "SMOVE s t a", "SPOP t"),
    *("ZADD z 1 a", "ZADD z 1 a", "ZINCRBY z 0 a", "ZRANGESTORE y z 0 -1", "GEOADD g 1 1 a"),
    *("GEORADIUS g 1 1 9 km STORE y", "GEOSEARCHSTORE y g FROMMEMBER a BYRADIUS 9 km"),
    *("XADD x MAXLEN 1 1 f v", "XADD x MAXLEN 1 2 f v", "XADD x 3 f v", "XTRIM x MAXLEN 1"),
    *("XGROUP CREATE x g 0", "XREADGROUP GROUP g c STREAMS x >", "XCLAIM x g d 0 3", "XACK x g 3"),
    *("XGROUP SETID x g 0", "XGROUP CREATECONSUMER x g e", "XGROUP DELCONSUMER x g e", "XDEL x 3"),
    *("XGROUP DELCONSUMER x g e", "XGROUP DESTROY x g", "XSETID x 9", "XSETID x 9"),
    *("XGROUP CREATE w g $ MKSTREAM", "SWAPDB 0 3", "FLUSHALL"),
    "EVAL \"redis.call('rpush', 'l', 'a') redis.call('lpop', 'l')\" 0",
)
FIELDS = (
    *("HSET h a 1 b 2 c 3 d 4", "HEXPIRE h 100 FIELDS 1 a", "HEXPIRE h 100 NX FIELDS 1 a"),
    *("HPERSIST h FIELDS 1 a", "HPERSIST h FIELDS 1 a", "HGETEX h EX 100 FIELDS 1 a"),
    *("HGETEX h PERSIST FIELDS 1 a", "HGETEX h PERSIST FIELDS 1 a", "HGETEX h EX 9 FIELDS 1 x"),
    *("HGETEX h EXAT 1 FIELDS 1 a", "HEXPIRE h 0 FIELDS 1 b", "HGETDEL h FIELDS 2 c d"),
    *("HSETEX h FIELDS 1 a 1", "HSETEX h EX 100 FIELDS 1 a 1", "HSETEX h FNX FIELDS 1 a 1"),
    "HSETEX h EXAT 1 FIELDS 1 a 1",
)
# Their outcome is random, undefined in Redis, or depends on when Redis notices a past deadline.
_UNCERTAIN = frozenset((b"SPOP", b"BYLEX", b"ZREMRANGEBYLEX", b"EXAT", b"PXAT", b"ABSTTL"))


def test_selected_requests_emit_the_same_events_as_redis():
    with listening(Oracle.REDIS_7_0) as sides:
        sides.run(*CHOSEN)
        assert {"incrby", "xtrim", "georadiusstore", "move_to", "spop"} <= sides.seen


def test_deadlines_of_fields_have_the_events_of_redis():
    with listening(Oracle.REDIS_8) as sides:
        sides.run(*FIELDS)
        assert {"hexpire", "hpersist", "hdel"} <= sides.seen


@pytest.mark.slow
@pytest.mark.parametrize("oracle", Oracle)
def test_every_option_of_every_write_has_the_events_of_its_server(oracle):
    writes = [row for row in rows_of(oracle) if "write" in row.flags]
    with listening(oracle) as sides:
        for case in (case for row in writes for case in cases_of(row, varied=False)):
            if case.oracle is oracle and case.keys:
                for request in ([b"FLUSHALL"], *case.fixtures(), case.words):
                    sides.send(request)
        assert bool(sides.seen) == bool(writes)


@pytest.mark.slow
@pytest.mark.long_except("*_7_0", "*_8")
@pytest.mark.parametrize("oracle", Oracle)
def test_random_requests_and_transactions_emit_the_same_events_as_redis(oracle):
    rounds, kinds_min = (2000, 40) if oracle is Oracle.REDIS_7_0 else (600, 8)
    with listening(oracle) as sides:
        stream = Stream(1, sides, catalog_of(oracle))
        for number in range(rounds):
            sides.select(3 * (4 * number // rounds % 2))
            requests = [
                one
                for one in stream.requests()
                if _UNCERTAIN.isdisjoint(map(bytes.upper, one))
                and one[0].decode().lower() not in NEVER_INSIDE
            ]
            if len(requests) == 1 and requests[0][0].upper() not in BLOCKING:
                sides.their(*requests[0])
                sides.ours.call(*requests[0])
            else:
                sides.redis[2].pipeline([[b"MULTI"], *requests, [b"EXEC"]])
                sides.ours.call_multi(requests)
            sides.check_events(requests)
        assert len(sides.seen) > kinds_min
