"""Users that are bound to databases: what the sweep of all commands cannot see."""

import pytest

from raftkv.kv.catalog.databases import prefix_of
from tests.support.server.databases import request
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

OK = b"OK"
DENIED = "NOPERM No permissions to access database"
OF_OTHERS = "NOPERM the lease has a key in a database that this user may not access"
APP = "~* &* +@all -@admin"


@pytest.fixture
def cluster():
    cluster = ServedCluster()
    cluster.set_user("app", f"{APP} db=5")
    return cluster


def as_admin(cluster, *lines):
    return cluster.ask(cluster.client("leader"), *map(request, lines))


def as_app(cluster, *lines, via="leader"):
    """Return a client of `app` in database 5, and the replies to its requests."""
    client = cluster.client(via, "app")
    selected, *replies = cluster.ask(client, "SELECT 5", *map(request, lines))
    assert selected == OK
    return client, replies


def told(cluster, client):
    cluster.sim.run(200)
    return client.replies()


class TestConnections:
    def test_the_setup_needs_no_database(self, cluster):
        setup = ["CLIENT SETNAME web", "CLIENT SETINFO LIB-NAME x", "CLIENT TRACKING ON", "PING"]
        replies = cluster.ask(cluster.client("leader", "app"), *setup, "GET a")
        assert replies == [OK, OK, OK, b"PONG", DENIED]

    @pytest.mark.parametrize("via", ["leader", "follower"])
    def test_a_refused_select_closes_the_connection(self, cluster, via):
        client, replies = as_app(cluster, "SELECT 3", "SET a 1", via=via)
        assert replies == [DENIED]
        assert client.transport.closed
        assert as_admin(cluster, "SELECT 5", "DBSIZE") == [OK, 0]

    def test_a_resumed_client_keeps_its_database_and_its_limits(self, cluster):
        client = ResumedClient(cluster)
        assert client.ask("AUTH app any", "SELECT 5", "SET a 1") == [OK] * 3
        client.lose(node_notices=False)
        cluster.kill_leader()
        assert client.ask("GET a", "MOVE a 3", "FLUSHALL") == [b"1", DENIED, DENIED]

    def test_each_selector_has_its_own_databases(self, cluster):
        cluster.set_user("app", "(db=3 ~shared:* +select +get +keys +scan)")
        as_admin(cluster, "SELECT 3", "MSET shared:a 1 own 2")
        _, replies = as_app(cluster, "SELECT 3", "GET shared:a", "KEYS *", "SCAN 0 COUNT 9999")
        assert replies == [OK, b"1", [b"shared:a"], [b"0", [b"shared:a"]]]
        _, replies = as_app(cluster, "SELECT 3", "GET own", "DEL shared:a")
        assert [reply[:6] for reply in replies[1:]] == ["NOPERM"] * 2

    def test_a_script_stays_in_the_users_databases(self, cluster):
        as_admin(cluster, "SET a 1")
        script = 'EVAL "return redis.call(unpack(ARGV))" 0'
        _, (size, flushed, denied) = as_app(
            cluster, f"{script} DBSIZE", f"{script} FLUSHDB", f"{script} SELECT 0"
        )
        assert (size, flushed) == (0, OK)
        assert "No permissions to access database" in denied
        assert as_admin(cluster, "GET a") == [b"1"]

    def test_a_backup_needs_all_databases(self, cluster):
        cluster.set_user("app", "+@all")
        assert as_app(cluster, "RAFT BACKUP BEGIN")[1][0].startswith("NOPERM a backup needs")


class TestLosingADatabase:
    def test_a_blocked_client_is_refused(self, cluster):
        client, _ = as_app(cluster)
        cluster.send(client, "BLPOP jobs 0")
        assert told(cluster, client) == []
        replies = as_admin(cluster, "ACL SETUSER app db=6", "SELECT 5", "RPUSH jobs a", "LLEN jobs")
        assert (replies[-1], told(cluster, client)) == (1, [DENIED])

    @pytest.mark.parametrize("watch", ["KEY a", "PREFIX a"])
    def test_a_watch_is_closed(self, cluster, watch):
        client, _ = as_app(cluster, f"KV WATCH {watch}")
        as_admin(cluster, "ACL SETUSER app db=6", "SELECT 5", "SET a 1")
        assert told(cluster, client) == []
        assert client.transport.closed

    @pytest.mark.parametrize("command", ["SET a 1", "GET a"])
    def test_a_queued_transaction_is_refused(self, cluster, command):
        client, _ = as_app(cluster, "MULTI", command)
        as_admin(cluster, "ACL SETUSER app db=6")
        assert DENIED in cluster.ask(client, "EXEC")[0]
        assert as_admin(cluster, "SELECT 5", "DBSIZE") == [OK, 0]


class TestNamesOfOtherDatabases:
    def write_everywhere(self, cluster):
        as_admin(cluster, "SET first 1", "SELECT 3", "SET third 1")
        cluster.sim.run(200)
        as_admin(cluster, "SELECT 5", "SET own 1")

    @pytest.mark.parametrize("via", ["leader", "follower"])
    def test_keyspace_events_are_filtered(self, cluster, via):
        as_admin(cluster, "CONFIG SET notify-keyspace-events KEA")
        client, _ = as_app(cluster, "PSUBSCRIBE *", via=via)
        self.write_everywhere(cluster)
        channels = [message[2] for message in told(cluster, client)]
        assert channels == [b"__keyspace@5__:own", b"__keyevent@5__:set"]

    def test_broadcast_tracking_is_filtered(self, cluster):
        client = cluster.client("leader", "app")
        cluster.ask(client, "HELLO 3", "CLIENT TRACKING ON BCAST", "SELECT 5")
        self.write_everywhere(cluster)
        assert told(cluster, client) == [[b"invalidate", [b"own"]]]

    def test_broadcast_tracking_covers_what_each_selector_may_read(self, cluster):
        cluster.set_user("two", "db=0,3 ~k* +@all (db=5 ~k5 +get) (db=7 %W~k* +set)")
        two, admin = cluster.client("follower", "two"), cluster.client("follower")
        for client in (two, admin):
            assert cluster.ask(client, "HELLO 3", "CLIENT TRACKING ON BCAST PREFIX k")[1] == b"OK"
        writes = [(3, "k3"), (5, "k5"), (5, "k-secret"), (7, "k7"), (9, "k9")]
        as_admin(cluster, *[one for n, key in writes for one in (f"SELECT {n}", f"SET {key} 1")])
        names = [[key for _, keys in told(cluster, one) for key in keys] for one in (two, admin)]
        assert names == [[b"k3", b"k5"], [key.encode() for _, key in writes]]

    def test_the_channels_that_others_subscribe_to_are_filtered(self, cluster):
        subscriber = cluster.client("leader")
        cluster.ask(subscriber, "SUBSCRIBE __keyspace@3__:third __keyspace@5__:own news")
        _, replies = as_app(
            cluster, "PUBSUB CHANNELS", "EVAL \"return redis.call('PUBSUB', 'CHANNELS')\" 0"
        )
        assert replies == [[b"__keyspace@5__:own", b"news"]] * 2

    def test_an_index_covers_no_other_database(self, cluster):
        cluster.set_user("app", "db=0")
        as_admin(cluster, "SELECT 3", "HSET third text secret")
        client = cluster.client("leader", "app")
        for number, prefix in enumerate((b"", prefix_of(3)[:3], prefix_of(3))):
            name = b"index%d" % number
            create = [b"FT.CREATE", name, b"PREFIX", b"1", prefix, b"SCHEMA", b"text", b"TEXT"]
            (created,) = cluster.ask(client, create)
            assert created == OK or prefix
            cluster.sim.run(500)
            replies = cluster.ask(
                client, [b"FT.SEARCH", name, b"*"], [b"FT.DROPINDEX", name, b"DD"]
            )
            assert "third" not in repr(replies)
        cluster.sim.run(500)
        assert as_admin(cluster, "SELECT 3", "EXISTS third") == [OK, 1]

    def test_search_needs_database_0(self, cluster):
        as_admin(cluster, "FT.CREATE index SCHEMA text TEXT")
        assert as_app(cluster, "FT.SEARCH index *", "FT._LIST")[1] == [DENIED] * 2


class TestLeases:
    def test_a_lease_with_keys_of_the_own_database_works(self, cluster):
        _, replies = as_app(
            cluster,
            *("KV LEASE GRANT 9000 ID 7", "KV SET a 1 LEASE 7", "SET b 1", "KV LEASE ATTACH 7 b"),
            *("KV LEASE KEEPALIVE 7", "KV LEASE REVOKE 7", "KV LEASE KEEPALIVE 7"),
        )
        assert replies == [7, OK, OK, 1, 9000, 2, "NOLEASE no such lease"]

    @pytest.mark.parametrize("database", [0, 3])
    @pytest.mark.parametrize(
        "command", ["KV LEASE KEEPALIVE 7", "KV LEASE ATTACH 7 a", "KV SET a 1 LEASE 7"]
    )
    def test_a_lease_with_a_key_elsewhere_is_refused(self, cluster, database, command):
        as_admin(cluster, f"SELECT {database}", "KV LEASE GRANT 9000 ID 7", "KV SET a 1 LEASE 7")
        _, (session,) = as_app(cluster, "KV SESSION OPEN")
        _, replies = as_app(
            cluster, command, f"KV ONCE {session} 1 1 {command}", "MULTI", command, "EXEC"
        )
        assert replies == [OF_OTHERS, OF_OTHERS, OK, b"QUEUED", [OF_OTHERS]]


class TestRules:
    def test_a_dry_run_is_in_the_callers_database(self, cluster):
        lines = ["ACL DRYRUN app GET a", "ACL DRYRUN app DBSIZE", "ACL DRYRUN app KEYS *"]
        assert as_admin(cluster, "SELECT 5", *lines) == [OK] * 4
        denied = b"User app has no permissions to access database GET"
        assert as_admin(cluster, "SELECT 3", lines[0]) == [OK, denied]

    def test_nested_dry_runs_do_not_exhaust_the_stack(self, cluster):
        _, reply = as_admin(cluster, "SELECT 5", "ACL DRYRUN app " * 2000 + "GET a")
        assert reply == b"This user has no permissions to run the 'acl|dryrun' command"

    def test_only_bound_users_are_listed_with_databases(self, cluster):
        assert as_admin(cluster, "ACL LIST", "ACL SETUSER app alldbs", "ACL LIST")[::2] == [
            [
                b"user app on nopass ~* &* %b+@all -@admin" % rule,
                b"user default on nopass ~* &* +@all",
            ]
            for rule in (b"db=5 ", b"")
        ]
