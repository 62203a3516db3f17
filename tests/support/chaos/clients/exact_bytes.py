"""Clients on bare sockets for tests/chaos/soak.py, which compare every byte of every reply.

Each client owns its keys, so it knows the reply to each request in advance. Through every gateway
in GATEWAYS work a brisk, a slow, a large and an idle client, and two that leave in mid-request.
"""

import contextlib
import json
import os
import random
import re
import socket
import struct
import threading
import time

from recording import RECORDS, repeat

GATEWAYS = os.environ["GATEWAYS"].split()
DICE = random.Random()
PATIENCE_S = 90
OK, QUEUED = b"+OK\r\n", b"+QUEUED\r\n"
WRONG_TYPE = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
# During a fault, the gateway refuses a pop whose worker has ended its input.
DISMISSAL = rb"(-(UNKNOWN|NOTAPPLIED) the gateway closes the connection\r\n)?"
SWAP = "return redis.call('SET', KEYS[1], ARGV[1], 'GET')"


def bulk(value):
    data = value if isinstance(value, bytes) else str(value).encode()
    return b"$%d\r\n%b\r\n" % (len(data), data)


def array(*items):
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def integer(number):
    return b":%d\r\n" % number


def request(*words):
    return array(*map(bulk, words))


def rest(seconds):
    """Sleep, but not beyond the end of the run."""
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s and not (RECORDS / "finish").exists():
        time.sleep(0.2)


class Connection(socket.socket):
    """A connection of the user `files`. A slow one sends and reads in small pieces, with pauses."""

    def __init__(self, gateway, *, protocol=2, is_slow=False):
        super().__init__()
        self._is_slow = is_slow
        if is_slow:
            self.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_384)
        self.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.settimeout(PATIENCE_S)
        host, port = GATEWAYS[gateway].rsplit(":", 1)
        self.connect((host, int(port)))
        self.exchange([(request("AUTH", "files", "files-password") + request("SELECT", 5), 2 * OK)])
        if protocol == 3:
            self.sendall(request("HELLO", 3) + request("ECHO", "greeted"))
            self.read_through(bulk("greeted"))

    def exchange(self, pairs):
        """Send the requests as one pipeline, and compare the replies."""
        requests, replies = map(b"".join, zip(*pairs, strict=True))
        self.write(requests)
        self.expect(replies)

    def write(self, data):
        cuts = sorted(DICE.choices(range(len(data)), k=10)) if self._is_slow else []
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            self.sendall(data[start:end])
            time.sleep(0.05 * self._is_slow)

    def expect(self, wanted):
        done = 0
        while done < len(wanted):
            piece = self.recv(min(1 << 20, len(wanted) - done))
            assert piece, f"closed after {done} of {len(wanted)} bytes"
            if not wanted.startswith(piece, done):
                at = next(at for at, byte in enumerate(piece) if byte != wanted[done + at])
                raise AssertionError(
                    f"at byte {done + at} of {len(wanted)}: "
                    f"expected {wanted[done + at :][:60]!r}, got {piece[at:][:200]!r}"
                )
            done += len(piece)
            time.sleep(0.02 * self._is_slow)

    def read_through(self, end=None):
        """Return the input up to these bytes, or else up to its end."""
        data = b""
        while not (end and data.endswith(end)) and (piece := self.recv(1 << 16)):
            data += piece
        return data

    def ask(self, *words):
        """Return a reply that is not known in advance."""
        self.sendall(request(*words) + request("ECHO", "answered"))
        return self.read_through(bulk("answered")).removesuffix(bulk("answered"))


class Model:
    """The keys of one client. Each operation returns a request and its reply."""

    def __init__(self, name, protocol, bytes_max):
        self._name, self._bytes_max = name, bytes_max
        self._null = b"_\r\n" if protocol == 3 else b"$-1\r\n"
        self._strings, self._queue, self._count, self._document = {}, [], 0, None

    def anything(self):
        return DICE.choice([self._data] * 8 + [self._transaction, self._echo, self._mistake])()

    def _data(self):
        strings = (self._set, self._swap, self._append, self._delete, *[self._get] * 4)
        return DICE.choice((*strings, self._increment, self._push_or_pop, self._json))()

    def _key(self):
        return f"{self._name}:{DICE.randrange(2)}"

    def _value(self):
        return DICE.randbytes(DICE.randrange(DICE.choice((20, self._bytes_max, self._bytes_max))))

    def _stored(self, key):
        return bulk(self._strings[key]) if key in self._strings else self._null

    def _get(self):
        key = self._key()
        return request("GET", key), self._stored(key)

    def _set(self):
        key = self._key()
        self._strings[key] = self._value()
        return request("SET", key, self._strings[key]), OK

    def _swap(self):
        reply = self._stored(key := self._key())
        self._strings[key] = self._value()
        return request("EVAL", SWAP, 1, key, self._strings[key]), reply

    def _append(self):
        key, tail = self._key(), DICE.randbytes(9)
        self._strings[key] = self._strings.get(key, b"") + tail
        return request("APPEND", key, tail), integer(len(self._strings[key]))

    def _delete(self):
        key = self._key()
        return request("DEL", key), integer(self._strings.pop(key, None) is not None)

    def _increment(self):
        self._count += 1
        return request("INCR", f"{self._name}:count"), integer(self._count)

    def _push_or_pop(self):
        key = f"{self._name}:queue"
        if len(self._queue) > DICE.randrange(8):
            return request("BLPOP", key, 0), array(bulk(key), bulk(self._queue.pop(0)))
        self._queue.append(DICE.randbytes(100))
        return request("RPUSH", key, self._queue[-1]), integer(len(self._queue))

    def _json(self):
        key = f"{self._name}:document"
        if self._document and DICE.random() < 0.5:
            return request("JSON.GET", key), bulk(self._document)
        document = {"count": self._count, "tags": [DICE.randbytes(4).hex()]}
        self._document = json.dumps(document, separators=(",", ":"))
        return request("JSON.SET", key, "$", self._document), OK

    def _transaction(self):
        requests, replies = zip(self._data(), self._data(), strict=True)
        sent = b"".join((request("MULTI"), *requests, request("EXEC")))
        return sent, OK + 2 * QUEUED + array(*replies)

    def _echo(self):
        text = DICE.randbytes(30)
        return request("ECHO", text), bulk(text)

    def _mistake(self):
        sent, reply = self._increment()
        return sent + request("LPUSH", f"{self._name}:count", 1), reply + WRONG_TYPE


def steady(name, gateway, *, requests_max, bytes_max, rest_s=0.0, is_slow=False):
    """Return the step of a client that keeps one connection for the whole run."""
    protocol = 2 + gateway % 2
    connection = Connection(gateway, protocol=protocol, is_slow=is_slow)
    model = Model(f"{name}-{gateway}", protocol, bytes_max)

    def step(_number):
        rest(DICE.uniform(0, 2 * rest_s))
        connection.exchange([model.anything() for _ in range(DICE.randint(1, requests_max))])

    return step


def departing(gateway):
    """Leave at any byte of a pipeline. Its writes must take effect in order, and at most once."""
    witness = Connection(gateway)

    def step(number):
        key, digits = f"departing-{gateway}:{number}", b"0123456789"
        sent = [request("APPEND", key, digit) for digit in range(len(digits))]
        replies = [integer(length + 1) for length in range(len(digits))]
        complete = DICE.randrange(len(digits))
        acknowledged, way = DICE.randint(0, complete), DICE.choice(("close", "reset", "half"))
        witness.exchange([(request("SET", key, "", "EX", 600), OK)])
        with Connection(gateway) as connection:
            connection.write(b"".join(sent[:complete]) + sent[complete][: DICE.randrange(20)])
            if way == "half":
                connection.shutdown(socket.SHUT_WR)
                acknowledged = complete
            connection.expect(b"".join(replies[:acknowledged]))
            if way == "reset":
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        rest(0.2)
        found = witness.ask("GETDEL", key)
        possible = [bulk(digits[:length]) for length in range(acknowledged, complete + 1)]
        assert found in possible, f"{way} after {acknowledged} of {complete} replies: {found!r}"

    return step


def quitting(gateway):
    """Give up a blocking pop while a job arrives. The worker or the queue must have the job."""
    producer, key = Connection((gateway + 1) % len(GATEWAYS)), f"quitting-{gateway}"

    def step(number):
        job = array(bulk(key), bulk(number))
        with Connection(gateway) as worker:
            worker.write(request("BLPOP", key, 0))
            time.sleep(DICE.uniform(0, 0.2))
            producer.write(request("RPUSH", key, number))
            time.sleep(DICE.uniform(0, 0.02))
            worker.shutdown(socket.SHUT_WR)
            producer.expect(integer(1))
            received = b""
            with contextlib.suppress(ConnectionResetError):
                received = worker.read_through()
        if received != job:
            assert re.fullmatch(DISMISSAL, received), f"job {number}: {received!r}"
            producer.exchange([(request("BLPOP", key, PATIENCE_S - 10), job)])
        producer.exchange([(request("LLEN", key), integer(0))])

    return step


def main():
    for gateway in range(len(GATEWAYS)):
        habits = {
            "brisk": {"requests_max": 30, "bytes_max": 3000, "rest_s": 0.5},
            "slow": {"requests_max": 60, "bytes_max": 200_000, "rest_s": 5, "is_slow": True},
            "large": {"requests_max": 4, "bytes_max": 6_000_000, "rest_s": 20},
            "idle": {"requests_max": 5, "bytes_max": 100, "rest_s": 150},
        }
        for name, habit in habits.items():
            repeat(f"{name}-{gateway}", steady(name, gateway, **habit))
        for work in (departing, quitting):
            repeat(f"{work.__name__}-{gateway}", work(gateway))
    threading.Event().wait()


if __name__ == "__main__":
    main()
