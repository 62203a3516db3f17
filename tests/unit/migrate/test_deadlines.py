"""An import finds the deadline in every command that sets one."""

import pytest

from raftkv.migrate.deadlines import ExpiryWatch, timed
from tests.support.kv.driver import words
from tests.support.server.command_table import PARSED, request_for
from tests.support.sweep.examples import VALUES

TIMES = {VALUES[name].encode() for name in ("seconds", "unix-seconds", "unix-milliseconds")}


def test_every_deadline_among_the_examples_is_found():
    # The times of stream commands are those of deliveries.
    specs = [spec for spec in PARSED if spec.group not in ("kv", "stream")]
    requests = [tuple(one) for spec in specs for one in request_for(spec, repeated=True)]
    found = {request for request in requests if timed(request)}
    expected = {request for request in requests if not TIMES.isdisjoint(request)}
    assert found == expected != set(), "extend `timed` in migrate/deadlines.py"


@pytest.mark.parametrize(("key", "expired"), [(b"a", b"a"), (b"EX", b"EX"), (b"2", None)])
def test_each_key_of_msetex_is_watched(key, expired):
    watch = ExpiryWatch()
    assert watch.expired_key(tuple(words("MSETEX 2 a 1 EX 9 PXAT 5")), 0, 10) is None
    assert watch.expired_key((b"INCR", key), 0, 10) == expired
