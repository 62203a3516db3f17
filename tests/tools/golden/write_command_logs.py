"""Writes logs that use every opcode of a release, with the state hashes that it computed.

Unlike the simulated logs of `write_logs`, these are built deliberately: every command in two
databases, scripts, users, sessions, leases, a full store, a trimmed history and large collections.
Run it in a checkout of the release:

    PYTHONPATH=. python write_command_logs.py log-3-commands.bin

File format: a zlib-compressed MessagePack map from the name of a log to `[[[payload, state hash],
...], hash of the final snapshot, [index, snapshot at that index]]`. With the name of a log as a
second argument, such as `upgrade_to_version_5`, the file holds only its array.
"""

import shlex
import sys
import zlib
from pathlib import Path

import msgspec

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.apply import chunked_commands
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.chunked_commands import cut, cut_effects
from raftkv.kv.apply.exactly_once import attempt_of_user, session_of_user
from raftkv.kv.apply.gateway_sessions import GATEWAY_OWNER, session_field
from raftkv.kv.apply.returned_pops import return_command
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import ONCE_OPCODES, Opcode
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.commands.acl import PreparedRequest
from raftkv.kv.commands.json.value import PIECE_BYTES
from raftkv.kv.lua.dry_run import has_script
from raftkv.kv.store import KvStore
from raftkv.server.commands.registry import standard_commands
from tests.support.differential.catalog import CATALOG
from tests.support.differential.draw import Draw
from tests.support.differential.streams import newer_stream_request, stream_request
from tests.support.kv.driver import scripting
from tests.tools.golden import json_requests
from tests.tools.golden.write_replies import OWN, later_requests

START_MS = 1_700_000_000_000
CALL = b"return redis.pcall(unpack(ARGV))"
TABLE = standard_commands()
LIMITS = Limits()


class Log:
    """A store, and the entries that it has applied."""

    def __init__(self, version=cluster_version.NEWEST):
        self.store = KvStore()
        self.scripts = scripting()
        self.entries = []
        self.snapshot = None
        self.now_ms = 0
        self.append([(int(Opcode.SET_LEVEL), version)])

    def parse(self, request, database=0):
        """Return the command for a request, or None if it is refused before the log."""
        words = split(request) if isinstance(request, str) else list(request)
        try:
            TABLE.resolve(words)
            words = qualify(words, database) if database else words
            return TABLE.resolve(words).parse(PreparedRequest(words), LIMITS)
        except CommandError:
            return None

    def send(self, *requests, database=0, forwarded=False):
        """Apply requests as one entry, and return their results."""
        commands = [one for one in (self.parse(one, database) for one in requests) if one]
        if forwarded:
            commands.insert(0, (int(Opcode.MARK), b"n2 %d" % len(self.entries)))
        return self.append(commands, forwarded=forwarded) if commands else []

    def append(self, commands, *, forwarded=False):
        self.now_ms += 7
        stamp = (START_MS + self.now_ms, self.now_ms, len(self.entries))
        if any(map(has_script, commands)):
            rehearsal = self.store.start_dry_run(self.scripts, stamp, self.store.cluster_version)
            commands = [rehearsal.perform(one, logs_reply=forwarded).command for one in commands]
            rehearsal.close()
        payload = encode_batch(*stamp, commands)
        try:
            results = self.store.apply(len(self.entries) + 1, payload)
        except UnicodeEncodeError:
            # 0.2.0 stops at an error text that is not UTF-8, so it has no hash for this entry.
            self.store = KvStore()
            for index, (earlier, _) in enumerate(self.entries, 1):
                self.store.apply(index, earlier)
            return []
        assert not self.store.alarms, commands
        self.entries.append((payload, self.store.state_hash))
        return results

    def take_snapshot(self):
        self.snapshot = (len(self.entries), b"".join(self.store.start_snapshot().slices()))

    def finish(self):
        image = self.store.start_snapshot()
        for _ in image.slices():
            pass
        return self.entries, image.image_hash, self.snapshot


def split(line):
    """Split a request as a shell does; `<3>` stands for the prefix of database 3."""
    return [word.encode().replace(b"<3>", prefix_of(3)) for word in shlex.split(line)]


def transaction(*requests):
    words = [split(one) if isinstance(one, str) else one for one in requests]
    counted = [word for one in words for word in (b"%d" % len(one), *one)]
    return [b"KV", b"EXEC", b"0", b"%d" % len(words), *counted]


def script(text):
    return [b"EVAL", text.encode(), b"0"]


def send_drawn(log, seed, rounds, databases):
    """Send every command of Redis: plain, in a transaction, in a script and in KV ONCE."""
    database = 0
    draw = Draw(seed, lambda key: log.store.execute((int(Opcode.TYPE), prefix_of(database) + key)))
    (session,) = log.send("KV SESSION OPEN TTL 600000")
    for _ in range(rounds):
        for name, make in CATALOG.items():
            database = draw.random.choice(databases)
            words = [*name.upper().encode().split(), *make(draw)]
            command, chance = log.parse(words, database), draw.random.random()
            if chance < 0.15:
                words = transaction(words, "INCR counter")
            elif chance < 0.3:
                words = [b"EVAL", CALL, b"0", *words]
            elif chance < 0.45 and command and command[0] in ONCE_OPCODES:
                number = b"%d" % len(log.entries)
                words = [b"KV", b"ONCE", b"%d" % session, number, number, *words]
            log.send(words, database=database, forwarded=draw.chance(0.2))


def every_command():
    log = Log()
    for line in OWN.strip().splitlines():
        log.send(line.encode().split())
    send_drawn(log, 1, 4, (0, 0, 3))
    for database in (3, 0):
        log.send("FLUSHDB", "FUNCTION FLUSH", database=database)
        for words in later_requests():
            log.send(words, database=database)
    log.send("SET held v", "KV LEASE GRANT 900000 ID 5", "KV LEASE ATTACH 5 held")
    log.append([(int(Opcode.EXPIRE_IF), b"held", b"v", 900_000, 0), (int(Opcode.CHECKPOINT),)])
    log.append([(int(Opcode.MEMORY_HELP),), (int(Opcode.COUNTKEYSINSLOT), key_slot(b"held"))])
    record = derive(redis_hash(b"password"), bytes(SALT_BYTES))
    log.append([(int(Opcode.ACL_SETUSER), b"pay", b"on", b"$" + record, b"~pay:*", b"+@all")])
    first, *others = chunked_commands.cut(
        log.parse("RPUSH parted " + "element " * 40), 1, lambda: 100
    )
    log.append([first])
    log.take_snapshot()
    for part in others:
        log.append([part])
    log.append([(int(Opcode.WHOLE), 1), (int(Opcode.WHOLE), 2)])
    log.send("ACL LIST", "FUNCTION LIST", "KV SESSION LIST", "KV LEASE LIST", "XINFO STREAM s FULL")
    send_drawn(log, 2, 3, (0, 3, 15))
    log.now_ms += 1_000_000
    log.send("KV SESSION LIST", "KV LEASE LIST", "DBSIZE")
    return log


def streams():
    log = Log()
    draw = Draw(3, lambda _: "stream")
    for database in (0, 3):
        for key in "ab":
            for group in "gh":
                log.send(f"XGROUP CREATE {key} {group} 0 MKSTREAM", database=database)
    for number in range(900):
        words = stream_request(draw)
        # Their loss would cause errors that 0.2.0 cannot hash in database 3.
        keeps_groups = words[0] not in (b"DEL", b"COPY") and words[1] != b"DESTROY"
        log.send(words, database=3 if keeps_groups and number % 3 == 0 else 0)
        if number % 50 == 0:
            log.send("XINFO STREAM a FULL", "XINFO CONSUMERS b g")
        if number == 450:
            log.take_snapshot()
    return log


def databases():
    """Commands on whole databases, and keys and values that contain a database prefix."""
    log = Log()
    whole = ("DBSIZE", "RANDOMKEY", "RANDOMKEY", "KEYS *", "SCAN 0", "KV RANGE '' ''")
    for database in (0, 3, 5):
        log.send(*(f"SET k{number} v<3>{number}" for number in range(30)), database=database)
        log.send("RPUSH l <3>a b <3>c", "ZADD z 1 <3>m 2 n", "XADD s 1 f <3>v", database=database)
    log.send("SET <3>inner 1", "GET <3>k1", "KV RANGE k <3>l")
    log.send("SET <3>inner 2", "KV RANGE PREFIX k LIMIT 3", database=3)
    log.take_snapshot()
    for database in (0, 3, 5, 7):
        log.send(*whole, database=database)
        pops = ("BLPOP l 0", "LMPOP 1 l LEFT", "BZPOPMIN z 0", "XREAD STREAMS s 0", "GET k1")
        log.send(transaction(*pops, "DBSIZE", "RANDOMKEY"), database=database)
        keys = "return {redis.call('RANDOMKEY'), redis.call('GET', 'k2'), redis.call('INCR', 'n')}"
        log.send(transaction(script(keys)), script(keys), database=database, forwarded=True)
        log.send("MOVE k3 7", "COPY k4 c DB 0", "SORT l BY k* GET k* STORE o", database=database)
    for line in ("SWAPDB 0 3", "SWAPDB 5 9", "KV FLUSHDB 3", "FLUSHDB", "FLUSHALL"):
        log.send(line, "KV HISTORY", *(f"KV DBSIZE {number}" for number in (0, 3, 5, 9)))
    return log


def full_store():
    """Transactions and scripts that begin below `maxmemory`, cross it, or begin above it."""
    log = Log()
    (session,) = log.send("KV SESSION OPEN TTL 600000")
    log.append([(int(Opcode.LIMIT_DATASET), 20_000)])
    grow = [f"SETRANGE big{number} 400000 x" for number in range(8)]
    move = script("return redis.call('RPUSH', 'active', redis.call('LPOP', 'wait'))")
    fill = script("for n = 0, 7 do redis.call('SETRANGE', 'big' .. n, 400000, 'x') end")
    shrink = "DEL " + " ".join(f"big{number}" for number in range(8))
    once = split(f"KV ONCE {session}")
    for number, crossing in enumerate((grow, [transaction(*grow)], [fill], [transaction(fill)])):
        log.send("RPUSH wait a b c d e f")
        log.send(*crossing, "SET after 1", "DBSIZE")
        if number == 0:
            log.take_snapshot()
        for request in (
            split("SET k v"),
            move,
            script("#!lua flags=allow-oom\nreturn redis.call('SET', 'k', 'v')"),
            script("#!lua\nreturn redis.call('LPOP', 'wait')"),
            transaction("LPOP wait", "SET k v"),
            transaction("LPOP wait", "GET k"),
            transaction(move),
            split("KV TXN 1 k EXISTS = 0 1 3 SET k v 1 2 DEL k"),
        ):
            log.send(request, "LLEN wait", forwarded=number % 2 == 1)
            numbered = [*once, *[b"%d" % len(log.entries)] * 2, *request]
            log.send(numbered, numbered)
        log.send(shrink, "SET k v")
    send_drawn(log, 4, 1, (0, 3))
    log.send(grow[0])
    send_drawn(log, 5, 1, (0, 3))
    log.send(shrink)
    log.append([(int(Opcode.LIMIT_DATASET), 0)])
    return log


def trimmed_history():
    """Entries that exceed the bounds of the history, and read it before they end."""
    log = Log()
    log.send("SETRANGE bitmap 300000 x", "RPUSH list " + "element " * 500)
    for revisions_kept, bytes_kept in ((10_000, 64 << 20), (20, 1 << 20), (500, 2000), (0, 0)):
        log.append([(int(Opcode.COMPACT), 1, revisions_kept, bytes_kept)])
        first = log.store.revision + 1
        past = ("KV HISTORY", f"KV GET n REV {first}", f"KV RANGE PREFIX n REV {first + 9}")
        bits = [f"SETBIT bitmap {first + number} 1" for number in range(250)]
        log.send("INCR n", *bits, *past)
        log.send(*past)
        log.send(transaction(*bits[:9], "INCR n"), *["RPUSH list x", "SET n 1"] * 30, *past)
        log.send(*(f"SET n{number % 9} {number}" for number in range(2500)), *past)
        log.send(*past)
        if bytes_kept == 2000:
            log.take_snapshot()
    return log


def large_collections():
    """Bulk commands, whose results depend on the order in which they visit the elements."""
    log = Log()
    count = 20_000
    names = " ".join(map(str, range(count)))
    scored = " ".join(f"{int(name) % 7} {name}" for name in names.split())
    log.send("SADD t 1 2 3 x", "XGROUP CREATE x g 0 MKSTREAM")
    log.send(*(f"XADD x {number} f v" for number in range(1, 3001)))
    log.send("XREADGROUP GROUP g a COUNT 2000 STREAMS x >", "XREADGROUP GROUP g b STREAMS x >")
    log.send("XDEL x " + " ".join(map(str, range(5, 3000, 11))))
    # Without the history, which would hold every version of the stream.
    log.append([(int(Opcode.COMPACT), log.store.revision, 10_000, 64 << 20)])
    log.take_snapshot()
    log.send(f"ZADD z {scored}", "ZRANGE z 0 9", "SORT z BY nosort STORE l", f"SADD s {names}")
    log.send("PFADD p " + " ".join(map(str, range(4000))))
    for line in (
        *("SUNIONSTORE d s t", "SMEMBERS d", "SPOP d 9000", "SDIFFSTORE e s d", "SINTER s e"),
        *("SUNION t s", "SRANDMEMBER t -30000", "SRANDMEMBER s 18000", "PFMERGE q p p"),
        *("ZUNIONSTORE u 2 z s WEIGHTS 2 3", "ZINTER 2 u z WITHSCORES", "ZDIFF 2 z d"),
        *("ZRANDMEMBER z -20000", "ZPOPMIN u 9000", "SORT l DESC", "SORT s ALPHA STORE o"),
        *("SORT l BY missing:* DESC", "SORT z BY missing:* ALPHA", "PFCOUNT q"),
        *("XREADGROUP GROUP g a STREAMS x 0", "XAUTOCLAIM x g c 0 0 COUNT 1500"),
        "XCLAIM x g d 0 " + " ".join(map(str, range(1000, 2500, 2))),
        "XACK x g " + " ".join(map(str, range(1, 3000, 3))),
        *("XPENDING x g", "XGROUP DELCONSUMER x g c", "XTRIM x MAXLEN 700", "XGROUP SETID x g 0"),
        *("XREADGROUP GROUP g e STREAMS x >", "XINFO STREAM x FULL COUNT 0", "MEMORY USAGE x"),
    ):
        log.send(line, "KV HISTORY")
    return log


def new_in_version_4():
    """The opcodes that cluster version 4 added, before and after a snapshot."""
    log = Log()
    for database in (0, 3):
        log.send("HSET h a 1 b 2", "ZADD z 1 m 2.5 n", "XADD s * f v", database=database)
        log.send(transaction("TIME", "KEYS *", "SCAN 0 MATCH h*"), database=database)
        reads = ("HSCAN h 0 NOVALUES", "ZRANK z n WITHSCORE", "XREAD STREAMS s +")
        log.send(*reads, transaction(*reads), database=database)
        log.append([(int(Opcode.CONFIGURE), 1, b"notify-keyspace-events", b"KEA")])
        lease = database + 1
        log.send(f"KV LEASE GRANT 60000 ID {lease}")
        log.send(f"KV SET held v LEASE {lease}", "KV LEASED held", "KV LEASED h", database=database)
        if database == 0:
            log.take_snapshot()
    return log


def new_in_version_5():
    """The commands that cluster version 5 added, before and after a snapshot."""
    log = Log()
    for kind in (0, 1):
        log.append([(int(Opcode.BACKUP_DONE), kind, 1 << 50)])
        log.append([(int(Opcode.CONFIGURE), source, b"maxmemory", b"9000") for source in (1, 2)])
        if kind == 0:
            log.take_snapshot()
    return log


def gateway_sessions():
    """Batches of a resuming gateway, which are fenced and replayed after a snapshot."""
    log = Log()
    log.append([(int(Opcode.SESSION_OPEN), 120_000, GATEWAY_OWNER)])
    field, attempt = session_field(1), session_field(1, is_attempt=True)
    requests = ("SET a 1", "SET b 2", "INCR a", "MGET a b", "SETRANGE big 1100000 x", "GETDEL big")
    batch = [(int(Opcode.ONCE), field, n, 1, *log.parse(one)) for n, one in enumerate(requests, 1)]
    pop = (int(Opcode.ONCE), attempt, 7, 1, *log.parse("BLPOP jobs 0", 3))
    log.append([*batch, pop, log.parse("RPUSH jobs a b", 3), pop])
    log.take_snapshot()
    log.append([(int(Opcode.SESSION_FENCE), field, 1, 9)])
    log.append([*batch, pop, (int(Opcode.ONCE), field, 8, 1, *log.parse("INCR a"))])
    log.append([(int(Opcode.SESSION_FENCE), field, 7, 0), *batch])
    return log


def caches():
    """Rules, their headroom, and victims of which some are stale, on both sides of a snapshot."""
    log = Log()
    seed = (int(Opcode.CACHE_SEED), 0, b"", 4096, 3, b"page:", 8192)
    names = ("page:1", "page:2", "page:3", "page:4", "page:lock", "job")

    def fill_and_evict():
        for database in (0, 2, 3):
            log.send(*(f"SET {name} value" for name in names), database=database)
        entries = sorted(log.store.entries())
        (lease,) = log.send("KV LEASE GRANT 60000")
        log.send("APPEND page:1 x", f"KV LEASE ATTACH {lease} page:2", database=3)
        log.append([(int(Opcode.EVICT), *(x for key, one, _ in entries for x in (key, one[3])))])

    log.append([seed, (int(Opcode.LIMIT_DATASET), 1000)])
    log.send("RAFT CACHE ADD 3 page:lock KEEP", "SWAPDB 2 3")
    fill_and_evict()
    log.append([(int(Opcode.CACHE_FULL), 1)])
    log.take_snapshot()
    log.send("SET refused 1", "RAFT CACHE REMOVE 0 ''")
    log.append([seed, (int(Opcode.CACHE_FULL), 0)])
    fill_and_evict()
    return log


def send_changed_in_version_5(log):
    """Send requests that version 4 knows too, but whose results or effects differ in version 5."""
    log.send(*(f"SET k{number} v" for number in range(300)))
    log.send("MSET a 1 b 2 c 3 gone 4", "DEL gone", database=3)
    log.send(transaction("SCAN 0 COUNT 2", "KEYS *", "RANDOMKEY"), database=3)
    log.send("ACL SETUSER ann +@all -config", "ACL DRYRUN ann RAFT SETTINGS")
    log.send("ACL DRYRUN default RAFT CACHES")


def results_of_version_5():
    """Changed results, and watches of missing keys that outlast a snapshot."""
    log = Log()
    send_changed_in_version_5(log)
    log.send("SET d 4", "KEYS *", database=3)
    keys = (b"k1", b"never", b"briefly", prefix_of(5) + b"flushed")
    (tokens,) = log.append([(int(Opcode.WATCH_TOKENS), *keys)])
    log.send("SET briefly 1", "DEL briefly")
    log.send("MSET " + " ".join(f"{number} v" for number in range(1100)), "FLUSHDB", database=5)
    log.take_snapshot()
    for key, token in zip(keys, tokens, strict=True):
        log.send([b"KV", b"EXEC", b"1", key, b"%d" % token, b"1", b"2", b"INCR", b"n"])
    return log


def upgrade_to_version_5():
    """The same requests before and after the switch, with a snapshot of version 4 between."""
    log = Log(cluster_version.VERSION_4)
    log.append([(int(Opcode.CONFIGURE), 1, b"maxmemory", b"9000000")])
    send_changed_in_version_5(log)
    log.take_snapshot()
    log.append([(int(Opcode.SET_LEVEL), cluster_version.VERSION_5)])
    log.append([(int(Opcode.CONFIGURE), 2, b"maxmemory", b"0")])
    send_changed_in_version_5(log)
    return log


def counted_chunks():
    """A chunked command that spans an upgrade from version 5; a whole and an incomplete one."""
    log = Log(cluster_version.VERSION_5)
    command = log.parse("SADD set " + " ".join(f"member{number}" for number in range(8)))
    log.append(list(cut(command, 1, lambda: 21)))
    log.append([(int(Opcode.SET_LEVEL), cluster_version.NEWEST), (int(Opcode.WHOLE), 1)])
    whole, incomplete = (list(cut(command, number, lambda: 21)) for number in (2, 3))
    log.append([*whole, *incomplete[:-1]])
    log.take_snapshot()
    log.send("DEL set")
    log.append([(int(Opcode.WHOLE), number, len(whole)) for number in (3, 2)])
    return log


def logged_messages():
    """An upgrade from version 5, `durable-pubsub`, and messages before and after a snapshot."""
    log = Log(cluster_version.VERSION_5)
    log.append([(int(Opcode.SET_LEVEL), cluster_version.NEWEST)])
    log.append([(int(Opcode.CONFIGURE), 0, b"durable-pubsub", b"yes")])
    message = (int(Opcode.PUBLISH), b"channel", b"text", 0, 2)
    log.append([message, (int(Opcode.EXEC), 0, 1, len(message), *message)])
    log.take_snapshot()
    log.send(script("return redis.call('SPUBLISH', 'shard', 'text')"))
    log.send("RAFT CONFIG SET durable-pubsub no")
    log.append([message])
    return log


def commands_of_redis_8():
    """MSETEX, the later operators of BITOP and AGGREGATE COUNT, on both sides of a snapshot."""
    log = Log()
    for database in (0, 3):
        for line in (
            *("MSETEX 2 a ab b cde EX 9", "MSETEX 2 a 1 c 2 NX", "MSETEX 2 b f c g KEEPTTL"),
            *("MSETEX 1 c 1 XX PXAT 1", "PTTL b", "ZADD y 5 m 7 n", "SADD s m"),
            *(f"BITOP {name} {name} a b c" for name in ("DIFF", "DIFF1", "ANDOR", "ONE")),
            *(f"Z{name} 2 y s AGGREGATE COUNT WITHSCORES" for name in ("UNION", "INTER")),
            *(f"Z{one}STORE {one} 2 y s WEIGHTS 2 3 AGGREGATE COUNT" for one in ("UNION", "INTER")),
            *("HSET h f v", "HGETEX h PXAT 1 FIELDS 2 f f"),
        ):
            assert log.send(line, database=database)
        if database == 0:
            log.take_snapshot()
    return log


def newer_streams():
    """The stream commands of Redis 8.8, around a snapshot with released entries and their edits."""
    log = Log()
    draw = Draw(1, lambda _: "stream")
    log.send("XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s g $")
    log.send("XNACK s g FATAL IDS 2 2 1 FORCE")
    for number in range(500):
        log.send(newer_stream_request(draw, 1 + number // 4))
        if number == 250:
            log.take_snapshot()
    log.send([b"RESTORE", b"t", b"0", *log.send("DUMP s")], "XINFO STREAM t FULL")
    log.append([(int(Opcode.STREAM_IDLE), b"t", b"g", 0)])
    log.send("XREADGROUP GROUP g c CLAIM 9 STREAMS s t > >", "XPENDING t g - + 9")
    return log


def memory_limit():
    """Writes below and above the limit that the leader derives from the nodes' memory."""
    log = Log()
    log.append([(int(Opcode.LIMIT_MEMORY), 2000)])
    log.send("SETRANGE big 4000 x")
    log.take_snapshot()
    for _ in range(2):
        log.send(
            "SET k v", transaction("DEL k", "SET k v"), script("return redis.call('INCR', 'n')")
        )
        log.append([(int(Opcode.LIMIT_MEMORY), 0)])
    return log


def json_documents(note=lambda _line: None):
    """Every JSON command, then a snapshot with their edits and results; `note` gets each result."""
    log, document = Log(), json_requests.DOCUMENT.encode()
    create = [b"JSON.SET", b"d", b"$", document]
    log.send(create, "SET string 1", "KV SESSION OPEN TTL 600000")
    for words in json_requests.requests():
        result, after = log.send(words, "JSON.GET d")
        note(f"{b' '.join(words).decode()} -> {getattr(result, 'message', result)!r}")
        if after != document:
            note(f"    {after.decode()}")
            log.send(create)
    log.append([(*log.parse("JSON.SET d n 1")[:3], 10, b"1234", 0)])
    for key, size in ((b"exact", PIECE_BYTES), (b"long", PIECE_BYTES + 9)):
        log.send([b"JSON.SET", key, b"$", b'[1,"%b"]' % (b"x" * (size - 6))])
    log.send("JSON.MSET long [0] 22 long [0] 333", "PEXPIRE long 900000", "MOVE long 3")
    log.send([b"RESTORE", b"restored", b"0", *log.send("DUMP d")], "DUMP exact")
    numbered = (
        "KV ONCE 1 1 1 JSON.NUMINCRBY d $..n 1",
        [*split("KV ONCE 1 2 1"), *transaction("JSON.TOGGLE d b", "JSON.TYPE d $.*")],
    )
    log.send(*numbered)
    log.take_snapshot()
    log.send(*numbered, "KV GET d", "MEMORY USAGE exact", "TYPE d", "OBJECT ENCODING d")
    log.send([b"EVAL", CALL, *split("0 JSON.NUMINCRBY long [0] 1")], database=3, forwarded=True)
    return log


def search_indexes(version=cluster_version.NEWEST):
    """Every option of a schema, and a snapshot in the middle of a drop."""
    log = Log(version)
    log.send("KV SESSION OPEN TTL 600000", "ACL SETUSER u +@all ~d:* %R~e:*")
    hashes = (
        "FT.CREATE h PREFIX 2 d: e: SCORE 0.5 STOPWORDS 1 the SCHEMA n NUMERIC SORTABLE NOINDEX "
        "t AS tag TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY INDEXMISSING g GEO "
        "x TEXT WEIGHT 2.5 NOSTEM WITHSUFFIXTRIE SORTABLE UNF"
    )
    vectors = (
        "FT.CREATE j ON JSON SCHEMA $.t[*] AS t TAG "
        "$.v VECTOR HNSW 10 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE M 16 EPSILON 0.01"
    )
    drop = "FT.DROPINDEX h DD"
    log.append([(*log.parse(one), b"u") for one in (hashes, vectors, drop)])
    log.send(*(f"ACL DRYRUN u {one}" for one in (hashes, vectors, drop, "FT.SEARCH h *")))
    log.send(hashes, vectors, "FT.DROPINDEX none", *(f"HSET d:{n} t a" for n in range(3)))
    head = (int(Opcode.FT_DELETE), b"h", log.store.revision)
    log.send(f"KV ONCE 1 1 1 {drop}", "FT.DROPINDEX h", "HSET d:2 t b", "FT._LIST")
    log.append([(*head, 0, b"d:0")])
    log.take_snapshot()
    log.append([(*head, 1, b"d:1", b"d:2")] * 2)
    log.send(hashes, f"KV ONCE 1 1 1 {drop}", "FT.DROPINDEX j", "FT._LIST", "DBSIZE")
    log.send("FLUSHDB", "FT._LIST", hashes, "FLUSHALL", vectors)
    return log


def memory_ceiling():
    """What the ceiling undoes, and what consumers and leases may add above it."""
    log, long_name = Log(), "n" * 500
    log.send("KV SESSION OPEN TTL 600000", "SET k v", "HSET h f v", "RPUSH wait a b c")
    log.send(*(f"XADD s {number} f v" for number in range(1, 301)), "XGROUP CREATE s g 0")
    log.append([(int(Opcode.LIMIT_MEMORY), 500_000, 600_000)])
    log.send("SETRANGE big 700000 x", transaction("DEL k", "SETRANGE big 700000 x"), "GET k")
    log.append([(int(Opcode.LIMIT_MEMORY), 1000, 2000)])
    log.take_snapshot()
    rename = f"RENAME k {long_name}"
    log.send(rename, f"KV ONCE 1 1 1 {rename}", "EXPIRE k 900", "HEXPIRE h 900 FIELDS 1 f")
    log.send([b"EVAL", CALL, b"0", *split(rename)], forwarded=True)
    log.send(transaction(rename), transaction("LPOP wait", rename))
    log.send(*["XREADGROUP GROUP g c COUNT 60 STREAMS s >"] * 3, "XACK s g 1", "XPENDING s g")
    log.send(*["KV LEASE GRANT 60000"] * 2200)
    log.append([(int(Opcode.LIMIT_MEMORY), 0)])
    log.send("SETRANGE big 700000 x", "KV LEASE GRANT 60000")
    return log


def large_results():
    """A gateway's results fill their budget; then a read and a write find no room for theirs."""
    log, field = Log(), session_field(1)
    log.append([(int(Opcode.SESSION_OPEN), 120_000, GATEWAY_OWNER)])
    requests = ("SETRANGE big 1100000 x", *["GET big"] * 95, "GETDEL big")
    batch = [(int(Opcode.ONCE), field, n, 1, *log.parse(one)) for n, one in enumerate(requests, 1)]
    log.append(batch[:2])
    log.take_snapshot()
    log.append(batch[1:])
    log.append([(int(Opcode.SESSION_FENCE), field, 1, len(batch)), *batch[-2:]])
    log.append([(int(Opcode.SESSION_FENCE), field, len(batch) + 1, 0)])
    return log


def aliases():
    """Aliases that are added, moved and removed, also with their index and by a restricted user."""
    log = Log()
    log.send("KV SESSION OPEN TTL 600000", "ACL SETUSER u +@all ~a:*")
    log.send(*(f"FT.CREATE {name} PREFIX 1 {name}: SCHEMA t TAG" for name in "ab"))
    changes = ("FT.ALIASADD one a", "FT.ALIASADD one b", "FT.ALIASADD b a", "FT.ALIASUPDATE two b")
    log.send(*changes, "FT.ALIASDEL missing", "FT.CREATE one SCHEMA t TAG")
    log.take_snapshot()
    moves = ("FT.ALIASUPDATE one b", "FT.ALIASDEL two", "FT.ALIASADD three a")
    log.append([(*log.parse(one), b"u") for one in moves])
    log.send(*["KV ONCE 1 1 1 FT.ALIASDEL three"] * 2, "FT.DROPINDEX two", "FT._LIST")
    log.send("FT.ALIASDEL two", "FLUSHALL", "FT.ALIASDEL one")
    return log


def bound_users():
    """Users with each rule on databases, and what they are refused."""
    log = Log()
    log.send("ACL SETUSER u on nopass db=3,5 ~* +@all '(resetdbs +get)' '(alldbs ~all:* +get)'")
    log.take_snapshot()
    requests = ("GET k", "GET all:k", "SELECT 3", "SELECT 4", "FLUSHALL", "SWAPDB 3 5", "MOVE k 5")
    for rule in ("db=0,5", "resetdbs", "alldbs", "db=x"):
        log.send(*(f"ACL DRYRUN u {one}" for one in requests), "ACL GETUSER u", "ACL LIST")
        log.send(f"ACL SETUSER u {rule}")
    return log


def returned_pops():
    """Pops that return to their keys: a session's, a gateway's and one without a number."""
    log = Log()
    log.send("RPUSH q a b", "ZADD z 1.5 m", "PEXPIRE z 900")
    log.append([(int(Opcode.SESSION_OPEN), 60_000, owner) for owner in (0, GATEWAY_OWNER)])
    pops = {attempt_of_user(1, 0): "BLPOP q 0", session_field(2, is_attempt=True): "BZPOPMIN z 0"}
    log.append([(int(Opcode.ONCE), field, 1, 1, *log.parse(pop)) for field, pop in pops.items()])
    ((result, origin),) = log.append([(int(Opcode.POP_TRACED), *log.parse("BLPOP q 0"))])
    log.take_snapshot()
    fields = (session_of_user(1, 0), session_of_user(2, GATEWAY_OWNER))
    returns = [(int(Opcode.SESSION_RETURN), field, 1) for field in fields]
    assert log.append([return_command(origin, result), *returns]) == [1, 1, 1]
    log.append(returns)
    log.send("LRANGE q 0 -1", "ZRANGE z 0 -1 WITHSCORES", "PTTL z")
    return log


def new_in_version_9():
    """A corrected clock, a full database, the fence of a move, and a script's effects in chunks."""
    log = Log()
    log.append([(int(Opcode.SET_WALL_OFFSET), -3_600_000)])
    log.send("SET k v EX 100", "EXPIRETIME k")
    log.append([(int(Opcode.LIMIT_DATABASE), 3, 100)])
    log.append([(int(Opcode.SET_MOVE), 0, 77, 1 << 5, b"10.0.0.5:6379 redis", b"{}")])
    write = log.parse("SET effect " + "v" * 200)
    first, *rest = cut_effects((int(Opcode.SCRIPTED), b"\xc0", 1, len(write), *write), 7, 80)
    log.append([first])
    log.take_snapshot()
    log.append([*rest, (int(Opcode.WHOLE), 7, 1 + len(rest))])
    for database in (3, 3, 5):
        log.send("APPEND k " + "v" * 200, database=database)
    for token in (77, 78):
        log.send(transaction(f"RAFT MOVER {token}", qualify(split("SET moved v"), 5)))
    assert log.send("STRLEN effect", "RAFT MOVESTATE", "RAFT MOVEROUTE")[0] == 200
    return log


LOGS = (
    every_command, streams, databases, full_store, trimmed_history, large_collections,
    new_in_version_4, new_in_version_5, gateway_sessions, caches, results_of_version_5,
    counted_chunks, logged_messages, commands_of_redis_8, newer_streams, memory_limit,
    json_documents, search_indexes, memory_ceiling, large_results, aliases, bound_users,
    returned_pops, new_in_version_9,
)  # fmt: skip

if __name__ == "__main__":
    if sys.argv[2:]:
        logs = globals()[sys.argv[2]]().finish()
    else:
        logs = {make.__name__: make().finish() for make in LOGS}
    Path(sys.argv[1]).write_bytes(zlib.compress(msgspec.msgpack.encode(logs), 9))
