"""Random requests on lists, sets and sorted sets that cross the limits of packing both ways."""

from __future__ import annotations

import random
from hashlib import sha256

from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import INTERNAL_ERROR, KvStore
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import reload, store_at
from tests.support.kv.edits import content, entry_at
from tests.support.kv.old_formats import released_bytes

KEYS = [kind + number for kind in (b"l", b"s", b"z") for number in (b"0", b"1")]
# The marker, its halves, and what would match across two members.
_ODD = [b"", b"\0", b"  ", b"\xf5", b"\xc0", b"\xc0\xf5", b"1\xf5", b"\xc01"]
_MARKED = [b"\xf5\xc0", b"0\xf5\xc01", b"\xf5\xc0\xf5\xc0", b"1" * 4097]
_SCORES = ["0", "-0", "1", "inf", "-inf", "5e-324", "-1.5", "1e308", "9007199254740993"]
_GROW = "LPUSH l m+; RPUSH l m+; SADD s m+; SADD s m; ZADD z p+; ZADD z p"
_CHANGE = """
    LPOP l; RPOP l; LPOP l n; RPOP l n; LMOVE l l LEFT RIGHT; RPOPLPUSH l l; LSET l i m;
    LINSERT l BEFORE m m; LINSERT l AFTER m m; LREM l i m; LTRIM l i i; LMPOP 2 l l RIGHT COUNT n;
    SREM s m; SREM s m+; SPOP s; SPOP s n; SMOVE s s m; SUNIONSTORE s s s; SINTERSTORE s s s;
    SDIFFSTORE s s s; ZADD z GT CH p+; ZADD z NX p+; ZINCRBY z p; ZREM z m; ZREM z m+; ZPOPMIN z;
    ZPOPMAX z n; ZMPOP 2 z z MIN COUNT n; ZREMRANGEBYRANK z i i; ZREMRANGEBYSCORE z b b;
    ZREMRANGEBYLEX z x x; ZRANGESTORE z z i i; ZUNIONSTORE z 2 z s; ZINTERSTORE z 2 z z;
    ZDIFFSTORE z 2 z s; GEOADD z 13 52 m; SORT k ALPHA STORE l; COPY z0 z1 REPLACE; RENAME s0 s1;
    PEXPIRE k n; DEL k
"""
_READ = """
    LRANGE l i i; LINDEX l i; LPOS l m; LPOS l m RANK -1 COUNT 0; SMEMBERS s; SISMEMBER s m;
    SMISMEMBER s m+; SRANDMEMBER s; SRANDMEMBER s i; SSCAN s 0; SINTER s s; SUNION s s; SDIFF s s s;
    SINTERCARD 2 s s LIMIT n; ZSCORE z m; ZMSCORE z m+; ZRANK z m; ZREVRANK z m WITHSCORE;
    ZRANGE z i i; ZREVRANGE z i i; ZRANGE z i i WITHSCORES; ZREVRANGEBYSCORE z b b WITHSCORES;
    ZRANGEBYSCORE z b b LIMIT i i; ZRANGEBYLEX z x x; ZCOUNT z b b; ZLEXCOUNT z x x; ZSCAN z 0;
    ZRANDMEMBER z; ZRANDMEMBER z i WITHSCORES; ZDIFF 3 z z s; ZINTER 2 s z WITHSCORES; DUMP k;
    GEOSEARCH z FROMLONLAT 13 52 BYRADIUS 9 km; SORT_RO k BY nosort; OBJECT ENCODING k
"""
_LINES = [[line.split() for line in text.split(";")] for text in (_GROW, _CHANGE, _READ)]


def requests(seed, count):
    """Yield requests as words. Every 200, the keys are deleted and get another kind of members."""
    chooser = random.Random(seed)
    choice, below = chooser.choice, chooser.randrange

    def member():
        return choice(_MARKED if not below(rarity) else members)

    def score():
        return choice(_SCORES) if not below(8) else str(below(spread))

    def number():
        return below(choice([2, 5, len(members)]))

    def several():
        return range(choice([1, 1, 2, 3, 1 + number(), 1 + len(members) // 2]))

    words = {
        **{kind: lambda kind=kind: [kind + choice("001")] for kind in "lsz"},
        "k": lambda: [choice(KEYS)],
        "m": lambda: [member()],
        "m+": lambda: [member() for _ in several()],
        "p": lambda: [score(), member()],
        "p+": lambda: [word for _ in several() for word in (score(), member())],
        "n": lambda: [1 + number()],
        "i": lambda: [choice([1, -1]) * number()],
        "b": lambda: [choice(["", "("]) + score()],
        "x": lambda: [choice([b"-", b"+", b"[" + member(), b"(" + member()])],
    }
    for step in range(count):
        if step % 200 == 0:
            size, length = choice([(4, 0), (20, 3), (150, 0), (150, 30), (45, 128), (700, 2)])
            members = _ODD + [b"%d" % one + chooser.randbytes(length) for one in range(size)]
            rarity, spread = choice([30, 1000, 10**6]), choice([1, 5, 1000])
            yield ["DEL", *KEYS]
        line = choice(choice(_LINES))
        yield [one for word in line for one in (words[word]() if word in words else [word])]


def digest(version, seed, count, visit=lambda _store: None):
    """Run `requests` on a store; hash its results, accounting, past values and snapshots."""
    chooser, summary = random.Random(seed), sha256()
    store = store_at(version) if version > 1 else KvStore()
    queued = []
    for step, request in enumerate(requests(seed, count)):
        parsed = command(*request)
        if parsed[0] in (Opcode.SRANDMEMBER, Opcode.ZRANDMEMBER):
            parsed = (*parsed[:-1], step)
        queued.append(parsed)
        if not chooser.randrange(4):
            continue
        batch = encode_batch(step, step, step, [multi(*queued)] if queued[1:] else queued)
        queued = []
        results = store.apply(store.applied_index + 1, batch)
        assert INTERNAL_ERROR not in results, request
        seen = [results, store.state_hash, store.dataset.used, store.history.byte_count]
        if not chooser.randrange(100):
            revision = max(store.history.compacted, store.revision - 20)
            seen += [content(entry_at(store, key, revision)) for key in KEYS]
            summary.update(released_bytes(store))
            visit(store)
            store = reload(store)
        summary.update(repr(seen).encode())
    summary.update(released_bytes(store))
    return summary.hexdigest()[:16]
