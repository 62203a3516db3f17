"""Compares many random requests with Redis.

    python -m tests.support.differential.run --commands 200000 [--seed 1] [--oracle REDIS_8]

Generates requests on eight keys from `catalog`, some with an odd argument of `tests.support.sweep`.
Sends them in RESP2 and RESP3, in databases 0 and 3: alone, in KV ONCE, in pipelines, in MULTI and
from scripts. Compares every reply, and all data every thousand requests.

Exit code 1: a difference; prints the seed and the position. 2: too few requests hit a key of their
type, or an option was used too rarely.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from raftkv.kv.catalog.table import ROWS
from tests.support.differential.catalog import BASICS, CATALOG, PLACES, WEIGHTS, Catalog, catalog_of
from tests.support.differential.compare import EXCEPTIONS
from tests.support.differential.draw import BLOCKING, Draw, Words
from tests.support.differential.oracles import Oracle
from tests.support.differential.redis_process import RedisConnection, running_redis
from tests.support.differential.side_by_side import (
    ALONE,
    NEVER_INSIDE,
    NOT_SCRIPTED,
    Difference,
    SideBySide,
)
from tests.support.sweep.cases import NOT_UTF8, PREFIXED

CONTENT_EVERY = 1000
PROTOCOL_EVERY = 500
DATABASE_EVERY = 330
DATABASES = (0, 3)
ODD_SHARE = 0.05
ONCE_SHARE = 0.1  # of the single writes
CLEAR_EVERY = 20_000
PIPELINE_SHARE = 0.15
PIPELINE_MAX = 12
MULTI_SHARE = 0.4  # of the pipelines
# Chosen so that scripts call one in ten of all requests.
SCRIPT_SHARE = 0.4  # of the other pipelines
HIT_SHARE_MIN = 0.6
OPTION_COUNT_MIN = 100
# Excludes geo commands: members with arbitrary scores lie in the corners of the map, where Redis
# misses some.
EVERYWHERE = {name: make for name, make in CATALOG.items() if name not in PLACES}
# Keys of database 0 must not begin with a database prefix, so put it in the middle.
ODD_TEXTS = (NOT_UTF8, b"", b"m" + PREFIXED)
ODD_NUMBERS = (b"-9223372036854775807", b"18446744073709551615", b"1e308", b"9" * 30)
# Name fragments of commands whose numbers have different limits, errors or precision in raftkv.
_WITHOUT_ODD_NUMBERS = ("RAND", "INCRBYFLOAT", "GEO", "SWAPDB", "MOVE", "COPY")
_WRITES = (
    frozenset(
        row.name.encode()
        for row in ROWS
        if row.logged
        and "may_grow" not in row.traits
        and row.name.lower() not in (*ALONE, "getex", "hgetex")
    )
    - BLOCKING
)


@dataclass
class Outcome:
    """Statistics of a run."""

    commands: int = 0
    pipelines: int = 0
    transactions: int = 0
    scripts: int = 0
    scripted: int = 0
    numbered: int = 0
    hit_share: float = 0.0
    calls: Counter[str] = field(default_factory=Counter)
    options: Counter[tuple[str, str]] = field(default_factory=Counter)


class Stream:
    """Generates requests from the catalog."""

    def __init__(self, seed: int, sides: SideBySide, catalog: Catalog) -> None:
        self.draw = Draw(seed, sides.type_of)
        self.calls: Counter[str] = Counter()
        self._catalog = catalog
        self._names = sorted(catalog)
        self._weights = [WEIGHTS.get(name, 1.0) for name in self._names]

    def request(self) -> Words:
        (name,) = self.draw.random.choices(self._names, self._weights)
        self.calls[name] += 1
        self.draw.begin(name)
        request = [name.upper().encode(), *self._catalog[name](self.draw)]
        if self._catalog[name] is BASICS.get(name):
            # Their errors are compared with Redis 7.0.
            return request
        request = self.draw.spoiled(request)
        return self._with_odd_word(request) if self.draw.chance(ODD_SHARE) else request

    def _with_odd_word(self, request: Words) -> Words:
        place = self.draw.random.randrange(len(request))
        if request[0] == b"RESTORE":
            # A bad payload takes precedence over other errors here.
            return request
        choices = [request[place].swapcase()]
        if place:
            choices += ODD_TEXTS
            name = request[0].decode()
            if request[0] not in BLOCKING and not any(one in name for one in _WITHOUT_ODD_NUMBERS):
                choices += ODD_NUMBERS
        return [*request[:place], self.draw.pick(choices), *request[place + 1 :]]

    def requests(self) -> list[Words]:
        """Return one request, or several for a pipeline."""
        first = self.request()
        if not self.draw.chance(PIPELINE_SHARE):
            return [first]
        drawn = [first, *(self.request() for _ in range(self.draw.random.randint(1, PIPELINE_MAX)))]
        chosen = [one for one in drawn if one[0].decode().lower() not in ALONE]
        return chosen or [first]


def compare(sides: SideBySide, commands: int, seed: int, catalog: Catalog = EVERYWHERE) -> Outcome:
    """Compare the given number of random requests for some commands.

    Raises:
        Difference: The two sides disagree.
    """
    stream = Stream(seed, sides, catalog)
    outcome = Outcome(calls=stream.calls, options=stream.draw.options)
    sides.clear()
    try:
        while outcome.commands < commands:
            before = outcome.commands
            sides.use(2 + before // PROTOCOL_EVERY % 2)
            sides.select(DATABASES[before // DATABASE_EVERY % len(DATABASES)])
            requests = stream.requests()
            if len(requests) > 1 and stream.draw.chance(MULTI_SHARE):
                outcome.transactions += 1
                sides.check_multi(
                    [one for one in requests if one[0].decode().lower() not in NEVER_INSIDE]
                )
            elif len(requests) > 1 and stream.draw.chance(SCRIPT_SHARE):
                outcome.scripts += 1
                called = [one for one in requests if one[0].decode().lower() not in NOT_SCRIPTED]
                outcome.scripted += len(called)
                sides.check_script(called, stream.draw.random.choice((2, 3)))
            elif (
                len(requests) == 1 and requests[0][0] in _WRITES and stream.draw.chance(ONCE_SHARE)
            ):
                outcome.numbered += 1
                sides.check_once(requests[0])
            else:
                sides.check(requests)
            outcome.commands += len(requests)
            outcome.pipelines += len(requests) > 1
            if before // CONTENT_EVERY != outcome.commands // CONTENT_EVERY:
                sides.check_content()
            if before // CLEAR_EVERY != outcome.commands // CLEAR_EVERY:
                sides.clear()
        for database in reversed(DATABASES):
            sides.select(database)
            sides.check_content()
    except Difference as difference:
        raise Difference(f"seed {seed}, command {outcome.commands}: {difference}") from None
    draw = stream.draw
    outcome.hit_share = draw.hits / max(draw.hits + draw.misses, 1)
    return outcome


@contextlib.contextmanager
def both_protocols(oracle: Oracle) -> Iterator[SideBySide]:
    """Run a server with a connection in each protocol."""
    with running_redis(oracle.program()) as first, running_connection(first) as second:
        yield SideBySide({2: first, 3: second}, oracle)


@contextlib.contextmanager
def running_connection(first: RedisConnection) -> Iterator[RedisConnection]:
    """Open a second connection to the same server, in RESP3."""
    second = RedisConnection(first.address)
    try:
        second.call(b"HELLO", b"3")
        yield second
    finally:
        second.close()


def main() -> int:
    parser = argparse.ArgumentParser(description="Compare random requests with redis-server.")
    parser.add_argument("--commands", type=int, default=200_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--oracle", choices=Oracle.__members__, default=Oracle.REDIS_7_0.name)
    arguments = parser.parse_args()
    oracle = Oracle[arguments.oracle]
    catalog = EVERYWHERE if oracle is Oracle.REDIS_7_0 else catalog_of(oracle)
    started = time.monotonic()
    with both_protocols(oracle) as sides:
        try:
            outcome = compare(sides, arguments.commands, arguments.seed, catalog)
        except Difference as difference:
            print(f"DIFFERENT: {difference}")
            return 1
    rarest = sorted(outcome.options.items(), key=lambda item: item[1])[:5]
    print(f"{outcome.commands} commands in {time.monotonic() - started:.0f} s, all alike")
    print(f"{len(outcome.calls)} names, the rarest {outcome.calls.most_common()[-1]}")
    print(f"{outcome.pipelines} pipelines, {outcome.transactions} of them inside MULTI")
    print(f"{outcome.scripts} scripts, which called {outcome.scripted} of the commands")
    print(f"{outcome.numbered} writes in KV ONCE")
    print(f"{sides.compared} replies compared")
    print(f"{outcome.hit_share:.1%} of the keys held the right type")
    print(f"{len(outcome.options)} options, the rarest {rarest}")
    print(f"{len(EXCEPTIONS)} exceptions: {', '.join(EXCEPTIONS)}")
    enough = outcome.hit_share >= HIT_SHARE_MIN and rarest[0][1] >= OPTION_COUNT_MIN
    return 0 if enough else 2


if __name__ == "__main__":
    sys.exit(main())
