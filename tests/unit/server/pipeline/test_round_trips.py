"""A pipeline takes a few log entries and read rounds, for any user and on any node."""

from __future__ import annotations

import hashlib
import random
import re
from itertools import cycle, islice

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.table import ROWS
from raftkv.server.command_table import Kind
from raftkv.server.commands.registry import standard_commands
from tests.support.repo import ROOT
from tests.support.server.simulated import ServedCluster
from tests.support.sweep.cases import cases_of
from tests.support.sweep.examples import LIBRARY, SCRIPT

LENGTH = 200
COST_MAX = 20
VIAS = ("leader", "follower")
TABLE = standard_commands()
(APP_RULES,) = re.findall(
    r"^ACL SETUSER app on \S+ (.*)", (ROOT / "docs/howto/one-url.md").read_text(), re.MULTILINE
)

EXCEPTIONS = {
    **dict.fromkeys(("FLUSHALL", "FLUSHDB", "SWAPDB", "KV|FLUSHDB"), "audited one by one"),
    **dict.fromkeys(("FT.CREATE", "FT.DROPINDEX"), "audited one by one"),
    **dict.fromkeys(("FT.ALIASADD", "FT.ALIASUPDATE", "FT.ALIASDEL"), "audited one by one"),
    **dict.fromkeys(
        ("FT.SEARCH", "FT.AGGREGATE", "FT.CURSOR", "FT.HYBRID", "FT.INFO"),
        "they wait for their index, and are never logged",
    ),
    "WATCH": "its result decides what a later EXEC sends",
}
# Exceptions only if writes are between them.
NEVER_LOGGED = dict.fromkeys(
    ("KEYS", "SCAN", "KV|RANGE", "KV|GET"), "in the log, its search would occupy every node"
)


def spec_of(row):
    return TABLE.find(row.name.encode().split(b"|"))


def is_data_command(row) -> bool:
    spec = spec_of(row)
    if spec.kind == Kind.BLOCKING:
        return "[BLOCK" in row.syntax
    return row.name.endswith("PUBLISH") or not (
        spec.kind == Kind.LOCAL or spec.subcommands or "admin" in row.flags
    )


DATA_ROWS = [row for row in ROWS if is_data_command(row) and row.name not in EXCEPTIONS]


@pytest.fixture(scope="module")
def cluster() -> ServedCluster:
    cluster = ServedCluster(limits=Limits(user_exceptions="tenant commands_per_second_max=99999"))
    cluster.set_user("app", APP_RULES)
    cluster.set_user("tenant", "~k:* &k:* +@all -@admin -@dangerous")
    return cluster


def reset(cluster, client) -> dict[bytes, bytes]:
    """Empty the store, load the scripts, and return the ids that the examples need."""
    operator = cluster.client("leader")
    loads = (b"SCRIPT", b"LOAD", SCRIPT), (b"FUNCTION", b"LOAD", LIBRARY)
    cluster.ask(operator, "FLUSHALL", "FUNCTION FLUSH", *loads)
    operator.lose()
    session, lease = cluster.ask(client, "KV SESSION OPEN TTL 60000", "KV LEASE GRANT 9000000")
    lease = lease[0] if isinstance(lease, list) else lease
    ids = {b"<session>": session, b"<lease>": lease, b"<new-lease>": lease + 10**6}
    return {word: b"%d" % number for word, number in ids.items()}


@pytest.mark.slow
@pytest.mark.long_except("follower-*")
@pytest.mark.parametrize("group", sorted({row.group for row in DATA_ROWS}))
@pytest.mark.parametrize("via", VIAS)
def test_every_data_command_shares_its_round_trips(cluster, via, group):
    client = cluster.client(via, "app")
    costs = {}
    for row in (row for row in DATA_ROWS if row.group == group):
        cases = [case for case in cases_of(row, varied=False) if b"BLOCK" not in case.words]
        ids = reset(cluster, client)
        cluster.ask(client, "PING", *dict.fromkeys(one for c in cases for one in c.fixtures()))
        forms = [[ids.get(word, word) for word in case.words] for case in cases]
        costs[row.name], replies = cluster.cost(client, *islice(cycle(forms), LENGTH))
        assert not isinstance(replies[0], str) or "LFU" in replies[0], (row.name, replies[0])
        if spec_of(row).kind != Kind.WRITE and row.name not in NEVER_LOGGED:
            mixed = cycle(one for form in forms for one in ("INCR k:n", form))
            costs[row.name, "with writes"], more = cluster.cost(client, *islice(mixed, LENGTH))
            replies += more
        errors = " ".join({reply for reply in replies if isinstance(reply, str)})
        assert not re.search("NOPERM|NOTAPPLIED|UNKNOWN|internal", errors), (row.name, errors)
    assert {name: cost for name, cost in costs.items() if cost > COST_MAX} == {}


def test_the_manual_lists_the_exceptions():
    page = (ROOT / "docs/reference/commands.md").read_text()
    section = page.partition("\n## Pipelines\n")[2].partition("\n## ")[0]
    for name in EXCEPTIONS | NEVER_LOGGED:
        assert f"`{name.replace('|', ' ')}" in section


PARTS = {
    "write": ["INCR k:n"],
    "read": ["GET k:n"],
    "script": ["EVAL return(redis.call('incr',KEYS[1])) 1 k:n"],
    "digest": [f"EVALSHA {hashlib.sha1(SCRIPT).hexdigest()} 1 k:n a"],
    "function": ["FCALL echo 1 k:n a"],
    "read-only": ["EVAL_RO return(redis.call('get',KEYS[1])) 1 k:n", "FCALL_RO echo 1 k:n a"],
    "transaction": ["MULTI", "INCR k:n", "EVAL return(1) 0", "PUBLISH k:c m", "EXEC"],
    "publish": ["PUBLISH k:c m"],
    "stream": ["XREAD STREAMS k:s 0"],
    "lcs": ["LCS k:n k:n"],
    "local": ["PING", "GET"],
}


def check_mixture(cluster, via, user, database, requests):
    client = cluster.client(via, user)
    reset(cluster, client)
    cluster.ask(client, f"SELECT {database}")
    cost, replies = cluster.cost(client, *requests)
    assert cost <= COST_MAX
    return client, replies


@pytest.mark.parametrize("via", VIAS)
@pytest.mark.parametrize(
    "names",
    ["read write", "write publish", "read publish", "read-only read", "write read-only",
     "digest publish", "transaction publish"],
)  # fmt: skip
def test_alternating_requests_share_their_round_trips(cluster, via, names):
    requests = [request for name in names.split() for request in PARTS[name]]
    _, replies = check_mixture(cluster, via, "app", 0, requests * (LENGTH // len(requests)))
    assert not any(isinstance(reply, str) for reply in replies)


@pytest.mark.slow
@pytest.mark.long_except("default-3-leader", "app-0-follower", "tenant-3-follower")
@pytest.mark.parametrize("via", VIAS)
@pytest.mark.parametrize(("user", "database"), [("default", 3), ("app", 0), ("tenant", 3)])
def test_a_mixture_gets_the_replies_of_single_requests(cluster, via, user, database):
    parts = random.Random(f"{via} {user} {database}").choices([*PARTS.values()], k=LENGTH)
    requests = [request for part in parts for request in part]
    client, replies = check_mixture(cluster, via, user, database, requests)
    reset(cluster, client)
    assert replies == [cluster.ask(client, request)[0] for request in requests]
