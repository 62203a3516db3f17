"""A short form of `python -m tests.support.differential.run`, and that it knows every command."""

from __future__ import annotations

import pytest

from tests.support.differential.catalog import NOT_DRAWN, PLACES, catalog_of
from tests.support.differential.oracles import SHARED, Oracle
from tests.support.differential.run import EVERYWHERE, both_protocols, compare
from tests.support.server.command_table import TABLE


def test_every_command_of_the_store_is_drawn() -> None:
    # Redis does not have KV; WATCH is compared inside MULTI.
    ours = {"kv", "raft", "watch", *(name.lower() for name in NOT_DRAWN)}
    parsed = {
        spec.name.split("|")[0]
        for spec in TABLE.all()
        if hasattr(spec, "parse") and spec.group not in ("stream", "json", "search")
    }
    drawn = {name for oracle in Oracle for name in catalog_of(oracle)}
    assert parsed - ours == {name for name in drawn if SHARED[name].group != "stream"}


@pytest.mark.slow
@pytest.mark.parametrize("oracle", list(Oracle)[1:])
def test_newer_commands_and_options_get_the_replies_of_their_server(oracle: Oracle) -> None:
    catalog = catalog_of(oracle)
    with both_protocols(oracle) as sides:
        outcome = compare(sides, 120 * len(catalog), 1, catalog)
    assert outcome.calls.keys() == catalog.keys()
    assert min(outcome.transactions, outcome.scripts, outcome.numbered) > 0


@pytest.mark.slow
def test_a_sample_of_random_requests_gets_the_replies_of_redis() -> None:
    with both_protocols(Oracle.REDIS_7_0) as sides:
        outcome = compare(sides, 1000, 3)
    assert outcome.transactions > 0
    assert outcome.scripts > 0
    assert outcome.numbered > 0


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_random_requests_get_the_replies_of_redis(seed: int) -> None:
    with both_protocols(Oracle.REDIS_7_0) as sides:
        outcome = compare(sides, 7000, seed)
    assert outcome.hit_share >= 0.6
    assert outcome.transactions > 100
    assert outcome.scripts > 100
    assert set(outcome.calls) == EVERYWHERE.keys()


@pytest.mark.slow
def test_places_are_found_as_redis_finds_them() -> None:
    with both_protocols(Oracle.REDIS_7_0) as sides:
        outcome = compare(
            sides, 3000, 0, PLACES | {name: EVERYWHERE[name] for name in ("zrem", "del", "zrange")}
        )
    assert outcome.hit_share >= 0.6
