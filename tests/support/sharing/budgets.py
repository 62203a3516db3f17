"""One application that exhausts a shared budget, and another that must not notice."""

import contextlib
import itertools

from tests.support.cluster.wire import ReplyError, Wire, encode

MIB = 1 << 20
DATABASES = {"hog": 3, "shop": 5}


def is_error(reply):
    return isinstance(reply, ReplyError)


class Application:
    """The connections of a user that is bound to its database, and to database 0 for searches."""

    def __init__(self, name, address, stack):
        self.name, self.address, self._stack = name, address, stack

    @staticmethod
    def create(node, name):
        rules = f"on >secret db=0,{DATABASES[name]} ~{name}:* &{name}:* +@all -@admin".split()
        assert node.call("ACL", "SETUSER", name, *rules) == b"OK"

    def open(self):
        return self._stack.enter_context(Wire(self.address, timeout_s=60))

    def connect(self, database=None):
        wire = self.open()
        database = DATABASES[self.name] if database is None else database
        assert wire.pipeline([("AUTH", self.name, "secret"), ("SELECT", database)]) == [b"OK"] * 2
        return wire

    def index(self, count, text="text"):
        """Create an index over so many documents; return a connection that can search it."""
        wire, name = self.connect(0), self.name
        schema = ("PREFIX", 1, f"{name}:doc:", "SCHEMA", "n", "NUMERIC")
        assert wire.call("FT.CREATE", name, *schema) == b"OK"
        documents = [("HSET", f"{name}:doc:{n}", "n", n, "text", text) for n in range(count)]
        assert wire.pipeline(documents) == [2] * count
        return wire


def until_refused(wire, request, step=100):
    """Send `request(n)` for each n, and return the first error."""
    for first in range(0, 1_000_000, step):
        replies = wire.pipeline([request(number) for number in range(first, first + step)])
        if errors := [*filter(is_error, replies)]:
            return errors[0]
    raise AssertionError("nothing was refused")


# ------------------------------------------------------------ ways to exhaust a budget


def subscriptions(hog):
    wire = hog.connect()
    for first in itertools.count(0, 1000):
        wire.send(encode("SUBSCRIBE", *(f"hog:{n}" for n in range(first, first + 1000))))
        if is_error(reply := wire.read()):
            return reply
        for _ in range(999):
            wire.read()
    return None


def transactions(hog):
    """Leave not even a kilobyte."""
    for size in (4 * MIB, 64 * 1024, 100):
        refusal = None
        while refusal is None or "overloaded" not in str(refusal):
            requests = [("MULTI",), *[("SET", "hog:k", "x" * size)] * 4]
            refusal = next(filter(is_error, hog.connect().pipeline(requests)), None)
    return refusal


def tracked_prefixes(hog):
    while True:
        prefixes = [word for n in range(5000) for word in ("PREFIX", f"hog:{n:05}")]
        _, reply = hog.connect().pipeline(
            [("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST", *prefixes)]
        )
        if is_error(reply):
            return reply


def _blocking(hog, key_count, key_bytes):
    """Block one worker after another, until one is refused at once."""
    watcher, keys = hog.connect(), [f"hog:{n}".ljust(key_bytes) for n in range(key_count)]

    def blocked():
        return watcher.call("INFO", "clients").split(b"blocked_clients:")[1].split()[0]

    while True:
        wire, before = hog.connect(), blocked()
        wire.send(encode("BLPOP", *keys, 0))
        wire.socket.settimeout(0.01)
        while blocked() == before:
            with contextlib.suppress(TimeoutError):
                return wire.read()


def blocked_keys(hog):
    return [_blocking(hog, count, 1) for count in (5000, 200, 10)][-1]


def blocked_bytes(hog):
    return [_blocking(hog, count, size) for count, size in ((64, 65_000), (1, 65_000), (1, 99))][-1]


def connections(hog):
    while not is_error(reply := hog.open().call("AUTH", "hog", "secret")):
        pass
    return reply


def buffers(hog):
    """Begin large requests that never end, until the node closes the first connections."""
    start = b"*3\r\n$3\r\nSET\r\n$5\r\nhog:k\r\n$%d\r\n" % (4 * MIB) + bytes(3 * MIB)
    for _ in range(400):
        with contextlib.suppress(ConnectionError):
            hog.connect().send(start)
    return "evicted"


def sessions(hog):
    return until_refused(hog.connect(), lambda _: ("KV", "SESSION", "OPEN", "TTL", 86_400_000))


def results(hog):
    wire = hog.connect()
    wire.call("SET", "hog:k", bytes(MIB - 1000))
    while True:
        session = wire.call("KV", "SESSION", "OPEN", "TTL", 86_400_000)
        for number in range(1, 5):
            write = ("SET", "hog:k", "", "NX", "GET")
            if is_error(reply := wire.call("KV", "ONCE", session, number, 1, *write)):
                return reply


def leases(hog):
    return until_refused(hog.connect(), lambda _: ("KV", "LEASE", "GRANT", 86_400_000), 1000)


def scripts(hog):
    wire = hog.connect()
    for size in (MIB, 10_000, 30):

        def load(number, size=size):
            return "SCRIPT", "LOAD", f"return {number} --".ljust(size, "x")

        refusal = until_refused(wire, load, 10)
    return refusal


def _index_of(number):
    return "FT.CREATE", f"hog{number}", "PREFIX", 1, f"hog:{number}:", "SCHEMA", "n", "NUMERIC"


def indexes(hog):
    return until_refused(hog.connect(0), _index_of)


def aliases(hog):
    return until_refused(hog.index(1), lambda number: ("FT.ALIASADD", f"hog{number}", "hog"))


def _cursor(_number):
    return "FT.AGGREGATE", "hog", "*", "LOAD", "*", "WITHCURSOR", "COUNT", 1


def cursors(hog):
    return until_refused(hog.index(3), _cursor)


def search_results(hog):
    return until_refused(hog.index(20, "x" * 100_000), _cursor, 1)


# The budget that each exhausts, and a part of the error that it ends with.
WAYS = {
    subscriptions: ("memory for transactions and subscriptions", "overloaded"),
    transactions: ("memory for transactions and subscriptions", "overloaded"),
    tracked_prefixes: ("memory for transactions and subscriptions", "overloaded"),
    blocked_keys: ("blocked keys", "overloaded"),
    blocked_bytes: ("memory for blocked commands", "overloaded"),
    connections: ("connections", "max number of clients"),
    buffers: ("memory for the buffers of clients", "evicted"),
    sessions: ("sessions", "too many sessions"),
    results: ("memory for results in sessions", "session window full"),
    leases: ("leases", "too many leases"),
    scripts: ("script cache", "too many scripts"),
    indexes: ("indexes", "indexes"),
    aliases: ("aliases of indexes", "aliases"),
    cursors: ("search cursors", "cursors"),
    search_results: ("memory for the results of searches", "exceed"),
}


class Shop:
    """Uses every shared budget, and leaves a transaction, a subscriber and workers waiting."""

    WORKERS = 50

    def __init__(self, application):
        self._application = application
        self._search = application.index(5, "x" * 100_000)
        assert self._search.call("FT.ALIASADD", "catalogue", "shop") == b"OK"
        self._wire = wire = application.connect()
        self._digest = wire.call("SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])")
        self._transaction = application.connect()
        queued = [("WATCH", "shop:t"), ("MULTI",), ("SET", "shop:t", bytes(8 * MIB))]
        assert self._transaction.pipeline(queued) == [b"OK", b"OK", b"QUEUED"]
        self._subscriber = application.connect()
        assert self._subscriber.call("SUBSCRIBE", "shop:news") == [b"subscribe", b"shop:news", 1]
        self._workers = [application.connect() for _ in range(self.WORKERS)]
        for worker in self._workers:
            worker.send(encode("BLPOP", "shop:jobs", 0))
        self._round = 0
        self.work()

    def work(self):
        self._round += 1
        wire = self._application.connect()
        assert wire.call("EVALSHA", self._digest, 1, "shop:rounds") == self._round
        assert wire.call("EVAL", f"return {self._round}", 0) == self._round
        assert wire.pipeline([("MULTI",), ("INCR", "shop:n"), ("EXEC",)])[-1] == [self._round]
        assert isinstance(wire.call("KV", "LEASE", "GRANT", 60_000), int)
        page = ("FT.AGGREGATE", "catalogue", "*", "LOAD", "*", "WITHCURSOR", "COUNT", 1)
        _, cursor = self._search.call(*page)
        assert self._search.call("FT.CURSOR", "READ", "catalogue", cursor, "COUNT", 9)[1] == 0

    def finish(self):
        assert self._transaction.call("EXEC") == [b"OK"]
        self._wire.call("PUBLISH", "shop:news", "sale")
        assert self._subscriber.read() == [b"message", b"shop:news", b"sale"]
        jobs = [b"%d" % number for number in range(self.WORKERS)]
        self._wire.call("RPUSH", "shop:jobs", *jobs)
        assert sorted(worker.read()[1] for worker in self._workers) == sorted(jobs)
