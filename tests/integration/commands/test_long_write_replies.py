"""With the default limits, a write's reply of 100 MB arrives by every way into the cluster."""

import pytest

from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow

JOBS = [b"%01000d" % number for number in range(100_000)]
TAKING = {
    "BLMPOP": ([("BLMPOP", 0, 1, "q", "LEFT", "COUNT", len(JOBS))], [b"q", JOBS]),
    "LPOP": ([("LPOP", "q", len(JOBS))], JOBS),
    "MULTI": ([("MULTI",), ("LRANGE", "q", 0, -1), ("DEL", "q"), ("EXEC",)], [JOBS, 1]),
}


@pytest.mark.long_except("follower-BLMPOP")
@pytest.mark.parametrize("how", TAKING)
@pytest.mark.parametrize("via", ["leader", "follower", "resume"])
def test_the_client_gets_all_that_it_has_taken(production, via, how):
    requests, expected = TAKING[how]
    with Wire(production.entry(via), timeout_s=60) as wire:
        for start in range(0, len(JOBS), 2000):
            assert wire.call("RPUSH", "q", *JOBS[start : start + 2000]) == start + 2000
        reply = wire.pipeline(requests)[-1]
        is_whole = reply == expected
        assert is_whole, str(reply)[:200]
        assert wire.call("EXISTS", "q") == 0
