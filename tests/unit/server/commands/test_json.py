"""JSON documents work with the server's other features like any type."""

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.databases import prefix_of
from raftkv.resp.encoder import BULKY_ELEMENTS
from tests.support.server.harness import Node
from tests.support.server.simulated import ServedCluster

TEXT = b'{"n":1,"a":[]}'
CREATE = f"JSON.SET k $ {TEXT.decode()}"
ADD = "JSON.NUMINCRBY k $.n 1"
CALL = "EVAL return(redis.pcall(unpack(ARGV))) 0"


@pytest.fixture(scope="module")
def cluster():
    return ServedCluster()


@pytest.fixture(params=["leader", "follower"])
def connect(cluster, request):
    """Return a function that opens a connection to database 3, where `k` is a document."""
    clients = []

    def connect(protocol=3):
        clients.append(client := cluster.client(request.param))
        cluster.ask(client, f"HELLO {protocol}", "SELECT 3")

        def ask(*requests):
            if not requests:
                cluster.sim.run_until(lambda: client.transport.written)
                return client.replies()
            replies = cluster.ask(client, *requests)
            cluster.sim.run_until(cluster.sim.converged)
            return replies

        return ask

    assert connect()("FLUSHALL", CREATE) == [b"OK"] * 2
    yield connect
    for client in clients:
        client.lose()


def test_keys_belong_to_the_selected_database(connect):
    ask, reads = connect(), ("JSON.MGET k other $.n", "JSON.DEBUG MEMORY k")
    assert ask('JSON.MSET k $.n 2 other $ {"n":3}', *reads) == [b"OK", [b"[2]", b"[3]"], len(TEXT)]
    assert ask("SELECT 0", *reads, "DBSIZE") == [b"OK", [None, None], 0, 0]
    assert "reserved" in ask(("JSON.MSET", "k", "$", "1", prefix_of(3) + b"k", "$", "1"))[0]


def test_writes_keep_the_ttl_and_the_lease():
    node = Node()
    client = node.client_after(CREATE, "COPY k leased", "PEXPIRE k 500")
    client.ask_all("KV LEASE GRANT 90000 ID 9", "KV LEASE ATTACH 9 leased")
    for key in ("k", "leased"):
        for write in ("SET $ {}", "SET $.n 1", "MSET $ {}", 'MERGE $ {"n":1}', "CLEAR $"):
            assert client.ask("JSON." + write.replace(" ", f" {key} ", 1)) in (b"OK", 1)
    assert client.ask_all("PTTL k", "JSON.MGET k leased .") == [500, [b"{}", b"{}"]]
    node.wait(501)
    assert client.ask_all("KV LEASE REVOKE 9", "JSON.MGET k leased .")[1] == [None, None]
    assert client.ask_all(CREATE, "PTTL k") == [b"OK", -1]


def test_a_copy_is_independent_and_keeps_its_type_when_moved(connect):
    ask = connect()
    assert ask("COPY k c", ADD, "RENAME c r", "MOVE r 4") == [1, [2], b"OK", 1]
    ask("SELECT 4", "SET string 1")
    assert ask("JSON.GET r", "TYPE r") == [TEXT, b"ReJSON-RL"]
    for name in ("ReJSON-RL", "rejson-rl"):
        scan = f"SCAN 0 COUNT 9999 TYPE {name}"
        alone, *_, (inside,) = ask(scan, "MULTI", scan, "EXEC")
        assert alone == inside == [b"0", [b"r"]]


@pytest.mark.parametrize(("write", "outcome"), [(ADD, None), ("JSON.DEL k $.none", [[2]])])
def test_only_a_write_that_matches_aborts_a_watching_transaction(connect, write, outcome):
    ask = connect()
    ask("WATCH k")
    connect()(write)
    assert ask("MULTI", ADD, "EXEC")[-1] == outcome


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    ("connect", "count"),
    [
        ("leader", 1),
        ("follower", 1),
        pytest.param("follower", BULKY_ELEMENTS + 1, marks=pytest.mark.slow),
    ],
    indirect=["connect"],
)
def test_every_wrapper_replies_in_the_form_of_the_protocol(connect, protocol, count):
    ask, text = connect(protocol), b"[%b]" % b",".join([b"1.5"] * count)
    ask(("JSON.SET", "k", "$", text))
    write, read, types = "JSON.NUMMULTBY k $[*] 1", "JSON.TYPE k $[*]", [b"number"] * count
    expected = [text, types] if protocol == 2 else [[1.5] * count, [types]]
    assert ask(write) + ask(read) == ask(write, read) == expected
    assert ask("MULTI", write, read, "EXEC")[-1] == expected
    (outcome,) = ask(f"KV TXN 1 k VERSION > 0 2 4 {write} 3 {read} 0")
    assert expected in (outcome.values() if isinstance(outcome, dict) else outcome)
    script = f"redis.setresp({protocol}) return redis.call(unpack(ARGV))"
    assert ask(*(("EVAL", script, 0, *one.split()) for one in (write, read))) == expected
    assert ask(f"{CALL} {write}", f"{CALL} {read}") == [text, types]


def test_a_repeated_write_gets_its_result_in_the_form_of_the_new_connection(connect):
    old, new = connect(2), connect(3)
    (session,) = old("KV SESSION OPEN")
    once = f"KV ONCE {session} 1 1 {ADD}"
    assert old(once) + new(once, "JSON.GET k n") == [b"[2]", [2], b"2"]
    assert new(f"KV OUTCOME {session} 1")[0][1] == [2]


@pytest.mark.parametrize(
    ("rules", "allowed", "denied"),
    [
        ("~* +@json", "JSON.DEBUG MEMORY k", "GET k"),
        ("~* +@all -@json", "DEL k", "JSON.GET k"),
        ("~* +@read", "JSON.GET k", ADD),
        ("%R~k +@json", "JSON.MGET k $", "JSON.MGET k other $"),
        ("%R~k +@json", "JSON.DEBUG MEMORY k", "JSON.DEBUG MEMORY other"),
        ("%R~k* +@json", "JSON.GET k", CREATE),
        ("%W~k* +@json", f"{CREATE} XX", "JSON.SET k $.n 1"),
        ("%W~k* +@json", "JSON.DEL k", "JSON.DEL k $[?(@==1)]"),
        ("%W~k* +@json", "JSON.FORGET k .", "JSON.NUMINCRBY k $ 0"),
        ("%W~w ~k +@json", "JSON.MSET k $.n 1 w $ {}", "JSON.MSET k $ 1 w $.n 1"),
    ],
)
def test_the_acl_checks_categories_keys_and_paths(rules, allowed, denied):
    user = f"ACL SETUSER u on nopass +eval {rules}"
    client = Node().client_after(CREATE, user, "AUTH u any")
    assert str not in map(type, client.ask_all(allowed, f"{CALL} {allowed}"))
    assert client.ask(denied).startswith("NOPERM")
    assert "The user executing the script" in client.ask(f"{CALL} {denied}")


@pytest.mark.parametrize("classes", ["gd", "A", "g$lshzt"])
def test_each_write_emits_an_event_of_the_module_class(connect, classes):
    ask, subscriber = connect(), connect()
    writes = """
        set $.b true; toggle $.b; mset $.s ""; strappend $.s "x"; merge $ {"m":1}; numincrby $.n 1;
        nummultby $.n 2; arrappend $.a 1 2; arrinsert $.a 0 1; arrpop $.a; arrtrim $.a 0 0;
        clear $.a; del $.a; del $; set $ {}
    """
    words = [one.split() for one in writes.split(";")]
    ask(f"CONFIG SET notify-keyspace-events K{classes}")
    subscriber("SUBSCRIBE __keyspace@3__:k")
    ask(*((f"json.{name}", "k", *rest) for name, *rest in words), f"{CREATE} NX", ADD, "DEL k")
    events = [f"json.{one[0]}".encode() for one in words if "$" not in classes]
    assert [message[2] for message in subscriber()] == [*events, b"del"]


@pytest.mark.parametrize("read", ["JSON.GET k", "JSON.MGET other k $.n", "JSON.DEBUG MEMORY k"])
def test_a_path_write_invalidates_a_tracked_document(connect, read):
    reader = connect()
    reader("CLIENT TRACKING ON", read)
    connect()(ADD)
    assert reader() == [[b"invalidate", [b"k"]]]


def test_watches_and_past_reads_see_each_version(connect):
    ask, watcher = connect(), connect()
    first = ask("KV GET k")[0][b"modify_revision"]
    watcher("KV WATCH KEY k PREV")
    ask(ADD)
    assert watcher()[0][-1] == [[b"put", b"k", b"ReJSON-RL", None, 0, first, 2, None]]
    ask("JSON.MSET k $.a 0 k $.b 1", "RENAME k moved", "JSON.DEL moved")
    for revision, text in enumerate((TEXT, b'{"n":2,"a":[]}', b'{"n":2,"a":0,"b":1}'), first):
        past, page = ask(f"KV GET k REV {revision}", f"KV RANGE PREFIX k REV {revision}")
        assert (past[b"value"], past[b"type"]) == (text, b"ReJSON-RL")
        assert [[b"k", text, first, revision, 1 + revision - first]] in page.values()


def test_a_full_store_refuses_growth_until_a_document_shrinks():
    cluster = ServedCluster(limits=Limits(maxmemory=10_000))
    client, grow = cluster.client("leader"), f'JSON.ARRAPPEND k a "{"x" * 10_000}"'
    assert cluster.ask(client, CREATE, grow) == [b"OK", 1]
    assert [one[:3] for one in cluster.ask(client, CREATE, grow)] == ["OOM"] * 2
    assert cluster.ask(client, "JSON.CLEAR k a") + cluster.ask(client, grow) == [1, 1]


def test_documents_that_grow_in_a_cache_are_evicted():
    cluster = ServedCluster()
    client, keys = cluster.client("leader"), [f"c:{number}" for number in range(20)]
    assert cluster.ask(client, "RAFT CACHE ADD 0 c: 20000", CREATE) == [b"OK"] * 2
    cluster.ask(client, *(f"COPY k {key}" for key in keys))
    cluster.ask(client, *(f'JSON.SET {key} a "{"x" * 2000}"' for key in ("k", *keys)))
    status = cluster.server("leader").replica.status
    cluster.sim.run_until(lambda: status().caches[0].used_bytes <= 20_000)
    cached, kept = cluster.ask(client, ("EXISTS", *keys), "EXISTS k")
    assert 0 < cached < 10 * kept


def test_statistics_and_the_slow_log_name_the_command():
    client = Node().client_after(CREATE, "CONFIG SET slowlog-log-slower-than 0", ADD)
    assert client.ask("SLOWLOG GET 1")[0][3] == ADD.encode().split()
    client.ask_all("JSON.GET k", "JSON.GET k none", "JSON.DEBUG MEMORY k")
    text = client.ask("INFO commandstats")
    for line in (b"set:calls=1,", b"get:calls=2,", b"debug|memory:calls=1,"):
        assert b"cmdstat_json." + line in text
