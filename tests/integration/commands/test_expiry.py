"""On the production profile, no path returns a key after its deadline."""

import time

import pytest

from tests.support.cluster.production import VIAS
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow


def set_expiring(wire, ttl_ms):
    """Store a key and a hash field; return the time by which both have expired."""
    assert wire.call("SET", "token", "x", "PX", ttl_ms) == b"OK"
    wire.call("HSET", "session", "code", "x", "user", "ada")
    assert wire.call("HPEXPIRE", "session", ttl_ms, "FIELDS", 1, "code") == [1]
    return time.monotonic() + ttl_ms / 1000 * 1.01 + 0.002


def wait_for(deadline_s):
    time.sleep(max(0, deadline_s - time.monotonic()))


@pytest.mark.long_except("leader", "resume")
@pytest.mark.parametrize("via", VIAS)
def test_a_read_right_after_the_deadline_finds_nothing(production, via):
    reads = [("GET", "token"), ("HGET", "session", "code")]
    reads.append(("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "token"))
    with Wire(production.entry(via)) as wire:
        assert wire.call("SELECT", 3) == b"OK"
        for read in reads * 5:
            # Each earlier deadline causes an entry, and the next empty one is not due for 20 ms.
            wire.call("SET", "earlier", "x", "PX", 25)
            wait_for(set_expiring(wire, 30))
            assert wire.call(*read) is None


@pytest.mark.parametrize("via", VIAS)
def test_pttl_counts_down_on_an_idle_cluster(production, via):
    with Wire(production.entry(via)) as wire:
        wire.call("SET", "idle", "x", "PX", 60_000)
        wait_for(time.monotonic() + 0.3)
        assert wire.call("PTTL", "idle") <= 60_000 - 295


def test_the_first_reads_after_a_restart_of_all_nodes_find_nothing(production):
    with Wire(production.entry("leader")) as wire:
        deadline_s = set_expiring(wire, 1000)
    for node in production.nodes:
        node.kill()
    wait_for(deadline_s)
    for node in production.nodes:
        node.spawn()
    seen = []

    def is_answered():
        for node in production.nodes:
            try:
                with Wire(production.entry(node)) as wire:
                    seen.append(wire.call("GET", "token"))
            except OSError:
                continue
        return None in seen

    production.wait_until(is_answered, "a read is served")
    assert b"x" not in seen
