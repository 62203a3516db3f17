"""One script promotes a backlog of due jobs, on nodes with default settings."""

import time
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha1

import pytest

from raftkv.backup.offline.data_dir_reader import locked
from raftkv.backup.offline.stored_log import StoredLog
from raftkv.backup.offline.survey import require_identity
from raftkv.config.schema import Limits
from raftkv.kv.apply.batch_codec import decode_batch
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.read_only import ScratchDisk
from tests.support.cluster.processes import run_raftkv
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire
from tests.support.due_jobs import DELAYED, KEYS, READY, WAKEUPS, job, promotion, similar_job

pytestmark = pytest.mark.slow

JOB_BYTES = 10_000
GROUP = 100
PATIENCE_S = 120


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ProductionCluster(tmp_path_factory.mktemp("backlog")) as cluster:
        cluster.start_upgraded()
        yield cluster


def connect(cluster, via):
    return Wire(cluster.entry(via), timeout_s=PATIENCE_S)


def delay_jobs(cluster, count, make=job, size=JOB_BYTES):
    jobs = [make(number, size) for number in range(count)]
    with connect(cluster, "resume") as wire:
        wire.call("DEL", *KEYS)
        for first in range(0, count, GROUP):
            pairs = [word for at in range(first, first + GROUP) for word in (at, jobs[at])]
            assert wire.call("ZADD", DELAYED, *pairs) == GROUP
    cluster.wait_until_converged()
    return jobs


def check_promoted_once(cluster, jobs):
    with connect(cluster, "resume") as wire:
        counts = wire.pipeline([("ZCARD", DELAYED), ("LLEN", READY), ("LLEN", WAKEUPS)])
        assert counts == [0, len(jobs), len(jobs)]
        for first in range(0, len(jobs), 1000):
            is_same = wire.call("LRANGE", READY, first, first + 999) == jobs[first : first + 1000]
            assert is_same, first
    cluster.wait_until_converged()


def check_reply(reply, jobs):
    assert isinstance(reply, list), reply
    is_same = reply == jobs
    assert is_same


def longest_write_s(cluster, via, promoting):
    """Write until the script has ended; every write must succeed."""
    longest_s = 0.0
    with connect(cluster, via) as wire:
        while not promoting.done():
            begun_s = time.monotonic()
            assert wire.call("SET", "other", 1) == b"OK"
            longest_s = max(longest_s, time.monotonic() - begun_s)
    return longest_s


@pytest.mark.parametrize(
    ("count", "via"),
    [
        (4500, "resume"),
        *(
            pytest.param(20_000, via, marks=pytest.mark.long)
            for via in ("leader", "follower", "resume")
        ),
    ],
)
def test_all_due_jobs_are_promoted_without_an_election(cluster, count, via):
    jobs = delay_jobs(cluster, count)
    leader = cluster.wait_for_leader()
    term = leader.status(10)["term"]
    for node in cluster.nodes:
        node.forget_memory_peak()
    before = [node.memory_bytes() >> 20 for node in cluster.nodes]
    with connect(cluster, via) as wire, ThreadPoolExecutor() as pool:
        promoting = pool.submit(wire.call, *promotion(count))
        others = [
            pool.submit(longest_write_s, cluster, one, promoting)
            for one in ("leader", "follower", "resume")
        ]
        check_reply(promoting.result(), jobs)
        waits = [round(one.result(), 1) for one in others]
    peaks = [node.memory_peak_bytes() >> 20 for node in cluster.nodes]
    print(f"{leader.id} leads; MiB before {before}, at the peak {peaks}; writes waited {waits} s")
    check_promoted_once(cluster, jobs)
    assert [node.status(10)["term"] for node in cluster.nodes] == [term] * 3


@pytest.mark.long
def test_many_jobs_that_are_nearly_equal_are_promoted(cluster):
    jobs = delay_jobs(cluster, 100_000, similar_job, 2000)
    with connect(cluster, "resume") as wire:
        check_reply(wire.call(*promotion(len(jobs))), jobs)
    check_promoted_once(cluster, jobs)


def opcodes_logged_after(node, index):
    """Read the log of a stopped node."""
    with locked(str(node.data_dir)) as disk:
        log = StoredLog.open(ScratchDisk(disk), require_identity(disk))
        return [
            command[0]
            for record, _, _ in log.entries(index)
            for command in decode_batch(memoryview(record)[1:]).commands
        ]


@pytest.mark.long
@pytest.mark.parametrize("via", ["leader", "follower", "resume"])
def test_the_leader_may_die_between_two_chunks(cluster, via):
    jobs = delay_jobs(cluster, 20_000)
    leader = cluster.wait_for_leader()
    survivor, first = cluster.others(leader)[-1], leader.status(10)["last_index"]
    with connect(cluster, via) as wire, ThreadPoolExecutor() as pool:
        promoting = pool.submit(wire.call, *promotion(len(jobs)))
        cluster.wait_until(lambda: survivor.status(10)["applied_index"] > first + 100, "chunks")
        leader.kill()
        logged = opcodes_logged_after(leader, first)
        assert logged[-1] == Opcode.SCRIPT_PART
        assert Opcode.WHOLE not in logged
        if via == "leader":
            assert isinstance(promoting.exception(), OSError)
            with connect(cluster, cluster.wait_for_leader()) as again:
                check_reply(again.call(*promotion(len(jobs))), jobs)
        else:
            check_reply(promoting.result(), jobs)
    leader.start()
    check_promoted_once(cluster, jobs)


@pytest.mark.long
@pytest.mark.parametrize(
    "body",
    [
        "while true do s = s .. s end",
        "for i = 1, 1e9 do t[i] = s .. i end",
        "for i = 1, 1e9 do t[i] = {{}, {}, {}, {}} end",
        "while true do redis.call('SET', 'runaway', s) end",
        "for i = 1, 5000 do t[i] = s end return t",
    ],
)
def test_a_runaway_script_has_no_effect_and_causes_no_election(cluster, body):
    leader = cluster.wait_for_leader()
    term, before = leader.status(10)["term"], leader.memory_bytes()
    leader.forget_memory_peak()
    script = f"local s, t = ('x'):rep(1e6), {{}} redis.call('SET', 'runaway', 1) {body}"
    with connect(cluster, "leader") as wire:
        error = str(wire.call("EVAL", script, 0))[:200]
        assert "nothing of it was done" in error or error.startswith("ERR not executed")
        assert wire.call("EXISTS", "runaway") == 0
    assert leader.memory_peak_bytes() - before < 1.5 * Limits().command_memory_bytes_max
    print(error, (leader.memory_peak_bytes() - before) >> 20)
    cluster.wait_until(lambda: leader.memory_bytes() < before + (100 << 20), "the memory is free")
    assert [node.status(10)["term"] for node in cluster.nodes] == [term] * 3


def test_health_names_the_user_of_a_script_that_is_refused_again_and_again(cluster):
    script, leader = "return string.rep('x', 1e9)", cluster.wait_for_leader()
    digest = sha1(script.encode()).hexdigest()
    for via in ("leader", "follower", "resume"):
        assert not leader.status(10)["script_warning"]
        with connect(cluster, via) as wire:
            assert "nothing of it was done" in str(wire.call("EVAL", script, 0))
    warning = (
        f"the script {digest} of the user app is refused again and again "
        "(script needs too much memory in a single step): let the script do less in one call"
    )
    login = ("--tls", "--cacert", cluster.app.cacert, "--password-file", cluster.files / "password")
    options = map(str, ("--json", "--nodes", leader.client, *login))
    health = run_raftkv("health", *options, directory=cluster.directory)
    assert warning in health.stdout
    # Other applications, and the probes that need no login, learn no user's name.
    with connect(cluster, "leader") as wire:
        seen = str(wire.call("RAFT", "STATUS"))
    for text in (seen, leader.http("/readyz")[1]):
        assert "a script is refused again and again" in text
        assert "user app" not in text
    assert 'raftkv_warning{kind="script"} 1' in leader.http("/metrics")[1]
    cluster.wait_until(lambda: "script_refused" in leader.log_text(), "the warning is logged")
