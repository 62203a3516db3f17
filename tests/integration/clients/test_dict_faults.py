"""The replicated dict and its mirrors on real clusters."""

from __future__ import annotations

import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raftkv import Client, CommandError, StaleMirrorError
from raftkv.testing import LocalCluster
from tests.support.cases import rest_long
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def content(mirror):
    """Return what a mirror holds, or None if it is stale."""
    try:
        return mirror.copy()
    except StaleMirrorError:
        return None


def copy_data(node):
    """Found the node's cluster; return a function that gives the stopped node that empty state."""
    node.cluster.start_upgraded()
    node.kill()
    copy = shutil.copytree(node.data_dir, node.directory / "copy")

    def go_back():
        shutil.rmtree(node.data_dir)
        shutil.copytree(copy, node.data_dir)

    return go_back


def wait_for(mirror, wanted):
    wait_until(lambda: content(mirror) == wanted, limit_s=30, details=mirror.copy)


@pytest.mark.parametrize("each", rest_long([20, 200]))
def test_ten_clients_count_exactly_through_three_leader_kills(tmp_path, each):
    # Released in parts, so that the clients cannot finish before the last kill.
    permits = threading.Semaphore(0)
    results = []

    def count(mirror):
        for _ in range(each):
            assert permits.acquire(timeout=120)
            results.append(result := mirror.modify("n", lambda n: n + 1, default=0))
            assert mirror["n"] >= result

    with RealCluster(tmp_path) as cluster, ThreadPoolExecutor(10) as pool, ExitStack() as stack:
        cluster.start()
        stack.callback(permits.release, 10 * each)
        clients = [stack.enter_context(Client(cluster.addresses, deadline_s=60)) for _ in range(10)]
        mirrors = [client.dict("d").mirror() for client in clients]
        workers = [pool.submit(count, mirror) for mirror in mirrors]
        for goal in (each, 4 * each, 7 * each):
            leader = cluster.wait_for_leader()
            permits.release(3 * each)
            cluster.wait_until(lambda goal=goal: len(results) >= goal, f"{goal} increments", 300)
            cluster.fail_over(leader)
        permits.release(each)
        for worker in workers:
            worker.result()
        assert sorted(results) == list(range(1, 10 * each + 1))
        assert clients[0].dict("d") == {"n": 10 * each}
        for mirror in mirrors:
            wait_for(mirror, {"n": 10 * each})


@pytest.fixture(scope="module")
def stale_by_default():
    with LocalCluster(settings=["reads.level=stale"]) as cluster:
        yield cluster


@pytest.mark.long_except("leader-partition", "follower-pause")
@pytest.mark.parametrize("fault", ["partition", "pause"])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_mirror_raises_or_moves_when_its_node_is_cut_off(stale_by_default, role, fault):
    cluster = stale_by_default
    cluster.reset()
    others, leader = dict(cluster.addresses), cluster.leader()
    name = leader if role == "leader" else min(others.keys() - {leader})
    address = others.pop(name)
    with Client(address) as client, Client(others.values(), deadline_s=60) as writer:
        free = client.dict("d").mirror(bound_s=1)
        pinned = client.node(address).dict("d").mirror(bound_s=1)
        getattr(cluster, fault)(name)
        writer.dict("d")["a"] = 1
        time.sleep(1)
        assert content(free) in (None, {"a": 1})
        assert content(pinned) is None
        wait_for(free, {"a": 1})
        cluster.heal()
        cluster.resume()
        wait_for(pinned, {"a": 1})


@pytest.mark.parametrize("is_watch_late", [False, True], ids=["watched", "watch is late"])
def test_a_mirror_follows_old_and_restored_data_but_no_wipe(tmp_path, monkeypatch, is_watch_late):
    def fail_to_watch(*_arguments):
        raise CommandError("LOADING")

    if is_watch_late:
        monkeypatch.setattr(Client, "watch", fail_to_watch)

    def raftkv(*arguments):
        done = run_raftkv(*arguments, directory=tmp_path)
        assert done.returncode == 0, done.stderr

    with RealCluster(tmp_path, size=1) as cluster, Client(cluster.addresses) as client:
        (node,) = cluster.nodes
        go_back = copy_data(node)
        cluster.start()
        mirror = client.within(3).dict("d").mirror()
        mirror["a"] = 1
        raftkv("backup", "create", "saved", "--nodes", node.client)
        node.kill()
        go_back()
        cluster.start()
        node.call("HSET", "d", "a", 2)  # at the same revision
        wait_for(mirror, {"a": 2})
        node.kill()
        shutil.rmtree(node.data_dir)
        cluster.start()
        with pytest.raises(StaleMirrorError):
            mirror.refresh()
        node.kill()
        shutil.rmtree(node.data_dir)
        raftkv("restore", "saved", "--config", str(node.config))
        monkeypatch.undo()
        cluster.start()
        wait_for(mirror, {"a": 1})


def connect(cluster, via="leader", user="app"):
    access = cluster.app
    return Client(
        str(cluster.entry(via)), cacert=str(access.cacert), user=user, password=access.password
    )


def use_every_request(client):
    mirror = client.dict("d").mirror()
    mirror.clear()
    mirror.update(a=1, b=2)
    assert (mirror.pop("a"), mirror.popitem(), mirror.setdefault("n", 1)) == (1, ("b", 2), 1)
    assert mirror.modify("n", lambda n: n + 1) == mirror["n"] == 2
    client.hset("d", "brief", 1)
    wait_for(mirror, {"n": 2, "brief": 1})
    client.execute("HPEXPIRE", "d", 100, "FIELDS", 1, "brief")
    wait_for(mirror, {"n": 2})
    client.pexpire("d", 100)
    wait_for(mirror, {})


@pytest.mark.parametrize("via", ["follower", "gateway"])
def test_the_app_user_can_use_a_dict_over_tls(production, via):
    with connect(production, via) as client:
        use_every_request(client)
        if via == "gateway":  # Unless it is pinned, the client finds the nodes behind it.
            use_every_request(client.node(production.entry(via)))


@pytest.mark.parametrize("rules", ["~d +@all -@admin", "~* +@all -@scripting -kv|watch"])
def test_a_dict_needs_neither_other_keys_nor_scripts_nor_watches(production, rules):
    line = f"ACL SETUSER narrow reset on >{production.app.password} {rules}"
    assert production.wait_for_leader().call(*line.split()) == b"OK"
    with connect(production, user="narrow") as client:
        use_every_request(client)


def test_a_write_succeeds_and_the_mirror_raises_if_it_cannot_read_it_back(production):
    def allow(rules):
        assert production.wait_for_leader().call("ACL", "SETUSER", "blind", *rules.split()) == b"OK"

    allow(f"on >{production.app.password} ~* +@all")
    with connect(production, user="blind") as client:
        mirror = client.dict("own").mirror(bound_s=1000)
        allow("-kv|get")
        client.within(3).dict("own")["a"] = 1
        with pytest.raises(StaleMirrorError, match=r"not caught up.*NOPERM"):
            mirror.get("a")
        allow("+kv|get")
        wait_for(mirror, {"a": 1})


def test_a_full_store_still_serves_and_shrinks_a_dict():
    with (
        LocalCluster(nodes=1, settings=["limits.maxmemory=1000"]) as cluster,
        Client(cluster.url) as client,
    ):
        mirror = client.dict("d").mirror()
        mirror.update(n=1, large="x" * 2000)
        for write in (lambda: mirror.set("n", 2), lambda: mirror.modify("n", lambda n: n + 1)):
            with pytest.raises(CommandError, match="OOM"):
                write()
        assert mirror.setdefault("n") == mirror.pop("n") == 1
        mirror.clear()
        assert mirror == {}


# Forks with a mirror. The child evaluates one line of input, and then reads it.
CHILD = """
import math, os, sys, raftkv
mirror = raftkv.Client(sys.argv[1]).dict("d").mirror(bound_s=math.inf)
if os.fork():
    sys.exit(os.wait()[1] != 0)
print(flush=True)
eval(input())
print(mirror["a"])
"""


def forked_reader(node):
    command, pipe = [sys.executable, "-c", CHILD, node.client], subprocess.PIPE
    reader = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
    reader.stdout.readline()
    return reader


def test_mirrors_without_a_watch_outlast_an_outage_and_notice_reused_revisions(tmp_path):
    def start_with(value):
        cluster.start()
        node.call("HSET", "d", "a", value)
        node.call("ACL", "SETUSER", "u", "on", ">p", "~*", "+@all", "-kv|watch")

    with RealCluster(tmp_path, size=1) as cluster, ExitStack() as stack:
        (node,) = cluster.nodes
        go_back = copy_data(node)
        start_with(1)
        mirror = stack.enter_context(Client(node.client, user="u", password="p")).dict("d").mirror()
        early, late = (stack.enter_context(forked_reader(node)) for _ in range(2))
        node.kill()
        assert early.communicate("mirror.update({})", timeout=60)[0] == "1\n"
        go_back()
        start_with(2)
        assert late.communicate("mirror.refresh()", timeout=60)[0] == "2\n"
        mirror.refresh()
        assert mirror == {"a": 2}
