"""No command tells a user that is bound to databases a name or a figure of another one."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from raftkv.kv.catalog.databases import DATABASE_DENIED
from raftkv.kv.catalog.key_specs import takes_keys
from raftkv.kv.catalog.table import ROWS
from raftkv.server.clients.settings import UnconfirmedLogin
from tests.support.observe.statuses import NEIGHBOUR, TWO_APPLICATIONS
from tests.support.server.databases import LineClient, proxying_cluster

pytestmark = pytest.mark.usefixtures("cheap_passwords")

WITH_ARGUMENTS = ["INFO everything", "RAFT ON n2 INFO everything", "RAFT ON n2 RAFT STATUS"]
WITHOUT = [row.name.replace("|", " ") for row in ROWS if not takes_keys(row.name.encode())]
HIDDEN = [*NEIGHBOUR, "db5", "db0", "database 5"]


@pytest.fixture
def cluster():
    cluster = proxying_cluster()
    cluster["n2"].replica.can_read_by_index = True
    for node in cluster.nodes.values():
        node.replica.status = lambda own=node.replica.status: replace(own(), **TWO_APPLICATIONS)
    fill = [line for db in (0, 5, 3) for line in (f"SELECT {db}", "SET k v")]
    LineClient(cluster, *fill, "ACL SETUSER shop on >pw db=3 ~* +@all")
    return cluster


def shop(cluster):
    return LineClient(cluster, "AUTH shop pw", "SELECT 3")


def neighbours_in(replies):
    shown = re.sub(r"[0-9a-f]{16,}", "", str(replies))  # A random id may contain "db0".
    return [text for text in HIDDEN if text in shown]


def test_no_command_shows_a_neighbour(cluster):
    found = {line: neighbours_in(shop(cluster).all(line)) for line in (*WITH_ARGUMENTS, *WITHOUT)}
    assert {line: texts for line, texts in found.items() if texts} == {}


@pytest.mark.parametrize("line", WITH_ARGUMENTS[:2])
def test_info_shows_its_own_databases_and_an_unbound_user_all(cluster, line):
    own = str(shop(cluster).ask(line))
    assert all(text in own for text in ("db3:keys=1", "own-prefix", "used_memory_db3:333"))
    assert neighbours_in(LineClient(cluster).ask(line)) == HIDDEN


@pytest.mark.parametrize(
    ("rules", "databases"),
    [("db=5,3 -@all +select", [3, 5]), ("alldbs", [*range(16)]), ("alldbs -select", [0]),
     ("resetdbs", []), ("(db=7 ~* +@all)", [3, 7])],
)  # fmt: skip
def test_a_user_can_ask_for_its_databases(cluster, rules, databases):
    LineClient(cluster, f"ACL SETUSER shop {rules}")
    assert LineClient(cluster, "AUTH shop pw").ask("HELLO DATABASES") == databases


def test_a_script_sees_no_more_than_its_user(cluster):
    script = "EVAL 'return redis.call(unpack(ARGV))' 0 INFO everything"
    own = shop(cluster).ask(script)
    assert ("own-prefix" in str(own), neighbours_in(own)) == (True, [])
    assert neighbours_in(LineClient(cluster).ask(script)) == HIDDEN


def test_a_provisional_login_sees_no_more(cluster):
    client, accounts = shop(cluster), cluster["n1"].service.accounts
    settings = client.client.connection.settings
    accounts.log_in(settings, b"shop", settings.user_number, UnconfirmedLogin(b"pw", True))
    reply = client.ask("INFO everything")
    assert b"own-prefix" in reply
    assert neighbours_in(reply) == []


def test_the_hot_keys_are_those_of_its_databases(cluster):
    client, admin = shop(cluster), LineClient(cluster, "RAFT TOP")
    admin.all("SELECT 5", "GET k", "SELECT 3", "GET k")
    cluster["n1"].wait(1000)

    def databases(reply):
        return sorted(row[1] for row in reply[reply.index(b"keys") + 1])

    assert databases(admin.ask("RAFT TOP")) == [3, 5]
    assert databases(client.ask("RAFT TOP")) == [3]


def test_the_limit_of_a_neighbour_is_neither_read_nor_set(cluster):
    replies = shop(cluster).all("RAFT DBLIMIT 5", "RAFT DBLIMIT 5 1000", "RAFT DBLIMIT 3")
    assert replies == [DATABASE_DENIED, DATABASE_DENIED, 0]


@pytest.mark.parametrize(
    ("fenced", "own", "whole"),
    [(1 << 5, b"", b"database 5"), (1 << 3 | 1 << 5, b"database 3", b"the databases 3, 5")],
)
def test_the_warning_about_a_fence_names_only_its_databases(cluster, fenced, own, whole):
    def named_to(client):
        reply = client.ask("RAFT STATUS")
        warning = reply[reply.index(b"raft_fence_warning") + 1]
        return warning.removeprefix(b"writes to ").partition(b" are refused")[0]

    admin = LineClient(cluster, f"RAFT MOVESET 0 0 {fenced} a b")
    assert (named_to(shop(cluster)), named_to(admin)) == (own, whole)
