"""A client that sends the command sweep's odd requests to a simulated cluster under faults.

It sends them plain, in transactions, from scripts and in KV ONCE. No model predicts their results,
so it uses its own databases. No result may be an internal error; the usual invariants check that no
node stops and that state hashes agree.

Active in one run of seven, because its proposals change the rest of the run.
"""

from __future__ import annotations

import random
from collections import Counter
from functools import cache
from typing import Any

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Command, Opcode
from raftkv.kv.catalog.request_keys import qualify
from raftkv.kv.catalog.table import ROWS, Row
from raftkv.seams import Failure
from raftkv.server.commands.registry import standard_commands
from tests.support.sim.cluster import SimCluster, SimCompletion, Violation
from tests.support.sim.mix import FIRST_JSON_SEED
from tests.support.sweep.cases import LONG_NUMBER, Case, Words, cases_of
from tests.support.sweep.contexts import CALL
from tests.support.sweep.examples import FIXTURES

DATABASES = (3, 15)
_EVERY_SEEDS = 7
_TABLE = standard_commands()
_LIMITS = Limits()
# Commands on keys, without those that could reach the keys of other clients in database 0.
_ROWS = [
    row
    for row in ROWS
    if row.group in (*FIXTURES, "bitmap", "generic")
    and not row.is_container
    and "database" not in row.syntax
]


@cache
def _cases_of(row: Row, has_json: bool) -> list[Case]:
    # With the simulator's smallest entries, the long number would take a hundred chunks.
    cases = [case for case in cases_of(row) if case.odd != LONG_NUMBER]
    return [case for case in cases if has_json or "json" not in dict(case.keys).values()]


def takes_part(seed: int) -> bool:
    """Return whether this client is active for a seed."""
    return seed % _EVERY_SEEDS == _EVERY_SEEDS - 1


class OddRequests:
    """The client of one run.

    Attributes:
        counts: Number of requests that got a reply.
    """

    def __init__(self, cluster: SimCluster, seed: int) -> None:
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._dice = random.Random(f"odd requests of seed {seed}")
        self._has_json = seed >= FIRST_JSON_SEED
        self._rows = [row for row in _ROWS if self._has_json or row.group != "json"]
        self._session = self._number = 0
        self._left: list[Command] = []
        self._running = takes_part(seed)
        if self._running:
            self._act()

    def stop(self) -> None:
        self._running = False

    def _act(self) -> None:
        if not self._running:
            return
        cluster = self._cluster
        cluster.world.after(self._dice.uniform(20, 700), self._act)
        leader = cluster.leader()
        if leader is None or cluster.world.now_ms < cluster.quiet_until_ms:
            return
        if leader.replica.store.cluster_version < cluster_version.OLDEST_SERVED:
            return
        commands = self._draw() if self._session else [(int(Opcode.SESSION_OPEN), 600_000)]

        def answered(results: list[Any] | None, _failure: Failure | None) -> None:
            if results is None:
                return
            if INTERNAL_ERROR.message in repr(results):
                raise Violation(f"{commands} gave {results}", invariant="no_internal_error")
            if commands[0][0] != Opcode.SESSION_OPEN:
                self.counts["odd_requests"] += 1
            elif type(results[0]) is int:
                self._session = results[0]

        completion = SimCompletion(answered, leader)
        leader.guarded(lambda: leader.replica.writes.propose(commands, completion))

    def _draw(self) -> list[Command]:
        """Pick a case. Its keys stay until the next one, so that snapshots contain them."""
        dice = self._dice
        case = dice.choice(_cases_of(dice.choice(self._rows), self._has_json))
        database = dice.choice(DATABASES)
        self._number += 1
        number = b"%d" % self._number
        wrapper = dice.choice(
            (
                (),
                (b"KV", b"EXEC", b"0", b"1", b"%d" % len(case.words)),
                (b"EVAL", CALL, b"0"),
                (b"KV", b"ONCE", b"%d" % self._session, number, number),
            )
        )
        removal = _parsed([(b"DEL", b"k:1", *case.words[1:])], database)
        earlier, self._left = self._left or removal, removal
        return [*earlier, *_parsed([*case.fixtures(), (*wrapper, *case.words)], database)]


def _parsed(requests: list[Words], database: int) -> list[Command]:
    """Return the commands for those requests that a node would put into the log."""
    commands = []
    for request in requests:
        try:
            _TABLE.resolve(list(request))
            words = qualify(list(request), database)
            commands.append(_TABLE.resolve(words).parse(words, _LIMITS))
        except CommandError:
            continue
    return commands
