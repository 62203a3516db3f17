"""The pipelines of real client libraries share log entries, as `app` over TLS.

A dry run ends after a time, so a busy machine needs more entries for scripts. The tight bound is in
tests/unit/server/pipeline/test_round_trips.py.
"""

from __future__ import annotations

import os
import subprocess

import pytest
import redis

from raftkv import Client
from tests.support.cluster.wire import url_of
from tests.support.programs import has_node_package, node_path, report_absence

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("via", ["leader", "follower"])]

ADD_BULK = """
const [host, port, ca, username, password] = process.argv.slice(1);
const tls = { ca: require('fs').readFileSync(ca) };
const connection = { host, port: Number(port), username, password, tls };
new (require('bullmq').Queue)('jobs', { connection })
  .addBulk(Array.from({ length: 200 }, () => ({ name: 'job', data: {} })))
  .then((jobs) => process.exit(new Set(jobs.map((job) => job.id)).size === 200 ? 0 : 1));
"""


@pytest.fixture
def entries(production):
    """Return a function that counts the log entries since the start of the test."""
    production.wait_until_upgraded()
    leader = production.wait_for_leader()
    first = leader.status()["commit_index"]
    return lambda: leader.status()["commit_index"] - first


def test_exactly_once_writes_share_entries(production, entries, via):
    with Client(url_of(production.entry(via))) as client:
        pipeline = client.pipeline()
        for _ in range(1000):
            pipeline.incr(f"once:{via}")
        assert pipeline.execute() == [*range(1, 1001)]
    assert entries() <= 20


def test_a_mixture_from_redis_py_shares_entries(production, entries, via):
    with redis.Redis.from_url(url_of(production.entry(via)), db=3) as client:
        pipeline = client.pipeline(transaction=False)
        for _ in range(100):
            pipeline.incr(via).publish("c", "m")
            pipeline.eval_ro("return redis.call('get', KEYS[1])", 1, via)
        assert pipeline.execute() == [one for n in range(1, 101) for one in (n, 0, b"%d" % n)]
    assert entries() <= 50


@pytest.mark.long_except("follower")
def test_the_jobs_of_add_bulk_share_entries(production, entries, via):
    if not has_node_package("bullmq"):
        report_absence("bullmq")
    app = production.app
    arguments = [*production.entry(via).split(":"), app.cacert, app.user, app.password]
    environment = {**os.environ, **node_path()}
    subprocess.run(["node", "-e", ADD_BULK, *arguments], env=environment, check=True, timeout=60)
    assert entries() <= 100
