"""The Python client of a user that is younger than its keys, on a real node."""

import pytest

from raftkv import Client, CommandError, CompactedError
from tests.support.cluster.processes import RealCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_recipes_go_on_while_access_grows_and_the_floor_survives_restarts(tmp_path):
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start_upgraded()
        node = cluster.wait_for_leader()
        node.call("HSET", "app:flags", "a", 1)
        node.call("SET", "app:old", "secret")
        (old,) = node.call("KV", "REVISIONS", "app:old")
        node.call("DEL", "app:old")
        node.call("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+@all")
        with (
            Client(node.client, user="app", password="pw") as client,
            client.dict("app:flags").mirror(bound_s=60) as mirror,
            client.watch("app:flags") as watch,
        ):
            assert mirror["a"] == 1
            for value in (2, 3):
                node.call("HSET", "app:flags", "a", value)
                (revision,) = node.call("KV", "REVISIONS", "app:flags")
                node.call("SET", "other", value)
                node.call("ACL", "SETUSER", "app", f"~more{value}:*")
                if value == 3:
                    node.call("RAFT", "SNAPSHOT")
                node.stop()
                node.start()
                cluster.wait_for_leader()
                assert next(watch).revision == revision
                wait_until(lambda value=value: mirror["a"] == value)
                with client.watch("app:flags", from_revision=revision) as resumed:
                    assert next(resumed).revision == revision
                with pytest.raises(CommandError, match="is compacted"):
                    client.execute("KV", "GET", "app:old", "REV", old)
                with pytest.raises(CompactedError):
                    client.watch("app:old", from_revision=old)
                assert node.call("KV", "GET", "app:old", "REV", old)[1] == b"secret"
