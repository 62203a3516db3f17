"""Search commands work with the ACL, databases, transactions and long replies."""

from functools import partial

import pytest

from raftkv.config.schema import Limits
from raftkv.replica.memory import index_memory
from raftkv.replica.search_runner import SearchRunner
from raftkv.server.commands import kv
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

CREATE = "FT.CREATE i PREFIX 2 a: b: SCHEMA t TAG"
SEARCH, INFO, DROP = "FT.SEARCH i @t:{secret}", "FT.INFO i", "FT.DROPINDEX i DD"
AGGREGATE, READ = "FT.AGGREGATE i * LOAD 1 @t", "FT.CURSOR READ i 1"
ROWS = (AGGREGATE, READ, "FT.HYBRID i SEARCH * VSIM @v $v")
FOUND = [1, b"b:1", [b"t", b"secret"]]
CALL = "EVAL return(redis.pcall(unpack(ARGV))) 0"
DENIED = "NOPERM this user has no permissions to access one of the keys used as arguments"
ROUTES = ["leader", "follower", "stale", "gateway"]


@pytest.fixture(scope="module")
def cluster():
    return ServedCluster()


@pytest.fixture
def admin(cluster):
    ask = connect(cluster, "leader")
    assert ask("FLUSHALL", CREATE, "HSET b:1 t secret", SEARCH)[-1] == FOUND
    return ask


def connect(cluster, via, rules=""):
    if via == "gateway":
        ask = ResumedClient(cluster).ask
    else:
        ask = partial(cluster.ask, cluster.client(via.replace("stale", "follower")))
    if via == "stale":
        assert ask("READONLY") == [b"OK"]
    if rules:
        cluster.set_user("u", f"reset on nopass {rules}")
        assert ask("AUTH u any") == [b"OK"]
    return ask


@pytest.mark.slow
@pytest.mark.parametrize("via", ROUTES)
def test_an_application_may_detect_and_use_search(cluster, admin, via):
    ask = connect(cluster, via, "~* &* +@all -@admin")
    replies = ask("MODULE LIST", "COMMAND INFO ft.search", "FT._LIST", INFO, SEARCH, DROP, CREATE)
    assert str not in map(type, replies)
    assert admin("DBSIZE") == [0]


@pytest.mark.parametrize("via", ROUTES)
def test_a_user_who_may_not_read_one_prefix_gets_nothing(cluster, admin, via):
    for server in cluster.servers.values():
        server.service.context.denials.clear()
    admin("FT.CREATE all SCHEMA t TAG")
    ask = connect(cluster, via, "+@all ~a:* %W~b:* (+@all ~b:*)")
    requests = [SEARCH, INFO, DROP, CREATE, "FT.SEARCH i @none:(", "FT.SEARCH all *", *ROWS]
    assert ask(*requests) == [DENIED] * len(requests)
    assert all(b"to access" in one for one in admin(*(f"ACL DRYRUN u {r}" for r in requests)))
    assert admin(SEARCH) == [FOUND]
    logs = [server.service.context.denials for server in cluster.servers.values()]
    entries = [one for log in logs for one in log.entries]
    assert {(one.reason, one.context) for one in entries} == {("key", "toplevel")}
    assert sum(one.count for one in entries) == len(requests)


@pytest.mark.parametrize("via", ROUTES)
def test_a_cursor_belongs_to_its_user_and_its_index(cluster, admin, via):
    admin("HSET a:1 t own", "FT.CREATE j PREFIX 1 a: SCHEMA t TAG")
    cluster.sim.run_until(cluster.sim.converged)
    owner, other = connect(cluster, via), connect(cluster, via, "+@all ~*")
    ((_, number),) = owner(f"{AGGREGATE} WITHCURSOR COUNT 1")
    read, not_found = f"FT.CURSOR READ i {number}", f"Cursor not found, id: {number}"
    assert other(read, f"FT.CURSOR DEL i {number}") == [not_found, "Cursor does not exist"]
    assert owner(f"FT.CURSOR READ j {number}", read) == [not_found, [[1, [b"t", b"own"]], 0]]


def test_a_cursor_is_refused_once_its_user_loses_a_prefix(cluster, admin):
    admin("HSET a:1 t own")
    ask = connect(cluster, "leader", "+ft.aggregate +ft.cursor|read ~*")
    ((_, number),) = ask(f"{AGGREGATE} WITHCURSOR COUNT 1")
    cluster.set_user("u", "resetkeys ~a:*")
    assert ask(f"FT.CURSOR READ i {number}") == [DENIED]
    cluster.set_user("u", "~b:*")
    assert ask(f"FT.CURSOR READ i {number}")[0][1] == 0


@pytest.mark.parametrize("fault", ["lost answer", "failover"])
def test_a_resent_read_of_a_cursor_fails_instead_of_skipping_rows(fault):
    cluster = ServedCluster()
    client = ResumedClient(cluster)
    *_, (_, number) = client.ask(
        CREATE, *(f"HSET a:{n} t {n}" for n in range(3)), f"{AGGREGATE} WITHCURSOR COUNT 1"
    )
    client.lose_answer(f"FT.CURSOR READ i {number}")
    if fault == "failover":
        cluster.kill_leader()
    assert client.replies() == [f"Cursor not found, id: {number}"]


def test_a_numbered_drop_is_checked_too(cluster, admin):
    ask = connect(cluster, "follower", "+@all ~a:* %R~b:*")
    once = f"KV ONCE {ask('KV SESSION OPEN')[0]} 1 1 {DROP}"
    assert ask(once, SEARCH) == [DENIED, FOUND]
    assert b"'b:*' key" in admin(f"ACL DRYRUN u {once}")[0]


@pytest.mark.parametrize("via", ["leader", "stale"])
def test_a_search_that_waits_fails_if_the_user_loses_the_prefix(cluster, admin, monkeypatch, via):
    cluster.set_user("u", "reset on nopass +@all ~*")
    client = cluster.client(via.replace("stale", "follower"), "u")
    with monkeypatch.context() as patch:
        patch.setattr(SearchRunner, "_is_prepared", lambda _: False)
        cluster.send(client, "READONLY", SEARCH)
        cluster.sim.run(20)
        cluster.set_user("u", "resetkeys ~a:*")
    assert cluster.replies(client)[1].startswith(("NOTAPPLIED the ACL changed", "NOPERM"))
    assert admin(SEARCH) == [FOUND]


def test_the_slow_log_and_monitors_hide_queries_from_a_restricted_user(cluster, admin):
    ask, monitor = connect(cluster, "leader", "+@all ~a:*"), cluster.client("leader", "u")
    cluster.ask(monitor, "MONITOR")
    admin("CONFIG SET slowlog-log-slower-than 0", SEARCH, f"{AGGREGATE} secret", "GET a:1")
    cluster.sim.run(100)
    assert "secret" in str(admin("SLOWLOG GET"))
    for seen in map(str, (monitor.replies(), ask("SLOWLOG GET"))):
        assert ("a:1" in seen, "secret" in seen) == (True, False)
    monitor.lose()


@pytest.mark.parametrize("via", ROUTES)
def test_other_databases_have_no_indexes(cluster, admin, via):
    ask = connect(cluster, via)
    _, created, *others = ask("SELECT 1", CREATE, SEARCH, INFO, DROP, *ROWS)
    assert created == "Cannot create index on db != 0"
    assert others == ["ERR search indexes exist only in database 0"] * 6
    assert ask("FLUSHDB", "SELECT 0", SEARCH)[-1] == FOUND
    assert admin("SELECT 1", f"KV ONCE 1 1 1 {DROP}")[1] == others[0]


def test_logged_transactions_and_scripts_may_only_list_indexes(admin):
    for one in (CREATE, SEARCH, INFO, DROP, *ROWS, "FT.ALIASADD a i"):
        counted = f"{len(one.split())} {one}"
        for replies in (
            admin("MULTI", one, "DEL b:1", "EXEC"),
            admin("MULTI", "DEL b:1", one, "EXEC"),
        ):
            assert replies[-1].startswith("EXECABORT")
            assert "not allowed" in str(replies)
        wrapped = (f"KV TXN 0 1 {counted} 0", f"KV EXEC 0 2 {counted} 2 DEL b:1", f"{CALL} {one}")
        for reply in admin(*wrapped, f"KV EVAL 1 {CALL} {one}"):
            assert "not allowed" in str(reply)
        assert isinstance(admin(f"KV ONCE 1 1 1 KV EXEC 0 1 {counted}")[0], str)
    assert admin(SEARCH) == [FOUND]
    assert admin("MULTI", "FT._LIST", "EXEC", f"{CALL} FT._LIST")[2:] == [[[b"i"]], [b"i"]]


def test_deleted_documents_reach_subscribers_watchers_and_caches(cluster, admin):
    admin("CONFIG SET notify-keyspace-events Eg")
    client = cluster.client("leader")
    requests = ("SUBSCRIBE __keyevent@0__:del", "KV WATCH KEY b:1", "CLIENT TRACKING ON")
    cluster.ask(client, "HELLO 3", *requests, "HGET b:1 t")
    admin(DROP)
    cluster.sim.run(100)
    assert ["b:1" in str(one) for one in client.replies()] == [True] * 3
    client.lose()


@pytest.mark.usefixtures("admin")
def test_a_gateway_resends_searches_among_writes(cluster):
    client = ResumedClient(cluster)
    count, add = "FT.SEARCH i * LIMIT 0 0", "HINCRBY a:1 n 1"
    client.lose_answer(count, add, count, "FT.INFO none", add)
    client.start()
    cluster.sim.run_until(client.receive)
    client.lose_answer()
    assert client.replies() == [[1], 1, [2], "Unknown index name", 2]


@pytest.mark.slow
def test_a_result_may_exceed_the_output_buffer():
    cluster = ServedCluster(limits=Limits(value_bytes_max=1 << 17, output_buffer_bytes_max=1 << 18))
    value, search = "x" * 70_000, "FT.SEARCH i *"
    connect(cluster, "leader")(CREATE, *(f"HSET a:{n} v {value}" for n in range(10)))
    cluster.sim.run_until(cluster.sim.converged)
    for via in ROUTES:
        ask = connect(cluster, via)
        found, pong = ask(search, "PING")
        assert (found[2::2], pong) == ([[b"v", value.encode()]] * 10, b"PONG")
        if via != "gateway":
            assert ask("CLIENT REPLY SKIP", search, "PING") == [b"PONG"]
            assert ask("CLIENT REPLY OFF", search, "CLIENT REPLY ON") == [b"OK"]


@pytest.mark.usefixtures("admin")
def test_a_forwarded_search_may_outlast_the_request_timeout(cluster, monkeypatch):
    def work_once(runner):
        runner.engine.work()
        monkeypatch.setattr(SearchRunner, "_work", lambda _: None)

    client = cluster.client("follower")
    cluster.sim.run(200)
    monkeypatch.setattr(SearchRunner, "_work", work_once)
    cluster.send(client, f"{SEARCH}{'|@t:{x}' * 50} TIMEOUT 0")
    cluster.sim.run(client.node.service.config.timing.request_timeout_ms + 200)
    assert client.replies() == []
    monkeypatch.undo()
    assert cluster.replies(client) == [FOUND]


# ---------------------------------------------------------------------- aliases


@pytest.mark.parametrize("via", ROUTES[:2] + ROUTES[3:])
def test_an_alias_stands_for_its_index_until_it_moves(cluster, admin, via):
    ask, search = connect(cluster, via), "FT.SEARCH books * NOCONTENT"
    admin("FT.CREATE j PREFIX 1 c: SCHEMA t TAG", "HSET c:1 t new")
    assert ask("FT.ALIASADD books i", search) == [b"OK", [1, b"b:1"]]
    assert ask("FT.ALIASUPDATE books j", search) == [b"OK", [1, b"c:1"]]
    (info,) = ask("FT.INFO books")
    assert (info[:2], info[-2:]) == ([b"index_name", b"j"], [b"aliases", [b"books"]])
    assert ask("FT._LIST", "FT.DROPINDEX books DD", "EXISTS c:1") == [[b"i", b"j"], b"OK", 0]
    assert ask(search, "FT.ALIASDEL books") == ["ERR books: no such index", "Alias does not exist"]


def test_an_alias_gives_a_user_no_access_to_its_index(cluster, admin):
    admin("FT.ALIASADD books i", "FT.CREATE own PREFIX 1 a: SCHEMA t TAG")
    ask = connect(cluster, "gateway", "+@all ~a:*")
    requests = [one.replace(" i", " books", 1) for one in (SEARCH, INFO, DROP, *ROWS)]
    requests += ["FT.ALIASADD mine i", "FT.ALIASUPDATE books own", "FT.ALIASDEL books"]
    assert ask(*requests) == [DENIED] * len(requests)
    assert all(b"to access" in one for one in admin(*(f"ACL DRYRUN u {r}" for r in requests)))
    assert ask("MULTI", requests[0], "EXEC")[-1] == [DENIED]
    assert ask("FT.CREATE books PREFIX 1 a: SCHEMA t TAG") == ["Index already exists"]
    assert admin(requests[0]) == [FOUND]


def test_a_cursor_stays_with_its_index_and_its_permissions_when_the_alias_moves(cluster, admin):
    admin(
        "HSET a:1 t own",
        "HSET a:2 t x",
        "FT.ALIASADD books i",
        "FT.CREATE j PREFIX 1 a: SCHEMA t TAG",
    )
    ask = connect(cluster, "leader", "+@all ~*")
    ((_, number),) = ask("FT.AGGREGATE books * LOAD 1 @t WITHCURSOR COUNT 1")
    admin("FT.ALIASUPDATE books j")
    ((page, number),) = ask(f"FT.CURSOR READ books {number}")
    assert page == [1, [b"t", b"own"]]
    cluster.set_user("u", "resetkeys ~a:*")
    assert ask(f"FT.CURSOR READ books {number}") == [DENIED]


def test_a_waiting_search_follows_its_alias(cluster, admin, monkeypatch):
    admin("FT.CREATE j PREFIX 1 c: SCHEMA t TAG", "FT.ALIASADD books j")
    client = cluster.client("leader")
    with monkeypatch.context() as patch:
        patch.setattr(SearchRunner, "_work", lambda _: None)
        cluster.send(client, "FT.SEARCH books *")
        cluster.sim.run(20)
        admin("FT.ALIASUPDATE books i")
    assert cluster.replies(client) == [FOUND]


# ---------------------------------------------------------------------- transactions


@pytest.mark.parametrize("via", ROUTES)
def test_a_transaction_that_only_reads_may_search_without_the_log(cluster, admin, via):
    ask, store = connect(cluster, via), cluster.server("leader").replica.store
    requests = (SEARCH, "HGET b:1 t", AGGREGATE, "FT.SEARCH none *", f"{SEARCH} LIMIT", "PING")
    logged = store.applied_index
    found, value, rows, missing, malformed, pong = ask("MULTI", *requests, "EXEC")[-1]
    assert (found, value, rows, pong) == (FOUND, b"secret", [1, [b"t", b"secret"]], b"PONG")
    assert (missing, malformed[:3]) == ("ERR none: no such index", "ERR")
    assert store.applied_index == logged
    assert ask("MULTI", INFO, "CONFIG GET none", "EXEC", "SET k v")[-2][0][:2] == [
        b"index_name",
        b"i",
    ]
    assert "database 0" in ask("SELECT 1", "MULTI", SEARCH, "EXEC")[-1]


@pytest.mark.parametrize("via", ["follower", "gateway"])
def test_a_changed_key_aborts_a_transaction_that_searches(cluster, admin, via):
    ask = connect(cluster, via)
    assert ask("WATCH k", "MULTI", SEARCH, "EXEC", "WATCH k")[-2] == [FOUND]
    admin("SET k v")
    assert ask("MULTI", SEARCH, "EXEC")[-1] is None


def test_a_transaction_sees_one_revision_of_all_its_indexes_and_keys(cluster, admin, monkeypatch):
    admin("FT.CREATE j PREFIX 1 b: SCHEMA t TAG", "FT.SEARCH j *")
    client = cluster.client("leader")
    with monkeypatch.context() as patch:
        patch.setattr(SearchRunner, "_work", lambda _: None)
        admin("HSET b:1 t before")
        cluster.send(client, "MULTI", "FT.SEARCH i *", "HGET b:1 t", "FT.SEARCH j *", "EXEC")
        cluster.sim.run(50)
        admin("HSET b:1 t after", "HSET b:2 t after")
    found = [1, b"b:1", [b"t", b"before"]]
    assert cluster.replies(client)[-1] == [found, b"before", found]
    assert admin("FT.SEARCH j @t:{after} LIMIT 0 0") == [[2]]


def test_the_replies_of_a_transaction_count_towards_the_limit_and_so_do_its_searches(
    cluster, admin, monkeypatch
):
    shared = cluster.server("leader").replica.search._shared
    admin(f"FT.CREATE wide SCHEMA {' '.join(f'f{n} TAG' for n in range(1000))}")
    shared.replies.resize(0)
    monkeypatch.setattr(index_memory, "REPLY_BYTES_MAX", 0)
    first, *_, last = admin("MULTI", *["FT.INFO wide"] * 12, "EXEC")[-1]
    assert (first[1], "exceed" in last, shared.replies.used) == (b"wide", True, 0)
    monkeypatch.setattr(kv, "SEARCHES_MAX", 2)
    assert "at most 2 searches" in admin("MULTI", SEARCH, SEARCH, SEARCH, "EXEC")[-1]


def test_the_searches_of_a_transaction_share_the_time_of_one(cluster, admin, monkeypatch):
    def work_slowly(runner):
        runner.engine.work()
        runner.postpone(-50)

    slow = f"{SEARCH}{'|@t:{x}' * 50}"
    monkeypatch.setattr(SearchRunner, "_work", work_slowly)
    assert admin(slow) == [FOUND]
    first, *_, last = admin("MULTI", slow + " LIMIT 0 1", *[slow] * 40, "EXEC")[-1]
    assert (first, last[:17]) == (FOUND, "ERR Timeout limit")


def test_a_read_beside_a_search_is_tracked(cluster, admin):
    client = cluster.client("leader")
    cluster.ask(client, "HELLO 3", "CLIENT TRACKING ON", "MULTI", SEARCH, "GET k", "EXEC")
    admin("SET k v")
    cluster.sim.run(100)
    assert client.replies() == [[b"invalidate", [b"k"]]]
    client.lose()


# ---------------------------------------------------------------------- waiting at the gateway


def ask_while_stalled(cluster, client, duration_ms, *requests):
    """Return the replies that arrive while no node does any work on indexes."""
    world = cluster.sim.world
    ends_ms = world.now_ms + duration_ms
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SearchRunner, "_is_prepared", lambda _: False)
        client.start(*requests)
        while client.conversation.queue.requests and world.now_ms < ends_ms:
            cluster.sim.run_until(client.receive)
            cluster.sim.run(500)
            if world.now_ms < ends_ms:
                client.start()
    return client.take_output()


@pytest.mark.parametrize("cause", [f"FT.DROPINDEX i;{CREATE}", "HSET b:1 t secret"])
def test_a_search_waits_at_the_gateway_between_the_requests_around_it(cluster, admin, cause):
    client, add = ResumedClient(cluster), "INCR n"
    requests = (*cause.split(";"), add, "GET n", SEARCH, "GET n", "MULTI", add, "EXEC")
    assert ask_while_stalled(cluster, client, 4500, *requests)[-2:] == [1, b"1"]
    assert not cluster.server("leader").replica.search.engine.indexers[b"i"].waiting
    assert client.replies() == [FOUND, b"1", b"OK", b"QUEUED", [2]]


@pytest.mark.parametrize("has_failover", [False, True])
def test_a_transaction_waits_at_the_gateway_with_its_watched_keys(has_failover):
    cluster = ServedCluster()
    client, other = ResumedClient(cluster), connect(cluster, "leader")
    for change, expected in (("GET k", [FOUND, []]), ("SET k v", None)):
        requests = (
            "HSET b:1 t secret",
            CREATE,
            "WATCH k",
            "MULTI",
            SEARCH,
            "CONFIG GET none",
            "EXEC",
        )
        assert ask_while_stalled(cluster, client, 4500, *requests)[-1] == b"QUEUED"
        other(change)
        if has_failover and expected is None:
            cluster.kill_leader()
            client.lose()
        assert client.replies() == [expected]
        assert client.ask("FT.DROPINDEX i") == [b"OK"]


@pytest.mark.parametrize(
    ("mode", "requests"),
    [
        ("OPTIN", ("CLIENT CACHING YES", "MULTI", "GET k", SEARCH, "EXEC")),
        ("OPTOUT", (SEARCH, "GET k", "CLIENT CACHING NO")),
    ],
)
def test_a_read_stays_tracked_if_the_leader_fails_while_a_search_waits(mode, requests):
    cluster = ServedCluster()
    client = ResumedClient(cluster)
    client.ask("HELLO 3", f"CLIENT TRACKING ON {mode}")
    ask_while_stalled(cluster, client, 1500, CREATE, *requests)
    cluster.kill_leader()
    client.lose()
    client.replies()
    connect(cluster, "leader")("SET k v")
    assert client.listen() == [[b"invalidate", [b"k"]]]


@pytest.mark.parametrize(
    ("deadline_ms", "option", "waits_ms"),
    [(6000, "", 6000), (30_000, "TIMEOUT 5000", 5000)],
)
@pytest.mark.usefixtures("admin")
def test_the_deadline_or_a_timeout_ends_the_wait_and_not_the_connection(
    cluster, deadline_ms, option, waits_ms
):
    client, begun_ms = ResumedClient(cluster, deadline_ms=deadline_ms), cluster.sim.world.now_ms
    requests = ("FT.CREATE j SCHEMA t TAG", f"FT.SEARCH j * {option}", "PING")
    _, error, pong = ask_while_stalled(cluster, client, 20_000, *requests)
    assert (error, pong) == ("NOTAPPLIED the index j is being built (0%)", b"PONG")
    assert waits_ms <= cluster.sim.world.now_ms - begun_ms < waits_ms + 2500
