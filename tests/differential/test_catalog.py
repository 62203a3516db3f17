"""A short form of `python -m tests.support.differential.run`, and that it knows every command."""

from __future__ import annotations

import pytest

from tests.support.differential.catalog import CATALOG, NOT_DRAWN, PLACES
from tests.support.differential.run import EVERYWHERE, both_protocols, compare
from tests.support.server.command_table import TABLE


def test_every_command_of_the_store_is_drawn() -> None:
    # Redis does not have KV; WATCH is compared inside MULTI.
    ours = {"kv", "watch", *(name.lower() for name in NOT_DRAWN)}
    parsed = {
        spec.name.split("|")[0]
        for spec in TABLE.all()
        if hasattr(spec, "parse") and spec.group != "stream"
    }
    assert parsed - ours == set(CATALOG)


@pytest.mark.slow
def test_a_sample_of_random_requests_gets_the_replies_of_redis(redis_server: str) -> None:
    with both_protocols(redis_server) as sides:
        outcome = compare(sides, 1000, 3)
    assert outcome.transactions > 0
    assert outcome.scripts > 0
    assert outcome.numbered > 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_random_requests_get_the_replies_of_redis(redis_server: str, seed: int) -> None:
    with both_protocols(redis_server) as sides:
        outcome = compare(sides, 7000, seed)
    assert outcome.hit_share >= 0.6
    assert outcome.transactions > 100
    assert outcome.scripts > 100
    assert set(outcome.calls) == EVERYWHERE


@pytest.mark.slow
def test_places_are_found_as_redis_finds_them(redis_server: str) -> None:
    with both_protocols(redis_server) as sides:
        outcome = compare(sides, 3000, 0, sorted((*PLACES, "zrem", "del", "zrange")))
    assert outcome.hit_share >= 0.6
