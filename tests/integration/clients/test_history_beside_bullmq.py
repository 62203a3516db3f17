"""A busy job queue does not push other changes out of the history, and its past can be read."""

import os
import subprocess

import pytest

from raftkv.config.schema import Limits
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.wire import Wire
from tests.support.programs import has_node_package, node_path, report_absence
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

PROGRAM = ROOT / "tests" / "support" / "cluster" / "bullmq_backlog.js"
REVISIONS = Limits().history_revisions
# A job takes two revisions, so more than 6,000 jobs also make the leader compact the history.
JOBS = int(os.environ.get("BULLMQ_JOBS", "200"))
KEYS = [f"bull:jobs:{name}" for name in ("wait", "active", "completed", "events", "meta", "id")]


def as_map(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def test_the_history_holds_its_revisions_and_past_reads_agree(tmp_path):
    if not has_node_package("bullmq"):
        report_absence("bullmq")
    with RealCluster(tmp_path, size=1, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        (node,) = cluster.nodes
        with Wire(node.client) as wire:
            wire.call("SET", "setting", "1")
            first = as_map(wire.call("KV", "HISTORY"))[b"newest"]
            seen = {}

            def has_ended():
                """Copy the queue's keys as they are now."""
                for key in (*KEYS, f"bull:jobs:{1 + len(seen) % JOBS}"):
                    if reply := wire.call("KV", "GET", key):
                        seen[key, as_map(reply)[b"modify_revision"]] = reply
                if {key for key, _ in seen} >= {KEYS[0], KEYS[3]}:
                    # The worker starts only now, so the backlog cannot be missed.
                    queue.stdin.close()
                return queue.poll() is not None

            arguments = ["node", str(PROGRAM), node.client, str(JOBS)]
            environment = {**os.environ, **node_path()}
            with subprocess.Popen(arguments, env=environment, stdin=subprocess.PIPE) as queue:
                try:
                    cluster.wait_until(has_ended, "the jobs have run", limit_s=120 + JOBS / 10)
                finally:
                    queue.kill()
            assert queue.returncode == 0
            history = as_map(wire.call("KV", "HISTORY"))
            oldest, newest = history[b"oldest"], history[b"newest"]
            assert newest - first >= 2 * JOBS
            assert newest - oldest >= min(REVISIONS, newest - first)
            # At this rate, the default limit on bytes leaves room for all revisions.
            assert history[b"bytes"] / (newest - oldest) * REVISIONS < history[b"bytes_kept"]
        node.stop()
        node.start()
        cluster.wait_for_leader()
        past = sorted(one for one in seen if one[1] > max(oldest, newest - REVISIONS))
        assert {key for key, _ in past} >= {KEYS[0], KEYS[3]}
        with Wire(node.client) as wire:
            for key, revision in past[:: 1 + len(past) // 60]:
                assert wire.call("KV", "GET", key, "REV", revision) == seen[key, revision]
        print(f"{history}; compared {len(past[:: 1 + len(past) // 60])} of {len(past)} copies")
