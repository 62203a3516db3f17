"""TIME, KEYS, SCAN, INFO, CONFIG GET and PUBSUB inside MULTI."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands import exec_reads
from raftkv.server.clients.multi import ABORTED, REPORTS_MAX
from tests.support.kv.commands import multi, parsed
from tests.support.kv.driver import apply, reload, scripting, store_at
from tests.support.server.databases import LineClient, proxying_cluster
from tests.support.server.harness import FrontEnds, Node, pipeline

PAGE = (int(Opcode.EXEC_SCAN), 0, None, 10_000, None)
ALL_KEYS = (int(Opcode.EXEC_KEYS), b"*")


def executed(client, *lines):
    return client.all("MULTI", *lines, "EXEC")[-1]


def store_with(count):
    store = store_at()
    apply(store, [(int(Opcode.SET), b"k%d" % number, b"") for number in range(count)])
    return store


@pytest.mark.parametrize(("node", "database"), [("n1", 0), ("n2", 3)])
def test_results_are_in_the_order_of_the_queue(node, database):
    cluster = proxying_cluster()
    LineClient(cluster, "SELECT 1", "SET other 1")
    client = LineClient(cluster, f"SELECT {database}", node=node)
    lines = ("TIME", "MSET b 1 a 1", "INFO replication", "KEYS *", "CONFIG GET databases")
    lines += ("DEL b", "SCAN 0 COUNT 99", "PUBSUB NUMSUB c", "SCAN x", "PUBSUB CHANNELS a b")
    time, _, info, *others = executed(client, *lines)
    assert time == [b"%d" % (cluster["n1"].clock.wall_ms() // 1000), b"0"]
    assert (b"role:master" in info) == (node == "n1")
    assert others == [
        *([b"a", b"b"], [b"databases", b"16"], 1, [b"0", [b"a"]], [b"c", 0]),
        "ERR invalid cursor",
        "ERR wrong number of arguments for 'pubsub|channels' command",
    ]
    assert executed(client, "SCAN -1") == [[b"0", []]]


def test_a_user_sees_only_readable_keys_also_in_a_session():
    cluster = proxying_cluster()
    LineClient(cluster, "SELECT 3", "MSET a:1 1 b:1 1", "ACL SETUSER default resetkeys ~a:* -info")
    for node in ("n1", "n2"):
        client = LineClient(cluster, "SELECT 3", node=node)
        seen = [[b"a:1"], [b"0", [b"a:1"]]]
        assert executed(client, "KEYS *", "SCAN 0") == seen
        assert client.ask("KV TXN 0 2 2 KEYS * 2 SCAN 0 0")[1] == seen
        session = client.ask("KV SESSION OPEN")
        once = f"KV ONCE {session} 1 1 KV EXEC 0 2 2 KEYS * 2 SCAN 0"
        assert client.all(once, once, f"KV OUTCOME {session} 1") == [seen, seen, [b"applied", seen]]
        assert executed(client, "INFO") == ABORTED


def test_reports_alone_need_no_leader_and_are_limited():
    client = Node("n2", leader=None).client()
    client.send(pipeline("HELLO 3", "MULTI", "CONFIG GET databases", "INFO cluster", "EXEC"))
    settings, info = client.replies()[-1]
    assert (settings, info[:9]) == ({b"databases": b"16"}, b"# Cluster")
    client.send(pipeline("MULTI", *["PUBSUB NUMPAT"] * (REPORTS_MAX + 1), "EXEC"))
    *_, refusal, reply = client.replies()
    assert (f"at most {REPORTS_MAX} INFO" in refusal, reply) == (True, ABORTED)


def test_a_client_may_leave_before_its_reports_are_filled_in(node, client):
    client.send(pipeline("MULTI", "SET a 1", "INFO all", "EXEC"))
    client.lose()
    assert node.client().ask("INCR a") == 2
    assert not [name for name, _ in node.observer.events if name.endswith("failed")]


def test_logged_results_depend_neither_on_a_cache_nor_on_the_order_of_insertion():
    store = store_with(1500)
    restarted = reload(store)
    for _ in range(3):
        store.execute((int(Opcode.SCAN), *PAGE[1:]))
    ours, theirs = (apply(one, [multi(PAGE, ALL_KEYS)]) for one in (store, restarted))
    assert ours == theirs
    assert len(ours[0][1]) == 1500
    assert store.state_hash == restarted.state_hash


def test_the_keys_that_one_entry_examines_are_limited(monkeypatch):
    monkeypatch.setattr(exec_reads, "EXAMINED_KEYS_MAX", 1000)
    store, refusal = store_with(1), ErrorReply(exec_reads.TOO_MANY_EXAMINED)
    for _ in range(2):
        results = apply(store, [multi(ALL_KEYS, ALL_KEYS), multi(PAGE)])
        assert results == [[[b"k0"], refusal], [refusal]]


@pytest.mark.parametrize("listing", [ALL_KEYS, PAGE])
def test_the_names_that_one_entry_lists_are_limited(listing):
    """Outside database 0, the client's node copies every listed name to remove its prefix."""
    store = store_with(0)
    apply(store, [(int(Opcode.SET), b"%05d" % n * 12_000, b"") for n in range(10)])
    for _ in range(2):
        (results,) = apply(store, [multi(*[listing] * 113)])
        # 64 MiB hold 111 listings of 600,000 bytes.
        assert [isinstance(one, ErrorReply) for one in results] == [False] * 111 + [True] * 2


def test_the_first_listing_may_have_any_size(monkeypatch):
    monkeypatch.setattr(exec_reads, "LISTED_BYTES_MAX", 1)
    results = apply(store_with(1), [multi(ALL_KEYS, ALL_KEYS)])
    assert results == [[[b"k0"], ErrorReply(exec_reads.TOO_MUCH_LISTED)]]


def test_expired_keys_count_as_examined(monkeypatch):
    monkeypatch.setattr(exec_reads, "EXAMINED_KEYS_MAX", 4000)
    store = store_with(3000)
    apply(store, [parsed(f"PEXPIRE k{number} 1") for number in range(3000)])
    results = apply(store, [multi(ALL_KEYS, ALL_KEYS)], at_ms=2)
    assert results == [[[], ErrorReply(exec_reads.TOO_MANY_EXAMINED)]]


@pytest.mark.parametrize("is_refused", [False, True])
def test_no_script_follows_a_listing_in_its_entry(is_refused):
    """Apply may list more than the dry run, and then roll back a write that the script saw."""
    store = store_with(0)
    apply(store, [(int(Opcode.SET), bytes([n]) * 60_000, b"") for n in range(20 * is_refused)])
    (session,) = apply(store, [(int(Opcode.SESSION_OPEN), 60_000, 0)])
    once = (int(Opcode.ONCE), session, 1, 1, *multi(parsed("SET a 1"), PAGE))
    dry_run = store.start_dry_run(scripting(), (0, 0, 0), cluster_version.NEWEST)
    performed = dry_run.perform(once)
    dry_run.close()
    assert (performed.command != once) == is_refused
    assert performed.size > Limits().batch_bytes_max


@pytest.mark.parametrize(("node", "writes"), [("n1", []), ("n1", ["SET a 1"]), ("n2", ["SET a 1"])])
def test_the_size_of_reports_is_limited(node, writes):
    cluster = FrontEnds(on_follower="proxy", limits=Limits(output_buffer_bytes_max=25_000))
    cluster["n1"].client().ask("SUBSCRIBE " + "c" * 10_000)
    client = LineClient(cluster, node=node)
    results = executed(client, *writes, *["PUBSUB CHANNELS"] * 9)[len(writes) :]
    assert results[0] == [b"c" * 10_000]
    assert "limits.output_buffer_bytes_max" in results[-1]


def test_exec_read_opcodes_need_cluster_version_4():
    for opcode in exec_reads.OPERATIONS:
        assert cluster_version.INTRODUCED_IN[opcode] == cluster_version.VERSION_4
