#!/usr/bin/env python3
"""Checks rate limits and locks that use Lua scripts while leaders are killed.

    python tests/chaos/scripted.py --kills 10 --seed 1

Threads use redis-py to share limits, for each of which a script grants a fixed number of permits.
No limit may grant more, and missing permits must be explained by calls of unknown outcome. The
threads also share a redis-py lock, which is released by a script and must never have two holders.
Every few seconds the leader is killed (kill -9) and restarted.

Exit code 0: all limits were exact and the lock never had two holders. 1: otherwise.
"""

from __future__ import annotations

import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import redis
from redis.backoff import NoBackoff
from redis.exceptions import LockError, RedisError
from redis.retry import Retry

from tests.support.chaos.script import Script
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import url_of
from tests.support.threads import Threads

_PERMITS = 200
_GRANT = """
local count = tonumber(redis.call('GET', KEYS[1]) or 0)
if count >= tonumber(ARGV[1]) then return 0 end
redis.call('SET', KEYS[1], count + 1)
return 1"""
_LOCK_S = 5.0


class Shared:
    """State and findings that the threads share.

    Attributes:
        limit: Number of the current rate limit.
        granted: Permits that clients received, by limit.
        unknown: Calls with an unknown outcome, by limit.
        held: How often the lock was held.
        wrong: The first violation.
    """

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses
        self.limit = 0
        self.granted: Counter[int] = Counter()
        self.unknown: Counter[int] = Counter()
        self.held = 0
        self.wrong = ""
        self.mutex = threading.Lock()
        self.holder: tuple[int, float] | None = None

    def client(self, dice: random.Random) -> redis.Redis:
        url = url_of(dice.choice(self.addresses))
        # Disable retries: a request that the library resends would be counted only once.
        once = Retry(NoBackoff(), 0)
        return redis.Redis.from_url(url, socket_timeout=6, socket_connect_timeout=1, retry=once)

    def ask(self, client: redis.Redis) -> None:
        """Take a permit from the current limit, or move to the next limit."""
        limit = self.limit
        try:
            granted = client.eval(_GRANT, 1, f"limit:{limit}", _PERMITS)
        except RedisError as error:
            with self.mutex:
                # Errors with these codes mean that the call was not executed.
                self.unknown[limit] += not str(error).startswith(("NOTAPPLIED", "CLUSTERDOWN"))
            raise
        with self.mutex:
            self.granted[limit] += granted
            if not granted and self.limit == limit:
                self.limit += 1

    def lock(self, client: redis.Redis, number: int) -> None:
        """Hold the lock for a moment, if it is free."""
        lock = client.lock("lock", timeout=_LOCK_S, blocking=False)
        # The lock lasts at least this long after the request, allowing for clock differences.
        ends_s = time.monotonic() + _LOCK_S - 1
        if not lock.acquire():
            return
        with self.mutex:
            now_s = time.monotonic()
            if self.holder is not None and now_s < min(self.holder[1], ends_s):
                self.wrong = self.wrong or f"{number} and {self.holder[0]} hold the lock"
            self.holder = (number, ends_s)
            self.held += 1
        time.sleep(0.002)
        with self.mutex:
            if self.holder is not None and self.holder[0] == number:
                self.holder = None
        lock.release()

    def work(self, number: int, seed: int, ended: threading.Event) -> None:
        """Work until the run ends, switching nodes after every failure."""
        dice = random.Random(seed)
        client = self.client(dice)
        while not ended.is_set():
            try:
                self.ask(client) if dice.random() < 0.8 else self.lock(client, number)
            except LockError:
                continue
            except RedisError, OSError:
                client.close()
                client = self.client(dice)
                time.sleep(0.05)
        client.close()


def check(shared: Shared) -> None:
    """Compare the granted permits with the limits."""
    assert not shared.wrong, shared.wrong
    for limit in range(shared.limit):
        granted, unknown = shared.granted[limit], shared.unknown[limit]
        assert granted <= _PERMITS, f"limit {limit} granted {granted} of {_PERMITS}"
        missing = _PERMITS - granted
        assert missing <= unknown, f"limit {limit}: {missing} permits are lost, {unknown} unknown"


def run(script: Script) -> str:
    arguments = script.arguments
    with script.cluster("writes.on_follower=proxy") as cluster:
        cluster.start_upgraded()
        shared = Shared(cluster.entries)
        threads = Threads()
        for number in range(arguments.threads):
            seed = script.random.getrandbits(32)
            threads.works.append(partial(shared.work, number, seed, threads.ended))
        with threads:
            for _ in range(arguments.kills):
                kill(script, cluster, shared)
            cluster.wait_until(lambda: shared.limit > arguments.kills, "more limits than kills")
        cluster.wait_until_converged()
    check(shared)
    return (
        f"{arguments.kills} times kill -9 of the leader under {arguments.threads} threads: "
        f"{shared.limit} limits of {_PERMITS} exact, {sum(shared.unknown.values())} calls of "
        f"unknown outcome, a lock held {shared.held} times without overlap"
    )


def kill(script: Script, cluster: RealCluster, shared: Shared) -> None:
    """Let the threads work for a moment, then kill the leader."""
    time.sleep(script.random.uniform(0.5, 1.5))
    leader = cluster.wait_for_leader()
    leader.kill()
    before = shared.limit, shared.held
    cluster.wait_until(
        lambda: shared.limit > before[0] and shared.held > before[1],
        "limits and the lock are in use",
    )
    leader.start()
    cluster.wait_until_caught_up(leader)
    script.say(f"{leader.id} killed; {shared.limit} limits, {shared.held} locks")


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    script.add_number("--kills", 10, "leader kills")
    script.add_number("--threads", 32, "client threads")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
