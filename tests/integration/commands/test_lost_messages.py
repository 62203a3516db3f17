"""No subscriber of a real node misses a message unawares, also beside nodes of 0.7.0."""

import pytest

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY, wait_until_linked
from tests.support.cluster.wire import Wire
from tests.support.programs import require_release

pytestmark = pytest.mark.slow

OFF = "notifications.durable_pubsub=false"


def setting_of(node):
    return node.call("CONFIG", "GET", "durable-pubsub")[1]


def wait_for_setting(cluster, value):
    cluster.wait_until(lambda: {*map(setting_of, cluster.nodes)} == {value}, "the setting")


@pytest.mark.parametrize("overrides", [(), (OFF,)], ids=["default", "off"])
def test_the_subscriber_of_a_paused_follower_gets_all_messages_or_an_error(tmp_path, overrides):
    # A quarter of the queue is for messages; the sockets' buffers take a few MiB more.
    limits = ("limits.peer_queue_bytes_max=32mb", "limits.push_buffer_bytes_max=64mb")
    texts = [b"%d" % number + bytes(100_000) for number in range(250)]
    with RealCluster(tmp_path, overrides=(*STEADY, *limits, *overrides)) as cluster:
        cluster.start()
        leader = cluster.wait_until_settled()
        cluster.wait_until_upgraded()
        wait_until_linked(cluster)
        wait_for_setting(cluster, b"no" if overrides else b"yes")
        follower = cluster.others(leader)[0]
        with Wire(follower.client) as subscriber, Wire(leader.client) as publisher:
            subscriber.call("SUBSCRIBE", "news")
            follower.pause()
            for text in texts:
                assert publisher.call("PUBLISH", "news", text) in (0, 1)
            follower.resume()
            if overrides:
                *messages, error = subscriber.last_replies()
                assert str(error).startswith("ERR messages were lost")
                texts = texts[: len(messages)]
            else:
                messages = [subscriber.read() for _ in texts]
            assert [message[2] for message in messages] == texts


@pytest.mark.long_except("none")
@pytest.mark.parametrize("choice", ["none", "file", "CONFIG SET"])
def test_leaders_of_0_7_0_and_of_this_release_agree_on_the_setting(tmp_path, choice):
    source = require_release("0.7.0", tmp_path / "source")
    overrides = (*STEADY, *[OFF] * (choice == "file"))
    with RealCluster(tmp_path / "cluster", overrides=overrides) as cluster:
        new, old, _ = cluster.nodes
        for node in cluster.nodes:
            node.environment = {"PYTHONPATH": str(source)}
        cluster.start()
        cluster.wait_until_upgraded()
        cluster.make_leader(old)
        if choice == "CONFIG SET":
            assert old.call("CONFIG", "SET", "durable-pubsub", "no") == b"OK"
        new.stop()
        new.environment = {}
        new.start()
        for leader in (new, old, new):
            cluster.make_leader(leader)
            cluster.wait_until(lambda one=leader: one.call("SET", "k", "v") == b"OK", "a write")
            wait_for_setting(cluster, b"yes" if choice == "none" else b"no")
            with Wire(old.client) as subscriber:
                subscriber.call("SUBSCRIBE", "news")
                new.call("PUBLISH", "news", "m")
                assert subscriber.read() == [b"message", b"news", b"m"]
            for node in cluster.nodes:
                assert "is ignored" not in str(node.call("RAFT", "STATUS"))
