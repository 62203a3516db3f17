"""Databases are apart: values come back unchanged, and no request reaches another database."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog.databases import MARK, RESERVED_NAME, prefix_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.resp.encoder import SLICE_ELEMENTS
from tests.support.cluster.wire import encode
from tests.support.server.databases import P1, P3, LineClient, proxying_cluster, request
from tests.support.server.harness import Node

pytestmark = pytest.mark.usefixtures("cheap_passwords")

NO_KEY = "NOPERM this user has no permissions to access one of the keys used as arguments"


@pytest.fixture
def cluster():
    return proxying_cluster()


# Keys and values that look like stored names, and commands that return them.
SETUP = [
    "SET k head<1>tail", "SET <3>k <3>v", "RPUSH <3>l <3>a <3>b <3>c <3>d <3>e <3>f <3>g <3>h",
    "ZADD z 1 <3>a 2 <3>b 3 <3>c", "XADD s 1-1 <3>f <3>v", "HSET h <3>f <3>v",
    "XGROUP CREATE s g 0", "KV LEASE GRANT 9000 ID 7", "KV LEASE ATTACH 7 <3>k",
]  # fmt: skip
READS = [
    "GET k", "MGET <3>k k", "HGETALL h", "ECHO <3>x", "KV GET <3>k", "LPOP <3>l 2",
    "BLPOP none <3>l 1", "LMPOP 1 <3>l LEFT", "BZPOPMIN z 1", "ZMPOP 1 z MIN",
    "XREAD STREAMS s 0", "XREADGROUP GROUP g c STREAMS s >", "XREADGROUP GROUP <3>g c STREAMS s >",
    "XINFO CONSUMERS s none", "KV LEASE TTL 7 KEYS",
]  # fmt: skip
OUTSIDE = [
    "KEYS <3>k", "SCAN 0 MATCH <3>k COUNT 99", "KV RANGE '' '' LIMIT 2", "KV RANGE l '' KEYSONLY",
    "KV TXN 1 k EXISTS = 0 2 2 GET k 2 GET k 2 4 LMPOP 1 <3>l LEFT 2 GET <3>k",
    "EVAL \"return {redis.call('GET', KEYS[1]), redis.call('LMPOP', 1, KEYS[2], 'LEFT')}\" 2"
    " <3>k <3>l",
    "EVAL \"return redis.pcall('XPENDING', 's', 'none').err\" 0",
]  # fmt: skip


class TestReplies:
    @pytest.mark.parametrize("node", ["n1", "n2"])
    def test_any_bytes_of_a_value_come_back_unchanged(self, node):
        one = LineClient(
            proxying_cluster(), "SELECT 1", "SET k head<1>tail", "SET p <1>v", node=node
        )
        assert one.all("GET k", "GET p") == [b"head" + P1 + b"tail", P1 + b"v"]

    @pytest.mark.parametrize("protocol", [pytest.param(2, marks=pytest.mark.slow), 3])
    @pytest.mark.parametrize("lines", [READS + OUTSIDE, ["MULTI", *READS, "EXEC"]])
    @pytest.mark.parametrize("node", ["n1", "n2"])
    def test_replies_are_those_of_database_0(self, node, lines, protocol):
        """There, other bytes stand for the prefix; they sort the same way."""
        stand_in = P3.replace(b"db", b"dc")

        def replies(database, prefix):
            user = LineClient(
                proxying_cluster(), f"HELLO {protocol}", f"SELECT {database}", node=node
            )
            for line in SETUP + lines:
                user.client.send(encode(*(w.replace(P3, prefix) for w in request(line))))
                user.cluster.turn()
                user.cluster.turn()
            return bytes(user.client.transport.written)

        expected = replies(0, stand_in).replace(stand_in, P3)
        assert b"-ERR" not in expected
        assert replies(3, P3) == expected

    def test_messages_come_back_unchanged(self, cluster):
        listener = LineClient(cluster, "SELECT 1", "SUBSCRIBE <1>c")
        LineClient(cluster, "PUBLISH <1>c a<1>b")
        assert listener.told() == [[b"message", P1 + b"c", b"a" + P1 + b"b"]]

    @pytest.mark.slow
    def test_a_stale_read_and_a_long_list_of_keys_have_no_prefix(self, cluster):
        names = [f"k{number}" for number in range(SLICE_ELEMENTS + 1)]
        three = LineClient(cluster, "SELECT 3", "MSET " + " v ".join(names) + " v")
        three.client.send("KEYS *")
        for _ in range(4):
            cluster.turn()
            three.client.connection.pipeline.flush()
        assert sorted(three.told()[0]) == sorted(name.encode() for name in names)
        stale = LineClient(cluster, "SELECT 3", "READONLY", node="n2")
        assert stale.ask("RANDOMKEY").decode() in names

    def test_a_client_that_waited_gets_its_own_key(self, cluster):
        waiting = LineClient(cluster, "SELECT 3", "BLPOP l 0", node="n2")
        LineClient(cluster, "SELECT 3", "RPUSH l <3>x")
        cluster.turn()
        assert waiting.told() == [[b"l", P3 + b"x"]]

    def test_a_reply_is_converted_for_the_database_of_its_request(self, cluster):
        user = LineClient(cluster, "SELECT 1", "KV LEASE GRANT 9000 ID 7", "KV SET one v LEASE 7")
        user.all("SELECT 3", "KV SET three v LEASE 7")
        replies = user.all("KV LEASE TTL 7 KEYS", "SELECT 1", "KV LEASE TTL 7 KEYS")
        assert [replies[0][7:], replies[2][7:]] == [
            [2, b"keys", [b"three"]],
            [2, b"keys", [b"one"]],
        ]

    def test_the_slow_log_shows_keys_as_they_were_sent(self, cluster):
        three = LineClient(cluster, "SELECT 3")
        three.client.send(encode(*request("SET k <3>v")))
        cluster["n1"].wait(500)
        cluster.turn()
        assert LineClient(cluster).ask("SLOWLOG GET")[0][3] == [b"SET", b"k", P3 + b"v"]


class TestReservedNames:
    @pytest.mark.parametrize("node", ["n1", pytest.param("n2", marks=pytest.mark.slow)])
    @pytest.mark.parametrize("line", [
        "SET <1>k other", "GETDEL <1>k", "DEL <1>k", "RENAME a <1>k", "SET <M>x v", "RENAME a <M>",
        "SORT l GET <1>*", "KV WATCH PREFIX <1>",
        "kv lease attach 7 <1>k", "KV ONCE 1 1 1 KV EXEC 0 1 2 DEL <1>k",
        "KV TXN 1 <1>k VALUE = v 0 0",
        "EVAL \"return redis.pcall('DEL', KEYS[1])\" 1 <1>k",
    ])  # fmt: skip
    def test_database_0_cannot_change_a_key_of_another(self, cluster, line, node):
        one = LineClient(cluster, "SET a 0", "SELECT 1", "SET k v")
        assert LineClient(cluster, node=node).all(line, "GET a") == [RESERVED_NAME, b"0"]
        assert one.all("GET k", "DBSIZE") == [b"v", 1]

    @pytest.mark.parametrize("node", ["n1", "n2"])
    def test_database_0_reads_other_databases_by_stored_names(self, node):
        cluster = proxying_cluster()
        LineClient(cluster, "SELECT 1", "SET k v", "KV LEASE GRANT 9000 ID 7", "KV SET l v LEASE 7")
        replies = LineClient(cluster, "KV DBSIZE 1", node=node).all(
            "SCAN 0 MATCH <1>k* COUNT 99", "TYPE <1>k", "GET <1>k", "KV LEASE TTL 7 KEYS"
        )
        assert replies[:3] == [[b"0", [P1 + b"k"]], b"string", b"v"]
        assert replies[3][9] == [P1 + b"l"]

    @pytest.mark.parametrize("line", ["GET <1>app:k", "SCAN 0 MATCH <1>*", "KEYS <1>*"])
    def test_reading_stored_names_needs_read_access_to_all_keys(self, cluster, line):
        admin = LineClient(cluster, "SELECT 1", "SET app:k v", "SELECT 0")
        admin.all("ACL SETUSER app on >pw ~app:* +@all", "ACL SETUSER all on >pw %R~* +@read")
        assert LineClient(cluster).all("AUTH app pw", line)[1] == NO_KEY
        assert LineClient(cluster).all("AUTH all pw", line)[1] == admin.ask(line)

    @pytest.mark.parametrize("data", [
        encode("SET", P1 + b"k", "v"),
        b'SET "%b" v\r\n' % b"".join(b"\\x%02X" % byte for byte in P1),
        b'SET "%b" v\r\n' % P1.replace(b"\0d", b"\\\0\\d"),
        b'SET "%b" v\r\n' % P1.replace(b"\x9d", b"\\x9d"),
        b"SET %b'%b' v\r\n" % (P1[:1], P1[1:]),
    ])  # fmt: skip
    def test_reserved_name_is_rejected_however_the_request_is_split(self, cluster, data):
        ways = [[data[:cut], data[cut:]] for cut in range(1, len(data))]
        for pieces in [*ways, [data], [data[at : at + 1] for at in range(len(data))]]:
            client = cluster["n1"].client()
            for piece in pieces:
                client.send(piece)
            assert client.replies() == [RESERVED_NAME]

    def test_a_select_that_waits_counts_for_what_is_read_after_it(self, cluster):
        user = LineClient(cluster)
        user.client.send(encode("KEYS", "*") + encode("SELECT", "3") + encode("SET", "a", "1"))
        assert user.all("SET <1>k v", "DBSIZE", "DBSIZE")[-3:] == [b"OK", 2, 2]

    def test_reserved_name_aborts_a_transaction(self, cluster):
        replies = LineClient(cluster).all("MULTI", "SET a 1", "SET <1>k v", "EXEC", "GET a")
        assert (replies[2], replies[3][:9], replies[4]) == (RESERVED_NAME, "EXECABORT", None)

    @pytest.mark.parametrize("line", ["MOVE <1>k 0", "COPY <1>k <1>k DB 0 REPLACE", "SWAPDB 0 3"])
    def test_key_with_a_reserved_name_cannot_move_to_database_0(self, cluster, line):
        one = LineClient(cluster, "SELECT 1", "SET k mine")
        three = LineClient(cluster, "SELECT 3", "SET <1>k v")
        assert three.all(line, "GET <1>k") == [RESERVED_NAME, b"v"]
        assert one.ask("GET k") == b"mine"

    def test_reserved_name_stored_by_an_earlier_release_stays_accessible(self, cluster):
        for name in (MARK + b"xa", MARK + b"\x80b"):
            cluster["n1"].shared.apply([(int(Opcode.SET), name, b"v")])
        zero = LineClient(cluster, "SELECT 1", "SET k v", "SELECT 0")
        assert sorted(zero.ask("KEYS <M>*")) == [MARK + b"xa", MARK + b"\x80b"]
        assert zero.all("GET <M>xa", "RENAME <M>xa a", "GET a") == [b"v", b"OK", b"v"]
        assert zero.client.ask(encode("DEL", MARK + b"\x80b")) == 1

    def test_a_select_that_the_user_may_not_send_does_not_count(self, cluster):
        LineClient(cluster, "ACL SETUSER ann on >pw ~* +@all -select", "SELECT 1", "SET k v")
        ann = LineClient(cluster, "AUTH ann pw", "ECHO <M>")
        assert [reply[:6] for reply in ann.all("SELECT 1", "GET k")] == ["NOPERM"]
        assert ann.client.transport.closed

    def test_a_reset_that_is_refused_does_not_count(self, cluster):
        assert LineClient(cluster, "SELECT 1", "SET k v", "RESET now").ask("GET k") == b"v"


class TestRanges:
    @pytest.fixture
    def zero(self, cluster):
        zero = LineClient(
            cluster, "MSET app:1 a pay:1 secret", "SELECT 1", "SET app:2 b", "SELECT 15"
        )
        zero.all("SET app:3 c", "SELECT 0", "ACL SETUSER app on >pw ~app:* +@all")
        zero.client.ask(encode("SET", b"\xff", "last"))
        return zero

    def test_a_user_gets_no_keys_beyond_the_rules(self, cluster, zero):
        app = LineClient(cluster, "AUTH app pw")
        assert app.ask("KV RANGE app: <1>app;") == NO_KEY
        assert app.ask("KV RANGE app: app; KEYSONLY")[7] == [b"app:1"]
        assert app.all("SELECT 15", "KV RANGE app: ''")[1] == NO_KEY
        assert app.ask("KV RANGE PREFIX app: KEYSONLY")[7] == [b"app:3"]

    def test_a_range_stays_in_the_selected_database(self, zero):
        assert zero.ask("KV RANGE '' '' KEYSONLY")[7] == [b"app:1", b"pay:1", b"\xff"]
        assert zero.ask("KV RANGE '' '' KEYSONLY LIMIT 2")[5] == b"\xff"
        assert zero.ask("KV RANGE '' '' FROM <1> KEYSONLY")[7] == [b"\xff"]
        assert zero.ask("KV RANGE '' '' COUNT") == 3
        for bounds in ("PREFIX <M>", "PREFIX <1>", "<1> <3>"):
            assert zero.ask(f"KV RANGE {bounds} COUNT") == 0

    def test_range_at_a_past_revision_stays_in_the_selected_database(self, zero):
        revision = zero.ask("KV RANGE '' ''")[1]
        zero.all("SELECT 1", "DEL app:2", "SELECT 0")
        assert zero.ask(f"KV RANGE '' '' REV {revision} COUNT") == 3
        assert len(zero.ask(f"KV RANGE '' '' REV {revision}")[7]) == 3

    def test_scan_with_two_patterns_stays_in_the_selected_database(self, zero):
        assert zero.all("SELECT 1", "SCAN 0 MATCH x MATCH * COUNT 99")[1][1] == [b"app:2"]

    def test_sort_lookups_stay_in_the_selected_database(self, zero):
        assert zero.all("RPUSH l <1>app:2 app:1", "SORT l BY none GET *")[1] == [None, b"a"]

    @pytest.mark.parametrize("start", ["", "FROM 1"])
    def test_kv_watch_stays_in_the_selected_database(self, cluster, start):
        watchers = [
            LineClient(cluster, f"SELECT {n}", f"KV WATCH PREFIX '' {start}") for n in (0, 1)
        ]
        LineClient(cluster, "SET zero v", "SELECT 1", "SET one <1>v", "SELECT 3", "SET three v")
        events = [[one[2][2][0][1:4:2] for one in watcher.told()] for watcher in watchers]
        assert events == [[[b"zero", b"v"]], [[b"one", P1 + b"v"]]]

    def test_a_name_in_a_script_is_judged_as_it_is_written(self, cluster, zero):
        app = LineClient(cluster, "AUTH app pw", "SELECT 3")
        assert "can't access" in app.ask("EVAL \"return redis.call('SET', ARGV[1], 1)\" 0 <1>app:")


class TestTracking:
    def invalidated(self, user):
        user.cluster.turn()
        return [key for push in user.told() for key in push[1]]

    @pytest.mark.parametrize("order", [1, -1])
    def test_a_broadcast_covers_every_database(self, cluster, order):
        lines = ["SELECT 2", "CLIENT TRACKING ON BCAST PREFIX k"][::order]
        cache = LineClient(cluster, "HELLO 3", *lines)
        LineClient(cluster, "SELECT 2", "SET k2 v", "SET other v", "SELECT 3", "SET k3 v")
        assert self.invalidated(cache) == [b"k2", b"k3"]

    def test_database_0_is_told_of_the_others(self, cluster):
        cache = LineClient(cluster, "HELLO 3", "CLIENT TRACKING ON BCAST")
        LineClient(cluster, "SET k0 v", "SELECT 2", "SET k2 v")
        assert self.invalidated(cache) == [b"k0", b"k2"]

    @pytest.mark.parametrize(
        "read", ["GET k", "EVAL_RO 'return 1' 1 k", "KV EXEC 0 1 2 GET k", "KV GET k"]
    )
    def test_a_read_that_arrives_with_select_is_tracked(self, cluster, read):
        cache = LineClient(cluster, "HELLO 3", "CLIENT TRACKING ON")
        cache.all("SELECT 2", read)
        LineClient(cluster, "SELECT 2", "SET k v")
        assert self.invalidated(cache) == [b"k"]


@pytest.mark.parametrize("database", [pytest.param(0, marks=pytest.mark.slow), 5])
def test_randomkey_finds_every_key_of_its_database(database):
    client = Node().client()
    for line in ("SELECT 7", "SET other v", f"SELECT {database}", "MSET a 1 b 2 c 3 d 4"):
        client.ask(line)
    assert {client.ask("RANDOMKEY") for _ in range(80)} == {b"a", b"b", b"c", b"d"}
    assert client.ask("KV RANDOMKEY 7") == (b"" if database else prefix_of(7)) + b"other"
