"""Random requests in several databases get the replies of Redis, through a whole connection."""

import random

import pytest

from tests.support.differential.redis_process import RedisConnection
from tests.support.differential.store_under_test import NodeUnderTest

# Each `k` becomes a key, and each `d` a database.
FORMS = (
    "SELECT d", "SELECT d", "MOVE k d", "SWAPDB d d", "COPY k k DB d", "COPY k k DB d REPLACE",
    "COPY k k", "FLUSHDB", "DBSIZE", "KEYS *", "KEYS [ab]", "EXISTS k k", "DEL k", "RENAME k k",
    "RENAMENX k k", "TYPE k", "SET k 1", "MSET k 2 k 3", "MGET k k", "INCR k", "RPUSH k 1 2",
    "RPUSH k 3", "LMOVE k k LEFT RIGHT", "LMPOP 2 k k LEFT", "LRANGE k 0 -1", "ZADD k 1 m",
    "ZUNIONSTORE k 2 k k", "ZMPOP 2 k k MIN", "XADD k 1-* f v", "XREAD STREAMS k 0",
    "EXPIREAT k 99999999999", "EXPIRETIME k", "EVAL return(KEYS[1]) 1 k",
    "EVAL return(redis.call('MOVE',KEYS[1],ARGV[1])) 1 k 7",
    "EVAL redis.call('SELECT',ARGV[1])return(redis.call('DBSIZE')) 0 d",
)  # fmt: skip
CHOICES = {"k": ("a", "b", "c", "e"), "d": ("0", "1", "15")}


@pytest.mark.slow
@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(3))
def test_random_requests_across_databases_match_redis(redis_connection, seed):
    redis_connection.call(b"FLUSHALL")
    chance, call = random.Random(seed), NodeUnderTest().connect()
    with RedisConnection(redis_connection.address) as redis:
        for number in range(2000):
            form = chance.choice(FORMS).split()
            words = [chance.choice(CHOICES.get(word, (word,))) for word in form]
            theirs = redis.call(*words)
            ours = call(*words)
            if words[0] == "KEYS":
                ours, theirs = sorted(ours), sorted(theirs)
            assert ours == theirs, (number, words)
    redis_connection.call(b"FLUSHALL")
