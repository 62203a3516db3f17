"""Each kind of large state, and the catalogue's requests in the forms that cost most on it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from itertools import pairwise
from typing import NamedTuple

from raftkv.kv.catalog.syntax import arguments_of
from raftkv.kv.catalog.table import ROWS, Row
from tests.support.sweep.cases import Case, Words, cases_of
from tests.support.sweep.examples import FIXTURES, type_of

# Holds the state; each case gets copies of it under the keys of the examples.
TEMPLATE = b"template"
RESET = [(b"DEL", b"k:new"), *((b"COPY", TEMPLATE, key, b"REPLACE") for key in (b"k:1", b"k:2"))]
MANY = 20_000
LONG = 100 * MANY
REPEATS = 2000


class State(NamedTuple):
    """A large value of the type `kind`, which is a key of `FIXTURES`, or many keys."""

    kind: str
    build: Callable[[int], list[tuple]]

    def requests(self, many: int = MANY) -> list[Words]:
        """Return the requests that build it; its size is in proportion to `many`."""
        requests = [*FIXTURES.get(self.kind, FIXTURES["string"]), *self.build(many)]
        return [tuple(map(_encoded, request)) for request in requests]


def _encoded(word) -> bytes:
    return TEMPLATE if word is None else word if type(word) is bytes else str(word).encode()


def _many(name, element, *head):
    return lambda many: [
        (name, None, *head, *(word for n in range(first, first + 500) for word in element(n)))
        for first in range(0, many, 500)
    ]


def _long(name, element):
    return lambda many: [(name, None, *element(b"m" * 100 * many + end)) for end in (b"1", b"2")]


def _entries(many):
    return [("XADD", None, f"2-{n}", "f", "v") for n in range(2, many)]


def _pending(name):
    read = ("XREADGROUP", "GROUP", "m", name, "COUNT", 200, "STREAMS", None, ">")
    return lambda many: [*_entries(many), *[read] * (many // 200)]


def _first_entry(fields):
    return lambda many: [
        ("DEL", None),
        ("XADD", None, "1-1", *fields(many)),
        *FIXTURES["stream"][1:],
    ]


def _crowd(subcommand, *words):
    return lambda many: [
        ("XGROUP", subcommand, None, *(str(word).format(n) for word in words))
        for n in range(many * 3 // 10)
    ]


def _member(name, text):
    return lambda many: [("JSON.SET", None, name, text(many))]


def _joined(many, form):
    return b",".join(form % number for number in range(many))


STATES = {
    "long string": State("string", lambda many: [("SET", None, b"1" * 400 * many)]),
    "string in pieces": State("string", lambda many: [("SETRANGE", None, 400 * many, "1")]),
    "many fields": State("hash", _many("HSET", lambda n: (n, n))),
    "expiring fields": State("hash", _many("HSETEX", lambda n: (n, n), "EX", 9999, "FIELDS", 500)),
    "long values": State("hash", _long("HSET", lambda text: ("m", text))),
    "long fields": State("hash", _long("HSET", lambda text: (text, "v"))),
    "many elements": State("list", _many("LPUSH", lambda n: (n,))),
    "long elements": State("list", _long("LPUSH", lambda text: (text,))),
    "many numbers": State("numbers", _many("RPUSH", lambda n: (n % 3,))),
    "many members": State("set", _many("SADD", lambda n: (n,))),
    "long members": State("set", _long("SADD", lambda text: (text,))),
    "many scores": State("sorted-set", _many("ZADD", lambda n: (1, f"m{n}"))),
    "long scored members": State("sorted-set", _long("ZADD", lambda text: (1, text))),
    "many places": State("geo", _many("GEOADD", lambda n: (1 + n / 1e7, 1, n))),
    "long places": State("geo", _long("GEOADD", lambda text: (1, 1, text))),
    "dense sketch": State("hyperloglog", _many("PFADD", lambda n: (n,))),
    "many entries": State("stream", _entries),
    "long entry": State("stream", _first_entry(lambda many: ("f", b"v" * 200 * many))),
    "wide entry": State("stream", _first_entry(lambda many: ("f", "") * many)),
    "many pending entries": State("stream", _pending("m")),
    "long consumer name": State("stream", _pending("c" * 1024)),
    "many consumers": State("stream", _crowd("CREATECONSUMER", "m", "c{}")),
    "many groups": State("stream", _crowd("CREATE", "g{}", 0)),
    "long JSON string": State("json", _member("s", lambda many: b'"%b"' % (b"\\n" * 100 * many))),
    "long JSON array": State(
        "json", _member("a", lambda many: b"[%b]" % _joined(many, b'{"n":%d}'))
    ),
    "wide JSON object": State(
        "json", _member("o", lambda many: b"{%b}" % _joined(many, b'"%d":0'))
    ),
    "deep JSON": State(
        "json", _member("a", lambda many: b"[" * 120 + _joined(many, b"%d") + b"]" * 120)
    ),
    "many keys": State(
        "keys", lambda many: [("SET", f"k:x{n}", n, "EX", 9999) for n in range(many)]
    ),
    "long keys": State(
        "keys", lambda many: [("SET", f"k:{n:060000}", n) for n in range(many // 200)]
    ),
}
# Requests whose expensive form the rules below do not find.
_WRITTEN = {
    "SORT": [b"SORT k:1" + b" GET #" * 100 + b" STORE k:new"],
    "LREM": [b"LREM k:1 0 missing"],
    "LMOVE": [b"LMOVE k:1 k:1 LEFT LEFT"],
    "LINDEX": [b"LINDEX k:1 0"],
    "SETBIT": [b"SETBIT k:new 240000000 1"],
    "KEYS": [b"KEYS *" + b"0?" * 100 + b"x*"],
    "XREADGROUP": [b"XREADGROUP GROUP m m COUNT 256 STREAMS k:1 0"],
    "JSON.GET": [b"JSON.GET k:1 $..*..*", b"JSON.GET k:1 $..[?(@==$..*)]"],
    "JSON.MGET": [b"JSON.MGET" + b" k:1" * REPEATS + b" $"],
    "JSON.MSET": [b"JSON.MSET" + b" k:1 $.n 2" * REPEATS],
    "XINFO|STREAM": [b"XINFO STREAM k:1 FULL COUNT 0"],
}


def requests_for(state: State) -> dict[str, list[Words]]:
    """Return the requests of every command that can meet a state, by command name."""
    found: dict[str, list[Words]] = {}
    for row, words, *_ in _examples():
        if _meets(row, words, state):
            written = [tuple(text.split()) for text in _WRITTEN.get(row.name, ())]
            found.setdefault(row.name, written).extend(_forms(row, words))
    return {name: list(dict.fromkeys(forms)) for name, forms in found.items()}


@cache
def _examples() -> list[Case]:
    return [case for row in ROWS for case in cases_of(row, varied=False)]


def _meets(row: Row, words: Words, state: State) -> bool:
    if b"k:1" not in words or row.group in ("server", "scripting"):
        return state.kind == "keys"
    takes_any_type = row.group == "generic" and type_of(row) == "string"
    # The options of those commands do not depend on the type.
    return type_of(row) == state.kind or (takes_any_type and len(words) <= 3)


def _forms(row: Row, words: Words) -> Iterator[Words]:
    """Yield a request, also with its count or range widened, and with its arguments repeated."""
    yield words
    if row.group == "json":
        yield tuple(b"$..*" if word.startswith(b"$") else word for word in words)
    if "count" in row.syntax and b"2" in words[2:]:
        last = len(words) - words[::-1].index(b"2") - 1
        for count in (MANY, -100 * MANY) if "RAND" in row.name else (MANY,):
            yield (*words[:last], b"%d" % count, *words[last + 1 :])
    if (b"0", b"1") in (pairs := list(pairwise(words))):
        at = pairs.index((b"0", b"1")) + 1
        yield (*words[:at], b"-1", *words[at + 1 :])
    if "numkeys" in row.syntax and b"k:2" in words and b"2" in words[:3]:
        at = words.index(b"2")
        yield (*words[:at], b"%d" % REPEATS, *[b"k:1"] * REPEATS, *words[at + 3 :])
    elif b"FIELDS" in words:
        at = words.index(b"FIELDS") + 1
        yield (*words[:at], b"%d" % REPEATS, *words[at + 1 :] * REPEATS)
    elif b"STREAMS" in words:
        yield (*words[: words.index(b"STREAMS") + 1], *[b"k:1"] * REPEATS, *[b"0"] * REPEATS)
    elif "..." in row.syntax and "numkeys" not in row.syntax and len(words) > 1:
        last = arguments_of(row.syntax)[-1]
        width = len(last.parts) if last.kind == "block" else 1
        yield words + (words[2:] if "BITFIELD" in row.name else words[-width:]) * REPEATS
