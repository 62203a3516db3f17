"""A defect between commit and reply costs one command, or `raftkv wal skip` gets past it."""

import re
import shlex
import shutil

import pytest

from tests.support.cluster.processes import PATIENT, RealCluster, run_raftkv
from tests.support.cluster.wire import Wire, encode

pytestmark = pytest.mark.slow

INTERNAL_ERROR_EXIT = 6
INTERNAL_ERROR = "ERR internal error"
RESULT_LOST = "UNKNOWN the command was executed, but its result is lost"


def start_defective(cluster):
    for node in cluster.nodes:
        node.module = "tests.support.cluster.node_with_defects"
    cluster.start_upgraded()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    # One of the defects is in the delivery of messages that bypass the log.
    overrides = (*PATIENT, "notifications.durable_pubsub=false")
    with RealCluster(tmp_path_factory.mktemp("defects"), overrides=overrides) as cluster:
        start_defective(cluster)
        yield cluster
        assert len(cluster.running) == 3
        cluster.wait_until_converged()


def wait_for_traceback(cluster, node, event):
    pattern = re.compile(rf"ERROR {event} .*traceback=.*raftkv\.\w+.* > \w+Error")
    cluster.wait_until(lambda: pattern.search(node.log_text()), f"{node.id} logs {event}")


def is_closed(wire, *requests):
    """Send requests, and say whether the connection ends without an answer to the last."""
    try:
        wire.pipeline(list(requests))
    except ConnectionError:
        return True
    return False


def test_a_handler_that_fails_is_undone_everywhere(cluster):
    leader, key = cluster.wait_for_leader(), "defect:handler:"
    append = ("APPEND", key, "v")
    with Wire(leader.client) as wire:
        once = ("KV", "ONCE", wire.call("KV", "SESSION", "OPEN"), 1, 1)
        script = ("EVAL", "redis.call('set','beside',1) redis.pcall(unpack(ARGV))", 0, *append)
        for request in (append, (*once, *append), script, ("STRLEN", key)):
            assert str(wire.call(*request)) == INTERNAL_ERROR
        for inside in (append, script):
            replies = wire.pipeline([("MULTI",), ("SET", "beside", 1), inside, ("EXEC",)])
            assert str(replies[-1]) == INTERNAL_ERROR
        assert wire.call("EXISTS", key, "beside") == 0
    for node in cluster.nodes:
        wait_for_traceback(cluster, node, "command_failed")


@pytest.mark.parametrize(
    ("defect", "event"), [("unhashable", "command_failed"), ("unencodable", "reply_failed")]
)
def test_a_change_whose_result_is_lost_says_that_it_was_executed(cluster, defect, event):
    leader, key = cluster.wait_for_leader(), f"defect:{defect}:"
    with Wire(leader.client) as wire:
        replies = wire.pipeline([("INCR", defect), ("APPEND", key, "v"), ("INCR", defect)])
        assert [replies[0], str(replies[1]), replies[2]] == [1, RESULT_LOST, 2]
        assert wire.call("GET", key) == b"v"
        # A session could not keep the result in a snapshot, so there the change is undone.
        once = ("KV", "ONCE", wire.call("KV", "SESSION", "OPEN"), 1, 1)
        assert str(wire.call(*once, "APPEND", key, "w")) == INTERNAL_ERROR
        assert wire.call("GET", key) == b"v"
        assert isinstance(wire.call("RAFT", "SNAPSHOT"), int)
    wait_for_traceback(cluster, leader, event)


def test_a_read_that_fails_gets_an_error(cluster):
    with Wire(cluster.wait_for_leader().client) as wire:
        assert str(wire.call("KEYS", "defect:sliced:")) == INTERNAL_ERROR
        wire.call("SET", "plain", "v")
        first, second = wire.pipeline([("GET", "defect:get_run:"), ("GET", "plain")])
        # Alone, a GET does not take the defective path.
        assert (str(first), second) in ((INTERNAL_ERROR, b"v"), ("None", b"v"))


@pytest.mark.parametrize(
    "request_",
    [
        ("GET", "defect:slot:"),
        ("EXISTS", "defect:slot:"),
        pytest.param(("KEYS", "defect:slot:"), marks=pytest.mark.pure),
        ("SET", "defect:slot:", "v"),
        ("STRLEN", "defect:unencodable:"),
    ],
    ids=" ".join,
)
def test_a_failure_in_answering_closes_only_that_connection(cluster, request_):
    leader = cluster.wait_for_leader()
    with Wire(leader.client) as other, Wire(leader.client) as wire:
        assert other.call("PING") == b"PONG"
        assert is_closed(wire, request_)
        assert other.call("SET", "other", "v") == b"OK"
    wait_for_traceback(cluster, leader, "connection_failed")


@pytest.mark.parametrize(
    ("defect", "waits"),
    [
        ("publish", ("SUBSCRIBE", "news")),
        ("watches", ("KV", "WATCH", "KEY", "watched")),
        ("blocked", ("BLPOP", "jobs", 0)),
    ],
)
@pytest.mark.pure
def test_a_failed_notification_closes_only_the_listening_connection(cluster, defect, waits):
    leader = cluster.wait_for_leader()
    script = "redis.call('publish','news',ARGV[1]) return redis.call('set','trigger',ARGV[1])"
    with Wire(leader.client) as other, Wire(leader.client) as listener:
        if defect == "blocked":
            listener.send(encode(*waits))
            cluster.wait_until(lambda: leader.info("clients")["blocked_clients"] == "1", "it waits")
        else:
            listener.call(*waits)
        assert other.call("EVAL", script, 0, f"defect:{defect}:") == b"OK"
        listener.read_to_end(10)
        assert other.call("SET", "other", "v") == b"OK"


@pytest.mark.pure
def test_a_failure_in_following_forwards_stops_no_follower(cluster):
    follower = cluster.followers()[0]
    with Wire(follower.client) as wire:
        wire.call("RAFT", "ROUTING", "proxy")
        is_closed(wire, ("SET", "defect:carried_out:", "v"))
    wait_for_traceback(cluster, follower, "listener_failed")
    assert cluster.wait_for_leader().call("GET", "defect:carried_out:") == b"v"


def test_a_reply_beyond_the_output_limit_is_refused_unless_it_follows_a_write(cluster):
    request = ("MGET", *["kilobyte"] * 40_000)
    with Wire(cluster.wait_for_leader().client) as wire:
        wire.call("SET", "kilobyte", "x" * 2000)
        assert str(wire.call(*request)).startswith("ERR the reply exceeds limits.output_buffer")
        *_, (count, values) = wire.pipeline([("MULTI",), ("INCR", "executed"), request, ("EXEC",)])
        assert (count, len(values), set(values)) == (1, 40_000, {b"x" * 2000})
        assert wire.call("GET", "executed") == b"1"


# ------------------------------------------------------------ the last resort


def stop_by(cluster, defect):
    """Commit an entry that stops every node; return the arguments that the last line gives."""
    leader = cluster.wait_for_leader()
    key = f"defect:{defect}:"
    with Wire(leader.client) as wire:
        assert wire.call("SET", "before", "kept") == b"OK"
        requests = [("SET", key, "secret value"), ("SET", "beside", "v"), ("APPEND", key, "v")]
        assert is_closed(wire, *requests)
    assert leader.wait_for_exit() == INTERNAL_ERROR_EXIT
    cluster.wait_until(lambda: len(cluster.running) < 2, "the next leader stops too")
    for node in cluster.running:
        node.kill()
    last_line = leader.log_text().splitlines()[-1]
    assert "If every node stops at this entry" in last_line
    assert re.search(r"entry_failed .*traceback=", leader.log_text())
    words = shlex.split(last_line[last_line.index("raftkv wal skip") :].rstrip('"'))
    return leader, words[4:]


def skip(cluster, node, arguments):
    directory = str(cluster.directory / "data" / node.id)
    return run_raftkv("wal", "skip", directory, *arguments, directory=cluster.directory)


PATCHED = ["decode", "expire_keys", "expire_sessions", "set_run", "roll_back", "enforce", "hash"]


@pytest.mark.long_except("decode")
@pytest.mark.parametrize(
    "defect",
    [
        "memory",
        *(pytest.param(name, marks=pytest.mark.pure) for name in PATCHED[:2]),
        *(pytest.param(name, marks=[pytest.mark.pure, pytest.mark.long]) for name in PATCHED[2:]),
    ],
)
def test_skipping_brings_back_a_cluster_that_an_entry_has_stopped(tmp_path, defect):
    with RealCluster(tmp_path) as cluster:
        start_defective(cluster)
        _, arguments = stop_by(cluster, defect)
        for node in cluster.nodes:
            assert skip(cluster, node, [*arguments, "--yes"]).returncode == 0
        cluster.start()
        leader = cluster.wait_for_leader()
        assert leader.call("MGET", "before", f"defect:{defect}:") == [b"kept", None]
        cluster.wait_until_converged()


@pytest.mark.pure
def test_a_skip_needs_confirmation_and_reaches_a_node_with_a_new_disk(tmp_path):
    with RealCluster(tmp_path) as cluster:
        start_defective(cluster)
        first, arguments = stop_by(cluster, "record")
        second, third = cluster.others(first)
        data = tmp_path / "data"
        export = run_raftkv("export", "--data-dir", str(data / first.id), "-", directory=tmp_path)
        assert "before" in export.stdout

        unconfirmed = skip(cluster, first, arguments)
        assert unconfirmed.returncode == 1
        assert "1 x SET 'defect:record:'" in unconfirmed.stdout
        assert "fencing tokens" in unconfirmed.stdout
        assert "secret value" not in unconfirmed.stdout
        refused = skip(cluster, first, ["--index", "1", "--term", arguments[-1], "--yes"])
        assert "cannot be skipped" in refused.stderr

        # Without the defect, a node that does not skip would apply the entry and differ.
        third.module = "raftkv"
        for node in (first, second):
            assert skip(cluster, node, [*arguments, "--yes"]).returncode == 0
        for node in cluster.nodes:
            node.spawn()
        cluster.wait_until(lambda: "skip different entries" in third.log_since_start(), "refused")
        third.kill()
        leader = cluster.wait_for_leader()
        assert leader.call("MGET", "before", "defect:record:") == [b"kept", None]
        assert "in use" in skip(cluster, leader, [*arguments, "--yes"]).stderr

        # A new disk learns the skip from its peers, and remembers it.
        shutil.rmtree(data / third.id)
        for _ in range(2):
            third.start()
            cluster.wait_until(lambda: "entry_skipped" in third.log_since_start(), "it skips")
            cluster.wait_until_converged()
            third.kill()
